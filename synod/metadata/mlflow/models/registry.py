"""`ModelRegistry`: wires together the components of the model registry."""

from __future__ import annotations

from replica.metadata.index.engine import DerivedIndex
from replica.metadata.mlflow.experiments import ExperimentStore
from replica.metadata.mlflow.models.logged import LoggedModelStore
from replica.metadata.mlflow.models.logged_search import LoggedModelSearch
from replica.metadata.mlflow.models.reader import RegistryReader
from replica.metadata.mlflow.models.registered import RegisteredModelStore
from replica.metadata.mlflow.models.search import RegistrySearch
from replica.metadata.mlflow.models.sources import SourceResolver
from replica.metadata.mlflow.models.versions import ModelVersionStore
from replica.metadata.mlflow.runs import RunStore
from replica.metadata.store import AsyncMetadata
from replica.metadata.uploads.locations import Locations


class ModelRegistry:
    """The components that serve registered models and their versions, and the search of logged models."""

    def __init__(
        self,
        metadata: AsyncMetadata,
        locations: Locations,
        experiments: ExperimentStore,
        runs: RunStore,
        logged: LoggedModelStore,
        *,
        index: DerivedIndex,
    ) -> None:
        backend = metadata.backend
        self.reader = RegistryReader(backend, locations)
        self.search = RegistrySearch(backend, self.reader, index)
        self.models = RegisteredModelStore(metadata, self.reader)
        sources = SourceResolver(locations, runs, logged, self.reader)
        self.versions = ModelVersionStore(backend, self.reader, self.models, sources=sources, runs=runs, logged=logged)
        self.logged_search = LoggedModelSearch(backend, experiments, logged, index)
