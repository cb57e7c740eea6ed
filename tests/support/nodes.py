"""In-process replicas on loopback with real data directories, and a raw client that sends frames directly."""

import asyncio
import os
import time
import zlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Self

import grpc.aio
import msgspec
from anyio.from_thread import start_blocking_portal

from deploy.drivers.base import free_ports
from replica.gateways import make_gateway
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.machine import StateMachine
from replica.node.config import LogConfig, NodeConfig, load_config
from replica.node.errors import NodeFailure
from replica.node.replica import Replica
from replica.node.telemetry.logs import make_logger
from replica.wire import typed as wire
from tests.support.clock import hide_stalls_from_protocols
from tests.support.elections import elect_at_once

WAIT_TIMEOUT_S = 30.0
"""How long a test waits for a condition on a busy machine. Not a performance bound."""


LONG_ELECTION_TIMEOUTS = "election_timeout_min_s=1.0,election_timeout_max_s=2.0"
"""With the default timeouts, replicas on an overloaded machine may hold elections forever."""


async def eventually(condition: Callable[[], Any], what: str, timeout_s: float = WAIT_TIMEOUT_S) -> Any:
    """Wait until ``condition`` returns a true value, and return it."""
    deadline = time.monotonic() + timeout_s
    while not (found := condition()):
        assert time.monotonic() < deadline, f"not within {timeout_s} s: {what}"
        await asyncio.sleep(0.01)
    return found


def free_addresses(count: int) -> list[str]:
    """Return distinct unused loopback addresses."""
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def state_of(node: Replica) -> StateMachine:
    """Return the state machine of a replica whose protocol has a total order."""
    assert isinstance(node.engine.state.machine, StateMachine)
    return node.engine.state.machine


class Nodes:
    """An in-process cluster, whose replicas a test starts, stops and replaces."""

    def __init__(self, root: Path, count: int, settings: dict[str, Any]) -> None:
        self.root = root
        self.settings = settings
        addresses = free_addresses(2 * count)
        self.members = {
            replica: (addresses[2 * replica - 2], addresses[2 * replica - 1]) for replica in range(1, count + 1)
        }
        self.running: dict[int, Replica] = {}

    def config(self, replica: int, **settings: Any) -> NodeConfig:
        """Return a replica's configuration. ``settings`` are field paths, with ``__`` for each dot."""
        peer, client = self.members[replica]
        flags: dict[str, Any] = {
            "cluster": "test",
            "replica": replica,
            "data": str(self.root / f"replica-{replica}"),
            "members": ",".join(f"{each}={at[0]}/{at[1]}" for each, at in sorted(self.members.items())),
            "listen.peer": peer,
            "listen.client": client,
            "log.level": "error",
            "enable_fault_injection": True,
            "compaction.initial_keep_s": 0,  # recording it would take the first revision
            "storage.log_map_bytes": 1 << 30,
            "storage.state_map_bytes": 1 << 30,
            **self.settings,
            **{name.replace("__", "."): value for name, value in settings.items()},
        }
        if flags.get("protocol.name", "multipaxos") in {"multipaxos", "fpaxos"}:
            flags["protocol.options"] = ",".join(filter(None, (LONG_ELECTION_TIMEOUTS, flags.get("protocol.options"))))
        return load_config(flags=flags)

    async def start(self, *replicas: int, **settings: Any) -> None:
        """Start the given replicas, or all of them."""
        names = replicas or tuple(self.members)
        is_new_cluster = not replicas and len(names) > 1 and not any(self.root.glob("replica-*"))
        for replica in names:
            node = Replica(self.config(replica, **{"bootstrap": True, **settings}), quiet_logger(replica), make_gateway)
            await node.start()
            self.running[replica] = node
        if is_new_cluster:
            voters = list(self.running.values())
            candidate = voters.pop(zlib.crc32(self.root.name.encode()) % len(voters))  # differs from test to test
            await elect_at_once(candidate, voters)

    async def join(self, replica: int, peer: str, client: str) -> Replica:
        """Start a replica that waits to be added to the cluster."""
        self.members[replica] = (peer, client)
        node = Replica(self.config(replica, join=True), quiet_logger(replica), make_gateway)
        await node.start()
        self.running[replica] = node
        return node

    async def stop(self, *replicas: int) -> None:
        """Stop the given replicas cleanly, or all of them."""
        names = replicas or tuple(self.running)
        await asyncio.gather(*(self.running.pop(each).stop() for each in names))

    async def leader(self) -> Replica:
        """Wait for a replica that accepts commands, and return it."""
        leader: Replica = await eventually(self._leader, "a leader that accepts commands")
        return leader

    def _leader(self) -> Replica | None:
        leading = [
            node
            for node in self.running.values()
            if node.engine.started and not node.failed.done() and node.engine.driver.status().accepting
        ]
        return leading[0] if leading else None

    async def session(self, **hello: Any) -> "RawSession":
        """Open a session at the leader, retrying across elections. Raises `RequestRejected` for other errors."""
        deadline = time.monotonic() + WAIT_TIMEOUT_S
        while True:
            try:
                return await attach(await self.leader(), **hello)
            except RequestRejected as rejection:
                if rejection.code not in {wire.Code.NOT_LEADER, wire.Code.UNAVAILABLE}:
                    raise
                assert time.monotonic() < deadline, "no leader lasted long enough to open a session"

    async def followers(self) -> list[Replica]:
        """Return the running replicas other than the leader."""
        leader = await self.leader()
        return [node for node in self.running.values() if node is not leader]

    async def ready(self) -> None:
        """Wait until every running replica is ready."""
        for node in self.running.values():
            await eventually(partial(_is_ready, node), "readiness")

    async def converge(self) -> str:
        """Wait until all running replicas have caught up with the leader, and return their common digest."""
        leader = await self.leader()
        applied = state_of(leader).applied
        for node in self.running.values():
            await eventually(partial(_has_applied, node, applied), f"position {applied} applied")
        # A command that closes a session may still be in flight, so compare the states at one position.
        await eventually(self._at_same_position, "all replicas at the same position")
        digests = {state_of(node).digest().digest for node in self.running.values()}
        assert len(digests) == 1, digests
        return digests.pop()

    def _at_same_position(self) -> bool:
        first, *others = [state_of(node).applied for node in self.running.values()]
        return all(other == first for other in others)


def _is_ready(node: Replica) -> bool:
    return node.engine.started and not node.links.readiness_problem()


def _has_applied(node: Replica, position: int) -> bool:
    return state_of(node).applied >= position


@asynccontextmanager
async def nodes(root: Path, count: int = 3, **settings: Any) -> AsyncIterator[Nodes]:
    """Yield a cluster whose replicas are not started yet, and stop them on exit."""
    hide_stalls_from_protocols()
    cluster = Nodes(root, count, {name.replace("__", "."): value for name, value in settings.items()})
    try:
        yield cluster
    finally:
        await cluster.stop()


@contextmanager
def shared_nodes(root: Path, count: int = 3, **settings: Any) -> Iterator[str]:
    """Run a cluster on a thread of its own, so that a module's tests can share it. Yields its endpoints once ready."""
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(nodes(root, count, **settings)) as cluster,
    ):
        portal.call(cluster.start)
        portal.call(cluster.ready)
        yield ",".join(client for _, client in cluster.members.values())


def quiet_logger(replica: int) -> Any:
    """Return a logger that logs only errors."""
    return make_logger(LogConfig(level="error"), cluster="test", replica=replica)


async def failure_of(node: Replica) -> NodeFailure:
    """Wait for a replica to fail, and return the failure."""
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        failure: NodeFailure = await asyncio.shield(node.failed)
        return failure


class RequestRejected(Exception):
    """The replica answered with a rejection."""

    def __init__(self, rejection: wire.Rejection) -> None:
        super().__init__(rejection.message)
        self.code = rejection.code
        self.definite = rejection.definite
        self.leader_address = rejection.leader_address


class RawSession:
    """A client stream to one replica that sends frames directly, one request at a time."""

    def __init__(self, address: str, token: str = "") -> None:
        self.address = address
        self.session = 0
        self.welcome = wire.ServerFrame.Welcome()
        self.sequence = 0
        self.acknowledged = 0
        self._read_id = 0
        self._channel = grpc.aio.insecure_channel(address, options=[("grpc.max_receive_message_length", 16 << 20)])
        self.call: Any = wire.session_stub(self._channel).Attach(
            metadata=[("authorization", f"Bearer {token}")] if token else None
        )

    @classmethod
    async def open(cls, address: str, token: str = "", **hello: Any) -> Self:
        """Attach, opening a session unless ``hello`` names one. Raises `RequestRejected`."""
        session = cls(address, token)
        fields = {"wire_version": wire.WIRE_VERSION, "nonce": os.urandom(16), "client": "raw", **hello}
        try:
            await session.send(wire.ClientFrame(hello=wire.Hello(**fields)))
            frame = await session.receive()
        except BaseException:
            await session.close()
            raise
        if frame.rejections:
            await session.close()
            raise RequestRejected(frame.rejections[0])
        session.welcome = frame.welcome
        session.session = frame.welcome.session
        return session

    async def send(self, frame: wire.ClientFrame) -> None:
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            await self.call.write(frame)

    async def receive(self) -> wire.ServerFrame:
        """Return the next frame. Fails at the end of the stream."""
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            frame = await self.call.read()
        assert isinstance(frame, wire.ServerFrame), f"the stream ended: {await self.call.details()}"
        return frame

    async def ended(self) -> wire.Closing | None:
        """Read to the end of the stream, and return its `Closing`, if any."""
        closing = None
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while (frame := await self.call.read()) is not grpc.aio.EOF:
                if frame.HasField("closing"):
                    closing = frame.closing
        return closing

    async def run(self, *operations: kv.AnyOperation, first: int | None = None) -> list[Any]:
        """Execute a batch with the next sequence numbers, or from ``first``. Raises `RequestRejected`."""
        return await self.run_encoded(batches.encode_operations(operations), len(operations), first=first)

    async def run_encoded(self, operations: bytes, count: int, *, first: int | None = None) -> list[Any]:
        """Like `batch`, for encoded operations."""
        if first is None:
            first = self.sequence + 1
            self.sequence += count
        batch = wire.Run(first_sequence=first, count=count, acknowledged=self.acknowledged, operations=operations)
        await self.send(wire.ClientFrame(runs=[batch]))
        results: dict[int, Any] = {}
        # An earlier sequence may be answered again, because a command that is forwarded twice is decided twice.
        while any(first + index not in results for index in range(count)):
            frame = await self.receive()
            for rejection in frame.rejections:
                raise RequestRejected(rejection)
            for result in frame.results:
                decoded = batches.decode_results(result.results, result.count)
                sequences = range(result.first_sequence, result.first_sequence + result.count)
                results.update(zip(sequences, decoded, strict=True))
        return [results[first + index] for index in range(count)]

    async def read(
        self, *operations: kv.AnyOperation, consistency: wire.Consistency = wire.Consistency.LINEARIZABLE
    ) -> list[Any]:
        """Execute read-only operations. Raises `RequestRejected`."""
        self._read_id += 1
        encoded = msgspec.msgpack.encode(operations)
        read = wire.Read(id=self._read_id, consistency=consistency, count=len(operations), operations=encoded)
        await self.send(wire.ClientFrame(reads=[read]))
        while True:
            frame = await self.receive()
            for rejection in frame.rejections:
                raise RequestRejected(rejection)
            for result in frame.read_results:
                assert result.id == self._read_id
                return list(batches.decode_results(result.results, len(operations)))

    async def put(self, key: bytes, value: bytes) -> int:
        """Put and return the revision."""
        (written,) = await self.run(kv.Put(key, value))
        assert isinstance(written, kv.Written), written
        return written.revision

    async def get(self, key: bytes, consistency: wire.Consistency = wire.Consistency.LINEARIZABLE) -> bytes | None:
        (got,) = await self.read(kv.Get(key), consistency=consistency)
        assert isinstance(got, kv.Got), got
        return None if got.item is None else got.item.value

    async def close(self) -> None:
        self.call.cancel()
        await self._channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


async def attach(node: Replica, **hello: Any) -> RawSession:
    """Open a session at ``node``."""
    return await RawSession.open(f"127.0.0.1:{node.client_port}", **hello)


@asynccontextmanager
async def admin(node: Replica) -> AsyncIterator[Any]:
    """Yield a stub for the replica's `Admin` service."""
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.client_port}") as channel:
        yield wire.admin_stub(channel)
