"""The components of the import from MLflow, which `synod.metadata.transfer.from_mlflow` describes."""
