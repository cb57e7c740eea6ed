"""`MlflowStore`: wires together the components that implement MLflow's API on one metadata store."""

from __future__ import annotations

from replica.metadata.store import AsyncMetadata


class MlflowStore:
    """MLflow's view of a metadata store. Use it on one event loop; any number of instances may share a store.

    Args:
        artifacts: the artifact root, a directory or an fsspec URL. ``mlflow-artifacts:/PATH`` is ``PATH`` under it.
    """

    def __init__(self, metadata: AsyncMetadata, artifacts: str) -> None:
        self.metadata = metadata
        self.artifacts = artifacts
