"""The `Relay` of each kind of stream: what it must remember to continue at another member, unseen by its client."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final

from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from replica.gateways.errors import Interrupted
from replica.gateways.etcd.responses import field_tag, varint
from replica.gateways.etcd.services import SerializedMessage
from replica.wire.etcd import election_pb2
from replica.wire.etcd import rpc_pb2 as pb

NO_WATCH: Final = -1
"""The watch id of responses that concern no watch, or all of them."""

FIRST_WATCH: Final = -(1 << 63)
"""Stands for the watch id 0, which a request cannot choose: there it asks the server for an id."""

LAST_RESPONSE_FIELD: Final = 1000
"""A field that etcd's `LeaderRequest` does not have. It holds the revisions of the observer's last response."""

WANTS_POSITIONS_FIELD: Final = 1001
"""Another such field. The observer is a relay, which keeps responses without a key from its client."""

RESUMED_FIELD: Final = 1000
"""A field that etcd's `WatchCreateRequest` does not have. The watch has moved, and may be behind a compaction."""

_PROGRESS_REQUEST: Final = pb.WatchRequest(progress_request=pb.WatchProgressRequest())


class KeepAliveRelay:
    """Repeats the renewals that have no response. Responses come in the order of the requests."""

    checkpoint: ClassVar[Message | None] = None
    cancellable: ClassVar[bool] = True

    def __init__(self, requests: AsyncIterator[pb.LeaseKeepAliveRequest]) -> None:
        self._requests = requests
        self._unanswered: deque[int] = deque()

    async def begin(self, *, forwarded: bool) -> AsyncIterator[pb.LeaseKeepAliveRequest]:
        for lease in list(self._unanswered):
            yield pb.LeaseKeepAliveRequest(ID=lease)
        async for request in self._requests:
            self._unanswered.append(request.ID)
            yield request

    def translate(self, response: Any) -> Sequence[Any]:
        self._unanswered.popleft()
        return (response,)

    def interrupted(self, interruption: Interrupted) -> None: ...


class ObserveRelay:
    """Continues the observation of an election after the last value or vacancy that it has seen."""

    checkpoint: ClassVar[Message | None] = None
    cancellable: ClassVar[bool] = False

    def __init__(self, request: election_pb2.LeaderRequest) -> None:
        self._name = request.name
        self._last = election_pb2.LeaderResponse()

    def begin(self, *, forwarded: bool) -> election_pb2.LeaderRequest:
        request = election_pb2.LeaderRequest(name=self._name)
        _add_field(request, WANTS_POSITIONS_FIELD)
        if last := self._last.SerializeToString():
            _add_field(request, LAST_RESPONSE_FIELD, last)
        return request

    @staticmethod
    def last_response(request: election_pb2.LeaderRequest) -> election_pb2.LeaderResponse | None:
        """Return the response after which a request continues, if it does."""
        if (data := _find_field(request, LAST_RESPONSE_FIELD)) is not None:
            with suppress(DecodeError):
                return election_pb2.LeaderResponse.FromString(data)
        return None

    @staticmethod
    def wants_positions(request: election_pb2.LeaderRequest) -> bool:
        """Return True if the request comes from a relay that understands responses without a key."""
        return _find_field(request, WANTS_POSITIONS_FIELD) is not None

    def translate(self, response: Any) -> Sequence[Any]:
        if isinstance(response, SerializedMessage):
            response = election_pb2.LeaderResponse.FromString(response.data)
        self._last.header.revision, self._last.kv.mod_revision = response.header.revision, response.kv.mod_revision
        return (response,) if response.kv.key else ()

    def interrupted(self, interruption: Interrupted) -> None: ...


@dataclass(slots=True)
class WatchPositions:
    """All that a watch stream needs to continue."""

    watches: dict[int, pb.WatchCreateRequest] = field(default_factory=dict)
    """By id. Each starts at the first revision that its client has not received."""
    next_id: int = 0
    unanswered: pb.WatchRequest | None = None
    owes_progress: bool = False


class WatchesInterrupted(Interrupted):
    """A watch stream has sent all events that it had, and can get no more at this replica."""

    def __init__(self, reason: str, positions: WatchPositions | None = None) -> None:
        super().__init__(reason)
        self.positions = positions


class WatchRelay:
    """Creates a stream's watches again at the next member, with their ids, and hides that from the client.

    It does nothing until the stream first leaves this replica, which hands over the `WatchPositions`. From then on it
    reads them from the responses, because an upstream may crash. It passes on one request at a time, so that each
    response belongs to a known one.
    """

    checkpoint: ClassVar[Message | None] = _PROGRESS_REQUEST
    cancellable: ClassVar[bool] = False

    def __init__(self, requests: AsyncIterator[pb.WatchRequest]) -> None:
        self._requests = requests
        self._tracking = self._forwarded = False
        self._positions = WatchPositions()
        self._recreating: deque[int] = deque()
        self._fragments: list[pb.WatchResponse] = []
        """Held until the last one, because the next member would send the whole revision again."""
        self._answered = asyncio.Event()
        self._canceled = asyncio.Event()

    def begin(self, *, forwarded: bool) -> AsyncIterator[pb.WatchRequest]:
        self._tracking |= forwarded
        self._forwarded = forwarded
        self._recreating, self._fragments = deque(self._positions.watches), []
        return self._replay() if self._tracking else self._requests

    @staticmethod
    def is_resumed(request: pb.WatchCreateRequest) -> bool:
        """Return True if a relay has sent the request for a watch that it moves."""
        return _find_field(request, RESUMED_FIELD) is not None

    def interrupted(self, interruption: Interrupted) -> None:
        if not isinstance(interruption, WatchesInterrupted) or interruption.positions is None:
            return
        if not self._tracking:
            self._tracking, self._positions = True, interruption.positions
        for id_, watch in interruption.positions.watches.items():
            self._advance(0 if id_ == FIRST_WATCH else id_, watch.start_revision - 1)

    async def _replay(self) -> AsyncIterator[pb.WatchRequest]:
        positions = self._positions
        for id_, watch in list(positions.watches.items()):
            recreation = self._to_create_request(id_, watch)
            _add_field(recreation.create_request, RESUMED_FIELD)
            yield recreation
        if positions.owes_progress:
            yield _PROGRESS_REQUEST
        while True:
            request = await anext(self._requests, None) if positions.unanswered is None else positions.unanswered
            if request is None:
                break
            positions.unanswered = None
            if request.HasField("progress_request"):
                positions.owes_progress = True
                yield request
            elif (translated := self._with_explicit_id(request)) is not None:
                positions.unanswered = request
                self._answered.clear()
                yield translated
                await self._answered.wait()
        # The client has half-closed, as JSON clients do. The attempt stays open, or no `checkpoint` could be sent.
        while positions.watches:
            self._canceled.clear()
            await self._canceled.wait()

    def _with_explicit_id(self, request: pb.WatchRequest) -> pb.WatchRequest | None:
        """Return the request to send, or None if it would get no response."""
        positions = self._positions
        if request.HasField("create_request"):
            id_ = request.create_request.watch_id
            while not id_ and positions.next_id in positions.watches:
                positions.next_id += 1
            return self._to_create_request(id_ or positions.next_id, request.create_request)
        if request.HasField("cancel_request") and (id_ := request.cancel_request.watch_id) in positions.watches:
            return pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=id_ or FIRST_WATCH))
        return None

    def translate(self, response: Any) -> Sequence[Any]:
        if not self._tracking:
            return (response,)
        if isinstance(response, SerializedMessage):
            response = pb.WatchResponse.FromString(response.data)
        if response.watch_id == FIRST_WATCH:
            response.watch_id = 0
        if response.created:
            return self._on_recreated(response) if self._recreating else self._on_created(response)
        if response.canceled:
            return self._on_canceled(response)
        if response.events or response.fragment or self._fragments:
            return self._on_events(response)
        return self._on_progress(response)

    def _on_recreated(self, response: pb.WatchResponse) -> Sequence[pb.WatchResponse]:
        response.watch_id, response.created = self._recreating.popleft(), False
        return self._on_canceled(response) if response.canceled else ()

    def _on_created(self, response: pb.WatchResponse) -> Sequence[pb.WatchResponse]:
        positions = self._positions
        if positions.unanswered is not None and not response.canceled:
            watch = positions.watches[response.watch_id] = positions.unanswered.create_request
            watch.start_revision = watch.start_revision or response.header.revision + 1
            if not watch.watch_id:
                positions.next_id += 1
        positions.unanswered = None
        self._answered.set()
        return (response,)

    def _on_canceled(self, response: pb.WatchResponse) -> Sequence[pb.WatchResponse]:
        positions, request = self._positions, self._positions.unanswered
        positions.watches.pop(response.watch_id, None)
        self._canceled.set()
        self._fragments = [each for each in self._fragments if each.watch_id != response.watch_id]
        if request == pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=response.watch_id)):
            positions.unanswered = None
            self._answered.set()
        return (response,)

    def _on_events(self, response: pb.WatchResponse) -> Sequence[pb.WatchResponse]:
        self._fragments.append(response)
        if response.fragment:
            return ()
        complete, self._fragments = self._fragments, []
        for each in complete:
            if each.events:
                self._advance(each.watch_id, each.events[-1].kv.mod_revision)
        return complete

    def _on_progress(self, response: pb.WatchResponse) -> Sequence[pb.WatchResponse]:
        positions = self._positions
        if response.watch_id != NO_WATCH:
            self._advance(response.watch_id, response.header.revision)
            return (response,) if positions.watches[response.watch_id].progress_notify else ()
        if self._recreating:
            return ()  # it does not cover the watches that the member has yet to create
        for id_ in positions.watches:
            self._advance(id_, response.header.revision)
        requested, positions.owes_progress = positions.owes_progress, False
        return (response,) if requested else ()

    def _advance(self, id_: int, received: int) -> None:
        if (watch := self._positions.watches.get(id_)) is not None:
            watch.start_revision = max(watch.start_revision, received + 1)

    def _to_create_request(self, id_: int, watch: pb.WatchCreateRequest) -> pb.WatchRequest:
        """At an upstream, progress notifications keep the position of a quiet watch ahead of compactions.

        This replica needs none, since it hands over the positions when the stream leaves.
        """
        watch = copy(watch)
        watch.watch_id, watch.progress_notify = id_ or FIRST_WATCH, watch.progress_notify or self._forwarded
        return pb.WatchRequest(create_request=watch)


def _add_field(message: Message, number: int, data: bytes = b"") -> None:
    """Add a field that the message's type does not have. A member that does not know it ignores it."""
    message.MergeFromString(field_tag(number) + varint(len(data)) + data)


def _find_field(message: Message, number: int) -> bytes | None:
    fields: Any = UnknownFieldSet(message)  # its stubs lack the iteration
    return next((each.data for each in fields if each.field_number == number and isinstance(each.data, bytes)), None)
