"""The cursors of a run's logs, which make each record take effect exactly once."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple, TypeAlias

import msgspec

from replica.client import KeyValue
from synod.metadata.runs.attempts.notes import (
    ClaimWriter,
)
from synod.metadata.runs.lifecycle.states import require_owned_run, run_keys
from synod.metadata.storage.codec import encode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.spooling.records import (
    Cursor,
)
from synod.metadata.tracking.spooling.spool import Batch, Log
from synod.metadata.tracking.upload.destination import Destination
from synod.metadata.tracking.upload.losses import (
    report_gap,
)
from synod.metadata.tracking.upload.progress import Progress

Write: TypeAlias = Callable[[TransactionBuilder], Awaitable[list[int] | None]]
"""Adds a record's effect to a transaction. It may return the ids of outputs, which the cursor then names."""

_cursors = msgspec.msgpack.Decoder(Cursor)


class Position(NamedTuple):
    """A cursor and the revision at which it was written; 0 if it never was."""

    cursor: Cursor
    revision: int


class Cursors:
    """The known position of each log.

    Invariant: a record is written only in a transaction that also moves its log's cursor, on the condition that the
    cursor still has the revision known here. A stale position thus costs a reload, and never a repetition. A position
    may be ahead of the stored one only by records that need no write.
    """

    def __init__(self, run: Destination, progress: Progress) -> None:
        self._run = run
        self._progress = progress
        self._positions: dict[int, Position] = {}
        self.claims: dict[int, ClaimWriter] = {}
        """The claims that each log has written since its position was last read."""

    def __getitem__(self, log: Log) -> Position:
        return self._positions[log.writer]

    def __setitem__(self, log: Log, position: Position) -> None:
        self._positions[log.writer] = position

    def clear(self) -> None:
        """Forget every position."""
        self._positions.clear()

    def add_new(self, log: Log) -> None:
        """Note that a log has just been created, so that the store need not be asked for its cursor."""
        self._positions[log.writer] = _position(None)

    async def load(self, log: Log) -> None:
        """Read the position of a log unless it is known."""
        if log.writer not in self._positions:
            await self.reload(log)

    async def is_committed(self, log: Log, batch: Batch) -> bool:
        """Return True if the log's cursor is past a batch."""
        await self.load(log)
        cursor = self[log].cursor
        return (cursor.segment, cursor.offset) >= (batch.segment, batch.end)

    def forget(self, log: Log) -> None:
        """Drop the cached cursor of a log that was removed."""
        self._positions.pop(log.writer, None)

    async def reload(self, log: Log) -> None:
        """Read the position of a log from the store."""
        self.claims.pop(log.writer, None)
        first_segment = min(log.segments(), default=0)  # listed first: another uploader may commit and trim
        position = _position(
            await self._run.backend.db.get_key(self._run.backend.keys.cursor(self._run.header.id, log.writer))
        )
        if self._run.header.restored_ms and position.cursor.segment < first_segment:
            await report_gap(self._run.backend, self._run.header, self._run.report)
        self[log] = position
        self._progress.note_answer()

    async def commit(
        self,
        log: Log,
        batch: Batch,
        action: str,
        write: Write,
        *,
        prefetch: Sequence[bytes] = (),
    ) -> bool:
        """Apply a record together with the cursor after it. Returns False, with no effect, if the cursor has moved."""
        backend, header = self._run.backend, self._run.header
        keys, revision = backend.keys, self[log].revision
        key = keys.cursor(header.id, log.writer)

        async def build(txn: TransactionBuilder) -> Position | Cursor:
            self._progress.note_answer()
            stored = _position(await txn.get(key))
            if stored.revision != revision:
                return stored
            await require_owned_run(backend, txn, header)
            cursor = msgspec.structs.replace(cursor_after(batch), outputs=await write(txn) or [])
            txn.put(key, encode(cursor))
            self._progress.note_answer()
            return cursor

        self._progress.note_answer()
        inputs = (key, *run_keys(backend, header.id), *prefetch)
        reached, committed = await backend.db.commit(action, build, prefetch=inputs)
        self[log] = reached if isinstance(reached, Position) else Position(reached, committed)
        return not isinstance(reached, Position)

    async def skip(self, log: Log, batch: Batch) -> bool:
        """Move the cursor past a record without applying it. Returns False if the cursor has moved."""
        return await self.commit(log, batch, "skip record", _nothing)


def cursor_after(batch: Batch) -> Cursor:
    """Return the cursor of a log whose records are committed up to the end of a batch."""
    return Cursor(batch.segment, batch.end)


def _position(item: KeyValue | None) -> Position:
    return Position(Cursor(), 0) if item is None else Position(_cursors.decode(item.value), item.mod_revision)


async def _nothing(_txn: TransactionBuilder) -> None:
    pass
