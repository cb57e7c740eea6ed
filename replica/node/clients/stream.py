"""Server-side state of one client stream: its in-flight requests and its queue of outgoing responses.

Producers queue responses with the ``put_*`` methods and are responsible for bounding the queue. `ClientStream.take`
removes what is queued as one frame. The stream's handler either passes an ``on_wake`` callback or waits in
`ClientStream.next_frame`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from replica.kv.outcomes import Outcome
from replica.node.listeners import ListenerAddresses
from replica.node.response_budget import Reservation
from replica.wire import typed as wire
from replica.wire.hot import encode_answers

from .access import Credentials, Grant
from .callers import Caller
from .request_log import StreamRequests

__all__ = ["ClientStream", "WatchUpdate", "PendingRead"]

SLICED_READS_MAX: Final = 4
"""Maximum number of concurrent large reads per stream."""

REJECTION_BYTES: Final = 1024
"""Memory accounted for a queued rejection."""

UPDATE_OVERHEAD_BYTES: Final = 64
"""Size accounted for a watch update in addition to its content."""


class WatchUpdate(NamedTuple):
    """A message to some watches of a stream. Streams that get the same events share the encoded bytes."""

    ids: tuple[int, ...]
    size: int
    started_at: int = 0
    batches: bytes = b""
    partial: bool = False
    progress: int = 0
    end: wire.WatchEnded | None = None
    conversions: dict[Any, Any] | None = None
    """Shared by all updates with the same ``batches``, so that a gateway converts them to its own format once."""

    @classmethod
    def started(cls, ids: tuple[int, ...], revision: int) -> WatchUpdate:
        """The watches will receive all events from ``revision`` on."""
        return cls(ids, UPDATE_OVERHEAD_BYTES, started_at=revision)

    @classmethod
    def events(
        cls, ids: tuple[int, ...], batches: bytes, conversions: dict[Any, Any], *, partial: bool = False
    ) -> WatchUpdate:
        """Encoded event batches; ``partial`` if the last one continues in the next update."""
        size = UPDATE_OVERHEAD_BYTES + 8 * len(ids) + len(batches)
        return cls(ids, size, batches=batches, partial=partial, conversions=conversions)

    @classmethod
    def progressed(cls, ids: tuple[int, ...], revision: int) -> WatchUpdate:
        """The watches have received all events up to ``revision``."""
        return cls(ids, UPDATE_OVERHEAD_BYTES + 8 * len(ids), progress=revision)

    @classmethod
    def ended(cls, ids: tuple[int, ...], code: wire.Code, message: str, revision: int) -> WatchUpdate:
        """The watches have ended, and can be resumed at ``revision``."""
        ended = wire.WatchEnded(code=code, message=message, revision=revision)
        return cls(ids, UPDATE_OVERHEAD_BYTES + len(message), end=ended)

    def message(self) -> wire.WatchNews:
        """Return the wire message."""
        if self.batches:
            return wire.WatchNews(ids=self.ids, batches=self.batches, partial=self.partial)
        if self.end is not None:
            return wire.WatchNews(ids=self.ids, ended=self.end)
        if self.progress:
            return wire.WatchNews(ids=self.ids, progress=self.progress)
        return wire.WatchNews(ids=self.ids, started=self.started_at)


class ClientStream:
    """One stream of one client. Created by `Sessions.attach`."""

    __slots__ = (
        "_closing",
        "_drained",
        "_endpoints",
        "_frame_bytes_max",
        "_watch_updates",
        "_pong",
        "_progress",
        "_read_modes",
        "_read_results",
        "_rejections",
        "_reservations",
        "_results",
        "_waiter",
        "_welcome",
        "addresses",
        "caller",
        "credentials",
        "gateway",
        "grant",
        "principal",
        "refusal",
        "requests",
        "session_unverified",
        "ended",
        "follower_reads",
        "location",
        "forwarded",
        "handshake_done",
        "in_flight",
        "in_flight_operations",
        "watch_bytes",
        "_on_updates_taken",
        "on_wake",
        "outgoing_bytes",
        "reads",
        "rejection_bytes",
        "session",
        "stalled_since",
        "sliced_reads",
        "sliced_slots",
    )

    def __init__(
        self, frame_bytes_max: int, on_wake: Callable[[], None] | None, on_updates_taken: Callable[[int], None]
    ) -> None:
        """``on_wake`` is called when output is queued or the stream ends, and ``on_updates_taken`` with the size of the
        watch updates that were removed from the queue.
        """
        self.session = 0
        self.addresses: ListenerAddresses | None = None
        """What the client's listener advertises, unless it is the main one."""
        self.caller: Caller | None = None
        """The client's limits; None for in-process and peer streams."""
        self.credentials: Credentials | None = None
        """None for in-process and peer streams, which are trusted."""
        self.requests: StreamRequests | None = None
        """None for in-process and peer streams, whose requests are not counted."""
        self.gateway = False
        """The client is a replica, whose writes name their own principals."""
        self.grant: Grant | None = None
        """The client's rights as of the applied state; None if they are unlimited."""
        self.principal = b""
        """What the stream's commands name; empty while authentication is not required."""
        self.refusal: tuple[wire.Code, str] | None = None
        """Set if authentication failed."""
        self.session_unverified = False
        """The session may turn out to belong to another client."""
        self.location = ("", "")
        """The region and the zone that the client has stated."""
        self.follower_reads = False
        """The client wants its linearizable reads served here, even if another replica leads."""
        self.handshake_done = False
        self.forwarded = False
        """The leader handles the handshake and all other frames."""
        self.ended = False
        """No more frames are accepted, and no more responses are queued."""
        self.in_flight: dict[int, tuple[int, int]] = {}
        """Unanswered commands: first sequence to (operations, payload bytes)."""
        self.in_flight_operations = 0
        self.reads = 0
        self.stalled_since = 0.0
        """When unsent responses were first noticed since the client last received any, or 0."""
        self.sliced_reads = 0
        """How many of ``reads`` are running in slices, or waiting to."""
        self.sliced_slots = asyncio.Semaphore(SLICED_READS_MAX)
        self._reservations: dict[int, Reservation] = {}
        """Memory held by large unsent responses, by read id."""
        self._drained: asyncio.Event | None = None
        self._progress = False
        self._pong: wire.ServerFrame.Pong | None = None
        self._frame_bytes_max = frame_bytes_max
        self.outgoing_bytes = 0
        """Size of the queued responses."""
        self._results: list[tuple[int, int, bytes]] = []
        """First sequence, count, encoded results."""
        self._read_results: list[tuple[int, bytes]] = []
        """Id, encoded results."""
        self._rejections: list[wire.Rejection] = []
        self.rejection_bytes = 0
        """Memory of the queued rejections."""
        self._welcome: wire.ServerFrame.Welcome | None = None
        self._endpoints: Sequence[wire.Endpoint] = ()
        self._read_modes: Sequence[str] = ()
        self._closing: wire.Closing | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._watch_updates: deque[WatchUpdate] = deque()
        self.watch_bytes = 0
        """Size of the queued watch updates."""
        self._on_updates_taken = on_updates_taken
        self.on_wake = on_wake

    def put_welcome(self, welcome: wire.ServerFrame.Welcome) -> None:
        self._welcome = welcome

    def put_endpoints(self, endpoints: Sequence[wire.Endpoint], read_modes: Sequence[str] = ()) -> None:
        self._endpoints, self._read_modes = endpoints, read_modes

    def put_outcome(self, outcome: Outcome) -> None:
        results = outcome.encoded()
        size = len(results)
        if size <= self._frame_bytes_max:
            self._results.append((outcome.sequence, outcome.count, results))
        else:
            self._results += outcome.split(self._frame_bytes_max)
        self.outgoing_bytes += size

    def put_read_result(self, id_: int, results: bytes, reservation: Reservation | None = None) -> None:
        """Queue the response to a read. ``reservation`` is released when it is sent or dropped."""
        if reservation is not None:
            if (earlier := self._reservations.get(id_)) is not None:
                earlier.release()
            self._reservations[id_] = reservation
        if self.requests is not None:
            self.requests.end_read(id_)
        self._read_results.append((id_, results))
        self.outgoing_bytes += len(results)

    def put_pong(self, pong: wire.ServerFrame.Pong) -> None:
        self._pong = pong

    def put_progress(self) -> None:
        """Queue a keep-alive frame, so that the client does not mistake a busy replica for a dead one."""
        self._progress = True

    async def drained(self, bytes_max: int) -> None:
        """Wait until at most ``bytes_max`` of responses are queued, or the stream has ended."""
        while self.outgoing_bytes > bytes_max and not self.ended:
            self._drained = self._drained or asyncio.Event()
            await self._drained.wait()

    @property
    def blocks_reads(self) -> bool:
        """Whether unsent responses hold shared memory, or keep other reads waiting."""
        return bool(self._reservations or self._drained)

    def _release_responses(self) -> None:
        """Release the memory of sent or dropped responses, and wake the reads that wait for it."""
        self.stalled_since = 0.0
        waiting = {id_ for id_, _ in self._read_results}
        for id_ in [id_ for id_ in self._reservations if id_ not in waiting]:
            self._reservations.pop(id_).release()
        if self._drained is not None:
            self._drained.set()
            self._drained = None

    def put_rejection(self, rejection: wire.Rejection) -> None:
        """Queue a rejection, to be sent with the end of the stream."""
        if self.requests is not None:
            self.requests.on_rejection(rejection)
        self._rejections.append(rejection)

    def reject(self, rejection: wire.Rejection) -> None:
        """Send a rejection."""
        self.put_rejection(rejection)
        self.rejection_bytes += REJECTION_BYTES
        self.wake()

    def close(self, code: wire.Code, message: str) -> None:
        """End the stream with a final message. Responses that are already queued are still sent."""
        if not self.ended:
            self.ended = True
            self._closing = wire.Closing(code=code, message=message)
        self.wake()

    def put_watch_update(self, update: WatchUpdate) -> None:
        self._watch_updates.append(update)
        self.watch_bytes += update.size

    def take_watch_update(self) -> WatchUpdate | None:
        """Remove and return the oldest watch update, for a gateway, which needs no frame."""
        if not self._watch_updates:
            return None
        update = self._watch_updates.popleft()
        self.watch_bytes -= update.size
        self._on_updates_taken(update.size)
        return update

    def drop_watch_updates(self) -> int:
        """Discard the queued watch updates and return their size."""
        dropped, self.watch_bytes = self.watch_bytes, 0
        self._watch_updates.clear()
        return dropped

    def drop_answers(self) -> None:
        """Discard the queued responses."""
        self._results.clear()
        self._read_results.clear()
        self.outgoing_bytes = 0
        self._release_responses()

    def wake(self) -> None:
        """Notify the handler that output is queued or that the stream has ended."""
        if self.on_wake is not None:
            self.on_wake()
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def take_encoded(self) -> bytes | None:
        """Like `take`, but return the frame serialized."""
        results, read_results = self._results, self._read_results
        if (
            (results or read_results)
            and not (self._rejections or self._watch_updates)
            and self._welcome is None
            and self.outgoing_bytes <= self._frame_bytes_max
        ):
            self._results, self._read_results, self.outgoing_bytes = [], [], 0
            if self._reservations or self._drained:
                self._release_responses()
            return encode_answers(results, read_results)
        frame = self.take()
        if frame is None:
            return None
        if self.addresses is not None:
            self.addresses.rewrite_frame(frame)
        return frame.SerializeToString()

    def take(self) -> wire.ServerFrame | None:
        """Remove and return as much queued output as fits in one frame; None if there is none."""
        if self._results or self._read_results or self._rejections or self._welcome is not None or self._watch_updates:
            return self._take()
        if self._endpoints:
            endpoints, self._endpoints = self._endpoints, ()
            return wire.ServerFrame(endpoints=endpoints, read_modes=self._read_modes)
        if self._closing is not None:
            frame = wire.ServerFrame(closing=self._closing)
            self._closing = None
            return frame
        if self._pong is not None and not self.ended:
            pong, self._pong = self._pong, None
            return wire.ServerFrame(pong=pong)
        if self._progress and not self.ended:
            self._progress = False
            return wire.ServerFrame()
        return None

    async def next_frame(self) -> wire.ServerFrame | None:
        """Wait for the next frame. Return None once the stream has ended."""
        while True:
            frame = self.take()
            if frame is not None or self.ended:
                return frame
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None

    def _take(self) -> wire.ServerFrame:
        results, read_results = self._results, self._read_results
        capacity = self._frame_bytes_max - self.outgoing_bytes
        if self.outgoing_bytes <= self._frame_bytes_max:
            self._results, self._read_results, self.outgoing_bytes = [], [], 0
        else:
            # Take what fits in one frame, and at least one response.
            capacity = self._frame_bytes_max
            taken: int = 0
            for taken, (_, _, answer) in enumerate(results, 1):  # noqa: B007 - the count is used below
                capacity -= len(answer)
                if capacity <= 0:
                    break
            taken_reads: int = 0
            if capacity > 0:
                for taken_reads, (_, answer) in enumerate(read_results, 1):  # noqa: B007
                    capacity -= len(answer)
                    if capacity <= 0:
                        break
            results, self._results = results[:taken], results[taken:]
            read_results, self._read_results = read_results[:taken_reads], read_results[taken_reads:]
            self.outgoing_bytes -= self._frame_bytes_max - capacity
        frame = wire.ServerFrame(
            welcome=self._welcome,
            results=[
                wire.RunResult(first_sequence=first, count=count, results=answer) for first, count, answer in results
            ],
            read_results=[wire.ReadResult(id=number, results=answer) for number, answer in read_results],
            rejections=self._rejections,
        )
        self._rejections, self.rejection_bytes = [], 0
        self._welcome = None
        if self._reservations or self._drained:
            self._release_responses()
        if self._watch_updates:
            self._take_watch_updates(frame, capacity)
        return frame

    def _take_watch_updates(self, frame: wire.ServerFrame, capacity: int) -> None:
        """Add the watch updates that fit in the frame, and at least one if it has no results."""
        taken = 0
        messages: list[wire.WatchNews] = []
        alone = not (frame.results or frame.read_results)
        while self._watch_updates and (taken + self._watch_updates[0].size <= capacity or (alone and not messages)):
            update = self._watch_updates.popleft()
            taken += update.size
            messages.append(update.message())
        frame.watch_news.extend(messages)
        self.watch_bytes -= taken
        self._on_updates_taken(taken)


class PendingRead:
    """A read that waits for its grant from the protocol, or for its result from the log."""

    __slots__ = ("stream", "answered", "by_lease", "count", "id", "operations", "prepared", "prepared_at")

    def __init__(self, stream: ClientStream, read: wire.Read, *, by_lease: bool) -> None:
        self.stream = stream
        self.id = read.id
        self.count = read.count
        self.operations = read.operations
        self.by_lease = by_lease
        """Whether the read may rely on a leader lease, and therefore on clocks."""
        self.answered = False
        """The read was answered locally, so the protocol's outcome is not reported."""
        self.prepared = b""
        """The response, computed speculatively before the grant; empty if there is none."""
        self.prepared_at = 0
        """The applied position at which ``prepared`` was computed."""
