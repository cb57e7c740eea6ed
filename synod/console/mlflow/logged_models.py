"""The routes of MLflow's logged models."""

from __future__ import annotations

from typing import Annotated, Final, Literal, get_args

import msgspec

from synod.console.mlflow.endpoint import Endpoint
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Pair
from synod.metadata.mlflow.api.models.entities import DatasetFilter, ModelOrder, ModelStatus
from synod.metadata.mlflow.api.models.logged_search import PAGE_MODELS


class Create(msgspec.Struct):
    """The request that creates a logged model."""

    experiment_id: Annotated[str, msgspec.Meta(min_length=1)]
    name: str = ""
    model_type: str = ""
    source_run_id: str = ""
    params: list[Pair] = []
    tags: list[Pair] = []


class ModelRequest(msgspec.Struct):
    """A request about one logged model. Each route reads the fields that it has."""

    model_id: str
    allow_deleted: bool = False
    params: list[Pair] = []
    tags: list[Pair] = []
    tag_key: str = ""


class Finalize(msgspec.Struct):
    """The request that sets a status, given by its name or its number."""

    model_id: str
    status: ModelStatus | Literal[0, 1, 2, 3]


class Search(msgspec.Struct):
    """A search of logged models."""

    experiment_ids: Annotated[list[str], msgspec.Meta(min_length=1)]
    filter: str = ""
    datasets: list[DatasetFilter] = []
    max_results: int = 0
    order_by: list[ModelOrder] = []
    page_token: str = ""


async def _create(store: MlflowStore, request: Create) -> object:
    return {"model": await store.logged_models.create(**msgspec.structs.asdict(request))}


async def _get(store: MlflowStore, request: ModelRequest) -> object:
    return {"model": await store.logged_models.get(request.model_id, allow_deleted=request.allow_deleted)}


async def _finalize(store: MlflowStore, request: Finalize) -> object:
    status = get_args(ModelStatus)[request.status] if isinstance(request.status, int) else request.status
    return {"model": await store.logged_models.finalize(request.model_id, status)}


async def _delete(store: MlflowStore, request: ModelRequest) -> None:
    await store.logged_models.delete(request.model_id)


async def _search(store: MlflowStore, request: Search) -> object:
    models, token = await store.registry.logged_search.search(
        request.experiment_ids,
        request.filter,
        datasets=request.datasets,
        max_results=request.max_results or PAGE_MODELS,
        order_by=request.order_by,
        token=request.page_token,
    )
    return {"models": models or None, "next_page_token": token}


async def _set_tags(store: MlflowStore, request: ModelRequest) -> None:
    await store.logged_models.set_tags(request.model_id, request.tags)


async def _delete_tag(store: MlflowStore, request: ModelRequest) -> None:
    await store.logged_models.delete_tag(request.model_id, request.tag_key)


async def _log_params(store: MlflowStore, request: ModelRequest) -> None:
    await store.logged_models.log_params(request.model_id, request.params)


ENDPOINTS: Final = (
    Endpoint("POST", "logged-models", Create, _create),
    Endpoint("POST", "logged-models/search", Search, _search),
    Endpoint("GET", "logged-models/{model_id}", ModelRequest, _get),
    Endpoint("PATCH", "logged-models/{model_id}", Finalize, _finalize),
    Endpoint("DELETE", "logged-models/{model_id}", ModelRequest, _delete),
    Endpoint("PATCH", "logged-models/{model_id}/tags", ModelRequest, _set_tags),
    Endpoint("DELETE", "logged-models/{model_id}/tags/{tag_key:path}", ModelRequest, _delete_tag),
    Endpoint("POST", "logged-models/{model_id}/params", ModelRequest, _log_params),
)
