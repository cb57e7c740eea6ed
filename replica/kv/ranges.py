"""Range reads: the keys of an interval at any revision, listed or counted in resumable steps.

Native ranges, deletes, transactions and the etcd gateway all read intervals through this module. A count costs two
lookups in the range index; a scan one lookup more for each key that it returns. At a past revision both also read the
creations and deletions since (`replica.kv.index_log`).

Writes may be applied between any two steps. The caller keeps the revision readable meanwhile: by `History.pinned`, or
by running inside the command being applied. An empty ``last`` is the end of all keys. System keys are skipped unless
``system``.
"""

from __future__ import annotations

from typing import Final

from sortedcontainers import SortedSet

from .history import History
from .index_log import LogPosition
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
    index, meter = history.index, history.meter
    yield from index.build()
    total = 0
    if revision < index.since:
        scan = Scan(history, first, last, revision, system=system)
        while items := (yield from scan.items()):
            total += len(items)
        return total
    spans = _spans(first, last, system=system)
    position = LogPosition(revision)
    while True:
        history.index_queued_puts()
        numbers, keys = index.log.read(position)
        for low, high in spans:
            total -= sum([1 if number > 0 else -1 for number in _inside(numbers, keys, low, high)])
        if position.next_number == index.log.count:
            total += sum([index.live.count(*span) for span in spans])
            yield meter.take()
            return total
        yield meter.take()


def _inside(numbers: list[int], keys: list[bytes], first: bytes, last: bytes) -> list[int]:
    return [number for number, key in zip(numbers, keys, strict=True) if first <= key and (not last or key < last)]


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
        self._position = LogPosition(revision)
        self._deleted: SortedSet | None = None
        """Unread keys that may have existed at the revision and may be missing from the index."""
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
        while self._position.next_number < index.log.count:
            numbers, keys = index.log.read(self._position)
            self._remember([key for number, key in zip(numbers, keys, strict=True) if number < 0])
            if self._position.next_number < index.log.count:
                yield history.meter.take()
                history.index_queued_puts()
        first, last = self._spans[-1]
        keys = index.live.keys(first, last, limit, reverse=self._reverse)
        if self._deleted:
            deleted = self._deleted.irange(first, last or None, (True, False), self._reverse)
            keys += [key for _, key in zip(range(limit), deleted, strict=False)]
            keys = sorted(set(keys), reverse=self._reverse)[:limit]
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
            if self._deleted is None:
                self._deleted = SortedSet()
            self._deleted.update(inside)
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
    index, now = history.index, history.revision
    if now - revision > RECENT_CHANGES_MAX and revision >= index.since:
        size = yield from count(history, first, last, now)
        if size * SCANNED_KEYS_PER_COST < now - revision:
            if (yield from _created_or_deleted_since(history, first, last, revision)):
                return True
            scan = Scan(history, first, last, now)
            while items := (yield from scan.items()):
                if any(item.mod_revision > revision for item in items):
                    return True
            return False
    skipped = 0
    while revision < now:
        writes, revision, skipped = history.changes_page(revision, skipped, now, CHANGES_PER_STEP)
        yield history.meter.take()
        if any(holds(first, last, key) for _, key in writes):
            return True
    return False


def _created_or_deleted_since(history: History, first: bytes, last: bytes, revision: int) -> Steps[bool]:
    log, position = history.index.log, LogPosition(revision)
    while position.next_number < log.count:
        _, keys = log.read(position)
        yield history.meter.take()
        if any(holds(first, last, key) for key in keys):
            return True
    return False
