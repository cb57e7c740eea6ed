"""A cache of the attributes of runs and of the columns that searches use, exact at one revision.

The store has no index of start times or parameters, so a search filters and sorts in memory. An experiment's rows are
loaded when it is first searched, and a column's values when they are first needed. Before each search, the cache reads
the audit records, edges, summaries and tails that were written since the last one, and drops what they touch. It is
never the only copy of anything.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, insort
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import pairwise
from operator import attrgetter
from typing import Any, Final

import msgspec

from replica.client import KeyValue
from replica.client.ranges import FEW_KEYS, PAGE_KEYS_MAX, successor
from replica.kv.operations import TRANSACTION_OPERATIONS_MAX, prefix_end
from replica.metadata.backend import Backend
from replica.metadata.batching import map_concurrently
from replica.metadata.errors import StaleRevision
from replica.metadata.identifiers import DEFAULT_EXPERIMENT_ID, mlflow_experiment_id
from replica.metadata.lifecycle.experiments import experiments_among
from replica.metadata.mlflow import mapping
from replica.metadata.mlflow.ended_runs import EndedRuns
from replica.metadata.mlflow.entities import RunInfo
from replica.metadata.mlflow.experiments import ExperimentStore
from replica.metadata.model import AuditRecord, Context, Execution
from replica.metadata.query.range_cache import REVISIONS_PER_READ
from replica.metadata.query.syntax import Field
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.id_scan import list_ids
from replica.metadata.storage.keys import EdgeCode, leading_id, trailing_id, type_number
from replica.metadata.storage.reads import FETCHES_MAX

ROWS_MAX: Final = 500_000
VALUES_MAX: Final = 2_000_000
"""Rows (about 600 bytes each) and column values (about 100) that are kept between searches."""

COLUMNS_MAX: Final = 256

STEP_REVISIONS: Final = REVISIONS_PER_READ // TRANSACTION_OPERATIONS_MAX
"""Revisions whose changes one read lists. With more writes than these can have, a replica scans the whole range."""

BEHIND_MAX: Final = 200_000
"""A cache that is more revisions behind is reloaded, which is faster than catching up."""

SCAN_DENSITY_MIN: Final = 0.1
"""Objects are read by a scan while at least this fraction of the scanned ones is wanted."""

_records = msgspec.msgpack.Decoder(AuditRecord)
DEFAULT_ORDER: Final = attrgetter("order")


class Row(msgspec.Struct, frozen=True, gc=False):
    """A run as stored: one whose lease has expired is still ``RUNNING``."""

    id: int
    info: RunInfo
    order: tuple[int, str]
    """The sort key of MLflow's default order: newest first, then by run id."""


class _Table(msgspec.Struct, frozen=True):
    """The rows of one experiment, in the default order and by native id."""

    ordered: list[Row]
    by_id: dict[int, Row]


class RunCache:
    """The rows of experiments, and columns by field. Hold `lock` from `advance` until the last use."""

    def __init__(self, backend: Backend, experiments: ExperimentStore) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._experiments = experiments
        self.lock = asyncio.Lock()
        self.revision = 0
        self._tables: dict[str, _Table] = {}
        """By experiment id, least recently used first."""
        self._columns: dict[Field, dict[int, Any]] = {}
        self.runs = EndedRuns()

    async def advance(self, revision: int) -> None:
        """Bring the cache to a revision, and evict the tables that exceed its limit."""
        while self._row_count() > ROWS_MAX and len(self._tables) > 1:
            del self._tables[next(iter(self._tables))]
        try:
            if not self._tables or not 0 <= revision - self.revision <= BEHIND_MAX:
                self._clear()
            elif revision > self.revision:
                await self._catch_up(revision)
        except StaleRevision:
            self._clear()
        self.revision = revision

    async def rows(self, experiment: Context) -> list[Row]:
        """Return the rows of an experiment in the default order. The caller must not change the list."""
        experiment_id = mlflow_experiment_id(experiment)
        table = self._tables.pop(experiment_id, None)
        if table is None:
            rows = sorted(await self._load(await self._members(experiment), experiment_id), key=DEFAULT_ORDER)
            table = _Table(rows, {row.id: row for row in rows})
        self._tables[experiment_id] = table
        return table.ordered

    def column(self, field: Field) -> dict[int, Any]:
        """Return the known values of a field by native id, for the caller to read and to fill at `revision`."""
        column = self._columns.pop(field, {})
        while len(self._columns) >= COLUMNS_MAX or sum(map(len, self._columns.values())) > VALUES_MAX:
            del self._columns[next(iter(self._columns))]
        self._columns[field] = column
        return column

    def _clear(self) -> None:
        self._tables, self._columns, self.runs = {}, {}, EndedRuns()

    def _row_count(self) -> int:
        return sum(len(table.ordered) for table in self._tables.values())

    async def _catch_up(self, revision: int) -> None:
        keys = self._keys
        touched: set[int] = set()
        # The range also holds the fence keys, whose last write follows the truncation of a resumed run's points.
        changes, summaries, tails = await asyncio.gather(
            self._changes(keys.audit, prefix_end(keys.edges), revision),
            self._changes(keys.summaries, prefix_end(keys.summaries), revision),
            self._changes(keys.tails, prefix_end(keys.tails), revision),
        )
        for item in changes:
            if item.key.startswith(keys.audit):
                touched.update(_records.decode(item.value).objects)
            elif item.key.startswith(keys.fences):
                touched.add(trailing_id(item.key))
        logged = _owners(summaries, keys.summaries) | _owners(tails, keys.tails)
        linked = _owners(changes, keys.edges)
        numbers = await self._execution_types(revision) if touched else []
        ids = [each for each in touched if type_number(each) in numbers]
        if len(ids) > max(PAGE_KEYS_MAX, self._row_count() // 4):
            self._clear()
            return
        rows = await self._read_rows(ids, revision)
        # Nothing is awaited from here on, so a cancelled search leaves the cache consistent.
        self.runs.invalidate(touched, logged | linked)
        for field, column in self._columns.items():
            for identity in [*ids, *logged] if field.entity == "metric" else ids:
                column.pop(identity, None)
        for table in self._tables.values():
            for identity in table.by_id.keys() & touched:
                del table.ordered[bisect_left(table.ordered, table.by_id.pop(identity).order, key=DEFAULT_ORDER)]
        for row in rows:
            if (own := self._tables.get(row.info.experiment_id)) is not None:
                insort(own.ordered, row, key=DEFAULT_ORDER)
                own.by_id[row.id] = row

    async def _changes(self, first: bytes, last: bytes, revision: int) -> list[KeyValue]:
        """Return the keys of a range that were written after the cache's revision."""
        steps = list(pairwise([*range(self.revision, revision, STEP_REVISIONS), revision]))
        read = partial(self._db.read_range, first, last, page=FEW_KEYS)
        parts = await map_concurrently(lambda step: read(step[1], changed_since=step[0]), steps, FETCHES_MAX)
        return [item for part in parts for item in part]

    async def _read_rows(self, ids: Sequence[int], revision: int) -> list[Row]:
        objects = await self._backend.reader.read_stored(ids, revision)
        edges = await self._db.fetch_prefixes([self._keys.edges_of(each, EdgeCode.CONTEXTS) for each in ids], revision)
        contexts = [[trailing_id(item.key) for item in items] for items in edges]
        experiments = await experiments_among(self._backend, [each for some in contexts for each in some], revision)
        rows: list[Row] = []
        for run, some in zip(objects, contexts, strict=True):
            if isinstance(run, Execution):
                own = [mlflow_experiment_id(experiments[each]) for each in some if each in experiments]
                rows += [_to_row(run, each) for each in own or [DEFAULT_EXPERIMENT_ID]]
        return rows

    async def _execution_types(self, revision: int) -> list[int]:
        return [each.number for each in await self._backend.types.types_at(revision, "execution")]

    async def _members(self, experiment: Context) -> list[int]:
        """Return the ids of an experiment's runs, in ascending order."""
        numbers = await self._execution_types(self.revision)
        found = await self._listed(self._keys.edges_of(experiment.id, EdgeCode.MEMBERS), numbers)
        if mlflow_experiment_id(experiment) == DEFAULT_EXPERIMENT_ID:
            unassigned = await self._listed(self._keys.objects, numbers)
            for other in await self._experiments.all(self.revision):
                if unassigned:
                    unassigned -= await self._listed(self._keys.edges_of(other.id, EdgeCode.MEMBERS), numbers)
            found |= unassigned
        return sorted(found)

    async def _listed(self, prefix: bytes, numbers: Iterable[int]) -> set[int]:
        """Return the ids of the given types at the end of the keys with a prefix."""
        return set(await list_ids(self._db, prefix, numbers, self.revision))

    async def _load(self, ids: Sequence[int], experiment_id: str) -> list[Row]:
        """Read the runs with these sorted ids: by a scan while they are dense, and the rest one by one."""
        keys = list(map(self._keys.object, ids))
        rows: list[Row] = []

        def add(items: Iterable[KeyValue | None]) -> None:
            runs = map(decode_object, filter(None, items))
            rows.extend([_to_row(each, experiment_id) for each in runs if isinstance(each, Execution)])

        if len(ids) > FETCHES_MAX:
            wanted = set(keys)
            async for page in self._db.scan(keys[0], successor(keys[-1]), self.revision):
                add(hits := [item for item in page if item.key in wanted])
                if len(hits) < SCAN_DENSITY_MIN * len(page):
                    break
        for at in range(len(rows), len(keys), PAGE_KEYS_MAX):
            add(await self._db.fetch_all(keys[at : at + PAGE_KEYS_MAX], self.revision))
        return rows


def _owners(items: Iterable[KeyValue], prefix: bytes) -> set[int]:
    """Return the ids that follow a prefix in the keys that have it."""
    return {leading_id(prefix, item.key) for item in items if item.key.startswith(prefix)}


def _to_row(run: Execution, experiment_id: str) -> Row:
    info = mapping.to_run_info(run, experiment_id)
    return Row(run.id, info, (-info.start_time, info.run_id))
