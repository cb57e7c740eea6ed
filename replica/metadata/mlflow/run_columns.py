"""Loads the values that a search of runs filters and sorts by into the columns of a `RunCache`.

A few values are read one by one. Many values of a metric or a tag are taken from its index, one key for each run.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from replica.client.ranges import PAGE_KEYS_MAX
from replica.kv.operations import prefix_end
from replica.metadata.backend import Backend
from replica.metadata.metrics.summaries import latest_points, statistic_index
from replica.metadata.mlflow import mapping
from replica.metadata.mlflow.entities import Run
from replica.metadata.mlflow.filters import ATTRIBUTE
from replica.metadata.mlflow.mapping import PARENT_TAG, RUN_NAME_TAG, SPELLING
from replica.metadata.mlflow.run_cache import Row, RunCache
from replica.metadata.model import LOGGED_MODEL_TYPE, Artifact, Execution
from replica.metadata.objects.params import decode_param
from replica.metadata.objects.spellings import format_param
from replica.metadata.objects.tags import decode_tag
from replica.metadata.query.syntax import Field
from replica.metadata.storage.index_keys import entry_owner, entry_value
from replica.metadata.storage.keys import EdgeCode, trailing_id, type_number

INDEX_SCAN_MIN: Final = 1000
"""From this many missing values on, the index is scanned."""

KEYS_PER_READ: Final = 16
"""Index keys that can be scanned in the time of one point read."""

UNINDEXED: Final = float("nan")
"""The value of a metric without an index entry, which is NaN or missing. It is recognized by identity."""

DATASETS: Final = Field("dataset", "")
"""The column of the data sets of each run: a list of dicts with ``name``, ``digest`` and ``context``."""

_RUN_NAME: Final = Field("tag", RUN_NAME_TAG)


class ColumnLoader:
    """Fills columns at the cache's revision."""

    def __init__(self, backend: Backend, cache: RunCache) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._cache = cache

    async def load(self, field: Field, rows: Sequence[Row], *, exact: bool = False) -> Callable[[Row], Any]:
        """Return a function that gives a field's value for these rows. Unless ``exact``, it may be `UNINDEXED`."""
        if field == _RUN_NAME:
            return lambda row: row.info.run_name or None
        if field.entity == ATTRIBUTE:
            return await self._attribute(field.key)
        field = DATASETS if field.entity == "dataset" else field
        column = self._cache.column(field)
        missing = [row.id for row in rows if row.id not in column]
        if len(missing) >= INDEX_SCAN_MIN and field.entity in {"metric", "tag"}:
            await self._scan_index(field, missing, column)
            missing = [each for each in missing if each not in column]
        if exact and field.entity == "metric":
            missing += [row.id for row in rows if column.get(row.id) is UNINDEXED]
        for at in range(0, len(missing), PAGE_KEYS_MAX):
            batch = missing[at : at + PAGE_KEYS_MAX]
            column.update(zip(batch, await self._read(field, batch), strict=True))
        return lambda row: column[row.id]

    async def values(self, field: Field, rows: Sequence[Row], *, exact: bool = False) -> list[Any]:
        """Like `load`, but return the values: in one pass, if they are all cached."""
        if field.entity in {"metric", "param", "tag"} and not exact:
            column = self._cache.column(field)
            with suppress(KeyError):
                return [column[row.id] for row in rows]
        return list(map(await self.load(field, rows, exact=exact), rows))

    def correct(self, metrics: Iterable[Field], runs: Mapping[int, Run], revision: int) -> bool:
        """Replace the values that came from stale index entries, given whole runs. Returns True if there were any."""
        corrected = False
        for field in metrics if revision == self._cache.revision else ():
            column = self._cache.column(field)
            for identity, run in runs.items():
                value = next((float(each.value) for each in run.data.metrics if each.key == field.key), None)
                cached = column.get(identity)
                if cached is not None and not math.isnan(cached) and cached != value:
                    column[identity], corrected = value, True
        return corrected

    async def _attribute(self, name: str) -> Callable[[Row], Any]:
        if name != "status":
            return lambda row: getattr(row.info, name)
        revision = self._cache.revision
        running = set(await self._db.read_ids(self._keys.running, revision))
        dead = running.difference(await self._db.read_ids(self._keys.liveness, revision))
        return lambda row: "FAILED" if row.id in dead else row.info.status

    async def _scan_index(self, field: Field, ids: Sequence[int], column: dict[int, Any]) -> None:
        """Fill in the values that the index determines, unless it is much larger than the number of runs."""
        metric = field.entity == "metric"
        name = statistic_index("last", field.key) if metric else f"tag:{field.key}"
        entries: dict[int, float | str | None] = {}
        for number in set(map(type_number, ids)):
            prefix = self._keys.value_index(number, name)
            pages = self._db.scan(prefix, prefix_end(prefix), self._cache.revision, keys_only=True, page=PAGE_KEYS_MAX)
            async for page in pages:
                for item in page:
                    identity = entry_owner(item.key)
                    # With several writers, only the summaries say which value is the latest.
                    entries[identity] = None if identity in entries else entry_value(prefix, item.key)
                if len(entries) > KEYS_PER_READ * len(ids):
                    return
        if metric:  # the index lags behind a tail
            entries |= dict.fromkeys(await self._backend.summaries.tails.owners(self._cache.revision))
        for identity, value in entries.items():
            if value is not None:
                column.setdefault(identity, value)
        if metric or field.key != PARENT_TAG:  # a native run has only the edge
            column.update((each, UNINDEXED if metric else None) for each in ids if each not in entries)

    async def _read(self, field: Field, ids: Sequence[int]) -> Iterable[Any]:
        db, keys, revision, name = self._db, self._keys, self._cache.revision, field.key
        if field.entity == "metric":
            summaries = await self._backend.summaries.read(ids, [name], revision)
            return [latest_points(items)[name].value if items else None for items in summaries]
        if field.entity == "param":
            return await self._read_params(name, ids)
        if field == DATASETS:
            return await self._read_datasets(ids)
        if name.startswith(SPELLING):
            return [None] * len(ids)
        tags = list(map(decode_tag, await db.fetch_all([keys.tag(each, name) for each in ids], revision)))
        if name != PARENT_TAG:
            return tags
        parents = await self._read_parents([each for each, tag in zip(ids, tags, strict=True) if tag is None])
        return [parents.get(each, tag) for each, tag in zip(ids, tags, strict=True)]

    async def _read_params(self, name: str, ids: Sequence[int]) -> list[str | None]:
        items = await self._db.fetch_all([self._keys.param(each, name) for each in ids], self._cache.revision)
        field = Field("spelling", name)
        spellings = self._cache.column(field)
        missing = [each for each, item in zip(ids, items, strict=True) if item is not None and each not in spellings]
        if len(missing) >= INDEX_SCAN_MIN:
            await self._scan_index(Field("tag", SPELLING + name), missing, spellings)
            missing = [each for each in missing if each not in spellings]
        tags = await self._db.fetch_all(
            [self._keys.tag(each, SPELLING + name) for each in missing], self._cache.revision
        )
        spellings.update(zip(missing, map(decode_tag, tags), strict=True))
        return [
            None if item is None else format_param(decode_param(item.value)[1], spellings[each])
            for each, item in zip(ids, items, strict=True)
        ]

    async def _read_parents(self, ids: Sequence[int]) -> dict[int, str]:
        revision = self._cache.revision
        edges = await self._db.fetch_prefixes(
            [self._keys.edges_of(each, EdgeCode.PARENT_RUN) for each in ids], revision
        )
        parents = {each: trailing_id(items[0].key) for each, items in zip(ids, edges, strict=True) if items}
        runs = await self._backend.reader.read_stored(set(parents.values()), revision)
        run_ids = {each.id: each.mlflow_id for each in runs if isinstance(each, Execution)}
        return {each: run_ids[parent] for each, parent in parents.items()}

    async def _read_datasets(self, ids: Sequence[int]) -> list[list[dict[str, str | None]]]:
        revision = self._cache.revision
        edges = await self._db.fetch_prefixes([self._keys.edges_of(each, EdgeCode.INPUTS) for each in ids], revision)
        used = await self._backend.reader.read_stored(
            {trailing_id(item.key) for each in edges for item in each}, revision
        )
        datasets = {
            each.id: mapping.to_dataset(each)
            for each in used
            if isinstance(each, Artifact) and each.type != LOGGED_MODEL_TYPE
        }

        def describe(identity: int, role: bytes) -> dict[str, str | None]:
            tags = {each.key: each.value for each in mapping.input_tags(role.decode())}
            dataset = datasets[identity]
            return {"name": dataset.name, "digest": dataset.digest, "context": tags.get(mapping.CONTEXT_TAG)}

        inputs = [[(trailing_id(item.key), item.value) for item in each] for each in edges]
        return [[describe(*edge) for edge in each if edge[0] in datasets] for each in inputs]
