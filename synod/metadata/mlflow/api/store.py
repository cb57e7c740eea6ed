"""`MlflowStore`: wires together the components that implement MLflow's API on one metadata store."""

from __future__ import annotations

from synod.metadata.index.engine import DerivedIndex
from synod.metadata.mlflow.api.experiments import ExperimentStore
from synod.metadata.mlflow.api.history import HistoryReader
from synod.metadata.mlflow.api.models.logged import LoggedModelStore
from synod.metadata.mlflow.api.models.registry import ModelRegistry
from synod.metadata.mlflow.api.run_logger import RunLogger
from synod.metadata.mlflow.api.run_reader import RunReader
from synod.metadata.mlflow.api.run_search import RunSearch
from synod.metadata.mlflow.api.runs import RunStore
from synod.metadata.mlflow.api.traces.logger import TraceLogger
from synod.metadata.mlflow.api.traces.search import TraceSearch
from synod.metadata.store import AsyncMetadata
from synod.metadata.traces.store import TraceStore
from synod.metadata.uploads.locations import Locations


class MlflowStore:
    """MLflow's view of a metadata store. Use it on one event loop; any number of instances may share a store.

    Args:
        artifacts: the artifact root, a directory or an fsspec URL. ``mlflow-artifacts:/PATH`` is ``PATH`` under it.
    """

    def __init__(self, metadata: AsyncMetadata, artifacts: str) -> None:
        self.metadata = metadata
        self.artifacts = artifacts
        backend = metadata.backend
        backend.writer.add_root(artifacts)
        self.index = backend.index or DerivedIndex()
        self.experiments = ExperimentStore(backend)
        self.runs = RunStore(backend, self.experiments)
        self.reader = RunReader(backend, self.runs)
        self.history = HistoryReader(backend, self.runs)
        self.search = RunSearch(backend, self.experiments, self.reader, self.index)
        self.traces = TraceStore(backend, [artifacts])
        self.trace_logger = TraceLogger(metadata, self.traces, self.experiments, self.runs)
        self.trace_search = TraceSearch(backend, self.traces, self.experiments, self.index)
        self.locations = Locations(artifacts)
        self.logged_models = LoggedModelStore(backend, self.experiments, self.locations, self.runs)
        self.logger = RunLogger(backend, self.runs, self.logged_models)
        self.registry = ModelRegistry(
            metadata, self.locations, self.experiments, self.runs, self.logged_models, index=self.index
        )
