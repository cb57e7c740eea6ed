"""The MVCC store's range index: the live keys and the deleted ones, each in key order, rebuilt when stale.

The keys at revision R are the live keys that were created up to R, and the deleted ones that existed at R. So a read at
a past revision depends only on what was written in its own interval.

The index is derived data. Each commit of the state records the revision that it is valid for. A state without a
matching record was restored from a backup, or written by a release up to 0.4.0, which had no index or another one. The
index is then built from the ``history`` table, in steps, before the next command is applied or range is read.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

import msgspec

from .chunks import take_chunk
from .deletion_index import DeletionIndex
from .history_records import newest_versions
from .key_index import KeyIndex, live_tables
from .layout import (
    DELETED_BLOCKS,
    DELETED_DIRECTORY,
    INDEX_BLOCKS,
    INDEX_DIRECTORY,
    INDEX_LOG,
    META,
    CorruptState,
    decode_record,
)
from .steps import STEP_RECORDS, CostMeter, Steps
from .store import Store

OPENING_STEPS_MAX: Final = 16
"""Opening loads only this much: a backup or a digest needs no index, and installing a snapshot must not stall."""

_META_KEY: Final = b"index"


class _Validity(msgspec.Struct, array_like=True):
    """The record is positional. Releases up to 0.4.0 stored only the first three fields, which are now unused."""

    unused_1: int = -1
    unused_2: int = 0
    unused_3: int = 0
    revision: int = -1
    since: int = 0
    deletions: int = 0
    keys: int = 0


_encode: Final = msgspec.msgpack.Encoder().encode
_validity: Final = msgspec.msgpack.Decoder(_Validity)


class RangeIndex:
    """The live keys of one history, and their creations and deletions after revision ``since``."""

    def __init__(self, store: Store, meter: CostMeter, revision: int) -> None:
        """Open the index of a store that is at ``revision``. Writes nothing. Raises `CorruptState`."""
        self._store = store
        self._meter = meter
        data = store.get(META, _META_KEY)
        validity = _Validity(revision=0) if data is None else decode_record(_validity, META, _META_KEY, data)
        self.live = KeyIndex(store, meter, live_tables())
        self.deletions = DeletionIndex(store, meter, count=0)
        self.since = revision
        self.ready = False
        """False until `build` has finished, if the stored index is large, missing or stale."""
        self._stale: list[str] = []
        """Tables that have to be emptied before the build."""
        self._position = b""
        """Where the build continues."""
        self._loaded = False
        self._loading = self._load(validity, revision)
        for _ in islice(self._loading, OPENING_STEPS_MAX):
            pass

    def _load(self, validity: _Validity, revision: int) -> Steps[None]:
        if validity.revision == revision:
            yield from self.live.load()
        # An earlier release that was stopped while it rebuilt the index has left this record, and fewer keys.
        if validity.revision == revision and validity.keys == len(self.live):
            yield from self.deletions.entries.load()
            self.since, self.deletions.count = validity.since, validity.deletions
            self.ready = True
        else:
            self._stale = [INDEX_LOG, DELETED_BLOCKS, DELETED_DIRECTORY, INDEX_BLOCKS, INDEX_DIRECTORY]
            self.live = KeyIndex(self._store, self._meter, live_tables())
        self._loaded = True

    def load(self) -> Steps[None]:
        """Load the rest of the stored index. Several callers may share the work. Raises `CorruptState`."""
        for cost in self._loading:  # noqa: UP028 - with `yield from`, a cancelled caller would close the shared steps
            yield cost
        if not self._loaded:
            raise CorruptState(META, _META_KEY, "an earlier attempt to load the index failed")

    def created(self, key: bytes, revision: int) -> None:
        """Record that ``key`` came into existence."""
        self.live.add(key, revision)

    def deleted(self, key: bytes, revision: int, *, existed: bool = True) -> None:
        """Record that ``key`` was deleted. Raises `CorruptState` if it ``existed`` and the index does not have it.

        Otherwise the same transaction may have created it. No revision has such a key, but `Unchanged` counts it.
        """
        created = self.live.pop(key)
        if created is None and existed:
            raise CorruptState(INDEX_BLOCKS, key, "the index lacks this live key")
        self.deletions.add(key, revision if created is None else created, revision)

    def count(self, first: bytes, last: bytes, revision: int) -> Steps[int]:
        """Count the keys of ``[first, last)`` at ``revision``, which must not be before ``since``."""
        total = 0
        while True:
            # No write may come between these two, because it could move a key from one index to the other.
            live, reached = self.live.count_up_to(first, last, revision)
            total += live + (yield from self.deletions.count_at(first, reached, revision))
            yield self._meter.take()
            if reached == last:
                return total
            first = reached

    def build(self) -> Steps[None]:
        """Make the index `ready`. Several callers may run this at once; they share the work."""
        if not self._loaded:
            yield from self.load()
        if not self.ready:
            self._store.delete(META, _META_KEY)  # a checkpoint may fall in the middle of the build
        while not self.ready:
            if self._stale:
                self._clear_some()
            else:
                self._index_some()
            yield self._meter.take()

    def _clear_some(self) -> None:
        rows = take_chunk(self._store.scan(self._stale[-1], self._position, b""), STEP_RECORDS)
        self._store.delete_many(self._stale[-1], [key for key, _ in rows])
        self._meter.records += len(rows)
        self._meter.bytes += sum([len(data) for _, data in rows])
        self._position = rows[-1][0] if rows else b""
        if not rows:
            self._stale.pop()

    def _index_some(self) -> None:
        found = next(newest_versions(self._store, self._position), [])
        for key, (_, _, version, _, value) in found:
            self._meter.bytes += len(key) + len(value)
            if version:
                self.live.add(key)
        self._meter.records += len(found)
        if found:
            self._position = found[-1][0] + b"\x00"
        else:
            self.ready = True

    def flush_steps(self) -> Steps[None]:
        """Do most of the work of the next `save` in advance."""
        yield from self.live.flush_steps()
        yield from self.deletions.entries.flush_steps()

    def trim(self, revision: int) -> Steps[None]:
        """Remove the deletions that no reader at ``revision`` or later needs."""
        if self.ready:
            yield from self.deletions.entries.trim(revision)

    def save(self, revision: int) -> None:
        """Write the index to the store's open transaction, as valid for ``revision``."""
        if self.ready:
            self.live.flush()
            self.deletions.entries.flush()
            validity = _Validity(
                revision=revision, since=self.since, deletions=self.deletions.count, keys=len(self.live)
            )
            self._store.put(META, _META_KEY, _encode(validity))
