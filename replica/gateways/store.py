"""The replicated store, as what stands in front of it within a replica sees it.

A gateway may run on any replica. What changes something goes, in a session like any client's, to the leader: by plain
calls when that is this replica, else over a connection to where the leader listens for its peers. So a write takes
effect once even when the leader is lost while it is under way. Reads are answered from this replica's own state, after
`Store.read_barrier` has made sure that it reflects everything acknowledged before. A put that comes alone to the leader
itself needs no session (`replica.gateways.direct_put`).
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
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.slices import JobInterrupted
from replica.node.telemetry.lag import describe_keys
from replica.rpc import Channel, Metadata
from replica.transport.bounds import FRAME_BYTES_MAX
from replica.wire import typed as wire

from .barrier import ReadBarrier
from .direct_put import DirectPut

__all__ = ["Peers", "Storage", "Store"]

T = TypeVar("T")

_LOG = logging.getLogger(__name__)

REQUEST_TIMEOUT_S: Final = 7.0
"""How long an operation may take before whoever asked is told that nobody knows what became of it."""

_LINEARIZABLE: Final = wire.Consistency.LINEARIZABLE


class Peers(Protocol):
    """The part of the transport that leads to other replicas."""

    def reaches(self, peer: ReplicaId, /) -> bool:
        """Can it be connected to?"""

    def channel(self, peer: ReplicaId, /, *, message_bytes_max: int) -> Channel:
        """A connection to its listener for peers."""

    def introduction(self) -> Metadata:
        """What says there who calls."""


class Storage(Protocol):
    """The upkeep of a replica's data directory. Both methods raise `NodeFailure`."""

    async def collect_garbage(self) -> None:
        """Return when what has been compacted is gone from the state."""

    async def defragment(self) -> object:
        """Give free space back to the file system."""

    def state_bytes(self) -> int:
        """Return the size of the state on disk."""


class Store:
    """The state behind one gateway, on the event loop of its replica."""

    def __init__(self, engine: Engine, peers: Peers, storage: Storage) -> None:
        self.engine = engine
        self.storage = storage
        self.told = 0
        """The highest revision that a client was told here. The leader's answer may come before it is applied here."""
        self._port = _Port(engine, peers)
        self._connection: Connection | None = None
        self._direct_put = DirectPut(engine, self.put_for, REQUEST_TIMEOUT_S)
        self._barrier = ReadBarrier(engine, lambda: self.history, self._read_for, REQUEST_TIMEOUT_S, self._check_import)

    async def close(self) -> None:
        """Say goodbye to the cluster."""
        self._barrier.close()
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.close(0.0)

    # -------------------------------------------------------------------------------------------------------- state

    @property
    def history(self) -> History:
        """All that this replica has applied, by revisions. Raises `Unsupported` where there is no such thing."""
        machine = self.engine.state.ordered
        if machine is None:
            raise Unsupported(
                f"the protocol {self.engine.config.protocol.name!r} orders commands by object, and this needs one order"
            )
        return machine.history

    def check(self) -> None:
        """Raises `SynodError` when nobody can be served here."""
        if problem := self.engine.availability.reason:
            raise Unavailable(problem)
        if self.engine.state.ordered is None:
            _ = self.history
        self._check_import()

    def _check_import(self) -> None:
        """Refuse while an import is open, which may have begun after a read was admitted."""
        machine = self.engine.state.ordered
        if machine is not None and machine.importer.open:
            raise Importing(IMPORTING)

    @property
    def configuration(self) -> Configuration:
        """The members as they are."""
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
        """The keys of ``[first, last)`` as they were at a revision, some at a time; empty ``last``: to the end.

        The replica goes on with its work in between. Raises `Compacted` when garbage collection overtakes it, which
        `History.pinned` around the loop prevents.
        """
        history = self.history
        scan = Scan(history, first, last, revision)
        while True:
            if revision < history.gc_floor:
                raise Compacted(f"revision {revision} was compacted while it was read", history.compacted)
            with history.pinned(revision):
                piece = await self.run(history, scan.items(), partial(describe_keys, "scan", first, last))
            if not piece:
                return
            yield piece

    async def collect_garbage(self, revision: int) -> None:
        """Return when this replica has removed what a compaction at ``revision`` has freed. Raises `SynodError`."""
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
        """Return when this replica's state reflects everything that was acknowledged before the call.

        Concurrent calls share a read-index round. Raises `SynodError`.
        """
        current: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._barrier.wait(current)
        await current

    def get_for(self, waiter: Waiter, key: bytes, *, alone: bool) -> None:
        """Read a key linearizably, without a future: ``waiter`` gets `Got`, or a `SynodError`."""
        self._barrier.wait(waiter, key, alone=alone)

    async def wait_applied(self, revision: int) -> None:
        """Return when this replica has applied a revision that the leader has. Raises `SynodError`."""
        while self.history.revision < revision:
            # By being asked, the leader tells everybody how far it has come; else they would learn of it by and by.
            await self.read_barrier()

    async def try_read_barrier(self) -> None:
        """`read_barrier` for what is answered without a leader as well: a failure is no error."""
        with suppress(SynodError):
            await self.read_barrier()

    async def wait_for_acknowledged(self) -> None:
        """Have the state reflect what was acknowledged here. A replica that is cut off tries once, and goes on."""
        told = self.told
        if self.history.revision < told:
            await self.try_read_barrier()
            if self.told == told:
                self.told = 0

    # --------------------------------------------------------------------------------------------------- operations

    def write(self, operation: AnyOperation, timeout_s: float = REQUEST_TIMEOUT_S) -> asyncio.Future[Any]:
        """Have the operation take effect once. The future gets its result, or a `SynodError`."""
        return self._connected().submit(operation, timeout_s)

    def put_for(self, waiter: Waiter, put: Put, *, alone: bool = False) -> None:
        """The same for a put, without a future. ``alone``: no other is likely to follow. Raises `SynodError`."""
        if not (alone and self._direct_put.take(waiter, put)):
            self.write_for(waiter, put, alone=alone)

    def write_for(self, waiter: Waiter, operation: AnyOperation, *, alone: bool) -> None:
        """Like `put_for` for any write, and always in the session: exactly-once, also across a change of leader."""
        self._connected().submit_for(waiter, operation, REQUEST_TIMEOUT_S, at_once=alone)

    def read(self, operation: ReadOperation, timeout_s: float = REQUEST_TIMEOUT_S) -> asyncio.Future[Any]:
        """Have the leader answer a read."""
        return self._connected().submit_read(operation, timeout_s, _LINEARIZABLE)

    def _read_for(self, waiter: Waiter, get: Get) -> None:
        self._connected().submit_read_for(waiter, get, REQUEST_TIMEOUT_S, _LINEARIZABLE, alone=False)

    def _connected(self) -> Connection:
        if self._connection is None:
            self.check()
            self._connection = Connection(self._port, cluster=self.engine.config.cluster)
        return self._connection


# ---------------------------------------------------------------------------------------------------------- the way


class _Port:
    """A client's port to the replicas, by the addresses at which they tell clients to find them."""

    def __init__(self, engine: Engine, peers: Peers) -> None:
        self._engine = engine
        self._peers = peers

    @property
    def endpoints(self) -> Sequence[str]:
        """This replica first."""
        own = self._engine.config.replica
        members = sorted(self._engine.driver.configuration.members, key=lambda member: member.replica != own)
        return [self._name(member) for member in members]

    def _name(self, member: Member) -> str:
        return self._engine.address_of(member)[1] or f"replica {member.replica}"

    async def attach(self, endpoint: str, hello: wire.Hello) -> _Inner | GrpcStream:
        """Open a stream. Raises `StreamLost`."""
        members = self._engine.driver.configuration.members
        member = next((each for each in members if self._name(each) == endpoint), None)
        if member is None:
            raise StreamLost(f"{endpoint}: no member listens there")
        if member.replica == self._engine.config.replica:
            return _Inner(self._engine, hello)
        if not self._peers.reaches(member.replica):
            raise StreamLost(f"{endpoint}: it cannot be reached")
        outer = _Outer(self._engine, self._peers, member.replica, endpoint)
        outer.put(wire.ClientFrame(hello=hello))
        return outer

    async def status(self, endpoint: str) -> wire.StatusReply:
        """Nobody asks: the leader is followed."""
        raise StreamLost(f"{endpoint}: not asked from within")

    async def close(self) -> None:
        """Nothing is held beyond the attachments."""


class _Inner:
    """An attachment to the sessions of this very replica."""

    def __init__(self, engine: Engine, hello: wire.Hello) -> None:
        self._sessions = engine.sessions
        self._attachment = engine.sessions.attach(on_wake=self._woken)
        self._listener: Listener | None = None
        self._due = False
        self._taking = False
        """The listener is handing over a frame, or being handed one."""
        self._closed = False
        self.put(wire.ClientFrame(hello=hello))

    def listen(self, listener: Listener, /) -> None:
        """Tell ``listener`` from here on."""
        self._listener = listener
        self._woken()

    def put(self, frame: wire.ClientFrame, /) -> bool:
        """Hand over a frame."""
        taking, self._taking = self._taking, True
        self._sessions.receive(self._attachment, frame)
        self._taking = taking
        return True

    def _woken(self) -> None:
        if self._due or self._listener is None:
            return
        if self._taking:
            self._due = True
            asyncio.get_running_loop().call_soon(self._deliver)
            return
        try:
            self._deliver()
        except Exception:  # noqa: BLE001 - it is the replica that calls, and it must go on
            _LOG.exception("a gateway failed on what its replica answered")
            self._attachment.ended = self._due = True
            asyncio.get_running_loop().call_soon(self._deliver)  # another attachment is made

    def _deliver(self) -> None:
        self._due = False
        self._taking = True
        try:
            self._hand_over()
        finally:
            self._taking = False

    def _hand_over(self) -> None:
        listener = self._listener
        while listener is not None and not self._closed:
            frame = self._attachment.take()
            if frame is None:
                break
            listener.received(frame)
        if self._attachment.ended and listener is not None and not self._closed:
            self._listener = None
            self._leave()
            listener.lost(StreamLost("the replica has ended the stream"))

    def _leave(self) -> None:
        if not self._closed:
            self._closed = True
            self._attachment.on_wake = None
            self._sessions.detach(self._attachment)

    async def send(self, frame: wire.ClientFrame, /) -> None:
        """As `put`."""
        self.put(frame)

    async def receive(self) -> wire.ServerFrame:
        """Frames go to the listener."""
        raise StreamLost("this attachment works by plain calls")

    async def close(self) -> None:
        """End the stream."""
        self._listener = None
        self._leave()


class _Outer(GrpcStream):
    """An attachment to another replica, where it listens for its peers."""

    def __init__(self, engine: Engine, peers: Peers, peer: ReplicaId, endpoint: str) -> None:
        self._peers = peers
        self._peer = peer
        frames = engine.config.limits.frame_bytes_max + FRAME_BYTES_MAX
        super().__init__(peers.channel(peer, message_bytes_max=frames), endpoint, peers.introduction(), None)

    def listen(self, listener: Listener) -> None:
        """Frames go to ``listener`` from here on."""
        super().listen(_Narrowed(listener))

    def put(self, frame: wire.ClientFrame) -> bool:
        """Send a frame, unless a fault that was injected cuts the two replicas off from each other."""
        if not self._peers.reaches(self._peer):
            self._end(StreamLost(f"{self._endpoint}: it cannot be reached any more"))
            return False
        return super().put(frame)


class _Narrowed:
    """Tells a client what a listener for peers takes at once, which is less than one for clients does."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self.writable: Callable[[], None] = listener.writable
        self.lost: Callable[[StreamLost], None] = listener.lost

    def received(self, frame: wire.ServerFrame, /) -> None:
        """The next frame of the replica."""
        if frame.HasField("welcome"):
            limits = frame.welcome.limits
            limits.frame_bytes_max = min(limits.frame_bytes_max, FRAME_BYTES_MAX)
        self._listener.received(frame)
