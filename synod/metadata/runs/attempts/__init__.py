"""Attempts and forks: what a run keeps, shows and hides when its job starts again.

``README.md`` in this directory states the model, with a worked example. The native API, the uploader of a spool,
MLflow's API and imports all apply its rules through these modules.
"""
