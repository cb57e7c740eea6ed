"""Sans-I/O state machine of a client's watches: resumption, deduplication and backpressure.

The engine receives watches, frames and the time, and returns frames to send and reconnect requests.
`replica.client.watches.connection` runs it over a transport; tests drive it directly.

A watch is a position in the history: the first revision not yet received (`WatchState.next_revision`). After any stream
failure it is requested again from there, at any replica. A lagging replica waits, so a watch never moves backwards.
Duplicate and old revisions are ignored. A revision that arrives in fragments is reassembled; if the stream fails
midway, the whole revision is requested again.

**Buffers are bounded.** A watch with more than `BUFFERED_BYTES_MAX` unconsumed is cancelled at the replica, and
requested again once its buffer is empty. A slow consumer therefore costs the cluster nothing, but gets `Compacted` if
its next revision is compacted meanwhile.

**A watch fails** only if its revision is compacted or no replica can serve it: it is invalid or not permitted, or the
protocol has no total order. If a replica goes away, or ends the watch as slow or for lack of capacity, the watch is
requested again.

All watches share one session-less stream to any replica, preferably in the client's zone or region.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from replica.client.errors import (
    Compacted,
    InvalidArgument,
    NotCommitted,
    Overloaded,
    PermissionDenied,
    SynodError,
    Unauthenticated,
    Unsupported,
    WrongCluster,
)
from replica.client.transport.reconnect import MISMATCHES, Reconnect, nearer_endpoint
from replica.kv.operations import WatchBatch, WatchEvent
from replica.wire import typed as wire
from replica.wire.typed import WIRE_VERSION, ClientFrame, Code, Hello, ServerFrame

BUFFERED_BYTES_MAX: Final = 4 << 20
"""Encoded bytes buffered per watch before it is paused."""

WATCHES_MAX: Final = 4096
"""Maximum number of watches per store."""

RETRY_S: Final = 0.5
"""Delay before retrying a watch that an overloaded replica rejected."""

_decode: Final = msgspec.msgpack.Decoder(list[WatchBatch]).decode


class WatchOptions(msgspec.Struct, frozen=True):
    """The key range and event filters of a watch."""

    first: bytes
    last: bytes
    puts: bool = True
    deletes: bool = True
    previous: bool = False
    progress: bool = False


class WatchState:
    """Position and buffer of one watch. ``notify`` is called when it starts, fails or receives a batch."""

    __slots__ = ("stream_id", "buffered", "ended", "error", "items", "next_revision", "options", "partial", "paused",
                 "retry_at", "notify", "interrupted", "accepted", "not_before")  # fmt: skip

    def __init__(self, options: WatchOptions, revision: int, notify: Callable[[], None]) -> None:
        self.options = options
        self.next_revision = revision
        """The first revision not yet received; 0 until the replica has reported the start."""
        self.not_before = 0
        """The lowest revision at which a lagging replica may start a watch that has no revision yet."""
        self.accepted = False
        """A replica has served the watch."""
        self.notify = notify
        self.items: deque[tuple[WatchBatch, int, int]] = deque()
        """The buffered batches, each with its size and the `position` before it."""
        self.buffered = 0
        self.partial: list[WatchEvent] = []
        self.stream_id = 0
        """The watch's id on the current stream; 0 if it is not registered there."""
        self.paused = False
        """Backpressure: not requested again until the consumer has drained the buffer."""
        self.retry_at = 0.0
        self.interrupted = False
        """A replica or a stream has failed the watch, and no replica has accepted it since."""
        self.ended = False
        self.error: SynodError | None = None

    @property
    def position(self) -> int:
        """The first revision not yet taken. Other threads may read it: it reads in the reverse order of `_add`."""
        next_revision = self.next_revision
        try:
            return self.items[0][2]
        except IndexError:
            return next_revision

    def take(self) -> WatchBatch | None:
        """Return the next buffered batch, or None."""
        if not self.items:
            return None
        batch, size, _ = self.items.popleft()
        self.buffered -= size
        return batch

    @property
    def waiting(self) -> bool:
        """True if the watch must be requested from the replica."""
        return not (self.stream_id or self.paused or self.ended)

    def _add(self, batch: WatchBatch, size: int) -> None:
        self.items.append((batch, size, self.next_revision or batch.revision))
        self.buffered += size
        self.next_revision = batch.revision + 1


class WatchEngine:
    """State of all watches of one store. Not thread-safe."""

    def __init__(self, *, client: str = "", cluster: str = "", region: str = "", zone: str = "") -> None:
        self._client = client
        self.cluster = cluster
        """The cluster id; empty until the first welcome."""
        self._region = region
        self._zone = zone
        self._watches: dict[WatchState, None] = {}
        self._by_id: dict[int, WatchState] = {}
        self._next_id = 1
        self._cancelled: list[int] = []
        self._welcomed = False
        self._has_lost_stream = False
        self._reconnect: Reconnect | None = None
        self._tried_nearby: set[str] = set()
        self.answers = 0
        """Number of watch messages received so far."""
        self.endpoints: tuple[str, ...] = ()
        self.watches_max = WATCHES_MAX

    @property
    def idle(self) -> bool:
        """True if there are no watches."""
        return not self._watches

    @property
    def attached(self) -> bool:
        """True once the current stream has completed its handshake."""
        return self._welcomed

    # -------------------------------------------------------------------------------------------------------- watches

    def open(self, options: WatchOptions, revision: int, notify: Callable[[], None]) -> WatchState:
        """Start a watch at ``revision``; 0 means the next one. Raises `Overloaded`."""
        if len(self._watches) >= WATCHES_MAX:
            raise Overloaded(f"{WATCHES_MAX} watches are open already")
        watch = WatchState(options, revision, notify)
        watch.interrupted = self._has_lost_stream and not self._welcomed
        self._watches[watch] = None
        return watch

    def restart(self, watch: WatchState, revision: int) -> None:
        """Discard what a watch has received, and request it again from ``revision``."""
        self._cancel(watch)
        watch.next_revision = revision
        watch.items.clear()
        watch.buffered, watch.paused = 0, False

    def close(self, watch: WatchState) -> None:
        """End a watch."""
        watch.ended = True
        self._watches.pop(watch, None)
        self._cancel(watch)

    def _cancel(self, watch: WatchState) -> None:
        if watch.stream_id:
            self._by_id.pop(watch.stream_id, None)
            self._cancelled.append(watch.stream_id)
            watch.stream_id = 0
        watch.partial.clear()

    def taken(self, watch: WatchState) -> bool:
        """Resume a paused watch if its buffer is empty. Return True if there is now a request to send."""
        if watch.paused and not watch.items:
            watch.paused = False
            return True
        return False

    def fail_all(self, error: SynodError) -> None:
        """Fail every watch with ``error``."""
        for watch in list(self._watches):
            self._fail(watch, error)

    def _fail(self, watch: WatchState, error: SynodError) -> None:
        watch.error = error
        self.close(watch)
        watch.notify()

    # ------------------------------------------------------------------------------------------------------ the stream

    def begin_attach(self) -> Hello:
        """Return the first message of a new stream."""
        return Hello(
            wire_version=WIRE_VERSION,
            cluster=self.cluster,
            client=self._client,
            region=self._region,
            zone=self._zone,
        )

    def detached(self) -> None:
        """Handle the end of the stream: all watches are requested again on the next."""
        self._welcomed = False
        self._has_lost_stream = True
        self._reconnect = None
        self._by_id.clear()
        self._cancelled.clear()
        for watch in self._watches:
            watch.stream_id = 0
            watch.interrupted = True
            watch.partial.clear()

    def take_reconnect(self) -> Reconnect | None:
        """Return and clear the pending reconnect request."""
        reconnect, self._reconnect = self._reconnect, None
        return reconnect

    def next_retry(self) -> float | None:
        """Return when the next watch that was rejected for overload may be retried."""
        return min((watch.retry_at for watch in self._watches if watch.waiting and watch.retry_at), default=None)

    def next_frame(self, now: float) -> ClientFrame | None:
        """Return the next frame to send, or None."""
        if not self._welcomed:
            return None
        frame = ClientFrame()
        for watch in self._watches:
            if not watch.waiting or watch.retry_at > now or len(self._by_id) >= self.watches_max:
                continue
            watch.retry_at = 0.0
            watch.stream_id = self._next_id
            self._next_id += 1
            self._by_id[watch.stream_id] = watch
            options = watch.options
            frame.watches.add(
                id=watch.stream_id,
                first=options.first,
                last=options.last,
                revision=watch.next_revision,
                no_puts=not options.puts,
                no_deletes=not options.deletes,
                previous=options.previous,
            )
        if self._cancelled:
            frame.unwatch.extend(self._cancelled)
            self._cancelled.clear()
        return frame if frame.watches or frame.unwatch else None

    # ------------------------------------------------------------------------------------------------------- receiving

    def received(self, frame: ServerFrame, now: float) -> None:
        """Handle a frame. Raises `ValueError` if it is invalid; the caller must then close the stream."""
        if frame.HasField("welcome"):
            self._welcome(frame.welcome)
        if frame.endpoints:
            self.endpoints = tuple(endpoint.address for endpoint in frame.endpoints)
        for rejection in frame.rejections:
            mismatch = MISMATCHES.get(rejection.code)
            self._reconnect = Reconnect(rejection.message or "the replica rejected the stream", mismatch=mismatch)
        for message in frame.watch_news:
            self._on_message(message, now)
        if frame.HasField("closing") and self._reconnect is None:
            # After a welcome, the next handshake decides: the client's token may only have changed.
            mismatch = None if self._welcomed else MISMATCHES.get(frame.closing.code)
            self._reconnect = Reconnect(frame.closing.message or "the replica ended the stream", mismatch=mismatch)

    def _welcome(self, welcome: ServerFrame.Welcome) -> None:
        if welcome.wire_version != WIRE_VERSION:
            raise ValueError(f"the replica speaks version {welcome.wire_version}, this client {WIRE_VERSION}")
        self._welcomed = True
        self.cluster = self.cluster or welcome.cluster
        self.endpoints = tuple(endpoint.address for endpoint in welcome.endpoints)
        self.watches_max = welcome.limits.watches_max
        if not self.watches_max:
            self.fail_all(Unsupported("the replicas run a release that has no watches"))
        self._prefer_nearby(welcome)

    def _prefer_nearby(self, welcome: ServerFrame.Welcome) -> None:
        nearer = nearer_endpoint(welcome, self._region, self._zone, self._tried_nearby)
        if nearer:
            self._tried_nearby.add(nearer)
            self._reconnect = Reconnect("another replica is nearer", nearer, nearer=True)

    def _on_message(self, message: wire.WatchNews, now: float) -> None:
        watches = [watch for id_ in message.ids if (watch := self._by_id.get(id_)) is not None]
        match message.WhichOneof("content"):
            case "batches":
                self._on_batches(watches, message)
            case "started":
                for watch in watches:
                    watch.next_revision = watch.next_revision or max(message.started, watch.not_before)
                    watch.accepted, watch.interrupted = True, False
                    watch.notify()
            case "progress":
                for watch in watches:
                    if watch.next_revision <= message.progress:
                        if watch.options.progress:
                            watch._add(WatchBatch(message.progress, ()), 1)
                            watch.notify()
                        watch.next_revision = message.progress + 1
            case "ended":
                for watch in watches:
                    self._on_ended(watch, message.ended, now)
        if watches and message.WhichOneof("content") != "ended":
            self.answers += 1

    def _on_batches(self, watches: list[WatchState], message: wire.WatchNews) -> None:
        try:
            batches = _decode(message.batches)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ValueError(f"cannot decode watch events: {error}") from None
        # Events for several watches are decoded once and shared.
        share = len(message.batches) // max(1, len(batches)) + 1
        for watch in watches:
            for index, batch in enumerate(batches):
                if batch.revision < watch.next_revision:
                    continue
                if message.partial and index == len(batches) - 1:
                    watch.partial.extend(batch.events)
                    continue
                complete = batch
                if watch.partial:
                    complete = WatchBatch(batch.revision, (*watch.partial, *batch.events))
                    watch.partial.clear()
                if complete.events:
                    watch._add(complete, share)
                else:
                    watch.next_revision = complete.revision + 1
            if watch.buffered > BUFFERED_BYTES_MAX:
                watch.paused = True
                self._cancel(watch)
            watch.notify()

    def _on_ended(self, watch: WatchState, ended: wire.WatchEnded, now: float) -> None:
        self._by_id.pop(watch.stream_id, None)
        watch.stream_id = 0
        watch.partial.clear()
        watch.interrupted = ended.code != Code.SLOW
        if ended.code == Code.COMPACTED:
            self._fail(watch, Compacted(ended.message, ended.revision))
        elif ended.code in _PERMANENT:
            self._fail(watch, _PERMANENT[ended.code](ended.message))
        elif ended.code == Code.SLOW:
            if not watch.next_revision:
                watch.next_revision = max(ended.revision, watch.not_before)
        elif ended.code == Code.OVERLOADED:
            watch.retry_at = now + RETRY_S
        else:
            self._reconnect = Reconnect(ended.message or "the replica cannot serve the watch")


_PERMANENT: Final[dict[int, Callable[[str], NotCommitted]]] = {
    Code.INVALID: InvalidArgument,
    Code.UNSUPPORTED: Unsupported,
    Code.WRONG_CLUSTER: WrongCluster,
    Code.UNAUTHENTICATED: Unauthenticated,
    Code.PERMISSION_DENIED: PermissionDenied,
}
