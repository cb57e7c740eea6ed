"""Client sessions: deduplicate retries, so that each operation is executed exactly once.

A session is registered through the log and numbered by a counter, so its ID is the same on every replica. A client
numbers its operations from 1, and may have `SESSION_WINDOW` in flight beyond ``acknowledged``, the number up to which
it has all results. The session records every executed sequence number above ``acknowledged``, with its result. It
records a *set*, not a maximum: with several batches in flight, a retry of 5 may be decided after 7.

Batches are recorded whole. A batch of only successful puts, the usual case, is recorded as its first revision, and
consecutive ones are merged. Any other is recorded as its encoded results, with nil for reads, which a retry executes
again.

A session belongs to the first authenticated client that uses it, so that no other can read or displace its results.

Evictions and limits are a function of the log, so all replicas evict the same sessions and results.
"""

from __future__ import annotations

from bisect import bisect_right
from operator import attrgetter
from typing import Final

import msgspec
from msgspec.structs import astuple

from .layout import SESSIONS, decode_record, pack_revision
from .operations import SESSION_WINDOW, AnyResult, Written
from .store import Store

SESSIONS_MAX: Final = 1024
"""Sessions that exist at once; a further one evicts the one that was used least recently."""

RESULTS_BYTES_MAX: Final = 1 << 20
"""Bytes of results that one session keeps. Beyond it the oldest are dropped, but still count as executed."""


class ExecutedBatch(msgspec.Struct, array_like=True, gc=False):
    """An executed batch: ``count`` sequence numbers from ``first`` on.

    If ``revision`` is not 0, the results are puts at consecutive revisions from it on. Otherwise they are encoded in
    ``results``, with nil for reads, or were dropped if that is None.
    """

    first: int
    count: int
    revision: int = 0
    results: bytes | None = None


class Session(msgspec.Struct, array_like=True):
    """One session. ``touched`` orders sessions by last use; ``batches`` are disjoint and ascending."""

    touched: int
    acknowledged: int = 0
    batches: list[ExecutedBatch] = []
    kept_bytes: int = 0

    def acknowledge(self, sequence: int) -> None:
        """Drop the results up to ``sequence``, which the client has received."""
        if sequence <= self.acknowledged:
            return
        self.acknowledged = sequence
        passed = 0
        for batch in self.batches:
            if batch.first + batch.count - 1 > sequence:
                break
            passed += 1
            if batch.results is not None:
                self.kept_bytes -= len(batch.results)
        if passed:
            del self.batches[:passed]
        if self.batches:
            # Trim a merged batch of puts, which would otherwise grow for the session's lifetime.
            oldest = self.batches[0]
            acknowledged = sequence + 1 - oldest.first
            if acknowledged > 0 and oldest.revision:
                oldest.first += acknowledged
                oldest.count -= acknowledged
                oldest.revision += acknowledged

    def is_fresh(self, first: int, count: int) -> bool:
        """Return True if these sequence numbers are all in the window and after every executed one."""
        if first <= self.acknowledged or first + count - 1 > self.acknowledged + SESSION_WINDOW:
            return False
        if not self.batches:
            return True
        newest = self.batches[-1]
        return first >= newest.first + newest.count

    def find(self, sequence: int) -> ExecutedBatch | None:
        """Return the executed batch that contains ``sequence``, or None."""
        index = bisect_right(self.batches, sequence, key=_first) - 1
        if index < 0:
            return None
        batch = self.batches[index]
        return batch if sequence < batch.first + batch.count else None

    def record_puts(self, first: int, count: int, revision: int) -> None:
        """Record a newly executed batch of puts at consecutive revisions."""
        batches = self.batches
        if not batches or first >= batches[-1].first + batches[-1].count:
            if batches:
                newest = batches[-1]
                offset = first - newest.first
                if offset == newest.count and newest.revision and revision == newest.revision + offset:
                    newest.count += count
                    return
            batches.append(ExecutedBatch(first, count, revision))
            return
        self._insert(ExecutedBatch(first, count, revision))

    def record_results(self, first: int, count: int, results: bytes) -> None:
        """Record a newly executed batch by its encoded results (nil for reads)."""
        self._insert(ExecutedBatch(first, count, 0, results))
        self.kept_bytes += len(results)
        for batch in self.batches:
            if self.kept_bytes <= RESULTS_BYTES_MAX:
                break
            if batch.results is not None:
                self.kept_bytes -= len(batch.results)
                batch.results = None

    def _insert(self, batch: ExecutedBatch) -> None:
        self.batches.insert(bisect_right(self.batches, batch.first, key=_first), batch)


class _OwnedSession(Session, array_like=True):
    """The record of a session. That of a session without an owner lacks the last field, as in earlier releases."""

    owner: str = ""


class _Counters(msgspec.Struct, array_like=True):
    """The next session ID, and the logical clock for least-recently-used eviction."""

    next_id: int = 1
    touches: int = 0


_first = attrgetter("first")
_encode = msgspec.msgpack.Encoder().encode
_session = msgspec.msgpack.Decoder(_OwnedSession)
_counters = msgspec.msgpack.Decoder(_Counters)
_results: Final = msgspec.msgpack.Decoder(list[AnyResult | None])

_COUNTERS_KEY: Final = pack_revision(0)  # sessions count from 1


class Sessions:
    """The table of sessions, held in memory and written to the store at each commit."""

    def __init__(self, store: Store, *, sessions_max: int = SESSIONS_MAX) -> None:
        self._store = store
        self._max = sessions_max
        self.reload()

    def reload(self) -> None:
        """Drop the in-memory state and read the store. Raises `CorruptState`."""
        self._counters = _Counters()
        self._sessions: dict[int, Session] = {}
        self.owners: dict[int, str] = {}
        """The owners of the sessions that have one. Add to it only after `use` or `open`."""
        self._dirty: dict[int, None] = {}
        self._changed = False
        for key, data in self._store.scan(SESSIONS, b"", b""):
            if key == _COUNTERS_KEY:
                self._counters = decode_record(_counters, SESSIONS, key, data)
            else:
                session = int.from_bytes(key, "big")
                *fields, owner = astuple(decode_record(_session, SESSIONS, key, data))
                self._sessions[session] = Session(*fields)
                if owner:
                    self.owners[session] = owner

    def __len__(self) -> int:
        return len(self._sessions)

    def __contains__(self, session: int) -> bool:
        return session in self._sessions

    def use(self, session: int) -> Session | None:
        """Return the session and mark it most recently used; None if it was evicted, closed or never opened."""
        found = self._sessions.get(session)
        if found is not None:
            self._counters.touches = found.touched = self._counters.touches + 1
            self._dirty[session] = None
        return found

    def open(self) -> tuple[int, int]:
        """Register a session; returns its id and that of the session evicted for it (0: none)."""
        evicted = 0
        if len(self._sessions) >= self._max:
            evicted = min(self._sessions, key=lambda each: self._sessions[each].touched)
            self.close(evicted)
        counters = self._counters
        opened = counters.next_id
        counters.next_id += 1
        counters.touches += 1
        self._sessions[opened] = Session(counters.touches, batches=[])
        self._dirty[opened] = None
        return opened, evicted

    def restart_at(self, first: int) -> None:
        """Close all sessions, and issue only IDs of at least ``first`` from now on."""
        for session in list(self._sessions):
            self.close(session)
        self._counters.next_id = max(self._counters.next_id, first)
        self._changed = True

    def close(self, session: int) -> bool:
        """Remove the session. Return False if it did not exist."""
        if self._sessions.pop(session, None) is None:
            return False
        self.owners.pop(session, None)
        self._dirty[session] = None
        return True

    def save(self) -> None:
        """Write what has changed since the last call to the store."""
        if not (self._dirty or self._changed):
            return
        records = []
        for session in sorted(self._dirty):
            key = pack_revision(session)
            found = self._sessions.get(session)
            if found is None:
                self._store.delete(SESSIONS, key)
            else:
                owner = self.owners.get(session)
                records.append((key, _encode((*astuple(found), owner) if owner else found)))
        records.append((_COUNTERS_KEY, _encode(self._counters)))
        self._store.put_many(SESSIONS, records)
        self._dirty.clear()
        self._changed = False

    def canonical(self) -> bytes:
        """Encode all sessions. The bytes are equal on all replicas at the same position."""
        return _encode([self._counters, sorted(self._sessions.items()), *sorted(self.owners.items())])

    def executed(self) -> bytes:
        """Like `canonical`, but without the results."""
        sessions = [
            (
                number,
                each.touched,
                each.acknowledged,
                [(batch.first, batch.count, batch.revision) for batch in each.batches],
            )
            for number, each in sorted(self._sessions.items())
        ]
        return _encode([self._counters, sessions, *sorted(self.owners.items())])


def recall(batch: ExecutedBatch) -> list[AnyResult | None] | None:
    """Return a batch's recorded results, with None for reads, or None if they were dropped."""
    if batch.revision:
        return [Written(revision) for revision in range(batch.revision, batch.revision + batch.count)]
    return None if batch.results is None else _results.decode(batch.results)
