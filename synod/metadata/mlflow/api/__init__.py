"""The translation of MLflow's API to the metadata store, without HTTP and without importing MLflow.

`mapping` defines how MLflow's entities are stored as native objects. `MlflowStore` holds the components.
MLflow's ids, limits and errors belong here; the store's rules are in `lifecycle`, `assets` and `uploads`.
"""

from synod.metadata.mlflow.api.errors import MlflowError
from synod.metadata.mlflow.api.store import MlflowStore

__all__ = ["MlflowError", "MlflowStore"]
