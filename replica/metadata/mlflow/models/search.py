"""Search of registered models and of their versions. Names narrow the candidates; the rest is evaluated in memory."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from replica.metadata.assets.models import ModelHead, is_registered
from replica.metadata.backend import Backend
from replica.metadata.batching import map_concurrently
from replica.metadata.mlflow.errors import invalid
from replica.metadata.mlflow.filters import TEXT, Grammar, parse_filter, parse_order_by
from replica.metadata.mlflow.models.entities import ModelVersion, RegisteredModel
from replica.metadata.mlflow.models.mapping import PROMPT_TAG
from replica.metadata.mlflow.models.reader import RegistryReader
from replica.metadata.mlflow.paging import SortKey, paginate, validate_max_results
from replica.metadata.model import PURGED, Artifact, Asset
from replica.metadata.objects.tags import decode_tag
from replica.metadata.query.evaluator import compile_condition, select
from replica.metadata.query.syntax import LISTS, NUMERIC, Condition, Field

T = TypeVar("T")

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


class _Row(NamedTuple):
    name: str
    version: Artifact


_MODEL_KEYS: Final[Mapping[str, Callable[[ModelHead], Any]]] = {
    "name": lambda head: head.asset.name,
    "last_updated_timestamp": lambda head: head.updated_ms,
}
_VERSION_KEYS: Final[Mapping[str, Callable[[_Row], Any]]] = {
    "name": lambda row: row.name,
    "version_number": lambda row: int(row.version.version),
    "creation_timestamp": lambda row: row.version.create_time_ms,
    "last_updated_timestamp": lambda row: row.version.update_time_ms,
}


class RegistrySearch:
    """Searches the model registry. Both methods return a page and the token of the next, and raise `MlflowError`."""

    def __init__(self, backend: Backend, reader: RegistryReader) -> None:
        self._backend, self._db = backend, backend.db
        self._reader = reader

    async def models(
        self, filter: str = "", max_results: int = 100, order_by: Sequence[str] = (), token: str | None = None
    ) -> tuple[list[RegisteredModel], str | None]:
        """Search registered models, by default in the order of their names."""
        validate_max_results(max_results, MODELS_MAX)
        conditions, hide_prompts = _split_prompt_filter(parse_filter(filter, MODELS))
        keys = _sort_keys(order_by, MODELS, _MODEL_KEYS, {"name": False})
        revision = await self._db.revision()
        heads = await self._backend.models.heads(await self._assets(conditions, revision), revision)
        if hide_prompts:
            heads = [head for head in heads if head.tags.get(PROMPT_TAG) != "true"]
        for condition in conditions:
            if condition.field != _NAME:
                heads = select(heads, [each.tags.get(condition.field.key) for each in heads], condition)
        page, following = paginate(heads, keys, max_results, token)
        describe = partial(self._reader.describe_model, revision=revision)
        return await map_concurrently(describe, page, CONCURRENT_MODELS), following

    async def versions(
        self, filter: str = "", max_results: int = VERSIONS_MAX, order_by: Sequence[str] = (), token: str | None = None
    ) -> tuple[list[ModelVersion], str | None]:
        """Search versions, by default the last changed first."""
        validate_max_results(max_results, VERSIONS_MAX)
        conditions, hide_prompts = _split_prompt_filter(parse_filter(filter, VERSIONS))
        clauses = order_by or ["last_updated_timestamp DESC"]
        keys = _sort_keys(clauses, VERSIONS, _VERSION_KEYS, {"name": False, "version_number": True})
        revision = await self._db.revision()
        assets = await self._assets(conditions, revision)
        read = partial(self._backend.assets.versions_of, revision=revision)
        lists = await map_concurrently(read, [asset.id for asset in assets], CONCURRENT_MODELS)
        rows = [
            _Row(asset.name, version) for asset, versions in zip(assets, lists, strict=True) for version in versions
        ]
        rows = [row for row in rows if row.version.state != PURGED]
        for condition in conditions:
            rows = select(rows, await self._values(rows, condition.field, revision), condition)
        if hide_prompts:
            flags = await self._values(rows, _PROMPT, revision)
            rows = [row for row, flag in zip(rows, flags, strict=True) if flag != "true"]
        page, following = paginate(rows, keys, max_results, token)
        return await self._reader.describe_versions(page, revision), following

    async def _assets(self, conditions: Sequence[Condition], revision: int) -> list[Asset]:
        """Return the models whose names satisfy the conditions."""
        on_name = [each for each in conditions if each.field == _NAME]
        exact = next((each.value for each in on_name if each.operator == "="), None)
        if exact is None:
            assets = [each for each in await self._backend.assets.assets(at=revision) if is_registered(each)]
        else:
            assets = [asset] if (asset := await self._backend.models.find(exact, revision)) else []
        tests = [compile_condition(each) for each in on_name]
        return [asset for asset in assets if all(test(asset.name) for test in tests)]

    async def _values(self, rows: Sequence[_Row], field: Field, revision: int) -> list[Any]:
        if field.entity == "tag":
            keys = [self._backend.keys.tag(row.version.id, field.key) for row in rows]
            return [decode_tag(item) for item in await self._db.fetch_all(keys, revision)]
        if field.key in _VERSION_KEYS:
            return [_VERSION_KEYS[field.key](row) for row in rows]
        details = [await self._reader.details(row.version, revision) for row in rows]
        return [each.run_id if field.key == "run_id" else each.source for each in details]


def _split_prompt_filter(conditions: list[Condition]) -> tuple[list[Condition], bool]:
    """Return the conditions to evaluate, and whether to hide prompts, as every search does that does not ask for them.

    A condition that excludes prompts is dropped: models lack the tag, so it would exclude them too.
    """
    first = next((each for each in conditions if each.field == _PROMPT), None)
    if first is not None and (first.operator, first.value.lower()) in {("=", "true"), ("!=", "false")}:
        return conditions, False
    return [each for each in conditions if each.field != _PROMPT], True


def _sort_keys(
    clauses: Sequence[str], grammar: Grammar, keys: Mapping[str, Callable[[T], Any]], ties: Mapping[str, bool]
) -> list[SortKey[T]]:
    orders = parse_order_by(clauses, grammar)
    descending = {each.field.key: each.descending for each in orders}
    if len(descending) < len(orders):
        raise invalid(f"order_by contains duplicate fields: {list(clauses)}")
    descending |= {name: each for name, each in ties.items() if name not in descending}
    return [(keys[name], each) for name, each in descending.items()]
