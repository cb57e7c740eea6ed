"""The transport of a client inside a replica, such as a gateway: in-process, or to a member's peer listener."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from replica.client.transport.grpc import GrpcStream
from replica.client.transport.interface import Listener, StreamLost
from replica.consensus.interface import Member, ReplicaId
from replica.node.clients.forwarding import Peers
from replica.node.engine import Engine
from replica.transport.bounds import FRAME_BYTES_MAX
from replica.wire import typed as wire

_LOG = logging.getLogger(__name__)


class MemberPort:
    """The client `Port` of a replica's own sessions. Endpoints are the members' advertised client addresses."""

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
        if member.replica == self._engine.config.replica or _writes_locally(self._engine):
            return _LocalStream(self._engine, hello)
        if not self._peers.reaches(member.replica):
            raise StreamLost(f"{endpoint}: the replica is unreachable")
        stream = _PeerStream(self._engine, self._peers, member.replica, endpoint)
        stream.put(wire.ClientFrame(hello=hello))
        return stream

    async def status(self, endpoint: str) -> wire.StatusReply:
        """Answer for this replica while it forwards writes, so that the session returns to it. Raises `StreamLost`."""
        config = self._engine.config
        if endpoint == self.endpoints[0] and _writes_locally(self._engine):
            return wire.StatusReply(cluster=config.cluster, replica=config.replica, ready=True)
        raise StreamLost(f"{endpoint}: a gateway cannot request a status")

    async def await_successor(self, endpoint: str, silent: wire.SilentReplica) -> wire.StatusReply:
        """Answer for this replica, which learns of a new leader as early as any. Raises `StreamLost` for the others."""
        if endpoint != self.endpoints[0]:
            raise StreamLost(f"{endpoint}: a gateway asks only its own replica")
        return await self._engine.await_successor(silent, gateway=True)

    async def close(self) -> None:
        """Do nothing: the port holds no resources besides its streams."""


def _writes_locally(engine: Engine) -> bool:
    """Return True if this replica's protocol passes writes to a leader now, which is faster than a peer's stream."""
    driver = engine.driver
    return driver.serves_follower_writes and driver.status().leader is not None and not engine.availability.refusal()


class _LocalStream:
    """An in-process client stream to this replica."""

    def __init__(self, engine: Engine, hello: wire.Hello) -> None:
        self._sessions = engine.sessions
        self._stream = engine.sessions.attach(on_wake=self._on_wake, gateway=True)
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
        self._engine = engine
        frames = engine.config.limits.frame_bytes_max + FRAME_BYTES_MAX
        super().__init__(peers.channel(peer, message_bytes_max=frames), endpoint, peers.introduction(), None)

    def listen(self, listener: Listener) -> None:
        super().listen(_FrameLimitListener(listener))

    def put(self, frame: wire.ClientFrame) -> bool:
        """Send a frame, unless an injected fault has partitioned the two replicas, or the session can return here."""
        if _writes_locally(self._engine):
            self._end(StreamLost(f"{self._endpoint}: the session returns to its own replica"))
            return False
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
