"""MLflow's data model and semantics on the metadata store, without HTTP and without importing MLflow.

`mapping` defines how MLflow's entities are stored as native objects. `MlflowStore` holds the components.
"""

from replica.metadata.mlflow.errors import MlflowError
from replica.metadata.mlflow.store import MlflowStore

__all__ = ["MlflowError", "MlflowStore"]
