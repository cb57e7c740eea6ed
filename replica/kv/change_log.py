"""The change log: an index from each revision to the keys written at it, for watches and garbage collection.

The history is ordered by key; the table ``changes`` orders it by revision, as etcd does. Changes are collected in an
open batch, then wait in closed batches, and are finally written to the store. Reads cover all three. Revisions ascend,
without gaps inside a batch.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection
from itertools import repeat
from typing import Final, NamedTuple

import msgspec

from .layout import CHANGES, Changes, CorruptState, decode_changes, pack_revision
from .steps import SCANNED_KEYS_PER_COST, CostMeter
from .store import Store

_encode: Final = msgspec.msgpack.Encoder().encode


class ChangeRecord(NamedTuple):
    """A decoded batch: one key for each revision from ``first`` to ``last``, or all at ``first`` if ``shared``."""

    first: int
    last: int
    keys: list[bytes]
    shared: bool


class ChangeLog:
    """The changes of one history."""

    def __init__(self, store: Store, meter: CostMeter, revision: int) -> None:
        """The store holds the changes up to ``revision``."""
        self._store = store
        self._meter = meter
        self._stored = revision
        """Changes up to here are in the store."""
        self._batched = revision
        """Changes up to here are in closed batches, or in the store."""
        self._batches: list[tuple[bytes, bytes]] = []
        self.keys: list[bytes] = []
        """The keys of the open batch."""
        self._first = 0
        self._decoded = ChangeRecord(0, -1, [], shared=False)
        """The batch that was read last: a large one is read in many pages."""

    def add(self, first: int, keys: Collection[bytes]) -> None:
        """Record that the keys were written at consecutive revisions from ``first`` on."""
        if not self.keys:
            self._first = first
        self.keys += keys

    def add_shared(self, revision: int, keys: Collection[bytes]) -> None:
        """Record that all the keys were written at one revision."""
        self.close_batch()
        self._batches.append((pack_revision(revision), _encode(Changes(list(keys), shared=True))))
        self._batched = revision

    def close_batch(self) -> None:
        """Close the open batch."""
        if self.keys:
            self._batches.append((pack_revision(self._first), _encode(Changes(self.keys))))
            self._batched = self._first + len(self.keys) - 1
            self.keys.clear()

    def store_closed(self) -> None:
        """Write the closed batches to the store."""
        if self._batches:
            self._store.put_many(CHANGES, self._batches, append=True)
            self._batches.clear()
            self._stored = self._batched

    def flush(self) -> None:
        """Write all batches to the store."""
        self.close_batch()
        self.store_closed()

    def page(self, after: int, skipped: int, until: int, limit: int) -> tuple[list[tuple[int, bytes]], int, int]:
        """Return up to ``limit`` writes as (revision, key), and the ``after`` and ``skipped`` of the next page.

        The page begins after revision ``after`` and ``skipped`` writes of the next one, and ends at ``until`` at the
        latest. It ends inside a revision only if it holds nothing else. Raises `CorruptState`.
        """
        writes: list[tuple[int, bytes]] = []
        while after < until and (remaining := limit - len(writes)) > 0:
            first, last, keys, shared = self._record_at(after + 1)
            if not shared:
                end = min(last, until, after + remaining)
                writes += enumerate(keys[after + 1 - first : end + 1 - first], after + 1)
                after = end
            elif len(keys) - skipped <= remaining:
                writes += zip(repeat(first), keys[skipped:])
                after, skipped = first, 0
            else:
                if not writes:
                    writes += zip(repeat(first), keys[skipped : skipped + remaining])
                    skipped += remaining
                break
        self._meter.records += len(writes) // SCANNED_KEYS_PER_COST
        return writes, after, skipped

    def _record_at(self, revision: int) -> ChangeRecord:
        if revision > self._batched:
            return ChangeRecord(self._first, self._first + len(self.keys) - 1, self.keys, shared=False)
        if self._decoded.first <= revision <= self._decoded.last:
            return self._decoded
        if revision > self._stored:
            return self._decode(self._batches[bisect_left(self._batches, (pack_revision(revision + 1),)) - 1])
        record = self.stored_at(revision)
        if record is None:
            raise CorruptState(CHANGES, pack_revision(revision), "it is missing")
        return record

    def holds(self, revision: int) -> bool:
        """Return whether the writes of ``revision``, which are not pending, can still be listed."""
        return self._decoded.first <= revision <= self._decoded.last or self.stored_at(revision) is not None

    def stored_at(self, revision: int) -> ChangeRecord | None:
        """Return the batch in the store that holds ``revision``, if there is one. Raises `CorruptState`."""
        found = self._store.seek_before(CHANGES, pack_revision(revision + 1))
        record = None if found is None else self._decode(found)
        return record if record is not None and revision <= record.last else None

    def _decode(self, record: tuple[bytes, bytes]) -> ChangeRecord:
        first, batch = decode_changes(*record)
        self._meter.records += 1 + len(batch.keys) // (4 * SCANNED_KEYS_PER_COST)
        self._meter.bytes += len(record[1])
        last = first if batch.shared else first + len(batch.keys) - 1
        self._decoded = ChangeRecord(first, last, batch.keys, batch.shared)
        return self._decoded
