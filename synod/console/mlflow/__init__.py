"""MLflow's REST API, served on the console's port.

This package is the HTTP layer: routes, JSON, tokens and the artifact proxy. `synod.metadata.mlflow` implements the
calls on the metadata store. Nothing here is state that a request depends on, so any console can answer any request.
"""
