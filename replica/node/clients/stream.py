"""One stream of one client: what it is owed, and what has accumulated for it.

Answers are put in by plain calls as they come up; `Attachment.take` takes out everything that is there as one frame.
Whoever serves the stream is told when that is worth while (`Attachment.on_wake`), or waits in `Attachment.next_frame`.
What a client does not take is bounded by whoever puts in.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from replica.kv.outcomes import Outcome
from replica.node.response_budget import Reservation
from replica.wire import typed as wire
from replica.wire.hot import encode_answers

from .access import AccessDenied
from .callers import Caller

__all__ = ["ClientStream", "WatchUpdate", "PendingRead"]

SLICED_READS_MAX: Final = 4
"""Large reads of one stream that run at once."""

NEWS_BYTES: Final = 64
"""What news of watches count beside what is told."""


class WatchUpdate(NamedTuple):
    """What some watches of a stream are told. The bytes are shared by all streams that are told the same."""

    ids: tuple[int, ...]
    size: int
    started_at: int = 0
    batches: bytes = b""
    partial: bool = False
    progress: int = 0
    end: wire.WatchEnded | None = None

    @classmethod
    def started(cls, ids: tuple[int, ...], revision: int) -> WatchUpdate:
        """They are going to be told everything from ``revision`` on."""
        return cls(ids, NEWS_BYTES, started_at=revision)

    @classmethod
    def told(cls, ids: tuple[int, ...], batches: bytes, *, partial: bool = False) -> WatchUpdate:
        """Encoded batches; ``partial`` when the last goes on in the next news."""
        return cls(ids, NEWS_BYTES + 8 * len(ids) + len(batches), batches=batches, partial=partial)

    @classmethod
    def progressed(cls, ids: tuple[int, ...], revision: int) -> WatchUpdate:
        """They have been told everything up to ``revision``."""
        return cls(ids, NEWS_BYTES + 8 * len(ids), progress=revision)

    @classmethod
    def ended(cls, ids: tuple[int, ...], code: wire.Code, message: str, revision: int) -> WatchUpdate:
        """They have ended; ``revision`` is where to resume."""
        ended = wire.WatchEnded(code=code, message=message, revision=revision)
        return cls(ids, NEWS_BYTES + len(message), end=ended)

    def message(self) -> wire.WatchNews:
        """As it stands in a frame."""
        if self.batches:
            return wire.WatchNews(ids=self.ids, batches=self.batches, partial=self.partial)
        if self.end is not None:
            return wire.WatchNews(ids=self.ids, ended=self.end)
        if self.progress:
            return wire.WatchNews(ids=self.ids, progress=self.progress)
        return wire.WatchNews(ids=self.ids, started=self.started_at)


class ClientStream:
    """One stream of one client: what it is owed, and what has accumulated for it. Made by
    `Sessions.attach`.
    """

    __slots__ = (
        "_closing",
        "_drained",
        "_endpoints",
        "_frame_bytes_max",
        "_news",
        "_progress",
        "_read_results",
        "_rejections",
        "_reservations",
        "_results",
        "_waiter",
        "_welcome",
        "caller",
        "client",
        "denied",
        "ended",
        "greeted",
        "in_flight",
        "in_flight_operations",
        "long_keys",
        "news_bytes",
        "on_taken",
        "on_wake",
        "opening",
        "outgoing_bytes",
        "reads",
        "session",
        "stalled_since",
        "sliced_reads",
        "sliced_slots",
    )

    def __init__(self, frame_bytes_max: int) -> None:
        self.session = 0
        self.caller: Caller | None = None
        """Whose stream it is, where that matters."""
        self.denied: AccessDenied | None = None
        """Why nothing is done for it."""
        self.client = ""
        self.long_keys = False
        """The client pages correctly through keys of more than 250 bytes."""
        self.greeted = False
        self.opening = False
        self.ended = False
        """Nothing more is taken from the client, and nothing more will be put in."""
        self.in_flight: dict[int, tuple[int, int]] = {}
        """Commands not answered yet: first sequence to (operations, payload bytes)."""
        self.in_flight_operations = 0
        self.reads = 0
        self.stalled_since = 0.0
        """When answers were first seen waiting since the client last took any; 0 while none wait."""
        self.sliced_reads = 0
        """Those of the reads that are being worked on in slices, or wait for that."""
        self.sliced_slots = asyncio.Semaphore(SLICED_READS_MAX)
        self._reservations: dict[int, Reservation] = {}
        """The memory of large answers that wait to be taken, by the id of the read."""
        self._drained: asyncio.Event | None = None
        self._progress = False
        self._frame_bytes_max = frame_bytes_max
        self.outgoing_bytes = 0
        """Bytes of answers that wait to be taken."""
        self._results: list[tuple[int, int, bytes]] = []
        """First sequence, count, encoded results."""
        self._read_results: list[tuple[int, bytes]] = []
        """Id, encoded results."""
        self._rejections: list[wire.Rejection] = []
        self._welcome: wire.ServerFrame.Welcome | None = None
        self._endpoints: Sequence[wire.Endpoint] = ()
        self._closing: wire.Closing | None = None
        self._waiter: asyncio.Future[None] | None = None
        self._news: deque[WatchUpdate] = deque()
        self.news_bytes = 0
        """Bytes of news of watches that wait to be taken."""
        self.on_taken: Callable[[int], None] | None = None
        """Told how many bytes of news were taken."""
        self.on_wake: Callable[[], None] | None = None
        """Told that something has accumulated, or that the stream has ended."""

    def put_welcome(self, welcome: wire.ServerFrame.Welcome) -> None:
        self._welcome = welcome

    def put_endpoints(self, endpoints: Sequence[wire.Endpoint]) -> None:
        """The members have changed."""
        self._endpoints = endpoints

    def put_outcome(self, outcome: Outcome) -> None:
        results = outcome.encoded()
        size = len(results)
        if size <= self._frame_bytes_max:
            self._results.append((outcome.sequence, outcome.count, results))
        else:
            self._results += outcome.split(self._frame_bytes_max)
        self.outgoing_bytes += size

    def put_read_result(self, id_: int, results: bytes, reservation: Reservation | None = None) -> None:
        """Queue the answer to a read. ``reservation`` is released when it has been taken or dropped."""
        if reservation is not None:
            if (earlier := self._reservations.get(id_)) is not None:
                earlier.release()
            self._reservations[id_] = reservation
        self._read_results.append((id_, results))
        self.outgoing_bytes += len(results)

    def put_progress(self) -> None:
        """Send a frame, empty if need be, so that the client does not take a busy replica for a dead one."""
        self._progress = True

    async def drained(self, bytes_max: int) -> None:
        """Return when at most ``bytes_max`` of answers wait to be taken, or the stream has ended."""
        while self.outgoing_bytes > bytes_max and not self.ended:
            self._drained = self._drained or asyncio.Event()
            await self._drained.wait()

    @property
    def holds_up_reads(self) -> bool:
        """Whether untaken answers hold shared memory, or keep other reads waiting."""
        return bool(self._reservations or self._drained)

    def _answers_left(self) -> None:
        """Answers were taken or dropped: release their memory, and wake the reads that wait for that."""
        self.stalled_since = 0.0
        waiting = {id_ for id_, _ in self._read_results}
        for id_ in [id_ for id_ in self._reservations if id_ not in waiting]:
            self._reservations.pop(id_).release()
        if self._drained is not None:
            self._drained.set()
            self._drained = None

    def put_rejection(self, rejection: wire.Rejection) -> None:
        self._rejections.append(rejection)

    def put_closing(self, code: wire.Code, message: str) -> None:
        """The last thing that this stream says; what waits already is still sent, and nothing is added to it."""
        if not self.ended:
            self.ended = True
            self._closing = wire.Closing(code=code, message=message)

    def put_news(self, news: WatchUpdate) -> None:
        self._news.append(news)
        self.news_bytes += news.size

    def drop_news(self) -> int:
        """Forget the news that were not taken; returns their bytes."""
        dropped, self.news_bytes = self.news_bytes, 0
        self._news.clear()
        return dropped

    def drop_answers(self) -> None:
        """Forget what the client did not take."""
        self._results.clear()
        self._read_results.clear()
        self.outgoing_bytes = 0
        self._answers_left()

    def wake(self) -> None:
        """Something has accumulated, or the stream has ended: let whoever serves it go on."""
        if self.on_wake is not None:
            self.on_wake()
        waiter = self._waiter
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def take_encoded(self) -> bytes | None:
        """What `take` gives, as it travels."""
        results, read_results = self._results, self._read_results
        if (
            (results or read_results)
            and not (self._rejections or self._news)
            and self._welcome is None
            and self.outgoing_bytes <= self._frame_bytes_max
        ):
            self._results, self._read_results, self.outgoing_bytes = [], [], 0
            if self._reservations or self._drained:
                self._answers_left()
            return encode_answers(results, read_results)
        frame = self.take()
        return None if frame is None else frame.SerializeToString()

    def take(self) -> wire.ServerFrame | None:
        """Everything that has accumulated, as far as one frame holds it; None when there is nothing."""
        if self._results or self._read_results or self._rejections or self._welcome is not None or self._news:
            return self._take()
        if self._endpoints:
            endpoints, self._endpoints = self._endpoints, ()
            return wire.ServerFrame(endpoints=endpoints)
        if self._closing is not None:
            frame = wire.ServerFrame(closing=self._closing)
            self._closing = None
            return frame
        if self._progress and not self.ended:
            self._progress = False
            return wire.ServerFrame()
        return None

    async def next_frame(self) -> wire.ServerFrame | None:
        """The same, waiting for something; None once there will be nothing more."""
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
        room = self._frame_bytes_max - self.outgoing_bytes
        if self.outgoing_bytes <= self._frame_bytes_max:
            self._results, self._read_results, self.outgoing_bytes = [], [], 0
        else:
            # One frame has a limit: take what fits, and at least one answer.
            room = self._frame_bytes_max
            taken: int = 0
            for taken, (_, _, answer) in enumerate(results, 1):  # noqa: B007 - the count is wanted
                room -= len(answer)
                if room <= 0:
                    break
            taken_reads: int = 0
            if room > 0:
                for taken_reads, (_, answer) in enumerate(read_results, 1):  # noqa: B007
                    room -= len(answer)
                    if room <= 0:
                        break
            results, self._results = results[:taken], results[taken:]
            read_results, self._read_results = read_results[:taken_reads], read_results[taken_reads:]
            self.outgoing_bytes -= self._frame_bytes_max - room
        frame = wire.ServerFrame(
            welcome=self._welcome,
            results=[
                wire.RunResult(first_sequence=first, count=count, results=answer) for first, count, answer in results
            ],
            read_results=[wire.ReadResult(id=number, results=answer) for number, answer in read_results],
            rejections=self._rejections,
        )
        self._rejections = []
        self._welcome = None
        if self._reservations or self._drained:
            self._answers_left()
        if self._news:
            self._take_news(frame, room)
        return frame

    def _take_news(self, frame: wire.ServerFrame, room: int) -> None:
        """Add the news for which a frame has room, or one if it has nothing else to say."""
        taken = 0
        told: list[wire.WatchNews] = []
        alone = not (frame.results or frame.read_results)
        while self._news and (taken + self._news[0].size <= room or (alone and not told)):
            news = self._news.popleft()
            taken += news.size
            told.append(news.message())
        frame.watch_news.extend(told)
        self.news_bytes -= taken
        if self.on_taken is not None:
            self.on_taken(taken)


class PendingRead:
    """A read that the stream is owed an answer to, and that waits: for its grant, or for its turn through the log."""

    __slots__ = ("attachment", "by_lease", "count", "id", "operations", "prepared", "prepared_at")

    def __init__(self, attachment: ClientStream, read: wire.Read, *, by_lease: bool) -> None:
        self.attachment = attachment
        self.id = read.id
        self.count = read.count
        self.operations = read.operations
        self.by_lease = by_lease
        """May the answer rest on a lease, and so on clocks?"""
        self.prepared = b""
        """The answer, worked out after the read came in and before it may be given; empty while there is none."""
        self.prepared_at = 0
        """Where the state stood then."""
