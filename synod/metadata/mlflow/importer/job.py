"""`ImportJob`: the source, the store and the report of one import from MLflow, and the writes that all steps share."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from typing import Any, Final, TypeVar

import msgspec

from replica.client import Delete, Put
from replica.client.errors import Conflict
from replica.kv.operations import Transaction
from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.metrics.summaries import point_order
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.models.mapping import is_reserved_tag
from synod.metadata.mlflow.importer.schema import DERIVED_TABLES
from synod.metadata.mlflow.importer.source import Row, SourceDatabase
from synod.metadata.model import NAME_BYTES_MAX, SERIAL_BITS, AnyObject, Artifact, Context, EdgeKind, Execution, Point
from synod.metadata.model.errors import Referenced
from synod.metadata.objects.tags import TAG_BYTES_MAX, split_tags, tag_bytes_max
from synod.metadata.storage.batching import batched
from synod.metadata.storage.keys import Keys
from synod.metadata.storage.pin_records import PointerName
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.transfer.report import ImportReport, TableCount

T = TypeVar("T")
O = TypeVar("O", Artifact, Context)  # noqa: E741 - an object
A = TypeVar("A", Artifact, Context, Execution)

IN_FLIGHT: Final = 16
"""Runs that are imported concurrently, so that they share round trips and commits."""

BATCH_POINTS: Final = 10_000
CONFLICTS_MAX: Final = 1000


class ImportJob:
    """The state that the steps of one import share."""

    def __init__(self, store: MlflowStore, source: SourceDatabase, progress: Callable[[int], object]) -> None:
        self.store, self.source = store, source
        self.metadata, self.backend, self.keys = store.metadata, store.metadata.backend, store.metadata.keys
        self.report = ImportReport(tables={name: TableCount() for name in source.tables})
        self._progress = progress
        self._read = 0

    def count(self, kind: str, **outcomes: int) -> None:
        """Add to the report's counters ``added``, ``there``, ``updated`` or ``removed``."""
        for outcome, number in outcomes.items():
            if number:
                getattr(self.report, outcome)[kind] += number

    def count_change(self, kind: str, before: object, after: object) -> None:
        """Count a changed tag or alias; None stands for an absent one."""
        self.count(kind, **{"added" if before is None else "removed" if after is None else "updated": 1})

    def imported(self, table: str, rows: int = 1) -> None:
        """Count rows whose content is in the store."""
        if rows:
            self.report.tables[table].imported += rows

    def leave(self, table: str, reason: str, rows: int = 1) -> None:
        """Count rows that are left out."""
        if rows:
            self.report.tables[table].left += rows
            self.report.left_out[reason] += rows

    def conflict(self, text: str) -> None:
        """Report a conflict; beyond `CONFLICTS_MAX` they are only counted."""
        if len(self.report.conflicts) < CONFLICTS_MAX:
            self.report.conflicts.append(text)
        else:
            self.report.left_out["descriptions of further conflicts"] += 1

    def finish(self) -> ImportReport:
        """Account for the rows that no step has counted, and return the report."""
        for table in ("damaged_entries", "torn_lines"):
            for row in self.source.scan(table):
                self.leave(table, table.replace("_", " ") + " in the directory")
                self.conflict(f"{row['path']} is left out: {row['problem']}")
        for table, rows in self.source.excluded.items():
            self.leave(table, "rows of other workspaces", rows)
        for table, counts in self.report.tables.items():
            rest = max(0, self.source.tables[table] - counts.imported - counts.left)
            if table in DERIVED_TABLES:
                self.imported(table, rest)
            else:
                why = "whose owner is not imported" if counts.imported else "which Synod does not import"
                self.leave(table, f"rows of the table {table}, {why}", rest)
        return self.report

    async def each(
        self, items: Iterable[T], work: Callable[[T], Coroutine[Any, Any, None]], width: int = IN_FLIGHT
    ) -> None:
        """Work on several items at a time. After an error nothing is left running."""
        pending = iter(items)

        async def worker() -> None:
            for item in pending:
                await work(item)
                self._read += 1
                self._progress(self._read)

        workers = [asyncio.create_task(worker()) for _ in range(width)]
        try:
            await asyncio.gather(*workers)
        finally:
            for task in workers:
                task.cancel()
            await asyncio.wait(workers)

    def origin_key(self, *identity: object) -> bytes:
        """Return the key that records the import of an entity."""
        return entity_key(self.keys, *identity)

    async def read(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        await self.backend.db.open()
        item = await self.backend.db.get_key(key)
        return None if item is None else item.value

    async def record(self, key: bytes, value: bytes) -> None:
        """Write an origin key."""
        await self.backend.db.execute(Put(key, value))

    async def object_at(self, key: bytes) -> AnyObject | None:
        """Return the object whose id a key holds, or None."""
        value = await self.read(key)
        return None if value is None else await self.stored(int(value))

    async def by_external_id(self, external_id: str) -> AnyObject | None:
        """Return the object with an external id, or None."""
        return await self.object_at(self.keys.external(external_id))

    async def create(
        self,
        kind: type[O],
        type_name: str,
        fields: Mapping[str, Any],
        origin: bytes | None = None,
        *,
        member_of: int = 0,
        also: Callable[[TransactionBuilder], Awaitable[None]] | None = None,
    ) -> O:
        """Create an object of a built-in type with the given fields, in one transaction with its origin key."""
        backend = self.backend
        await backend.types.define_built_in(type_name)
        serial = await backend.db.serial()
        is_context = Context in kind.__mro__

        async def build(txn: TransactionBuilder) -> O:
            typedef = await backend.types.type_in(txn, "context" if is_context else "artifact", type_name)
            created = kind(id=typedef.number << SERIAL_BITS | serial, type=type_name, **fields)
            await backend.writer.create(txn, typedef, created)
            if member_of:
                await backend.writer.link(txn, "member", created.id, member_of)
            if origin is not None:
                txn.put(origin, b"%d" % created.id)
            if also is not None:
                await also(txn)
            return created

        return await backend.db.transact("import", build)

    async def rewrite(self, before: A, **changes: Any) -> A:
        """Change fields of an object in any state, without touching its update time. Raises `Conflict`."""

        async def build(txn: TransactionBuilder) -> A:
            if (await self.backend.writer.read_for_update(txn, before.id)).revision != before.revision:
                raise Conflict(f"{before.label} was changed during the import")
            return await self.backend.writer.replace(txn, before, msgspec.structs.replace(before, **changes))

        return await self.backend.db.transact("import", build, reading=True)

    async def forget(self, key: bytes) -> None:
        """Delete an origin key."""
        await self.backend.db.execute(Transaction((), (Delete(key),), ()))

    async def stored(self, identity: int) -> AnyObject | None:
        """Return the object with a native id, or None."""
        return (await self.backend.reader.read_stored([identity], 0))[0]

    async def link(self, kind: EdgeKind, source: int, target: int, role: str) -> None:
        """Add an edge unless it exists."""
        missing = await self.read(self.keys.edge(kind, source, target)[0]) is None
        if missing:
            await self.backend.db.transact(
                "import", lambda txn: self.backend.writer.link(txn, kind, source, target, role)
            )
        self.count("edges", added=missing, there=not missing)

    async def unlink(self, kind: EdgeKind, source: int, target: int) -> None:
        """Remove an edge."""

        async def build(txn: TransactionBuilder) -> None:
            for key in self.keys.edge(kind, source, target):
                txn.delete(key)
            txn.touched |= {source: None, target: None}  # a console sees a deleted edge only in the audit record

        await self.backend.db.transact("import", build)

    async def replace_former(self, former: AnyObject, current: int) -> None:
        """Delete an artifact that an earlier release imported, unless it is in use. Its successor gets its tags."""
        tags = await self.metadata.tags(former)
        ours = await self.backend.tags.tags(current) if tags else {}
        missing = {key: value for key, value in tags.items() if key not in ours}
        await self.write_tags(current, missing)
        self.count("tags", added=len(missing))
        try:
            await self.metadata.delete(former)
        except Referenced as error:
            self.conflict(f"{former.label}, from an earlier import, stays beside its successor: {error.reason}")

    async def keeps_protected(self, names: list[PointerName], version: Artifact | None = None) -> bool:
        """Report a conflict and return True if a change concerns a protected pointer, or the version that one names."""
        pins, revision = self.backend.db.pins, self.backend.db.newest_revision
        protected = [name for name in names if await pins.is_protected(name, revision)]
        for record in (await pins.records([version.id] if version else [], revision)).values():
            protected += record.holders
        if protected:
            self.conflict(f"{protected[0].label} is protected here, and stays as it is")
        return bool(protected)

    def storable(self, table: str, pairs: Mapping[str, str]) -> dict[str, str]:
        """Count the rows of tags or parameters, and return those that the store can hold."""
        kept = {
            key: value
            for key, value in pairs.items()
            if is_name(key)
            and len(value.encode()) <= (tag_bytes_max(key) if table.endswith("tags") else TAG_BYTES_MAX)
            and not is_reserved_tag(key)
        }
        self.imported(table, len(kept))
        reason = f"rows of the table {table} with a reserved key, or a value above {TAG_BYTES_MAX >> 10} KiB"
        self.leave(table, reason, len(pairs) - len(kept))
        return kept

    async def write_tags(self, identity: int, tags: Mapping[str, str | None]) -> None:
        """Set or remove any number of tags."""
        for batch in split_tags(tags) if tags else ():
            await self.backend.tags.tag(identity, batch)

    async def import_points(
        self, table: str, owner: str, identity: int, to_point: Callable[[Row], tuple[str, Point]], *, fresh: bool
    ) -> bool:
        """Add the points that an owner has in a table to an object, and return True if none is left out."""
        complete = True
        async for rows in self.source.batches(table, owner):
            points = [(name, each) for name, each in map(to_point, rows) if is_point(name, each.step, each.time_ms)]
            self.imported(table, len(points))
            self.leave(table, "points whose step or name is out of range", len(rows) - len(points))
            await self.add_points(identity, points, fresh=fresh)
            complete &= len(points) == len(rows)
        return complete

    async def add_points(self, identity: int, points: Iterable[tuple[str, Point]], *, fresh: bool) -> None:
        """Add the points that an object lacks, which is all if it is ``fresh``. They come sorted by metric and step."""
        for batch in batched(points, BATCH_POINTS):
            metrics: dict[str, dict[object, Point]] = {}
            for name, point in batch:
                metrics.setdefault(name, {})[point_order(point)] = point
            # The store skips repeats itself, but not those of points that an earlier release imported.
            for name, missing in () if fresh else metrics.items():
                steps = [each.step for each in missing.values()]
                last = max(steps) + 1 if max(steps) < STEP_MAX else None
                async for point in self.metadata.metric(identity, name, first=min(steps), last=last):
                    missing.pop(point_order(point), None)
            await self.backend.appender.append_distinct(
                identity, {name: each.values() for name, each in metrics.items()}
            )
            added = sum(map(len, metrics.values()))
            self.count("points", added=added, there=len(batch) - added)


def is_name(text: object) -> bool:
    """Return True if the store accepts a text as a name or a key."""
    return isinstance(text, str) and 0 < len(text.encode()) <= NAME_BYTES_MAX and "\0" not in text


def is_point(name: object, step: object, time_ms: object) -> bool:
    """Return True if the store can hold a point."""
    return is_name(name) and isinstance(step, int) and abs(step) <= STEP_MAX and isinstance(time_ms, int)


def shorten(name: str, size: int = NAME_BYTES_MAX) -> str:
    """Cut a name to a number of bytes, without zero bytes."""
    return name.replace("\0", " ").encode()[:size].decode(errors="ignore")


def entity_key(keys: Keys, *identity: object) -> bytes:
    """Return the key that records the import of an entity."""
    return keys.origin("mlflow entity", repr(identity))


def fingerprint(*content: object) -> bytes:
    """Return a short hash of values."""
    return hashlib.sha256(repr(content).encode()).hexdigest()[:16].encode()
