"""MLflow's model registry and logged models. `mapping` defines how they are stored."""
