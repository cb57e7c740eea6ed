"""etcd's service `Watch`, on the watches that the replica offers its own clients (`replica.node.clients.watches`).

A stream of a client is an attachment like any other, from which news are taken as fast as the client takes them. What
the replica ends because its client was slow goes on here from the revision where it was: etcd's clients expect that
every watch hears everything until it is cancelled.

A watch may begin at the very revision up to which the store was compacted. What was written then can be told still,
but for deletions.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from typing import Final

import msgspec

from replica.client.errors import Compacted
from replica.gateways.store import Store
from replica.kv.operations import KeyValue, WatchBatch, WatchEvent
from replica.node.clients.access import Denied, Grant, Role
from replica.node.clients.attachment import Attachment
from replica.wire import typed as wire
from replica.wire.etcd import kv_pb2
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .headers import Headers
from .ranges import END, Interval, interval_of, item, meant, shown
from .services import Method, retrieve_exception

__all__ = ["Watches"]

NO_WATCH: Final = -1
"""The id in answers that concern no watch, or all."""

RESPONSES_MAX: Final = 1024
"""Answers that may wait for a client before its next request is looked at."""

LOOK_S: Final = 0.05
"""How often it is looked whether all watches of a stream have come as far as the store, when the client asks."""

_decode: Final = msgspec.msgpack.Decoder(list[WatchBatch]).decode


class Watches:
    """The service."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._headers = headers

    async def watch(
        self, requests: AsyncIterator[pb.WatchRequest], grant: Grant | None
    ) -> AsyncIterator[pb.WatchResponse]:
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
        self.partial: list[kv_pb2.Event] = []
        """The beginning of a revision, for who wants it whole."""
        self.open = False
        """The last answer was a fragment."""


class _Stream:
    """The watches of one client."""

    def __init__(self, store: Store, headers: Headers, grant: Grant | None) -> None:
        self._store = store
        self._headers = headers
        self._grant = grant
        self._source = store.core.watches
        self._attachment = Attachment(store.core.config.limits.frame_bytes_max)
        self._attachment.on_wake = self.wake
        self._watches: dict[int, _Watch] = {}
        self._ids: dict[int, int] = {}
        """Clients may use an id again, and the replica knows each watch by one of its own."""
        self._asked = 0
        self._next_id = 0
        self._responses: deque[pb.WatchResponse] = deque()
        self._news = asyncio.Event()
        self._room = asyncio.Event()
        self._asked_for_progress = False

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
                    self._asked_for_progress = True
            self.wake()

    async def _create(self, request: pb.WatchCreateRequest) -> None:
        await self._store.follow_told()
        id_, refusal = request.watch_id, ""
        interval = interval_of(request.key or END, request.range_end)
        if request.range_end not in {b"", END} and (request.key or END) >= request.range_end:
            refusal = "mvcc: watcher range is empty"
        elif id_ and id_ in self._watches:
            refusal = "mvcc: duplicate watch ID provided on the WatchStream"
        elif len(self._watches) >= self._store.core.config.limits.session_watches_max:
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
        revision = max(1, meant(request.start_revision)) if request.start_revision else history.revision + 1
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
        if revision == history.compacted:
            await self._tell_compacted(id_, watch, interval)
            watch.asked.revision += 1
        if not (watch.asked.no_puts and watch.asked.no_deletes) and not interval.empty:  # else there is nothing to tell
            self._source.open(self._attachment, watch.asked)

    def _permits(self, interval: Interval) -> bool:
        if self._grant is None:
            return True
        try:
            self._grant.allow(Role.READ, "watching")
            self._grant.check_interval(*interval.bounds())
        except Denied:
            return False
        return True

    async def _tell_compacted(self, id_: int, watch: _Watch, interval: Interval) -> None:
        """Tell what the last revision before everything that is known wrote."""
        revision = self._store.history.compacted
        try:
            pieces = self._store.interval(*interval, revision)
            written = [each async for piece in pieces for each in piece if each.mod_revision == revision]
        except Compacted:
            return  # the watch is going to be told
        if written and not watch.asked.no_puts:
            events = [kv_pb2.Event(kv=item(each)) for each in written]
            self._responses.append(pb.WatchResponse(header=self._headers.at(revision), watch_id=id_, events=events))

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

    async def next(self, reading: asyncio.Task[None]) -> pb.WatchResponse | None:
        """The next answer; None when the client has gone. Raises what was wrong with the requests."""
        while not self._responses:
            self._news.clear()
            frame = self._attachment.take()
            if frame is not None:
                for news in frame.watch_news:
                    self._take(news)
                continue
            if self._asked_for_progress and self._tell_progress():
                continue
            if reading.done():
                reading.result()
                if not self._watches:
                    return None  # whoever has said all it wants is still told of its watches
            try:
                async with asyncio.timeout(LOOK_S if self._asked_for_progress else None):
                    await self._news.wait()
            except TimeoutError:
                continue
        self._room.set()
        return self._responses.popleft()

    def _tell_progress(self) -> bool:
        """Say how far all watches have been told, if none of them is behind."""
        revision = self._source.reached(self._attachment)
        if revision is None:
            return False
        self._asked_for_progress = False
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
        """Tell a watch; with ``partial`` the last of the batches goes on."""
        for_later: list[kv_pb2.Event] = []
        if partial and not watch.fragment:
            *batches, last = batches
            for_later = [_event(each) for each in last.events]
        events = [_event(each) for batch in batches for each in batch.events]
        if batches:
            events = watch.partial + events
            watch.partial = []
        watch.partial += for_later
        if events or (batches and watch.open):
            watch.open = partial and watch.fragment
            header = self._headers.at(batches[-1].revision)
            self._responses.append(pb.WatchResponse(header=header, watch_id=id_, fragment=watch.open, events=events))

    def _ended(self, id_: int, watch: _Watch, ended: wire.WatchEnded) -> None:
        """The replica has ended a watch."""
        if ended.code == wire.Code.SLOW:
            watch.asked.revision = ended.revision
            watch.partial, watch.open = [], False
            self._source.open(self._attachment, watch.asked)
            return
        if ended.code == wire.Code.UNAVAILABLE:
            raise errors.NO_LEADER.error()  # another replica may serve it
        self._forget(id_)
        compacted = ended.code == wire.Code.COMPACTED
        self._responses.append(
            pb.WatchResponse(
                header=self._headers.now(),
                watch_id=id_,
                canceled=True,
                compact_revision=shown(self._store.history.compacted) if compacted else 0,
                cancel_reason="" if compacted else f"synod: {ended.message}",  # etcd lets the revision speak
            )
        )


def _event(told: WatchEvent) -> kv_pb2.Event:
    """An event as clients of etcd are told it."""
    changed: KeyValue = told.item
    if told.deleted:
        gone = kv_pb2.KeyValue(key=changed.key, mod_revision=shown(changed.mod_revision))
        event = kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=gone)
    else:
        event = kv_pb2.Event(kv=item(changed))
    if told.previous is not None:
        event.prev_kv.CopyFrom(item(told.previous))
    return event
