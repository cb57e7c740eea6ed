"""Range reads: the keys of an interval at any revision, listed or counted in resumable steps.

Native ranges, deletes, transactions and the etcd gateway all read intervals through this module. A count costs two
lookups in the range index; a scan one lookup more for each key that it returns. At a past revision both also read what
was created and deleted in their interval since (`replica.kv.range_index`), and nothing of what was written elsewhere.

Writes may be applied between any two steps. The caller keeps the revision readable meanwhile: by `History.pinned`, or
by running inside the command being applied. An empty ``last`` is the end of all keys. System keys are skipped unless
``system``.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from sortedcontainers import SortedSet

from .history import History
from .operations import SYSTEM_PREFIX, KeyValue, prefix_end
from .steps import SCANNED_KEYS_PER_COST, Steps

RECENT_CHANGES_MAX: Final = 4096
"""Up to this many writes back, what has changed in an interval is found in the change log, whatever the interval
holds."""

CHANGES_PER_STEP: Final = 1024

_SORTED_KEYS_PER_COST: Final = 4

_SYSTEM_END: Final = prefix_end(SYSTEM_PREFIX)


def holds(first: bytes, last: bytes, key: bytes, *, system: bool = False) -> bool:
    """Return whether a read of the interval would see ``key``."""
    return first <= key and (not last or key < last) and (system or not key.startswith(SYSTEM_PREFIX))


def _spans(first: bytes, last: bytes, *, system: bool) -> list[tuple[bytes, bytes]]:
    """Return the non-empty parts of the interval, without the system keys unless ``system``."""
    spans = [(first, last)]
    if not system and first < _SYSTEM_END:
        spans = [(first, min(last or SYSTEM_PREFIX, SYSTEM_PREFIX)), (_SYSTEM_END, last)]
    return [(low, high) for low, high in spans if not high or low < high]


def count(history: History, first: bytes, last: bytes, revision: int, *, system: bool = False) -> Steps[int]:
    """Count the keys of ``[first, last)`` at ``revision``."""
    index = history.index
    yield from index.build()
    total = 0
    if revision < index.since:
        scan = Scan(history, first, last, revision, system=system)
        while items := (yield from scan.items()):
            total += len(items)
        return total
    history.index_queued_puts()
    for span in _spans(first, last, system=system):
        total += yield from index.count(*span, revision)
    return total


def count_live(history: History) -> int:
    """Count all current keys but the system's, from the directory of an index that is ready."""
    history.index_queued_puts()
    return sum(history.index.live.count(*span) for span in _spans(b"", b"", system=False))


class Scan:
    """A cursor over the keys of ``[first, last)`` as they were at ``revision``."""

    def __init__(
        self, history: History, first: bytes, last: bytes, revision: int, *, reverse: bool = False, system: bool = False
    ) -> None:
        self._history = history
        self._revision = revision
        self._reverse = reverse
        self._spans = _spans(first, last, system=system)[:: 1 if reverse else -1]
        """What is left to read; the last span is the current one."""
        self._unindexed: SortedSet | None = None
        """Keys that may have existed at the revision, and may have been deleted before the index was built."""
        self._begun = False

    def items(self, limit: int = 0) -> Steps[list[KeyValue]]:
        """Return some of the next items, at most ``limit`` unless that is 0. The list is empty only at the end."""
        history = self._history
        limit = min(limit or history.meter.step_records, history.meter.step_records)
        items: list[KeyValue] = []
        while self._spans and not items:
            keys = yield from self._candidates(limit)
            found = history.at_many(keys, self._revision)
            self._advance(keys[: len(found)], exhausted=len(found) == len(keys) < limit)
            items = [item for item in found if item is not None]
            yield history.meter.take()
        return items

    def keys(self) -> Steps[list[bytes]]:
        """Like `items`, for keys alone, without reading a value. The history must still be at the revision."""
        assert self._revision == self._history.revision
        keys: list[bytes] = []
        while self._spans and not keys:
            keys = yield from self._candidates(CHANGES_PER_STEP)
            self._advance(keys, exhausted=len(keys) < CHANGES_PER_STEP)
            yield self._history.meter.take() + len(keys) // SCANNED_KEYS_PER_COST
        return keys

    def _candidates(self, limit: int) -> Steps[list[bytes]]:
        """Return the next keys that may have existed at the revision. They include all that did."""
        history = self._history
        index = history.index
        if not self._begun:
            self._begun = True
            yield from index.build()
            yield from self._read_unindexed_changes()
        history.index_queued_puts()
        first, last = self._spans[-1]
        reverse = self._reverse
        keys = index.live.keys(first, last, limit, reverse=reverse)
        if len(keys) == limit:
            first, last = (keys[-1], last) if reverse else (first, keys[-1] + b"\x00")
        # A key that is deleted from here on is among those already.
        deleted = yield from index.deletions.keys_at(first, last, self._revision, limit, reverse=reverse)
        if self._unindexed:
            deleted += islice(self._unindexed.irange(first, last or None, (True, False), reverse), limit)
        if deleted:
            history.meter.records += (len(keys) + len(deleted)) // SCANNED_KEYS_PER_COST
            keys = sorted({*keys, *deleted}, reverse=reverse)[:limit]
        return keys

    def _read_unindexed_changes(self) -> Steps[None]:
        """For a revision from before the index was built, take every key written up to then as possibly deleted."""
        history = self._history
        after, skipped = self._revision, 0
        while after < history.index.since:
            writes, after, skipped = history.changes_page(after, skipped, history.index.since, CHANGES_PER_STEP)
            self._remember([key for _, key in writes])
            yield history.meter.take()

    def _remember(self, keys: list[bytes]) -> None:
        inside = [key for low, high in self._spans for key in keys if low <= key and (not high or key < high)]
        if inside:
            if self._unindexed is None:
                self._unindexed = SortedSet()
            self._unindexed.update(inside)
            self._history.meter.records += len(inside) // _SORTED_KEYS_PER_COST

    def _advance(self, keys: list[bytes], *, exhausted: bool) -> None:
        first, last = self._spans.pop()
        if not exhausted:
            self._spans.append((first, keys[-1]) if self._reverse else (keys[-1] + b"\x00", last))


def changed_keys(history: History, first: bytes, last: bytes, after: int, until: int) -> Steps[set[bytes] | None]:
    """Return the keys of the interval, system keys included, that were written or deleted in ``(after, until]``.

    Returns None if there were more than `RECENT_CHANGES_MAX` writes: then a scan of the interval is the better way.
    """
    if until - after > RECENT_CHANGES_MAX:
        return None
    changed: set[bytes] = set()
    skipped = seen = 0
    while after < until:
        if seen > RECENT_CHANGES_MAX:
            return None
        writes, after, skipped = history.changes_page(after, skipped, until, CHANGES_PER_STEP)
        seen += len(writes)
        changed.update([key for _, key in writes if first <= key and (not last or key < last)])
        yield history.meter.take()
    return changed


def changed_since(history: History, first: bytes, last: bytes, revision: int) -> Steps[bool]:
    """Return whether any key in the range changed after ``revision``. Nothing may be written meanwhile.

    It reads the change log or the interval, whichever is shorter.
    """
    now, after = history.revision, revision
    size, read, skipped = None, 0, 0
    while after < now:
        # A revision may have any number of writes, so the log's length shows only while it is read.
        if (writes_min := read + now - after) > CHANGES_PER_STEP and revision >= history.index.since:
            if size is None:
                size = yield from count(history, first, last, now)
            if size * SCANNED_KEYS_PER_COST < writes_min:
                return (yield from _has_newer_key(history, first, last, revision))
        writes, after, skipped = history.changes_page(after, skipped, now, CHANGES_PER_STEP)
        read += len(writes)
        yield history.meter.take()
        inside = [key for _, key in writes if first <= key and (not last or key < last)]  # spares a call for each
        if any(holds(first, last, key) for key in inside):
            return True
    return False


def _has_newer_key(history: History, first: bytes, last: bytes, revision: int) -> Steps[bool]:
    """Like `changed_since`, by reading the interval and its deletions."""
    for span in _spans(first, last, system=False):
        if (yield from history.index.deletions.any_after(*span, revision)):
            return True
    scan = Scan(history, first, last, history.revision)
    while items := (yield from scan.items()):
        if any(item.mod_revision > revision for item in items):
            return True
    return False
