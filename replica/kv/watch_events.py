"""Reads watch events from the MVCC history in pages, one batch of events per revision.

The change log lists the writes after any revision that has not been compacted. So a watch's only state is a cursor into
the history: it can stop anywhere, and resume on any replica. A cursor lies between revisions, or inside one that is too
large for a message.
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
"""The overhead that each event counts beyond its keys and values."""

_READ_PER_SENT: Final = 4
"""A page also ends after reading this many times `READ_CHUNK_BYTES`, as for writes that the watch filters out."""


class WatchFilter(msgspec.Struct, frozen=True):
    """The events that a watch subscribes to. System keys are skipped unless ``first`` is one."""

    first: bytes
    last: bytes
    puts: bool = True
    deletes: bool = True
    previous: bool = False
    previous_after: int = 0
    """Only later events have previous values. It is set for a watch that asks to start at the compacted revision."""

    def holds(self, key: bytes) -> bool:
        """Return True if the key is in the watched range."""
        if key < self.first or (self.last and key >= self.last):
            return False
        return not key.startswith(SYSTEM_PREFIX) or self.first.startswith(SYSTEM_PREFIX)

    def event(self, history: History, revision: int, key: bytes) -> WatchEvent | None:
        """Return the event for a write in the range, or None if its type is filtered out."""
        item = history.written(key, revision)
        history.meter.records += 1
        if not (self.puts if item.version else self.deletes):
            return None
        if not self.previous or revision <= max(self.previous_after, history.gc_floor, 1):
            return WatchEvent(item)
        return WatchEvent(item, history.at(item.key, revision - 1))

    def can_continue(self, history: History, after: int) -> bool:
        """Return True if all events after a revision are still known, with the previous values that they are owed."""
        needs_previous = self.previous and after >= self.previous_after
        return after >= history.gc_floor if needs_previous else history.has_changes_after(after)


def event_bytes(event: WatchEvent) -> int:
    """Return an event's approximate size in a message."""
    size = EVENT_BYTES + len(event.item.key) + len(event.item.value)
    return size if event.previous is None else size + EVENT_BYTES + len(event.previous.key) + len(event.previous.value)


class WatchCursor(msgspec.Struct, frozen=True, order=True):
    """A watch's progress: all revisions up to ``after``, and the first ``writes`` writes of the next one."""

    after: int
    writes: int = 0


class WatchPage(msgspec.Struct):
    """A page of events, and the cursor after it."""

    place: WatchCursor
    batches: list[WatchBatch] = []

    @property
    def partial(self) -> bool:
        """Whether the last batch continues on the next page."""
        return self.place.writes > 0


def read_watch_page(
    history: History, selection: WatchFilter, place: WatchCursor, *, until: int, writes_max: int, bytes_max: int
) -> WatchPage:
    """Return the events after ``place``, up to revision ``until``. `History.has_changes_after` must hold.

    The page ends at a revision boundary after ``writes_max`` writes or ``bytes_max`` bytes. It ends inside a revision
    only if that revision alone exceeds a limit. A single event may have any size.
    """
    writes, reached, skipped = history.changes_page(place.after, place.writes, until, writes_max)
    return build_watch_page(history, selection, place, writes, WatchCursor(reached, skipped), bytes_max=bytes_max)


def build_watch_page(
    history: History,
    selection: WatchFilter,
    place: WatchCursor,
    writes: list[tuple[int, bytes]],
    end: WatchCursor,
    *,
    bytes_max: int,
) -> WatchPage:
    """Return the page for the ``writes`` from ``place`` to ``end``. They may omit revisions without a watched key."""
    batches: list[WatchBatch] = []
    size = 0
    read_max = history.meter.bytes + _READ_PER_SENT * READ_CHUNK_BYTES
    for revision, group in groupby(writes, key=itemgetter(0)):
        before = place.writes if revision == place.after + 1 else 0
        complete = revision - 1
        events: list[WatchEvent] = []
        for index, (_, key) in enumerate(group, before):
            if not selection.holds(key):
                continue
            event = selection.event(history, revision, key)
            size += 0 if event is None else event_bytes(event)
            if size > bytes_max or history.meter.bytes > read_max:
                if complete > place.after and (batches or event is None):
                    return WatchPage(WatchCursor(complete), batches)
                if events or (event is None and index > before):
                    return WatchPage(
                        WatchCursor(complete, index), [WatchBatch(revision, tuple(events))] if events else []
                    )
            if event is not None:
                events.append(event)
        if events or (before and not end.writes):  # the end of a partial revision is reported even without events
            batches.append(WatchBatch(revision, tuple(events)))
    return WatchPage(end, batches)
