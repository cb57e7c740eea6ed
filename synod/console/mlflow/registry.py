"""The routes of MLflow's model registry: registered models, versions, stages and aliases."""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

from synod.console.mlflow.endpoint import Endpoint
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Pair
from synod.metadata.mlflow.api.models.search import VERSIONS_MAX

Required: TypeAlias = Annotated[str, msgspec.Meta(min_length=1)]


class ModelRequest(msgspec.Struct):
    """A request about one registered model. Each route reads the fields that it has."""

    name: Required
    new_name: str = ""
    description: str = ""
    tags: list[Pair] = []
    key: str = ""
    value: str = ""
    alias: str = ""
    stages: list[str] = []


class VersionRequest(msgspec.Struct):
    """A request about one version. Each route reads the fields that it has."""

    name: Required
    version: Required
    description: str | None = None
    key: str = ""
    value: str = ""
    alias: str = ""
    stage: str = ""
    archive_existing_versions: bool = False


class CreateVersion(msgspec.Struct):
    """The request that registers a version."""

    name: Required
    source: Required
    run_id: str | None = None
    model_id: str = ""
    tags: list[Pair] = []
    run_link: str = ""
    description: str = ""


class Search(msgspec.Struct):
    """A search of models or versions."""

    filter: str = ""
    max_results: int | None = None
    order_by: list[str] = []
    page_token: str = ""


async def _create_model(store: MlflowStore, request: ModelRequest) -> object:
    return {"registered_model": await store.registry.models.create(request.name, request.tags, request.description)}


async def _get_model(store: MlflowStore, request: ModelRequest) -> object:
    return {"registered_model": await store.registry.reader.model(request.name)}


async def _rename_model(store: MlflowStore, request: ModelRequest) -> object:
    return {"registered_model": await store.registry.models.rename(request.name, request.new_name)}


async def _update_model(store: MlflowStore, request: ModelRequest) -> object:
    return {"registered_model": await store.registry.models.update(request.name, request.description)}


async def _delete_model(store: MlflowStore, request: ModelRequest) -> None:
    await store.registry.models.delete(request.name)


async def _search_models(store: MlflowStore, request: Search) -> object:
    size = 100 if request.max_results is None else request.max_results
    models, token = await store.registry.search.models(request.filter, size, request.order_by, request.page_token)
    return {"registered_models": models or None, "next_page_token": token}


async def _latest_versions(store: MlflowStore, request: ModelRequest) -> object:
    return {"model_versions": await store.registry.reader.latest_versions(request.name, request.stages) or None}


async def _set_model_tag(store: MlflowStore, request: ModelRequest) -> None:
    await store.registry.models.set_tag(request.name, request.key, request.value)


async def _delete_model_tag(store: MlflowStore, request: ModelRequest) -> None:
    await store.registry.models.delete_tag(request.name, request.key)


async def _set_alias(store: MlflowStore, request: VersionRequest) -> None:
    await store.registry.models.set_alias(request.name, request.alias, request.version)


async def _get_alias(store: MlflowStore, request: ModelRequest) -> object:
    return {"model_version": await store.registry.reader.version_by_alias(request.name, request.alias)}


async def _delete_alias(store: MlflowStore, request: ModelRequest) -> None:
    await store.registry.models.delete_alias(request.name, request.alias)


async def _get_version(store: MlflowStore, request: VersionRequest) -> object:
    return {"model_version": await store.registry.reader.scored_version(request.name, request.version)}


async def _update_version(store: MlflowStore, request: VersionRequest) -> object:
    return {"model_version": await store.registry.versions.update(request.name, request.version, request.description)}


async def _transition(store: MlflowStore, request: VersionRequest) -> object:
    version = await store.registry.versions.transition(
        request.name, request.version, request.stage, archive_others=request.archive_existing_versions
    )
    return {"model_version": version}


async def _delete_version(store: MlflowStore, request: VersionRequest) -> None:
    await store.registry.versions.delete(request.name, request.version)


async def _search_versions(store: MlflowStore, request: Search) -> object:
    size = VERSIONS_MAX if request.max_results is None else request.max_results
    versions, token = await store.registry.search.versions(request.filter, size, request.order_by, request.page_token)
    return {"model_versions": versions or None, "next_page_token": token}


async def _set_version_tag(store: MlflowStore, request: VersionRequest) -> None:
    await store.registry.versions.set_tag(request.name, request.version, request.key, request.value)


async def _delete_version_tag(store: MlflowStore, request: VersionRequest) -> None:
    await store.registry.versions.delete_tag(request.name, request.version, request.key)


ENDPOINTS: Final = (
    Endpoint("POST", "registered-models/create", ModelRequest, _create_model),
    Endpoint("GET", "registered-models/get", ModelRequest, _get_model),
    Endpoint("POST", "registered-models/rename", ModelRequest, _rename_model),
    Endpoint("PATCH", "registered-models/update", ModelRequest, _update_model),
    Endpoint("DELETE", "registered-models/delete", ModelRequest, _delete_model),
    Endpoint("GET", "registered-models/search", Search, _search_models),
    Endpoint("POST", "registered-models/get-latest-versions", ModelRequest, _latest_versions),
    Endpoint("GET", "registered-models/get-latest-versions", ModelRequest, _latest_versions),
    Endpoint("POST", "registered-models/set-tag", ModelRequest, _set_model_tag),
    Endpoint("DELETE", "registered-models/delete-tag", ModelRequest, _delete_model_tag),
    Endpoint("POST", "registered-models/alias", VersionRequest, _set_alias),
    Endpoint("GET", "registered-models/alias", ModelRequest, _get_alias),
    Endpoint("DELETE", "registered-models/alias", ModelRequest, _delete_alias),
    Endpoint("GET", "model-versions/get", VersionRequest, _get_version),
    Endpoint("PATCH", "model-versions/update", VersionRequest, _update_version),
    Endpoint("POST", "model-versions/transition-stage", VersionRequest, _transition),
    Endpoint("DELETE", "model-versions/delete", VersionRequest, _delete_version),
    Endpoint("GET", "model-versions/search", Search, _search_versions),
    Endpoint("POST", "model-versions/set-tag", VersionRequest, _set_version_tag),
    Endpoint("DELETE", "model-versions/delete-tag", VersionRequest, _delete_version_tag),
)
