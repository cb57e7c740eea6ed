"""A gateway's interface to the replicated store: writes through the leader, and reads from local state.

A gateway may run on any replica. It sends writes to the leader in an ordinary client session: in-process if this
replica leads, and otherwise over a connection to the leader's peer listener. Writes are therefore exactly-once, even
across a leader change. Reads are served from this replica's state, after `Store.read_barrier` has ensured that it
includes every acknowledged write. A single put at the leader can skip the session (`replica.gateways.direct_put`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from replica.client.errors import Compacted, Importing, Refused, SynodError, Unavailable, Unsupported
from replica.client.session.connection import Connection, Waiter
from replica.client.transport.grpc import GrpcStream
from replica.client.transport.interface import Listener, StreamLost
from replica.consensus.interface import Configuration, Member, ReplicaId
from replica.kv.history import History
from replica.kv.importer import IMPORTING
from replica.kv.operations import AnyOperation, Get, KeyValue, Put, ReadOperation
from replica.kv.ranges import Scan
from replica.kv.steps import Steps
from replica.node.clients.forwarding import Peers
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.slices import JobInterrupted
from replica.node.telemetry.lag import describe_keys
from replica.transport.bounds import FRAME_BYTES_MAX
from replica.wire import typed as wire

from .barrier import ReadBarrier
from .direct_put import DirectPut

__all__ = ["Peers", "Storage", "Store"]

T = TypeVar("T")

_LOG = logging.getLogger(__name__)

REQUEST_TIMEOUT_S: Final = 7.0
"""After this long, an operation fails with an unknown outcome."""

_LINEARIZABLE: Final = wire.Consistency.LINEARIZABLE


class Storage(Protocol):
    """Maintenance of a replica's data directory. The coroutines raise `NodeFailure`."""

    async def collect_garbage(self) -> None:
        """Wait until compacted revisions have been removed from the state."""

    async def defragment(self) -> object:
        """Give free space back to the file system."""

    def state_bytes(self) -> int:
        """Return the size of the state on disk."""


class Store:
    """The replicated store as a gateway uses it. Runs on the replica's event loop."""

    def __init__(self, engine: Engine, peers: Peers, storage: Storage) -> None:
        self.engine = engine
        self.storage = storage
        self.acknowledged = 0
        """The highest revision reported to a client here. The leader may respond before this replica applies it."""
        self._port = _GatewayPort(engine, peers)
        self._connection: Connection | None = None
        self._direct_put = DirectPut(engine, self.put_for, REQUEST_TIMEOUT_S)
        self._barrier = ReadBarrier(engine, lambda: self.history, self._read_for, REQUEST_TIMEOUT_S, self._check_import)

    async def close(self) -> None:
        """Fail waiting reads and close the session."""
        self._barrier.close()
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.close(0.0)

    # -------------------------------------------------------------------------------------------------------- state

    @property
    def history(self) -> History:
        """This replica's applied state, by revision. Raises `Unsupported` if the protocol has no total order."""
        machine = self.engine.state.ordered
        if machine is None:
            name = self.engine.config.protocol.name
            raise Unsupported(f"the protocol {name!r} orders commands per object, but a total order is required")
        return machine.history

    def check(self) -> None:
        """Raise `SynodError` if this replica cannot serve requests."""
        if problem := self.engine.availability.reason:
            raise Unavailable(problem)
        if self.engine.state.ordered is None:
            _ = self.history
        self._check_import()

    def _check_import(self) -> None:
        """Raise `Importing` while an import is open. One may begin after a read was admitted."""
        machine = self.engine.state.ordered
        if machine is not None and machine.importer.open:
            raise Importing(IMPORTING)

    @property
    def configuration(self) -> Configuration:
        """The current configuration."""
        return self.engine.driver.configuration

    async def run(self, history: History, steps: Steps[T], describe: Callable[[], str]) -> T:
        """Run steps that read ``history`` in slices. Raises `Unavailable` if a snapshot replaces it meanwhile."""
        try:
            if history is not self.history:
                raise JobInterrupted("the state was replaced")
            return await self.engine.slicer.run(steps, describe)
        except JobInterrupted as error:
            raise Unavailable(str(error)) from None

    async def interval(self, first: bytes, last: bytes, revision: int) -> AsyncIterator[list[KeyValue]]:
        """Yield the keys of ``[first, last)`` at a revision, in pages. An empty ``last`` means no upper bound.

        The main loop runs between pages. Raises `Compacted` if garbage collection passes the revision, which
        `History.pinned` around the loop prevents.
        """
        history = self.history
        scan = Scan(history, first, last, revision)
        while True:
            if revision < history.gc_floor:
                raise Compacted(f"revision {revision} was compacted while it was read", history.compacted)
            with history.pinned(revision):
                items = await self.run(history, scan.items(), partial(describe_keys, "scan", first, last))
            if not items:
                return
            yield items

    async def collect_garbage(self, revision: int) -> None:
        """Wait until this replica has garbage-collected the compaction at ``revision``. Raises `SynodError`."""
        await self._barrier.wait_applied(revision, revision)
        try:
            await self.storage.collect_garbage()
        except NodeFailure as error:
            raise Unavailable(str(error)) from None

    async def defragment(self) -> None:
        """Give this replica's free space back to the file system. Raises `SynodError`."""
        try:
            await self.storage.defragment()
        except NodeFailure as error:
            raise Refused(str(error)) from None

    async def read_barrier(self) -> None:
        """Wait until this replica's state includes every write acknowledged before the call.

        Concurrent calls share a read-index round. Raises `SynodError`.
        """
        current: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._barrier.wait(current)
        await current

    def get_for(self, waiter: Waiter, key: bytes, *, alone: bool) -> None:
        """Read a key linearizably, without a future: ``waiter`` gets `Got`, or a `SynodError`."""
        self._barrier.wait(waiter, key, alone=alone)

    async def wait_applied(self, revision: int) -> None:
        """Wait until this replica has applied a revision that the leader has reached. Raises `SynodError`."""
        while self.history.revision < revision:
            # A read makes the leader announce its decided position at once, instead of with a later message.
            await self.read_barrier()

    async def try_read_barrier(self) -> None:
        """Run `read_barrier` and ignore failure, for requests that are also served without a leader."""
        with suppress(SynodError):
            await self.read_barrier()

    async def wait_for_acknowledged(self) -> None:
        """Catch up with the revisions acknowledged here (read-your-writes). An isolated replica tries only once."""
        acknowledged = self.acknowledged
        if self.history.revision < acknowledged:
            await self.try_read_barrier()
            if self.acknowledged == acknowledged:
                self.acknowledged = 0

    # --------------------------------------------------------------------------------------------------- operations

    def write(self, operation: AnyOperation, timeout_s: float = REQUEST_TIMEOUT_S) -> asyncio.Future[Any]:
        """Submit an operation, exactly-once. The future resolves to its result or a `SynodError`."""
        return self._connected().submit(operation, timeout_s)

    def put_for(self, waiter: Waiter, put: Put, *, alone: bool = False) -> None:
        """Submit a put without a future. ``alone``: no other write is likely to follow. Raises `SynodError`."""
        if not (alone and self._direct_put.try_propose(waiter, put)):
            self.write_for(waiter, put, alone=alone)

    def write_for(self, waiter: Waiter, operation: AnyOperation, *, alone: bool) -> None:
        """Like `put_for` for any write, and always in the session: exactly-once, also across a change of leader."""
        self._connected().submit_for(waiter, operation, REQUEST_TIMEOUT_S, at_once=alone)

    def read(self, operation: ReadOperation, timeout_s: float = REQUEST_TIMEOUT_S) -> asyncio.Future[Any]:
        """Submit a linearizable read to the leader."""
        return self._connected().submit_read(operation, timeout_s, _LINEARIZABLE)

    def _read_for(self, waiter: Waiter, get: Get) -> None:
        self._connected().submit_read_for(waiter, get, REQUEST_TIMEOUT_S, _LINEARIZABLE, alone=False)

    def _connected(self) -> Connection:
        if self._connection is None:
            self.check()
            self._connection = Connection(self._port, cluster=self.engine.config.cluster)
        return self._connection


# ------------------------------------------------------------------------------------------------------------ transport


class _GatewayPort:
    """The client `Port` of a gateway. Endpoints are the members' advertised client addresses."""

    def __init__(self, engine: Engine, peers: Peers) -> None:
        self._engine = engine
        self._peers = peers

    @property
    def endpoints(self) -> Sequence[str]:
        """The members' endpoints, with this replica's first."""
        own = self._engine.config.replica
        members = sorted(self._engine.driver.configuration.members, key=lambda member: member.replica != own)
        return [self._name(member) for member in members]

    def _name(self, member: Member) -> str:
        return self._engine.address_of(member)[1] or f"replica {member.replica}"

    async def attach(self, endpoint: str, hello: wire.Hello) -> _LocalStream | GrpcStream:
        """Open a stream. Raises `StreamLost`."""
        members = self._engine.driver.configuration.members
        member = next((each for each in members if self._name(each) == endpoint), None)
        if member is None:
            raise StreamLost(f"{endpoint}: no member has this address")
        if member.replica == self._engine.config.replica:
            return _LocalStream(self._engine, hello)
        if not self._peers.reaches(member.replica):
            raise StreamLost(f"{endpoint}: the replica is unreachable")
        stream = _PeerStream(self._engine, self._peers, member.replica, endpoint)
        stream.put(wire.ClientFrame(hello=hello))
        return stream

    async def status(self, endpoint: str) -> wire.StatusReply:
        """Raise `StreamLost`: a gateway only follows the leader, and never requests a status."""
        raise StreamLost(f"{endpoint}: a gateway cannot request a status")

    async def close(self) -> None:
        """Do nothing: the port holds no resources besides its streams."""


class _LocalStream:
    """An in-process client stream to this replica."""

    def __init__(self, engine: Engine, hello: wire.Hello) -> None:
        self._sessions = engine.sessions
        self._stream = engine.sessions.attach(on_wake=self._on_wake)
        self._listener: Listener | None = None
        self._delivery_scheduled = False
        self._in_call = False
        """A frame is being passed in either direction, so delivery must not re-enter the listener."""
        self._closed = False
        self.put(wire.ClientFrame(hello=hello))

    def listen(self, listener: Listener, /) -> None:
        """Deliver frames to ``listener``."""
        self._listener = listener
        self._on_wake()

    def put(self, frame: wire.ClientFrame, /) -> bool:
        """Pass a frame to the replica."""
        taking, self._in_call = self._in_call, True
        self._sessions.receive(self._stream, frame)
        self._in_call = taking
        return True

    def _on_wake(self) -> None:
        if self._delivery_scheduled or self._listener is None:
            return
        if self._in_call:
            self._delivery_scheduled = True
            asyncio.get_running_loop().call_soon(self._deliver)
            return
        try:
            self._deliver()
        except Exception:  # noqa: BLE001 - the caller is the main loop, which must keep running
            _LOG.exception("the gateway failed to handle a response from its replica")
            self._stream.ended = self._delivery_scheduled = True
            asyncio.get_running_loop().call_soon(self._deliver)  # the session then reconnects

    def _deliver(self) -> None:
        self._delivery_scheduled = False
        self._in_call = True
        try:
            self._deliver_frames()
        finally:
            self._in_call = False

    def _deliver_frames(self) -> None:
        listener = self._listener
        while listener is not None and not self._closed:
            frame = self._stream.take()
            if frame is None:
                break
            listener.received(frame)
        if self._stream.ended and listener is not None and not self._closed:
            self._listener = None
            self._detach()
            listener.lost(StreamLost("the replica has ended the stream"))

    def _detach(self) -> None:
        if not self._closed:
            self._closed = True
            self._stream.on_wake = None
            self._sessions.detach(self._stream)

    async def send(self, frame: wire.ClientFrame, /) -> None:
        self.put(frame)

    async def receive(self) -> wire.ServerFrame:
        raise StreamLost("an in-process stream delivers frames only to its listener")

    async def close(self) -> None:
        self._listener = None
        self._detach()


class _PeerStream(GrpcStream):
    """A client stream to another replica's peer listener."""

    def __init__(self, engine: Engine, peers: Peers, peer: ReplicaId, endpoint: str) -> None:
        self._peers = peers
        self._peer = peer
        frames = engine.config.limits.frame_bytes_max + FRAME_BYTES_MAX
        super().__init__(peers.channel(peer, message_bytes_max=frames), endpoint, peers.introduction(), None)

    def listen(self, listener: Listener) -> None:
        super().listen(_FrameLimitListener(listener))

    def put(self, frame: wire.ClientFrame) -> bool:
        """Send a frame, unless an injected fault has partitioned the two replicas."""
        if not self._peers.reaches(self._peer):
            self._end(StreamLost(f"{self._endpoint}: the replica is no longer reachable"))
            return False
        return super().put(frame)


class _FrameLimitListener:
    """Lowers the frame size limit in the welcome to that of the peer listener, which accepts smaller frames."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self.writable: Callable[[], None] = listener.writable
        self.lost: Callable[[StreamLost], None] = listener.lost

    def received(self, frame: wire.ServerFrame, /) -> None:
        if frame.HasField("welcome"):
            limits = frame.welcome.limits
            limits.frame_bytes_max = min(limits.frame_bytes_max, FRAME_BYTES_MAX)
        self._listener.received(frame)
