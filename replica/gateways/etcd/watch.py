"""etcd's service `Watch`, on the watches that the replica offers its own clients (`replica.node.clients.watches`).

A stream of a client is an attachment like any other, from which news are taken as fast as the client takes them. What
the replica ends because its client was slow goes on here from the revision where it was: etcd's clients expect that
every watch hears everything until it is cancelled.

A watch may begin at the very revision up to which the store was compacted. It gets that revision's puts and deletes,
without the values before them.

A progress notification promises that every event up to its revision was sent before it. It is therefore queued only
when no news of the stream are waiting, and no watch is catching up from history.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

import msgspec

from replica.gateways.store import Store
from replica.kv.operations import KeyValue, WatchBatch, WatchEvent
from replica.node.clients.access import AccessDenied, Grant, Role
from replica.node.clients.stream import ClientStream
from replica.wire import typed as wire
from replica.wire.etcd import kv_pb2
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .headers import Headers
from .ranges import END, Interval, from_etcd_revision, interval_of, to_etcd_kv, to_etcd_revision
from .services import Method, SerializedMessage, retrieve_exception

__all__ = ["WatchService"]

NO_WATCH: Final = -1
"""The id in answers that concern no watch, or all."""

RESPONSES_MAX: Final = 1024
"""Answers that may wait for a client before its next request is looked at."""

EVENTS_PER_ITERATION: Final = 256
"""After converting so many events, a stream lets the event loop run."""

LOOK_S: Final = 0.005
"""How often it is looked whether all watches of a stream have come as far as the store, when the client asks."""

_decode: Final = msgspec.msgpack.Decoder(list[WatchBatch]).decode


class WatchService:
    """The service."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._headers = headers

    async def watch(
        self, requests: AsyncIterator[pb.WatchRequest], grant: Grant | None
    ) -> AsyncIterator[pb.WatchResponse | SerializedMessage]:
        """One stream with all its watches."""
        stream = _Stream(self._store, self._headers, grant)
        reading = asyncio.create_task(stream.read(requests))
        reading.add_done_callback(stream.wake)
        reading.add_done_callback(retrieve_exception)
        try:
            while (response := await stream.next(reading)) is not None:
                yield response
        finally:
            reading.cancel()
            stream.close()
            await asyncio.wait([reading])

    def methods(self) -> list[Method]:
        """The service."""
        return [
            Method(
                service="etcdserverpb.Watch",
                name="Watch",
                request=pb.WatchRequest,
                stream=self.watch,
                takes_stream=True,
                json="/watch",
            )
        ]


class _Watch:
    """One watch of a stream."""

    __slots__ = ("asked", "fragment", "open", "partial", "progress")

    def __init__(self, asked: wire.Watch, request: pb.WatchCreateRequest) -> None:
        self.asked = asked
        self.progress = request.progress_notify
        self.fragment = request.fragment
        self.partial: list[bytes] = []
        """The encoded first events of a revision, for who wants it whole."""
        self.open = False
        """The last answer was a fragment."""


class _Stream:
    """The watches of one client."""

    def __init__(self, store: Store, headers: Headers, grant: Grant | None) -> None:
        self._store = store
        self._headers = headers
        self._grant = grant
        self._source = store.engine.watches
        self._attachment = ClientStream(
            store.engine.config.limits.frame_bytes_max, self.wake, self._source.updates_taken
        )
        self._watches: dict[int, _Watch] = {}
        self._ids: dict[int, int] = {}
        """Clients may use an id again, and the replica knows each watch by one of its own."""
        self._asked = 0
        self._next_id = 0
        self._responses: deque[pb.WatchResponse | SerializedMessage] = deque()
        self._waiting: deque[wire.WatchNews] = deque()
        """News that were taken from the attachment and are not converted yet."""
        self._converted = 0
        self._news = asyncio.Event()
        self._room = asyncio.Event()
        self._progress_due: int | None = None
        """The least revision that a requested progress notification reports."""

    def close(self) -> None:
        """Nobody listens any more."""
        self._attachment.on_wake = None
        self._source.detach(self._attachment)

    def wake(self, _reading: object = None) -> None:
        """There may be something to tell."""
        self._news.set()

    # ---------------------------------------------------------------------------------------------------- what is asked

    async def read(self, requests: AsyncIterator[pb.WatchRequest]) -> None:
        """Do what the client asks for, as it comes."""
        async for request in requests:
            while len(self._responses) >= RESPONSES_MAX:
                self._room.clear()
                await self._room.wait()
            match request.WhichOneof("request_union"):
                case "create_request":
                    await self._create(request.create_request)
                case "cancel_request":
                    self._cancel(request.cancel_request.watch_id)
                case "progress_request":
                    await self._request_progress()
            self.wake()

    async def _create(self, request: pb.WatchCreateRequest) -> None:
        await self._store.wait_for_acknowledged()
        id_, refusal = request.watch_id, ""
        interval = interval_of(request.key or END, request.range_end)
        if request.range_end not in {b"", END} and (request.key or END) >= request.range_end:
            refusal = "mvcc: watcher range is empty"
        elif id_ and id_ in self._watches:
            refusal = "mvcc: duplicate watch ID provided on the WatchStream"
        elif len(self._watches) >= self._store.engine.config.limits.session_watches_max:
            refusal = f"synod: this stream has {len(self._watches)} watches already"
        elif not self._permits(interval):
            self._respond(id_, created=True, canceled=True, cancel_reason=errors.PERMISSION_DENIED.text)
            return
        if refusal:
            self._respond(NO_WATCH, created=True, canceled=True, cancel_reason=refusal)
            return
        if not id_:
            while self._next_id in self._watches:
                self._next_id += 1
            id_ = self._next_id
            self._next_id += 1
        self._respond(id_, created=True)
        filters = pb.WatchCreateRequest
        first, last = interval.bounds()
        history = self._store.history
        revision = (
            max(1, from_etcd_revision(request.start_revision)) if request.start_revision else history.revision + 1
        )
        self._asked += 1
        self._ids[self._asked] = id_
        watch = self._watches[id_] = _Watch(
            wire.Watch(
                id=self._asked,
                first=first,
                last=last,
                revision=revision,
                no_puts=filters.NOPUT in request.filters,
                no_deletes=filters.NODELETE in request.filters,
                previous=request.prev_kv,
            ),
            request,
        )
        if request.start_revision and max(0, from_etcd_revision(request.start_revision)) < history.compacted:
            self._end(id_, compacted=True)
        elif not (watch.asked.no_puts and watch.asked.no_deletes) and not interval.empty:  # else it has no events
            self._source.open(self._attachment, watch.asked, from_compacted=True)

    async def _request_progress(self) -> None:
        """Have a progress notification follow the events up to the present revision."""
        await self._store.wait_for_acknowledged()
        self._progress_due = self._store.history.revision

    def _permits(self, interval: Interval) -> bool:
        if self._grant is None:
            return True
        try:
            self._grant.allow(Role.READ, "watching")
            self._grant.check_interval(*interval.bounds())
        except AccessDenied:
            return False
        return True

    def _cancel(self, id_: int) -> None:
        if id_ in self._watches:
            self._source.cancel(self._attachment, self._forget(id_))
            self._respond(id_, canceled=True)

    def _forget(self, id_: int) -> int:
        """Returns how the replica knows the watch."""
        asked: int = self._watches.pop(id_).asked.id
        del self._ids[asked]
        return asked

    def _respond(self, id_: int, *, created: bool = False, canceled: bool = False, cancel_reason: str = "") -> None:
        self._responses.append(
            pb.WatchResponse(
                header=self._headers.now(),
                watch_id=id_,
                created=created,
                canceled=canceled,
                cancel_reason=cancel_reason,
            )
        )

    # ----------------------------------------------------------------------------------------------------- what is told

    async def next(self, reading: asyncio.Task[None]) -> pb.WatchResponse | SerializedMessage | None:
        """The next answer; None when the client has gone. Raises what was wrong with the requests."""
        while not self._responses:
            self._news.clear()
            if not self._waiting and (frame := self._attachment.take()) is not None:
                self._waiting += frame.watch_news
            if self._waiting:
                self._take(self._waiting.popleft())
                if self._converted >= EVENTS_PER_ITERATION:
                    self._converted = 0
                    await asyncio.sleep(0)
                continue
            if self._tell_progress():
                continue
            if reading.done():
                reading.result()
                if not self._watches:
                    return None  # whoever has said all it wants is still told of its watches
            if self._progress_due is None:
                await self._news.wait()
            else:
                with suppress(TimeoutError):
                    async with asyncio.timeout(LOOK_S):
                        await self._news.wait()
        self._room.set()
        return self._responses.popleft()

    def _tell_progress(self) -> bool:
        """Say how far all watches have been told, if none of them is behind."""
        if self._progress_due is None:
            return False
        # A client resumes behind the reported revision, which must not take any watch back before its start.
        least = max([self._progress_due, *(watch.asked.revision - 1 for watch in self._watches.values())])
        if least > self._store.history.revision:
            self._progress_due = None  # as etcd, which drops the request
            return False
        revision = self._source.reached(self._attachment)
        if revision is None or revision < least:
            return False
        self._progress_due = None
        self._responses.append(pb.WatchResponse(header=self._headers.at(revision), watch_id=NO_WATCH))
        return True

    def _take(self, news: wire.WatchNews) -> None:
        for asked in news.ids:
            id_ = self._ids.get(asked)
            if id_ is None:
                continue  # it was cancelled meanwhile
            watch = self._watches[id_]
            if news.batches:
                self._tell(id_, watch, _decode(news.batches), partial=news.partial)
            elif news.HasField("ended"):
                self._ended(id_, watch, news.ended)
            elif news.progress and watch.progress:
                self._responses.append(pb.WatchResponse(header=self._headers.at(news.progress), watch_id=id_))

    def _tell(self, id_: int, watch: _Watch, batches: list[WatchBatch], *, partial: bool) -> None:
        """Send events to a watch; with ``partial`` the last of the batches goes on."""
        held = batches.pop() if partial and not watch.fragment else None
        if batches:
            parts, watch.partial = watch.partial, []
            if events := self._encode(batches):
                parts.append(events)
            if parts or watch.open:
                watch.open = partial and watch.fragment
                head = pb.WatchResponse(
                    header=self._headers.at(batches[-1].revision), watch_id=id_, fragment=watch.open
                )
                self._responses.append(
                    SerializedMessage(pb.WatchResponse, b"".join((head.SerializeToString(), *parts)))
                )
        if held is not None and held.events:
            watch.partial.append(self._encode([held]))

    def _encode(self, batches: list[WatchBatch]) -> bytes:
        """The events as fields of a response. Encoded fields concatenate, so a large revision is encoded in pieces."""
        events = [_event(each) for batch in batches for each in batch.events]
        self._converted += len(events)
        return pb.WatchResponse(events=events).SerializeToString()

    def _ended(self, id_: int, watch: _Watch, ended: wire.WatchEnded) -> None:
        """The replica has ended a watch."""
        if ended.code == wire.Code.SLOW:
            watch.asked.revision = ended.revision
            watch.partial, watch.open = [], False
            self._source.open(self._attachment, watch.asked, from_compacted=True)
        elif ended.code == wire.Code.UNAVAILABLE:
            raise errors.NO_LEADER.error()  # another replica may serve it
        elif ended.code == wire.Code.COMPACTED:
            self._end(id_, compacted=True)
        else:
            self._end(id_, reason=f"synod: {ended.message}")

    def _end(self, id_: int, *, compacted: bool = False, reason: str = "") -> None:
        """Cancel a watch that the replica does not serve."""
        self._forget(id_)
        response = pb.WatchResponse(header=self._headers.now(), watch_id=id_, canceled=True, cancel_reason=reason)
        if compacted:
            # Clients watch again from this revision. The changes of the compacted one are not known after an import or
            # a restore, or when an earlier release collected them.
            history = self._store.history
            known = history.has_changes_after(history.compacted - 1)
            response.compact_revision = to_etcd_revision(history.compacted if known else history.compacted + 1)
        self._responses.append(response)


def _event(told: WatchEvent) -> kv_pb2.Event:
    """An event as clients of etcd are told it."""
    changed: KeyValue = told.item
    if told.deleted:
        gone = kv_pb2.KeyValue(key=changed.key, mod_revision=to_etcd_revision(changed.mod_revision))
        event = kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=gone)
    else:
        event = kv_pb2.Event(kv=to_etcd_kv(changed))
    if told.previous is not None:
        event.prev_kv.CopyFrom(to_etcd_kv(told.previous))
    return event
