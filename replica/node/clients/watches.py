"""Watch service: delivers change events to clients, live or from the history.

Theory of operation
-------------------

A watch's events are a function of the history and a cursor into it (`replica.kv.watch_events`). So a watch needs no
replicated state, and any replica can serve or resume it. This module schedules the delivery.

A watch is in one of three states:

- *Live*: it has received everything up to the live revision, which all live watches share.
- *Behind*: it catches up from the history, a page at a time, as fast as its client reads.
- *Ahead*: it starts at a revision that the live watches have not reached.

Live watches with the same filter (`WatchGroup`) are served together. New writes are scanned once, each finds its groups
by key, prefix or interval, and a group's events are encoded once for all its watches and streams. Every gRPC message
has a fixed cost, so after a broadcast the next one is delayed by about as long as that took, and events are batched
meanwhile. With many streams this leaves half the time for other work; with few, the delay is negligible.

Each event loop iteration runs one time slice (`replica.node.slices`) for live watches and one for those catching up,
and wakes a slice of the streams (`WakeQueue`). So the *fan-out* of one change can take many iterations. Until it
reaches a stream, that stream's watches have not received the live revision (`Watches._position`), and the next
broadcast waits. Watches that are behind share their scan of the history (`replica.kv.sorted_changes`).

**Everything is bounded.** Unsent bytes are counted per stream. When a stream is full, its live watches end as *slow*,
with the revision to resume from. Catch-up is subject to backpressure, so a slow client that resumes costs only its
cursor.

**Compaction** may overtake a watch that is behind. The watch then ends with the first revision that is still available.

Without watches, the only cost is one check per main loop iteration.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice
from time import perf_counter
from typing import Any, Final, NamedTuple

import msgspec

from replica.kv.history import History
from replica.kv.operations import BOUND_BYTES_MAX, REVISION_MAX, WatchBatch
from replica.kv.sorted_changes import SortedChanges
from replica.kv.watch_events import WatchCursor, WatchFilter, event_bytes
from replica.node.config import Limits
from replica.node.slices import SLICE_COST
from replica.node.telemetry.lag import LagMonitor, describe_keys
from replica.node.telemetry.metrics import NodeMetrics
from replica.wire import typed as wire

from .request_log import WATCH
from .stream import ClientStream, WatchUpdate
from .wake_queue import WakeQueue
from .watch_index import Watch, WatchGroup, WatchIndex, is_live, live_watches

PAGE_BYTES_MAX: Final = 1 << 20
"""Size limit of one update. A single event may be larger."""

PAGE_WRITES_MAX: Final = 256
"""Writes scanned for one page of the history."""

LIVE_WRITES_MAX: Final = 1 << 16
"""After more writes at once, as when a snapshot is installed, live watches catch up from the history."""

LOW_WATERMARK_BYTES: Final = 2 << 20
"""Catch-up continues while a stream has fewer unsent bytes than this."""

PAGES_PER_SLICE: Final = 128
"""Pages read in one event loop iteration, unless the slice's budget runs out first."""

WATCHES_PER_SLICE: Final = 2048
"""Watches considered for catch-up, or for a progress notification, in one iteration."""

UPDATES_PER_SLICE: Final = 1024
"""Updates that a fan-out queues in one iteration."""

LIVE_PAGE_WRITES: Final = 2048
"""Writes scanned for live watches in one iteration. Watches that match a larger revision fall behind."""

LIVE_COMPARISONS_MAX: Final = 32_768
"""Limits the writes per iteration further when each must be compared with many intervals."""

SEND_COST_S: Final = 0.0001
"""Approximate cost of sending one update to one stream."""

PROGRESS_S: Final = 5.0
"""Interval between progress notifications to live watches."""

SLACK: Final = 64
"""Ended watches that may stay in the heap of those ahead, in addition to one per open watch."""

_encode: Final = msgspec.msgpack.Encoder().encode


class _FanOut(NamedTuple):
    """A group's events after revision ``after``, and the streams for which they have yet to be queued."""

    after: int
    batches: bytes
    conversions: dict[Any, Any]
    streams: dict[ClientStream, None]


class Watches:
    """The watches of a replica. Not thread-safe."""

    def __init__(
        self,
        history: Callable[[], History],
        refusal: Callable[[], tuple[wire.Code, str] | None],
        *,
        limits: Limits,
        metrics: NodeMetrics,
        lag: LagMonitor,
        progress_s: float = PROGRESS_S,
    ) -> None:
        """``history`` returns the current state's history. ``refusal`` returns why watches are rejected, or None."""
        self._history = history
        self._refusal = refusal
        self._limits = limits
        self._metrics = metrics
        self._lag = lag
        self._progress_s = progress_s
        self._page_bytes_max = min(PAGE_BYTES_MAX, limits.frame_bytes_max // 2)
        self._streams: dict[ClientStream, dict[int, Watch]] = {}
        self._notified_while_idle: dict[ClientStream, dict[int, Watch]] = {}
        self._groups: dict[WatchFilter, WatchGroup] = {}
        self._index = WatchIndex()
        self._live = 0
        self._live_revision = 0
        """All live watches have received everything up to this revision."""
        self._large: tuple[int, int, dict[WatchGroup, None]] | None = None
        """While a large revision is scanned: the previous revision, the writes scanned, and the groups matched."""
        self._fan_outs: dict[WatchGroup, _FanOut] = {}
        self._notified: set[ClientStream] = set()
        """The streams that the current broadcast has reached."""
        self._wakeups = WakeQueue()
        self._behind: dict[Watch, None] = {}
        self._changes = SortedChanges(SLICE_COST)
        self._oldest_first = False
        self._ahead: list[tuple[int, int, Watch]] = []
        self.count = 0
        """The number of watches. While it is 0, `applied` need not be called."""
        self._tiebreaker = 0
        self._unsent = 0
        self._broadcast_handle: asyncio.TimerHandle | asyncio.Handle | None = None
        self._catch_up_handle: asyncio.Handle | None = None
        self._progress_handle: asyncio.Handle | None = None
        self._progressed = 0

    # -------------------------------------------------------------------------------------------------------- lifecycle

    def __len__(self) -> int:
        return self.count

    @property
    def behind(self) -> int:
        """The number of watches that are catching up from the history."""
        return len(self._behind)

    @property
    def unsent_bytes(self) -> int:
        """Size of the queued updates of all streams."""
        return self._unsent

    def reached(self, stream: ClientStream) -> int | None:
        """Return the revision up to which all events are queued for a stream; None while a watch is catching up."""
        watches = self._streams.get(stream, {}).values()
        if any(watch in self._behind for watch in watches):
            return None
        # A watch that is ahead of the live ones may still be behind the history.
        return min([self._history().revision, *map(self._position, watches)])

    def open(
        self,
        stream: ClientStream,
        request: wire.Watch,
        denied: tuple[wire.Code, str] | None = None,
        *,
        from_compacted: bool = False,
        resumed: bool = False,
        progress: bool = True,
        while_idle: bool = False,
    ) -> None:
        """Open a watch, or reject it with ``denied``.

        With ``from_compacted`` it may start at the compacted revision itself, as etcd's watches can. One that is
        ``resumed`` may start at any revision whose changes have not been garbage-collected. Without ``progress`` it
        receives no progress notifications. With ``while_idle`` it receives them even if the revision has not advanced,
        because etcd's clients take them as a sign of life.
        """
        watches = self._streams.get(stream, {})
        refusal = denied or self._refusal()
        if refusal is None and request.id in watches:
            refusal = wire.Code.INVALID, f"watch {request.id} of this stream exists already"
        if refusal is None and (problem := _validate(request)):
            refusal = wire.Code.INVALID, problem
        if refusal is None and len(watches) >= self._limits.session_watches_max:
            refusal = wire.Code.OVERLOADED, f"this stream has {len(watches)} watches already"
        if refusal is None and self.count >= self._limits.watches_max:
            refusal = wire.Code.OVERLOADED, f"this replica has {self.count} watches already"
        if refusal is not None:
            if stream.requests is not None:
                stream.requests.record_refusal(WATCH, *refusal)
            self._put(stream, WatchUpdate.ended((request.id,), refusal[0], refusal[1], request.revision))
            stream.wake()
            return
        history = self._history()
        first = request.revision or history.revision + 1
        previous_after = first if request.previous and first == history.compacted and not resumed else 0
        selection = WatchFilter(
            request.first, request.last, not request.no_puts, not request.no_deletes, request.previous, previous_after
        )
        group = self._groups.get(selection)
        if group is None:
            group = self._groups[selection] = WatchGroup(selection)
        watch = Watch(stream, request.id, group, WatchCursor(first - 1), progress=progress)
        if while_idle:
            self._notified_while_idle.setdefault(stream, {})[watch.id] = watch
        group.watches += 1
        if not watches:
            self._streams[stream] = watches

        watches[request.id] = watch
        self.count += 1
        self._metrics.watches_opened += 1
        is_compacted = first < history.compacted or (first == history.compacted and not from_compacted)
        if is_compacted and not (resumed and selection.can_continue(history, first - 1)):
            self._end(watch, wire.Code.COMPACTED, *_compacted(first, history))
            stream.wake()
            return
        self._put(stream, WatchUpdate.started((request.id,), first))
        stream.wake()
        self._classify(watch)
        self._promote()
        if self._progress_handle is None:
            self._schedule_progress()

    def _classify(self, watch: Watch) -> None:
        """Make an unclassified watch live, behind or ahead, according to its cursor."""
        if not self._live:
            self._live_revision = self._history().revision
        after = watch.cursor.after
        if after > self._live_revision:
            self._tiebreaker += 1
            heapq.heappush(self._ahead, (after, self._tiebreaker, watch))
        elif after < self._live_revision or watch.cursor.writes:
            self._behind[watch] = None
            self._schedule_catch_up()
        else:
            self._make_live(watch)

    def _make_live(self, watch: Watch) -> None:
        group = watch.group
        if (fan_out := self._fan_outs.get(group)) is not None and watch.stream in fan_out.streams:
            self._deliver(group, fan_out, watch.stream)  # first, because this watch is past those events
        if not group.live:
            self._index.add(group)
            if self._large is not None:
                self._large[2][group] = None  # the scan may have passed its keys
        group.live.setdefault(watch.stream, {})[watch.id] = watch
        self._live += 1
        if self._live_revision < self._history().revision:
            self._schedule_broadcast()

    def _remove_from_live(self, watch: Watch) -> None:
        group = watch.group
        by_id = group.live.get(watch.stream)
        if by_id is None or watch.id not in by_id:
            return
        del by_id[watch.id]
        self._live -= 1
        if not by_id:
            del group.live[watch.stream]
            if not group.live:
                self._index.remove(group)

    def cancel(self, stream: ClientStream, id_: int) -> None:
        """Cancel a watch. Unknown ids are ignored: the client may not know yet that the watch has ended."""
        watch = self._streams.get(stream, {}).get(id_)
        if watch is not None:
            self._remove(watch)

    def detach(self, stream: ClientStream) -> None:
        """Remove all watches of a stream that has ended."""
        for watch in list(self._streams.get(stream, {}).values()):
            self._remove(watch)
        self._unsent -= stream.drop_watch_updates()

    def _remove(self, watch: Watch) -> None:
        self._remove_from_live(watch)
        self._behind.pop(watch, None)
        watch.ended = True  # it may stay in the heap of those ahead
        group = watch.group
        group.watches -= 1
        if not group.watches:
            del self._groups[group.selection]
        watches = self._streams[watch.stream]
        del watches[watch.id]
        self._notified_while_idle.get(watch.stream, {}).pop(watch.id, None)
        if not watches:
            del self._streams[watch.stream]
            self._notified_while_idle.pop(watch.stream, None)
        self.count -= 1
        if len(self._ahead) > 2 * self.count + SLACK:
            self._ahead = [each for each in self._ahead if not each[2].ended]
            heapq.heapify(self._ahead)

    def _end(self, watch: Watch, code: wire.Code, message: str, revision: int) -> None:
        self._put(watch.stream, WatchUpdate.ended((watch.id,), code, message, revision))
        self._remove(watch)

    def end_all(self, code: wire.Code, message: str) -> None:
        """End all watches, so that their clients fail over to another replica."""
        for watches in list(self._streams.values()):
            for watch in list(watches.values()):
                self._end(watch, code, message, self._position(watch) + 1)
                self._wakeups.add(watch.stream, 1, 0)
        self._wakeups.run()

    def end_stream(self, stream: ClientStream, code: wire.Code, message: str) -> bool:
        """End all watches of one stream. Return False if it had none."""
        had_watches = bool(self._streams.get(stream))
        self.end_denied(stream, lambda _first, _last: (code, message))
        return had_watches

    def end_denied(self, stream: ClientStream, check: Callable[[bytes, bytes], tuple[wire.Code, str] | None]) -> None:
        """End the stream's watches for whose interval ``check`` returns an error."""
        for watch in list(self._streams.get(stream, {}).values()):
            if (refusal := check(watch.group.selection.first, watch.group.selection.last)) is not None:
                self._end(watch, *refusal, self._position(watch) + 1)
        stream.wake()

    def _position(self, watch: Watch) -> int:
        """Return the revision up to which all of the watch's events have been queued."""
        if not is_live(watch):
            return watch.cursor.after
        fan_out = self._fan_outs.get(watch.group)
        return fan_out.after if fan_out is not None and watch.stream in fan_out.streams else self._live_revision

    # ----------------------------------------------------------------------------------------------------- live watches

    def applied(self) -> None:
        """Handle newly applied commands or an installed snapshot."""
        if self._live:
            if self._broadcast_handle is None and self._live_revision < self._history().revision:
                self._schedule_broadcast()
        elif self.count:
            self._live_revision = self._history().revision
            self._promote()

    def _schedule_broadcast(self) -> None:
        if self._broadcast_handle is None:
            # In a separate callback, so that this iteration's responses are sent first.
            self._broadcast_handle = asyncio.get_running_loop().call_soon(self._broadcast)

    def _broadcast(self) -> None:
        """Send new events to live watches, then pause for about as long as sending takes."""
        self._broadcast_handle = None
        history = self._history()
        if not self._live:
            # The last live watch has ended meanwhile; watches that were ahead of it may now be due.
            self._fan_outs.clear()
            self._notified.clear()
            self._live_revision = history.revision
            self._promote()
            self._wakeups.run()
            return
        if not self._fan_outs:
            if history.revision == self._live_revision:
                return
            self._scan_slice(history)
        self._fan_out_slice()
        loop = asyncio.get_running_loop()
        if self._fan_outs:
            self._broadcast_handle = loop.call_soon(self._broadcast)
        else:
            self._broadcast_handle = loop.call_later(len(self._notified) * SEND_COST_S, self._broadcast)
            self._notified.clear()
        self._promote()
        self._wakeups.run()

    def _scan_slice(self, history: History) -> None:
        """Advance the live revision over one slice of new writes, and begin the fan-out of their events."""
        first = self._live_revision + 1
        if self._live_revision < history.gc_floor or history.revision - self._live_revision > LIVE_WRITES_MAX:
            self._demote([watch for group in self._groups.values() for watch in live_watches(group)])
            self._live_revision = history.revision
            return
        if self._large is not None and self._large[0] != self._live_revision:
            self._large = None
        began = perf_counter()
        history.meter.take()
        skipped = 0 if self._large is None else self._large[1]
        until = history.revision if self._large is None else first
        limit = max(1, min(LIVE_PAGE_WRITES, LIVE_COMPARISONS_MAX // self._index.comparisons))
        writes, revision, skipped = history.changes_page(self._live_revision, skipped, until, limit)
        if skipped or self._large is not None:
            self._search_large(writes, skipped)
            return
        groups, revision = self._collect_events(history, writes, revision)
        oversized: list[Watch] = []
        for group in groups:
            batches, size = group.batches, group.size
            group.batches, group.size = [], 0
            if size > self._page_bytes_max:
                oversized.extend(live_watches(group))
                continue
            data = _encode([WatchBatch(each, tuple(events)) for each, events in batches])
            self._fan_outs[group] = _FanOut(self._live_revision, data, {}, dict.fromkeys(group.live))
        self._demote(oversized)  # their cursor is the previous live revision
        self._live_revision = revision
        self._lag.slice_ended(history.meter.take(), perf_counter() - began, lambda: "live watches")

    def _fan_out_slice(self) -> None:
        budget = UPDATES_PER_SLICE
        for group, fan_out in list(self._fan_outs.items()):
            for stream in list(islice(fan_out.streams, budget)):
                self._deliver(group, fan_out, stream)
                budget -= 1
            if fan_out.streams:
                return
            del self._fan_outs[group]

    def _deliver(self, group: WatchGroup, fan_out: _FanOut, stream: ClientStream) -> None:
        """Queue a fan-out's events for those of the stream's watches that have not ended since it began."""
        del fan_out.streams[stream]
        if (watches := group.live.get(stream)) is None:
            return
        size = len(fan_out.batches)
        self._notified.add(stream)
        self._wakeups.add(stream, len(watches), size)
        if self._has_capacity(stream, size):
            self._put(stream, WatchUpdate.events(tuple(watches), fan_out.batches, fan_out.conversions))
        else:
            self._end_slow(list(watches.values()), fan_out.after + 1)

    def _search_large(self, writes: list[tuple[int, bytes]], skipped: int) -> None:
        """Record the groups that match a page of a large revision; after the last page, make them catch up."""
        matched = {} if self._large is None else self._large[2]
        find = self._index.find
        matched.update({group: None for _, key in writes for group in find(key)})
        self._large = (self._live_revision, skipped, matched) if skipped else None
        if not skipped:
            self._demote([watch for group in matched for watch in live_watches(group)])
            self._live_revision += 1

    def _collect_events(
        self, history: History, writes: list[tuple[int, bytes]], until: int
    ) -> tuple[Iterable[WatchGroup], int]:
        """Add matching events to each group, for one slice and up to the end of a revision.

        Return the groups that matched, and that revision.
        """
        touched: dict[WatchGroup, None] = {}
        find, meter = self._index.find, history.meter
        last = self._live_revision
        for revision, key in writes:
            if revision != last:
                if meter.cost >= SLICE_COST and last > self._live_revision:
                    return touched, last
                last = revision
            for group in find(key):
                if group.size > self._page_bytes_max:
                    continue  # it will catch up from the history
                if meter.cost >= 2 * SLICE_COST:
                    touched[group] = None  # so will this one: one revision has used two slices
                    group.size = self._page_bytes_max + 1
                    continue
                event = group.selection.event(history, revision, key)
                if event is None:
                    continue
                touched[group] = None
                if not group.batches or group.batches[-1][0] != revision:
                    group.batches.append((revision, []))
                group.batches[-1][1].append(event)
                group.size += event_bytes(event)
        return touched, until

    def _demote(self, watches: Iterable[Watch]) -> None:
        """Make live watches catch up from the history."""
        for watch in watches:
            self._remove_from_live(watch)
            watch.cursor = WatchCursor(self._live_revision)
            self._behind[watch] = None
            self._schedule_catch_up()

    def _has_capacity(self, stream: ClientStream, size: int) -> bool:
        unsent = stream.watch_bytes + size
        if unsent > self._limits.watch_stream_bytes_max:
            return False
        return unsent <= LOW_WATERMARK_BYTES or self._unsent + size <= self._limits.watch_bytes_max

    def _end_slow(self, watches: list[Watch], first: int) -> None:
        self._metrics.watches_ended_slow += len(watches)
        message = "the client reads events too slowly; resume the watch after reading the queued ones"
        for watch in watches:
            self._end(watch, wire.Code.SLOW, message, first)

    def _promote(self) -> None:
        """Reclassify the watches whose start revision has been reached."""
        while self._ahead and (self._ahead[0][2].ended or self._ahead[0][0] <= self._live_revision):
            _, _, watch = heapq.heappop(self._ahead)
            if not watch.ended:
                self._classify(watch)

    # --------------------------------------------------------------------------------------------------------- catch-up

    def _schedule_catch_up(self) -> None:
        if self._catch_up_handle is None:
            self._catch_up_handle = asyncio.get_running_loop().call_soon(self._catch_up)

    def _catch_up(self) -> None:
        """Send one slice of history to watches that are behind. Those with the same filter and cursor share it."""
        self._catch_up_handle = None
        history = self._history()
        if not self._live:
            self._live_revision = history.revision
            self._promote()
        together: dict[tuple[WatchGroup, WatchCursor], list[Watch]] = {}
        # Beyond the total limit a stream still gets a page when its queue is empty, so stalled streams starve no other.
        watermark = LOW_WATERMARK_BYTES if self._unsent < self._limits.watch_bytes_max else 1
        ready = (watch for watch in self._behind if watch.stream.watch_bytes < watermark)
        for watch in islice(ready, WATCHES_PER_SLICE):
            together.setdefault((watch.group, watch.cursor), []).append(watch)
        began = perf_counter()
        history.meter.take()
        selection = None
        # Slices alternate. Serving the oldest cursors first makes them meet the others, so that all share one scan even
        # of a history that exceeds the cache. Round-robin keeps a long scan from starving a watch that is nearly live.
        self._oldest_first = not self._oldest_first
        order = sorted(together, key=lambda each: each[1].after) if self._oldest_first else together
        for group, place in islice(order, PAGES_PER_SLICE):
            selection = group.selection
            self._send_page(history, group, place, together[group, place])
            if history.meter.cost >= SLICE_COST:
                break
        if selection is not None:
            describe = partial(describe_keys, "watch", selection.first, selection.last)
            self._lag.slice_ended(history.meter.take(), perf_counter() - began, describe)
            self._schedule_catch_up()  # until all have caught up or are blocked
        self._wakeups.run()

    def _send_page(self, history: History, group: WatchGroup, place: WatchCursor, watches: list[Watch]) -> None:
        if not group.selection.can_continue(history, place.after):
            for watch in watches:
                self._end(watch, wire.Code.COMPACTED, *_compacted(place.after + 1, history))
                self._wakeups.add(watch.stream, 1, 0)
            return
        page = self._changes.read_page(
            history,
            group.selection,
            place,
            until=self._live_revision,
            writes_max=PAGE_WRITES_MAX,
            bytes_max=self._page_bytes_max,
        )
        if page.batches:
            data = _encode(page.batches)
            streams: dict[ClientStream, list[int]] = {}
            for watch in watches:
                streams.setdefault(watch.stream, []).append(watch.id)
            conversions: dict[Any, Any] = {}
            for stream, ids in streams.items():
                self._put(stream, WatchUpdate.events(tuple(ids), data, conversions, partial=page.partial))
                self._wakeups.add(stream, len(ids), len(data))
        ends_silently = not page.batches or page.batches[-1].revision < page.place.after
        for watch in watches:
            watch.cursor = page.place
            if self._oldest_first and page.place.after < self._live_revision:
                continue  # it keeps its place in the round-robin order
            del self._behind[watch]
            self._classify(watch)
            if ends_silently and watch.progress and is_live(watch):  # so the client knows that it has caught up
                self._put(watch.stream, WatchUpdate.progressed((watch.id,), page.place.after))
                self._wakeups.add(watch.stream, 1, 0)

    # ------------------------------------------------------------------------------------------------------ progress

    def _schedule_progress(self) -> None:
        self._progress_handle = asyncio.get_running_loop().call_later(self._progress_s, self._send_progress)

    def _send_progress(self) -> None:
        """Notify live watches of the live revision: all if it has advanced, else those that asked for that."""
        self._progress_handle = None
        if not self._behind:
            self._changes.clear()
        if self._live:
            due = self._notified_while_idle if self._live_revision == self._progressed else self._streams
            self._progressed = self._live_revision
            self._send_progress_slice(list(due.items()))
        elif self.count:
            self._schedule_progress()

    def _send_progress_slice(self, streams: list[tuple[ClientStream, dict[int, Watch]]]) -> None:
        budget, revision = WATCHES_PER_SLICE, self._live_revision
        while streams and budget > 0:
            stream, by_id = streams.pop()
            watches = by_id.values()
            budget -= 1 + len(watches)
            ids = tuple(each.id for each in watches if each.progress and self._position(each) == revision)
            if ids and stream.watch_bytes < LOW_WATERMARK_BYTES:
                self._put(stream, WatchUpdate.progressed(ids, revision))
                self._wakeups.add(stream, len(ids), 0)
        if streams:
            self._progress_handle = asyncio.get_running_loop().call_soon(self._send_progress_slice, streams)
        else:
            self._schedule_progress()
        self._wakeups.run()

    def _put(self, stream: ClientStream, update: WatchUpdate) -> None:
        stream.put_watch_update(update)
        self._unsent += update.size

    def updates_taken(self, size: int) -> None:
        """Account for ``size`` bytes of updates that a stream has sent."""
        self._unsent -= size
        if self._behind:
            self._schedule_catch_up()


def _compacted(first: int, history: History) -> tuple[str, int]:
    """Return the error message and the resume revision for a watch that starts at the compacted ``first``."""
    known = history.compacted + 1
    return (
        f"revision {first} {history.why_unreadable(first)}: the oldest available changes are at {known}",
        known,
    )


def _validate(request: wire.Watch) -> str:
    """Return why a watch request is invalid; empty if it is valid."""
    if max(len(request.first), len(request.last)) > BOUND_BYTES_MAX:
        return f"an end of an interval has at most {BOUND_BYTES_MAX} bytes"
    if request.last and request.first >= request.last:
        return "the interval is empty"
    if request.no_puts and request.no_deletes:
        return "a watch without puts and without deletions would receive no events"
    if request.revision > REVISION_MAX:
        return f"revision {request.revision} is out of range: the largest is {REVISION_MAX}"
    return ""
