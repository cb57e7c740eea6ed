"""Search of registered models and of their versions, in the derived index."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from synod.metadata.backend import Backend
from synod.metadata.index.engine import DerivedIndex
from synod.metadata.index.view import View
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.filters import ATTRIBUTE, TEXT, Grammar, parse_filter, parse_order_by
from synod.metadata.mlflow.api.indexed_search import search_page
from synod.metadata.mlflow.api.models.entities import ModelVersion, RegisteredModel
from synod.metadata.mlflow.api.models.reader import RegistryReader
from synod.metadata.mlflow.api.models.registry_projections import KIND, PROMPT, RegistryProjections
from synod.metadata.mlflow.api.paging import validate_max_results
from synod.metadata.model import MODEL_TYPE, PROMPT_TAG, Asset
from synod.metadata.query.indexed_models import IndexedModels
from synod.metadata.query.syntax import LISTS, NUMERIC, Condition, Field, Order
from synod.metadata.storage.batching import map_concurrently

CONCURRENT_MODELS: Final = 16
"""Models that a search reads together."""

MODELS_MAX: Final = 1000
VERSIONS_MAX: Final = 200_000
"""Page sizes."""

_NAME: Final = Field("attribute", "name")
_PROMPT: Final = Field("tag", PROMPT_TAG)

MODELS: Final = Grammar(
    operators={"attribute.name": TEXT | LISTS, "tag": TEXT},
    orders=frozenset({"attribute.name", "attribute.last_updated_timestamp"}),
    aliases={"timestamp": "last_updated_timestamp"},
)
VERSIONS: Final = Grammar(
    operators={
        "attribute.name": TEXT | LISTS,
        "attribute.run_id": TEXT | LISTS,
        "attribute.source_path": TEXT,
        "attribute.version_number": NUMERIC,
        "tag": TEXT,
    },
    orders=frozenset(
        f"attribute.{each}" for each in ("name", "version_number", "creation_timestamp", "last_updated_timestamp")
    ),
    quoted_numbers=True,
)


class RegistrySearch:
    """Searches the model registry. Both methods return a page and the token of the next, and raise `MlflowError`.

    A search for one name indexes only that model.
    """

    def __init__(self, backend: Backend, reader: RegistryReader, index: DerivedIndex) -> None:
        self._backend, self._db = backend, backend.db
        self._reader, self._index = reader, index
        self._indexed = IndexedModels(backend)
        self._projections = RegistryProjections(backend, reader, self._indexed)

    async def models(
        self, filter: str = "", max_results: int = 100, order_by: Sequence[str] = (), token: str | None = None
    ) -> tuple[list[RegisteredModel], str | None]:
        """Search registered models, by default in the order of their names."""
        validate_max_results(max_results, MODELS_MAX)
        conditions = _with_kind(parse_filter(filter, MODELS))
        orders = _parse_orders(order_by, MODELS, {"name": False})
        revision, partitions = await self._db.revision(), [self._indexed.all]
        if (name := _exact_name(conditions)) is not None:
            asset = await self._backend.models.find(name, revision)
            partitions = [self._indexed.only(asset.id)] if asset else []

        async def read(view: View) -> tuple[list[Asset], str | None, int]:
            tests = [(await self._projections.of_model(each.field, view.revision), each) for each in conditions]
            keys = [
                (await self._projections.of_model(field, view.revision), descending) for field, descending in orders
            ]
            page, following = await search_page(view, tests, keys, max_results, token)
            return await view.values(self._indexed.asset, page), following, view.revision

        assets, following, revision = await self._index.read(self._db, partitions, revision, read)
        heads = await self._backend.models.heads(assets, revision)
        describe = partial(self._reader.describe_model, revision=revision)
        return await map_concurrently(describe, heads, CONCURRENT_MODELS), following

    async def versions(
        self, filter: str = "", max_results: int = VERSIONS_MAX, order_by: Sequence[str] = (), token: str | None = None
    ) -> tuple[list[ModelVersion], str | None]:
        """Search versions, by default the last changed first."""
        validate_max_results(max_results, VERSIONS_MAX)
        conditions = _with_kind(parse_filter(filter, VERSIONS))
        clauses = order_by or ["last_updated_timestamp DESC"]
        orders = _parse_orders(clauses, VERSIONS, {"name": False, "version_number": True})
        revision = await self._db.revision()
        if (name := _exact_name(conditions)) is not None:
            asset = await self._backend.models.find(name, revision)
            partitions = [self._indexed.versions_of(asset.id)] if asset else []
        else:
            typedef = await self._backend.types.find_type("artifact", MODEL_TYPE, revision)
            partitions = [self._indexed.all_versions(typedef.number)] if typedef else []

        async def read(view: View) -> tuple[list[ModelVersion], str | None]:
            renamed = await self._projections.read_renamed(view.revision)
            tests = [(self._projections.of_version(each.field, renamed), each) for each in conditions]
            keys = [(self._projections.of_version(field, renamed), descending) for field, descending in orders]
            page, following = await search_page(view, tests, keys, max_results, token)
            versions = await view.values(self._projections.version(renamed), page)
            cached = {entry.key: version for entry, version in zip(page, versions, strict=True)}
            return await self._reader.refresh_pinned(cached, view.revision), following

        return await self._index.read(self._db, partitions, revision, read)


def _exact_name(conditions: Sequence[Condition]) -> str | None:
    return next((each.value for each in conditions if (each.field, each.operator) == (_NAME, "=")), None)


def _with_kind(conditions: list[Condition]) -> list[Condition]:
    """Add the condition that hides what is deleted, and prompts unless the search asks for them.

    A condition that excludes prompts is dropped: models lack the tag, so it would exclude them too.
    """
    first = next((each for each in conditions if each.field == _PROMPT), None)
    if first is not None and (first.operator, first.value.lower()) in {("=", "true"), ("!=", "false")}:
        return [*conditions, Condition(KIND, "IS NOT NULL")]
    return [*(each for each in conditions if each.field != _PROMPT), Condition(KIND, "!=", PROMPT)]


def _parse_orders(clauses: Sequence[str], grammar: Grammar, ties: Mapping[str, bool]) -> list[Order]:
    orders = parse_order_by(clauses, grammar)
    names = {each.field.key for each in orders}
    if len(names) < len(orders):
        raise invalid(f"order_by contains duplicate fields: {list(clauses)}")
    return orders + [
        Order(Field(ATTRIBUTE, name), descending) for name, descending in ties.items() if name not in names
    ]
