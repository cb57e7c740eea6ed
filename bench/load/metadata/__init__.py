"""Load from real metadata calls: the library, MLflow's REST API and console pages.

A generator process runs each `user.User` on a thread with its own connections, as a training script would be, and
starts a console beside them. One generator first writes the `catalog` that all users read. Each user keeps a `ledger`
of what the store acknowledged, which `bench.verdicts.metadata` compares with the store after the run.
"""
