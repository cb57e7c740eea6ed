"""The steps and metrics of model versions.

**A version's score is stated, never inferred.** The caller passes it as ``metrics=``, logs it with the explicit
``step=`` that the save also has, or gives it to the version afterwards.

- In the training's process, `pairing` matches values with saves by their steps.
- In the store, `later_values` holds the values that follow a save, and `logged_models` reads those of MLflow's clients.
- `version_metrics` computes a version's metrics from all of these. `ordering` and `retention` choose among versions.

Releases up to 0.11.0 inferred scores from the order of calls. `legacy` reads the versions that they stored.
"""
