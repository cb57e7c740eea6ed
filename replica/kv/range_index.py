"""The MVCC store's range index: the live keys and the log of their creations and deletions, rebuilt when stale.

The index is derived data. Each commit of the state records the revision that it is valid for. A state without a
matching record was written by a release that has no index, or restored from a backup; then the index is built from the
``history`` table, in steps, before the next command is applied or range is read. So replicas of either release can
exchange snapshots.
"""

from __future__ import annotations

from typing import Final

import msgspec

from .chunks import take_chunk
from .history_records import newest_versions
from .index_log import IndexLog
from .key_index import KeyIndex
from .layout import INDEX_BLOCKS, INDEX_DIRECTORY, INDEX_LOG, META, CorruptState, decode_record
from .steps import STEP_RECORDS, CostMeter, Steps
from .store import Store

_META_KEY: Final = b"index"


class _Validity(msgspec.Struct, array_like=True):
    revision: int
    since: int
    logged: int


_encode: Final = msgspec.msgpack.Encoder().encode
_validity: Final = msgspec.msgpack.Decoder(_Validity)


class RangeIndex:
    """The live keys of one history, and their creations and deletions after revision ``since``."""

    def __init__(self, store: Store, meter: CostMeter, revision: int) -> None:
        """Open the index of a store that is at ``revision``. Writes nothing. Raises `CorruptState`."""
        self._store = store
        self._meter = meter
        data = store.get(META, _META_KEY)
        validity = _Validity(0, 0, 0) if data is None else decode_record(_validity, META, _META_KEY, data)
        self.ready = validity.revision == revision
        """False until `build` has finished, if the stored index is missing or stale."""
        if not self.ready:
            validity = _Validity(revision, revision, 0)
        self.since = validity.since
        self.live = KeyIndex(store, meter, stored=self.ready)
        self.log = IndexLog(store, meter, count=validity.logged, revision=revision)
        self._stale = [] if self.ready else [INDEX_BLOCKS, INDEX_DIRECTORY, INDEX_LOG]
        """Tables that have to be emptied before the build."""
        self._position = b""
        """Where the build continues."""

    def created(self, key: bytes, revision: int) -> None:
        """Record that ``key`` came into existence."""
        self.live.add(key)
        self.log.add(revision, key)

    def deleted(self, key: bytes, revision: int) -> None:
        """Record that ``key`` was deleted. Raises `CorruptState` if the index does not have it."""
        if not self.live.discard(key):
            raise CorruptState(INDEX_BLOCKS, key, "the index lacks this live key")
        self.log.add(-revision, key)

    def created_and_deleted(self, key: bytes, revision: int) -> None:
        """Record that one transaction did both. No revision has the key, but `Unchanged` counts it as a change."""
        self.log.add(revision, key)
        self.log.add(-revision, key)

    def build(self) -> Steps[None]:
        """Make the index `ready`. Several callers may run this at once; they share the work."""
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

    def save(self, revision: int) -> None:
        """Write the index to the store's open transaction, as valid for ``revision``."""
        if self.ready:
            while self.live.dirty_blocks:
                self.live.write_oldest()
            self.log.flush()
            self._store.put(META, _META_KEY, _encode(_Validity(revision, self.since, self.log.count)))
