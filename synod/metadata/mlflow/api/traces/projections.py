"""What the derived index holds of the summaries of traces, and how a search selects among them."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import compress
from typing import Any, Final, NamedTuple

from replica.kv.operations import prefix_end
from synod.metadata.index import topics
from synod.metadata.index.cells import select_entries
from synod.metadata.index.definitions import Aspect, Entry, Partition, Projection
from synod.metadata.index.sql import scalar, to_json
from synod.metadata.index.view import View
from synod.metadata.mlflow.api.traces.query import EXPERIMENT_ID, ID, TIME, Check, getter
from synod.metadata.query.syntax import Field
from synod.metadata.storage.database import Database
from synod.metadata.storage.trace_keys import parse_pointer, pointer_to
from synod.metadata.traces.model import TraceRecord
from synod.metadata.traces.records import TraceTable

SHARE_MIN: Final = 4
"""A selection of at least one trace in so many makes a projection current for all, which is cheaper the next time."""


class Selection(NamedTuple):
    """Some traces of a view: a query of the ``id`` of their entries, with one parameter."""

    query: str
    argument: str

    @classmethod
    def of(cls, entries: Iterable[Entry]) -> Selection:
        """Select the given entries."""
        return cls("SELECT value AS id FROM json_each(?)", to_json(each.id for each in entries))

    @classmethod
    def between(cls, view: View, experiments: Collection[int], positions: tuple[bytes, bytes]) -> Selection:
        """Select the traces from one position to before another."""
        query = (
            "SELECT entries.id AS id FROM json_each(?) AS ends CROSS JOIN entries INDEXED BY sqlite_autoindex_entries_1"
            " ON entries.key >= json_extract(ends.value, '$[0]') AND entries.key < json_extract(ends.value, '$[1]')"
            f" WHERE {view.members}"
        )
        return cls(query, to_json([pointer_to(each, end).hex() for end in positions] for each in experiments))

    async def entries(self, view: View) -> list[Entry]:
        """Return the selected entries."""
        source = f"({self.query}) AS chosen CROSS JOIN entries USING (id)"
        return await view.run(lambda connection: select_entries(connection, source, [self.argument]))

    async def load(self, view: View, projection: Projection) -> None:
        """Make a projection current for the selected traces, and create its tables."""

        def is_large(connection: sqlite3.Connection) -> bool:
            for statement in projection.schema:
                connection.execute(statement)
            most = SHARE_MIN * scalar(connection, f"SELECT count(*) FROM ({self.query})", [self.argument])
            members = f"SELECT 1 FROM entries WHERE {view.members} LIMIT 1 OFFSET ?"
            return scalar(connection, members, [most]) is None

        if projection.name not in view.complete:
            await (
                view.load(projection) if await view.run(is_large) else view.values(projection, await self.entries(view))
            )


class TraceProjections:
    """Defines the partitions and projections of traces. A key is the pointer to a record, in hexadecimal."""

    def __init__(self, db: Database, table: TraceTable) -> None:
        self._db, self._table = db, table

    def partitions(self, experiments: Iterable[int], *, with_spans: bool) -> list[Partition]:
        """Return the traces of experiments. Searches of spans have their own, which they lock while they read files."""
        name = "spans" if with_spans else "traces"
        return [
            Partition(f"{name}:{each}", [topics.of_traces(each)], partial(self._list, each), self._select)
            for each in experiments
        ]

    def of(self, field: Field, experiments: Mapping[int, str]) -> Projection:
        """Return the projection of a field, given MLflow's ids of the experiments."""
        name = f"trace {field.entity} {field.key}"
        if field not in {EXPERIMENT_ID, TIME, ID}:
            read = getter(field)
            return Projection(name, (Aspect.OBJECT,), partial(self.load, lambda record: read(record.info)))

        async def parse_keys(keys: Sequence[str], _revision: int) -> list[int | str]:
            pointers = map(parse_pointer, map(bytes.fromhex, keys))
            if field == EXPERIMENT_ID:
                return [int(experiments[experiment]) for experiment, _, _ in pointers]
            return [time_ms if field == TIME else trace_id for _, time_ms, trace_id in pointers]

        return Projection(name, (), parse_keys)

    async def filter(
        self, view: View, entries: Sequence[Entry], checks: Iterable[Check], experiments: Mapping[int, str]
    ) -> list[Entry]:
        """Return the entries that pass all checks, in their order."""
        for check in checks:
            entries = await view.filter(entries, self.of(check.field, experiments), check.test)
        return list(entries)

    async def load(self, read: Callable[[TraceRecord], Any], keys: Sequence[str], revision: int) -> list[Any]:
        """Return a function of the record of each member."""
        return list(map(read, await self._table.fetch(list(map(bytes.fromhex, keys)), revision)))

    async def _list(self, experiment: int, revision: int) -> list[str]:
        prefix = self._table.keys.entry(experiment)
        pages = self._db.scan(prefix, prefix_end(prefix), revision, keys_only=True)
        return [self._table.keys.record_pointer(item.key).hex() async for page in pages for item in page]

    async def _select(self, keys: Sequence[str], revision: int) -> Iterable[str]:
        records = [self._table.keys.record(bytes.fromhex(key)) for key in keys]
        return compress(keys, await self._db.fetch_all(records, revision))
