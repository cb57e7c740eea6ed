"""The GraphQL API that MLflow's web UI calls: a read-only view of seven REST calls."""
