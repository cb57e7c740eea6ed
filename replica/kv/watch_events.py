"""What a watch is told: the writes of the history that concern it, a batch a revision.

The history tells, from any revision behind what compaction has removed, which keys were written in which order. So a
watch is a place in the history and nothing else: whoever serves it can stop anywhere, and any replica can go on from
there. Places lie between revisions or, where one revision changed more than fits a message, within one.
"""

from __future__ import annotations

from itertools import groupby
from operator import itemgetter
from typing import Final

import msgspec

from .chunks import READ_CHUNK_BYTES
from .history import History
from .operations import SYSTEM_PREFIX, WatchBatch, WatchEvent

EVENT_BYTES: Final = 48
"""What an event counts beside its keys and values."""

_READ_PER_SENT: Final = 4
"""A piece also ends after reading this many times `READ_CHUNK_BYTES`, as for writes that the watch filters out."""


class WatchFilter(msgspec.Struct, frozen=True):
    """What a watch wants to be told. Keys of the system are passed over, unless ``first`` is one."""

    first: bytes
    last: bytes
    puts: bool = True
    deletes: bool = True
    previous: bool = False

    def holds(self, key: bytes) -> bool:
        """Does the interval hold the key?"""
        if key < self.first or (self.last and key >= self.last):
            return False
        return not key.startswith(SYSTEM_PREFIX) or self.first.startswith(SYSTEM_PREFIX)

    def event(self, history: History, revision: int, key: bytes) -> WatchEvent | None:
        """The write to a key of the interval as the watch is told of it; None when it does not want to be."""
        item = history.written(key, revision)
        history.meter.records += 1
        if not (self.puts if item.version else self.deletes):
            return None
        if not self.previous:
            return WatchEvent(item)
        before = item.mod_revision - 1
        return WatchEvent(item, history.at(item.key, before) if before >= max(history.compacted, 1) else None)


def event_bytes(event: WatchEvent) -> int:
    """About how many bytes an event takes in a message."""
    size = EVENT_BYTES + len(event.item.key) + len(event.item.value)
    return size if event.previous is None else size + EVENT_BYTES + len(event.previous.key) + len(event.previous.value)


class WatchCursor(msgspec.Struct, frozen=True):
    """How far a watch has been told: all revisions up to ``after``, and of the next so many writes of any key."""

    after: int
    writes: int = 0


class WatchPage(msgspec.Struct):
    """A piece of what a watch is told, and where it ends."""

    place: WatchCursor
    batches: list[WatchBatch] = []

    @property
    def partial(self) -> bool:
        """Does the last batch go on in the next piece?"""
        return self.place.writes > 0


def read_watch_page(
    history: History, selection: WatchFilter, place: WatchCursor, *, until: int, writes_max: int, bytes_max: int
) -> WatchPage:
    """What follows ``place``, for which `History.has_changes_after` holds, up to revision ``until`` at most.

    It ends behind a whole revision when so many writes were looked at, or the events have so many bytes; within a
    revision only where that one alone has more. A single event may be as large as it likes.
    """
    writes, reached, skipped = history.changes_page(place.after, place.writes, until, writes_max)
    batches: list[WatchBatch] = []
    told, size = place.after, 0
    read_max = history.meter.bytes + _READ_PER_SENT * READ_CHUNK_BYTES
    for revision, group in groupby(writes, key=itemgetter(0)):
        before = place.writes if revision == place.after + 1 else 0
        events: list[WatchEvent] = []
        for index, (_, key) in enumerate(group, before):
            if not selection.holds(key):
                continue
            event = selection.event(history, revision, key)
            size += 0 if event is None else event_bytes(event)
            if size > bytes_max or history.meter.bytes > read_max:
                if told > place.after and (batches or event is None):
                    return WatchPage(WatchCursor(told), batches)
                if events or (event is None and index > before):
                    return WatchPage(WatchCursor(told, index), [WatchBatch(revision, tuple(events))] if events else [])
            if event is not None:
                events.append(event)
        if events or (before and not skipped):  # that a revision has come to its end must be told, too
            batches.append(WatchBatch(revision, tuple(events)))
        told = revision
    return WatchPage(WatchCursor(reached, skipped), batches)
