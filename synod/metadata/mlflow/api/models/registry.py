"""`ModelRegistry`: wires together the components of the model registry."""

from __future__ import annotations

from synod.metadata.index.engine import DerivedIndex
from synod.metadata.mlflow.api.experiments import ExperimentStore
from synod.metadata.mlflow.api.models.logged import LoggedModelStore
from synod.metadata.mlflow.api.models.logged_search import LoggedModelSearch
from synod.metadata.mlflow.api.models.reader import RegistryReader
from synod.metadata.mlflow.api.models.registered import RegisteredModelStore
from synod.metadata.mlflow.api.models.search import RegistrySearch
from synod.metadata.mlflow.api.models.sources import SourceResolver
from synod.metadata.mlflow.api.models.versions import ModelVersionStore
from synod.metadata.mlflow.api.runs import RunStore
from synod.metadata.store import AsyncMetadata
from synod.metadata.uploads.locations import Locations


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
