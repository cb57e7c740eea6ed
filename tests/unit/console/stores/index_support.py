"""The helpers that `test_index` shares with other tests."""

SEARCH = "/api/2.0/mlflow/runs/search"
