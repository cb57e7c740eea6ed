"""The components of the import from MLflow, which `replica.metadata.transfer.from_mlflow` describes."""
