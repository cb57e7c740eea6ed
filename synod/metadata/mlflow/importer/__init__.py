"""The components of the import from MLflow, which `synod.metadata.mlflow.importer.pipeline` describes."""
