"""The steps and metrics of model versions: what a training records about them, and what readers infer.

**The inference is frozen.** Loops with the same calls can mean different things, so a change that ranks one of them
better ranks another worse. ``tests/support/loop_shapes.py`` fixes the order of each. A loop that needs another order
passes ``metrics=``, and `origins` keeps an inferred value from displacing a measured one in retention.

- In the training's process, behind `tracking.saved_versions`: `call_order` numbers the calls, `version_series` records
  the facts of each save, `attribution` decides what they mean, and `keep_best_check` warns.
- In the store: `later_values` has the values that follow a save. `readings` and `intervals` have those in doubt.
- For readers and retention: `version_metrics` completes and sorts versions, and `stray_values` finds the values that
  no version has received.
"""
