"""etcd's `Watch` service, built on the replica's own watches (`replica.node.clients.watches`).

Each gRPC stream has a `ClientStream`, from which updates are taken only as fast as the client reads. If the replica
ends a watch because its client is slow, the gateway reopens it at the same revision: etcd clients expect every event
until the watch is cancelled.

A watch may start at the compacted revision itself. It receives that revision's puts and deletes, without previous
values.

A revision is sent only once all its events have been read. Its fragments are then consecutive on the stream: etcd's Go
client has one reassembly buffer for all watches, and drops whatever arrives between them.

A progress notification promises that every event up to its revision was sent before it. It is therefore queued only
when the stream has no pending updates, and no watch is catching up from history.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from replica.client.errors import PermissionDenied
from replica.gateways.errors import Interrupted
from replica.gateways.store import Store
from replica.kv.operations import KeyValue, Range, WatchBatch, WatchEvent
from replica.node.clients.access import Grant
from replica.node.clients.stream import ClientStream, WatchUpdate
from replica.node.clients.wake_queue import BYTES_PER_MESSAGE
from replica.rpc import RpcError
from replica.wire import typed as wire
from replica.wire.etcd import kv_pb2
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .forwarding.relays import NO_WATCH, WatchesInterrupted, WatchPositions, WatchRelay
from .headers import Headers
from .ranges import END, Interval, from_etcd_revision, interval_of, to_etcd_kv, to_etcd_revision
from .responses import varint
from .services import Method, SerializedMessage, retrieve_exception

SERVICE: Final = "etcdserverpb.Watch"

RESPONSES_MAX: Final = 128
"""With this many responses queued, a stream stops reading requests."""

MESSAGES_PER_ITERATION: Final = 256
"""After so many small responses or converted events in a row, a stream lets the event loop run."""

PROGRESS_POLL_S: Final = 0.005
"""While a progress request is pending, how often to check whether all watches have caught up."""

_WATCH_ID_TAG: Final = b"\x10"
_CREATED: Final = pb.WatchResponse(created=True).SerializeToString()
_FRAGMENT: Final = pb.WatchResponse(fragment=True).SerializeToString()

_NO_UPDATE: Final = WatchUpdate((), 0)

_decode: Final = msgspec.msgpack.Decoder(list[WatchBatch]).decode


def _to_reason(error: RpcError) -> str:
    """Format an error as Go's gRPC library does. Clients compare a cancel reason with that text."""
    return f"rpc error: code = {error.status.name.title().replace('_', '')} desc = {error.details()}"


_DENIED: Final = _to_reason(errors.PERMISSION_DENIED.error())


def _find_refusal(response: pb.WatchResponse | SerializedMessage) -> str:
    """Return why a watch was canceled, if that was for one of Synod's limits."""
    if isinstance(response, SerializedMessage) or not response.cancel_reason.startswith("synod: "):
        return ""
    return response.cancel_reason.removeprefix("synod: ")


class WatchService:
    """The `Watch` service."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._headers = headers

    async def watch(
        self, requests: AsyncIterator[pb.WatchRequest], grant: Grant | None
    ) -> AsyncIterator[pb.WatchResponse | SerializedMessage]:
        """Serve one stream and all of its watches."""
        stream = _WatchStream(self._store, self._headers, grant)
        reader = asyncio.create_task(stream.read(requests))
        reader.add_done_callback(stream.wake)
        reader.add_done_callback(retrieve_exception)
        try:
            while (response := await stream.next(reader)) is not None:
                yield response
        finally:
            reader.cancel()
            stream.close()
            await asyncio.wait([reader])

    def methods(self) -> list[Method]:
        """Return the service's methods."""
        return [
            Method(
                SERVICE,
                "Watch",
                pb.WatchRequest,
                self.watch,
                "/watch",
                streams=True,
                takes_stream=True,
                rejection=self._reject,
                relay=WatchRelay,
                find_refusal=_find_refusal,
            )
        ]

    def _reject(self, error: RpcError) -> pb.WatchResponse:
        return pb.WatchResponse(
            header=self._headers.now(), watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=_to_reason(error)
        )


class _Events(NamedTuple):
    """An update's events as encoded fields of a response. Fields concatenate, so all watches can share them."""

    header: bytes
    """Empty if there is nothing to send yet."""
    events: bytes
    held: bytes
    """The events of a revision that continues in the next update."""


class _Watch:
    """One watch of a stream."""

    __slots__ = ("encoded_id", "fragment", "partial", "progress", "request", "spec")

    def __init__(self, id_: int, spec: wire.Watch, request: pb.WatchCreateRequest) -> None:
        self.encoded_id = _WATCH_ID_TAG + varint(id_ % (1 << 64))
        self.spec = spec
        self.request = request.SerializeToString()
        self.progress = request.progress_notify
        self.fragment = request.fragment
        self.partial: list[bytes] = []
        """The encoded events of an incomplete revision, one entry for each update."""

    def to_request(self) -> pb.WatchCreateRequest:
        """Return the request with which another member continues the watch."""
        request = pb.WatchCreateRequest.FromString(self.request)
        request.start_revision = to_etcd_revision(self.spec.revision)
        return request


class _WatchStream:
    """The watches of one gRPC stream."""

    def __init__(self, store: Store, headers: Headers, grant: Grant | None) -> None:
        self._store = store
        self._headers = headers
        self._grant = grant
        self._source = store.engine.watches
        self._client_stream = ClientStream(
            store.engine.config.limits.frame_bytes_max, self.wake, self._source.updates_taken
        )
        self._watches: dict[int, _Watch] = {}
        self._ids: dict[int, int] = {}
        """The client's watch id by internal id. Clients may reuse ids, so the replica gets unique ones."""
        self._last_internal_id = 0
        self._next_id = 0
        self._responses: deque[pb.WatchResponse | SerializedMessage] = deque()
        self._update = _NO_UPDATE
        self._recipients: list[int] = []
        """The watches that have yet to receive that update, last first. Each response is built when it can be sent."""
        self._spent = 0
        self._wakeup: asyncio.Future[None] | None = None
        self._loop = asyncio.get_running_loop()
        self._has_capacity = asyncio.Event()
        self._progress_due: int | None = None
        """The least revision that a requested progress notification reports."""
        self._handling: pb.WatchRequest | None = None
        """The request that was read, and has had no effect yet."""
        self._interruption = ""
        """Why this replica serves the stream no longer. It ends once its queued events are sent."""

    def close(self) -> None:
        """Cancel all watches."""
        self._client_stream.on_wake = None
        self._source.detach(self._client_stream)

    def wake(self, _task: object = None) -> None:
        """Wake `next`, which may have a response to send."""
        if self._wakeup is not None and not self._wakeup.done():
            self._wakeup.set_result(None)

    # --------------------------------------------------------------------------------------------------------- requests

    async def read(self, requests: AsyncIterator[pb.WatchRequest]) -> None:
        """Handle the client's requests in order."""
        async for request in requests:
            self._handling = request
            while len(self._responses) >= RESPONSES_MAX:
                self._has_capacity.clear()
                await self._has_capacity.wait()
            if problem := self._interruption or self._store.engine.availability.watch_problem:
                self._interruption = problem
                return
            try:
                await self._handle(request)
            except Interrupted as interruption:
                self._interruption = interruption.reason
                return
            self._handling = None
            self.wake()

    async def _handle(self, request: pb.WatchRequest) -> None:
        """Handle a request. If that raises `Interrupted`, it has had no effect."""
        match request.WhichOneof("request_union"):
            case "create_request":
                await self._create(request.create_request)
            case "cancel_request":
                self._cancel(request.cancel_request.watch_id)
            case "progress_request":
                await self._request_progress()

    async def _create(self, request: pb.WatchCreateRequest) -> None:
        await self._store.wait_for_acknowledged()
        self._store.interruptions.check()
        id_, problem = request.watch_id, ""
        interval = interval_of(request.key or END, request.range_end)
        if request.range_end not in {b"", END} and (request.key or END) >= request.range_end:
            problem = "mvcc: watcher range is empty"
        elif id_ and id_ in self._watches:
            problem = "mvcc: duplicate watch ID provided on the WatchStream"
        elif len(self._watches) >= self._store.engine.config.limits.session_watches_max:
            problem = f"synod: this stream has {len(self._watches)} watches already (limits.session_watches_max)"
        elif not await self._permits(interval):
            problem = _DENIED
        if problem:
            self._respond(NO_WATCH, created=True, canceled=True, cancel_reason=problem)
            return
        if not id_:
            while self._next_id in self._watches:
                self._next_id += 1
            id_ = self._next_id
            self._next_id += 1
        filters = pb.WatchCreateRequest
        first, last = interval.bounds()
        history = self._store.history
        revision = (
            max(1, from_etcd_revision(request.start_revision)) if request.start_revision else history.revision + 1
        )
        self._last_internal_id += 1
        self._ids[self._last_internal_id] = id_
        watch = self._watches[id_] = _Watch(
            id_,
            wire.Watch(
                id=self._last_internal_id,
                first=first,
                last=last,
                revision=revision,
                no_puts=filters.NOPUT in request.filters,
                no_deletes=filters.NODELETE in request.filters,
                previous=request.prev_kv,
            ),
            request,
        )
        created = self._headers.encode(history.revision) + watch.encoded_id + _CREATED
        self._responses.append(SerializedMessage(pb.WatchResponse, created))
        is_compacted = request.start_revision and max(0, from_etcd_revision(request.start_revision)) < history.compacted
        if is_compacted and not WatchRelay.is_resumed(request):
            self._end(id_, compacted=True)
        elif not (watch.spec.no_puts and watch.spec.no_deletes) and not interval.empty:  # else it has no events
            self._open(watch, resumed=WatchRelay.is_resumed(request))

    def _open(self, watch: _Watch, *, resumed: bool = False) -> None:
        stream, progress = self._client_stream, watch.progress
        self._source.open(
            stream, watch.spec, from_compacted=True, resumed=resumed, progress=progress, while_idle=progress
        )

    async def _request_progress(self) -> None:
        """Schedule a progress notification to follow the events up to the current revision."""
        await self._store.wait_for_acknowledged()
        self._progress_due = self._store.history.revision

    async def _permits(self, interval: Interval) -> bool:
        try:
            await self._store.authorizer.precheck(self._grant, [Range(*interval.bounds())])
        except PermissionDenied:
            return False
        return True

    def _cancel_denied(self) -> None:
        """Cancel the watches whose keys the caller may no longer read. Raises `Unauthenticated`."""
        grant = self._store.authorizer.refresh(self._grant)
        if grant is None or grant is self._grant:
            return
        self._grant = grant
        for id_, watch in list(self._watches.items()):
            if self._store.engine.access.denial(grant, [Range(watch.spec.first, watch.spec.last)]):
                self._source.cancel(self._client_stream, watch.spec.id)
                self._end(id_, reason=_DENIED)

    def _cancel(self, id_: int) -> None:
        if id_ in self._watches:
            self._source.cancel(self._client_stream, self._remove(id_))
            self._respond(id_, canceled=True)

    def _remove(self, id_: int) -> int:
        """Remove a watch and return its internal id."""
        internal_id: int = self._watches.pop(id_).spec.id
        del self._ids[internal_id]
        return internal_id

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

    # -------------------------------------------------------------------------------------------------------- responses

    async def next(self, reader: asyncio.Task[None]) -> pb.WatchResponse | SerializedMessage | None:
        """Return the next response, or None at the end of the stream. Re-raises an error of the request stream."""
        while not self._responses:
            if self._spent >= MESSAGES_PER_ITERATION:
                self._spent = 0
                await asyncio.sleep(0)
                continue
            if not self._recipients and (update := self._client_stream.take_watch_update()) is not None:
                self._update, self._recipients = update, list(update.ids[::-1])
            if self._recipients:
                self._cancel_denied()
                self._handle_update(self._recipients.pop(), self._update)
                continue
            if self._interruption:
                self._hand_over()
                continue
            if self._queue_progress():
                continue
            if reader.done():
                reader.result()
                if not self._watches:
                    return None  # a half-closed stream stays open while it has watches
            self._update, self._spent = _NO_UPDATE, 0
            self._wakeup = self._loop.create_future()
            if self._progress_due is None:
                await self._wakeup
            else:
                with suppress(TimeoutError):
                    async with asyncio.timeout(PROGRESS_POLL_S):
                        await self._wakeup
        self._has_capacity.set()
        return self._responses.popleft()

    def _hand_over(self) -> None:
        """End the watches that are still open, which reports their positions. With none, raise `WatchesInterrupted`."""
        if self._source.end_stream(self._client_stream, wire.Code.UNAVAILABLE, self._interruption):
            return
        watches = {id_: watch.to_request() for id_, watch in self._watches.items()}
        positions = WatchPositions(watches, self._next_id, self._handling, self._progress_due is not None)
        raise WatchesInterrupted(self._interruption, positions)

    def _queue_progress(self) -> bool:
        """Queue a requested progress notification if no watch is behind. Return True if one was queued."""
        if self._progress_due is None:
            return False
        # A client resumes after the reported revision, which must not move any watch to before its start.
        least = max([self._progress_due, *(watch.spec.revision - 1 for watch in self._watches.values())])
        if least > self._store.history.revision:
            self._progress_due = None  # as etcd, which drops the request
            return False
        revision = self._source.reached(self._client_stream)
        if revision is None or revision < least:
            return False
        self._progress_due = None
        self._responses.append(pb.WatchResponse(header=self._headers.at(revision), watch_id=NO_WATCH))
        return True

    def _handle_update(self, internal_id: int, update: WatchUpdate) -> None:
        self._spent += 1
        id_ = self._ids.get(internal_id)
        if id_ is None:
            return  # it was cancelled meanwhile
        watch = self._watches[id_]
        if update.batches:
            self._queue_events(watch, update)
        elif update.end is not None:
            self._handle_ended(id_, watch, update.end)
        elif not update.started_at:  # a progress notification, which on an empty store names revision 0
            self._responses.append(pb.WatchResponse(header=self._headers.at(update.progress), watch_id=id_))

    def _queue_events(self, watch: _Watch, update: WatchUpdate) -> None:
        assert update.conversions is not None
        if _Events not in update.conversions:
            update.conversions[_Events] = self._convert(_decode(update.batches), hold_last=update.partial)
        header, events, held = update.conversions[_Events]
        if header and (events or watch.partial):
            while watch.fragment and watch.partial:
                self._queue_fields(header, watch.encoded_id, _FRAGMENT, watch.partial.pop(0))
            self._queue_fields(header, watch.encoded_id, *watch.partial, events)
            watch.partial.clear()
        if held:
            watch.partial.append(held)

    def _queue_fields(self, *fields: bytes) -> None:
        data = b"".join(fields)
        self._spent += len(data) // BYTES_PER_MESSAGE
        self._responses.append(SerializedMessage(pb.WatchResponse, data))

    def _convert(self, batches: list[WatchBatch], *, hold_last: bool) -> _Events:
        held = self._encode([batches.pop()]) if hold_last else b""
        header = self._headers.encode(batches[-1].revision) if batches else b""
        return _Events(header, self._encode(batches), held)

    def _encode(self, batches: list[WatchBatch]) -> bytes:
        events = [_event(each) for batch in batches for each in batch.events]
        self._spent += len(events)
        return pb.WatchResponse(events=events).SerializeToString()

    def _handle_ended(self, id_: int, watch: _Watch, ended: wire.WatchEnded) -> None:
        """Reopen or cancel a watch that the replica has ended."""
        if ended.code == wire.Code.SLOW:
            watch.spec.revision = ended.revision
            watch.partial.clear()
            self._open(watch, resumed=watch.spec.previous)  # a new watch would be owed no previous value at first
        elif ended.code == wire.Code.UNAVAILABLE:
            watch.spec.revision, self._interruption = max(watch.spec.revision, ended.revision), ended.message
        elif ended.code == wire.Code.COMPACTED:
            self._end(id_, compacted=True)
        else:
            self._end(id_, reason=f"synod: {ended.message}")

    def _end(self, id_: int, *, compacted: bool = False, reason: str = "") -> None:
        """Cancel a watch that the replica does not serve."""
        self._remove(id_)
        response = pb.WatchResponse(header=self._headers.now(), watch_id=id_, canceled=True, cancel_reason=reason)
        if compacted:
            # Clients watch again from this revision. The changes of the compacted one are not known after an import or
            # a restore, or when an earlier release collected them.
            history = self._store.history
            known = history.has_changes_after(history.compacted - 1)
            response.compact_revision = to_etcd_revision(history.compacted if known else history.compacted + 1)
        self._responses.append(response)


def _event(source: WatchEvent) -> kv_pb2.Event:
    """Convert a watch event to etcd's message."""
    changed: KeyValue = source.item
    if source.deleted:
        tombstone = kv_pb2.KeyValue(key=changed.key, mod_revision=to_etcd_revision(changed.mod_revision))
        event = kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=tombstone)
    else:
        event = kv_pb2.Event(kv=to_etcd_kv(changed))
    if source.previous is not None:
        event.prev_kv.CopyFrom(to_etcd_kv(source.previous))
    return event
