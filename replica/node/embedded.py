"""Embedded single-replica store inside the application's process: ``connect("memory:")`` and ``connect("file:PATH")``.

It is meant for tests, notebooks and scripts. It runs the protocol ``null`` without a network, on the same main loop,
sessions and state machine as a server. An in-memory store is lost when it is closed. A file store is an ordinary data
directory that one process may open at a time; ``?durability=none`` gives up safety against power failures for speed.

The client reaches it through `EmbeddedPort`, an in-process transport in the entry-point group ``synod.ports``. The
replica starts with the first client stream, on the running event loop, and stops with `EmbeddedPort.close`.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qs

from msgspec.structs import replace
from sortedcontainers import SortedDict

from replica import __version__
from replica.client.errors import InvalidArgument, StoreUnfinished
from replica.client.port import PortOptions, StreamLost
from replica.client.transport.interface import measuring_space
from replica.consensus.frontiers import reach
from replica.consensus.interface import Configuration, Discard, ProtocolSpec, Put, Record, Send, Stable, Write
from replica.consensus.registry import find_protocol
from replica.driver.manifest import SnapshotManifest
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.memory import MemoryStore
from replica.storage.data_directory import EMBEDDED_CLUSTER, resolve_cluster
from replica.storage.errors import UnfinishedDirectory
from replica.wire import typed as wire

from .administration.retention import RetentionManager
from .availability import Condition
from .cluster.epochs import EpochSwitcher
from .config import CompactionPolicy, MemberConfig, NodeConfig, ProtocolConfig
from .engine import Engine
from .errors import BadDataDirectory, DataDamaged, NodeFailure
from .mainloop.interfaces import LoopHooks
from .persistence.replica_storage import ReplicaStorage
from .persistence.snapshots import Snapshotter
from .state import make_state

__all__ = ["EmbeddedPort", "embedded_config", "file_port", "memory_port"]

CLUSTER: Final = EMBEDDED_CLUSTER

MEMORY_LOG_POSITIONS_MAX: Final = 1024
"""The in-memory log is truncated at this length; it is never used for recovery."""

_LOG = logging.getLogger(__name__)


class _StandardLogger:
    """Forwards an embedded replica's log to the standard library's logging, with ``info`` as ``debug``."""

    def debug(self, event: str, **fields: Any) -> None:
        _LOG.debug("%s %s", event, fields)

    info = debug

    def warning(self, event: str, **fields: Any) -> None:
        _LOG.warning("%s %s", event, fields)

    def error(self, event: str, *, exc_info: Any = None, **fields: Any) -> None:
        _LOG.error("%s %s", event, fields, exc_info=exc_info)


class MemoryLog:
    """An in-memory protocol log and writer, whose writes complete at once."""

    mode = "inline"
    in_flight = 0
    stall_s = 0.0

    def __init__(self) -> None:
        self._tables: dict[str, SortedDict] = {}

    def submit(self, group: int, writes: Sequence[Write], notify: Callable[[], None] | None = None, /) -> int:
        """Apply the writes; see `replica.node.mainloop.interfaces.Writer`."""
        for write in writes:
            match write:
                case Put(table=table, key=key, record=record):
                    self._table(table)[key] = record
                case Discard(table=table, first=first, last=last):
                    rows = self._table(table)
                    for key in list(rows.irange(first, last, (True, False))):
                        del rows[key]
        if notify is not None:
            notify()
        return group

    def reader(self, _spec: ProtocolSpec) -> Stable:
        """Return a reader of the log."""
        return self

    def get(self, table: str, key: bytes) -> Record | None:
        found: Record | None = self._table(table).get(key)
        return found

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        rows = self._table(table)
        for key in list(rows.irange(first, last, (True, False))):
            yield key, rows[key]

    def _table(self, name: str) -> SortedDict:
        return self._tables.setdefault(name, SortedDict())


class _NoLinks:
    """Implements `replica.node.engine.Links` for a replica without peers."""

    recognized = True

    def send(self, sends: Sequence[Send]) -> None: ...

    def use_protocol(self, configuration: Configuration) -> None: ...

    def enter_epoch(self) -> None: ...

    def check_admission(self) -> None: ...


def _unreachable(event: object) -> None:
    raise AssertionError(f"an embedded replica cannot handle {type(event).__name__}")


class MemoryReplica:
    """An engine with an in-memory log and state."""

    def __init__(self, config: NodeConfig) -> None:
        self.engine = Engine(config, _StandardLogger())
        self._truncating = False

    async def start(self) -> None:
        """Start the engine, which is its own leader."""
        engine, log = self.engine, MemoryLog()
        engine.load_state(make_state(find_protocol(engine.config.protocol.name).capabilities, MemoryStore()))
        engine.build_loop(
            SnapshotManifest(configuration=engine.config.initial_configuration()),
            stable=log.reader,
            incarnation=1,
            voting=True,
            writer=log,
            links=_NoLinks(),
            hooks=LoopHooks(self._applied, _unreachable, _unreachable),
        )
        engine.start()

    async def stop(self) -> None:
        """Stop the engine. The data is lost."""
        self.engine.availability.set(Condition.STOPPING)
        self.engine.loop.halt()
        await self.engine.cancel_tasks()

    def _applied(self, _operations: int) -> None:
        engine = self.engine
        covered = reach(engine.driver.manifest.frontier)
        if engine.state.progress - covered >= MEMORY_LOG_POSITIONS_MAX and not self._truncating:
            self._truncating = True
            engine.spawn(self._truncate())

    async def _truncate(self) -> None:
        """Declare the log covered by a snapshot: it is no more durable than the state, so it is never needed."""
        engine = self.engine
        try:
            await engine.loop.quiesce()
            engine.state.machine.commit()
            engine.loop.switch(engine.driver.manifest_at(engine.state.machine.applied), installed=False)
        finally:
            engine.loop.resume()
            self._truncating = False


class FileReplica:
    """An engine with a data directory and no network."""

    def __init__(self, config: NodeConfig) -> None:
        self.engine = Engine(config, _StandardLogger(), on_corrupt_state=self._state_damaged)
        self.disk = ReplicaStorage(self.engine)
        self.snapshots = Snapshotter(self.engine, self.disk)
        self.retention = RetentionManager(self.engine, self.disk, self.snapshots)
        self._epochs = EpochSwitcher(self.engine, self.disk, self.snapshots, _NoLinks(), _unreachable)

    async def start(self) -> None:
        """Open the data directory, formatting an empty one, and start the engine. Raises `NodeFailure`."""
        await self.disk.open()
        try:
            manifest = self.disk.storage.manifest
            assert manifest is not None
            if len(manifest.configuration.members) > 1:
                raise BadDataDirectory(
                    f"{self.engine.config.data}: belongs to a cluster of several replicas: connect to its endpoints"
                )
            self._epochs.start(manifest)
        except BaseException:
            self.disk.close()
            raise

    async def stop(self) -> None:
        """Stop the engine and close the data directory cleanly."""
        self.engine.availability.set(Condition.STOPPING)
        if self.engine.running:
            await self.engine.loop.quiesce()
            self.engine.loop.halt()
        await self.engine.cancel_tasks()
        self.disk.close()

    def _state_damaged(self, problem: str) -> None:
        reason = f"the state is damaged ({problem}): reopen the store to rebuild it from snapshot and log"
        self.disk.invalidate_state(reason)
        self.engine.fail(DataDamaged(reason))


class EmbeddedPort:
    """The client's in-process transport (`Port`) to the embedded replica, which it starts on demand."""

    advice = "the store runs inside this process: remove the cause, then try again"

    def __init__(self, endpoint: str, make: Callable[[], MemoryReplica | FileReplica]) -> None:
        self._endpoint = endpoint
        self._make = make
        self._starting: asyncio.Task[MemoryReplica | FileReplica] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._process = os.getpid()
        self._streams: set[EmbeddedStream] = set()
        self._closed = False

    @property
    def endpoints(self) -> Sequence[str]:
        """The only endpoint."""
        return (self._endpoint,)

    async def attach(self, _endpoint: str, hello: wire.Hello) -> EmbeddedStream:
        """Open a stream, starting the replica if necessary. Raises `StreamLost`."""
        stream = EmbeddedStream((await self._running()).engine, self._streams.discard)
        self._streams.add(stream)
        await stream.send(wire.ClientFrame(hello=hello))
        return stream

    async def status(self, _endpoint: str) -> wire.StatusReply:
        """Return the replica's status. Raises `StreamLost`."""
        replica = await self._running()
        engine, machine = replica.engine, replica.engine.state.machine
        status, configuration = engine.driver.status(), engine.driver.configuration
        reply = wire.StatusReply(
            cluster=engine.config.cluster,
            replica=engine.config.replica,
            epoch=configuration.epoch,
            protocol=configuration.protocol,
            read_modes=engine.read_modes,
            role=status.role,
            leader=status.leader or 0,
            leader_address=self._endpoint,
            ready=status.accepting,
            accepting=status.accepting,
            decided=status.decided if isinstance(status.decided, int) else 0,
            applied=engine.state.progress,
            revision=machine.revision,
            compacted=machine.compacted,
            restored_revision=engine.state.restored_revision,
            durability=engine.config.durability if isinstance(replica, FileReplica) else "none",
            sessions=len(machine.sessions),
            version=__version__,
            feature_level=engine.features.level,
            supported_feature_level=SUPPORTED_LEVEL,
            advertised_feature_level=engine.features.own,
            problem=engine.availability.reason,
        )
        if isinstance(replica, FileReplica):
            await replica.retention.report(reply, measure=measuring_space.get())
        return reply

    async def close(self) -> None:
        """Close all streams and stop the replica."""
        self._closed = True
        for stream in list(self._streams):
            await stream.close()
        starting, self._starting = self._starting, None
        if starting is not None and self._process == os.getpid():
            await asyncio.wait([starting])
            if not _has_failed(starting):
                await starting.result().stop()

    async def _running(self) -> MemoryReplica | FileReplica:
        loop = asyncio.get_running_loop()
        if self._closed:
            raise StreamLost(f"{self._endpoint}: the port was closed")
        if self._starting is not None and _has_failed(self._starting):
            self._starting = None
        if self._starting is not None and (self._process, self._loop) != (os.getpid(), loop):
            raise StreamLost(
                f"{self._endpoint}: the store lives in the process and on the event loop that opened it; connect again"
            )
        if self._starting is None:
            self._starting = loop.create_task(self._start(), name="synod-start")
            self._loop, self._process = loop, os.getpid()
        # The caller may time out. Startup continues, and the next caller waits for the same task.
        replica = await asyncio.shield(self._starting)
        if replica.engine.failed.done():
            raise StreamLost(str(replica.engine.failed.result()))
        return replica

    async def _start(self) -> MemoryReplica | FileReplica:
        replica = self._make()
        try:
            await replica.start()
        except NodeFailure as failure:
            is_unfinished = isinstance(failure.__cause__, UnfinishedDirectory)
            raise StreamLost(str(failure), StoreUnfinished if is_unfinished else None) from failure
        return replica


def _has_failed(starting: asyncio.Task[Any]) -> bool:
    return starting.done() and (starting.cancelled() or starting.exception() is not None)


class EmbeddedStream:
    """An in-process client stream, which passes frames by method calls."""

    def __init__(self, engine: Engine, on_close: Callable[[EmbeddedStream], None]) -> None:
        self._engine = engine
        self._on_close = on_close
        self._stream = engine.sessions.attach()
        self._closed = False

    async def send(self, frame: wire.ClientFrame, /) -> None:
        """Pass a frame to the replica. Raises `StreamLost`."""
        if self._closed or self._stream.ended:
            raise StreamLost(self._end_reason())
        self._engine.sessions.receive(self._stream, frame)
        # Let the replica run even if the caller sends in a tight loop.
        await asyncio.sleep(0)

    async def receive(self) -> wire.ServerFrame:
        """Return the next frame. Raises `StreamLost`."""
        frame = await self._stream.next_frame()
        if frame is None or self._closed:
            raise StreamLost(self._end_reason())
        return frame

    async def close(self) -> None:
        """End the stream."""
        if not self._closed:
            self._closed = True
            self._engine.sessions.detach(self._stream)
            self._on_close(self)

    def _end_reason(self) -> str:
        failed = self._engine.failed
        return str(failed.result()) if failed.done() else "the stream has ended"


def memory_port(url: str, _options: PortOptions) -> EmbeddedPort:
    """Return a port for ``memory:``, with a new store of its own."""
    if url.partition(":")[2]:
        raise InvalidArgument(f"{url!r}: nothing follows 'memory:'")
    return EmbeddedPort("memory:", lambda: MemoryReplica(replace(embedded_config("memory"), cluster=CLUSTER)))


def file_port(url: str, _options: PortOptions) -> EmbeddedPort:
    """Return a port for ``file:PATH`` or ``file:PATH?durability=none``."""
    path, _, query = url.partition(":")[2].removeprefix("//").partition("?")
    given = parse_qs(query, keep_blank_values=True)
    durability = given.pop("durability", ["sync"])[-1]
    if not path or given or durability not in {"sync", "none"}:
        raise InvalidArgument(f"{url!r}: expected file:PATH or file:PATH?durability=none")
    path = os.path.abspath(os.path.expanduser(path))
    return EmbeddedPort(f"file:{path}", lambda: FileReplica(embedded_config(path, durability)))


def embedded_config(data: str, durability: str = "sync") -> NodeConfig:
    """Return the configuration of an embedded store in the directory ``data``."""
    return NodeConfig(
        cluster=resolve_cluster(Path(data), CLUSTER),
        replica=1,
        data=data,
        members=(MemberConfig(replica=1, peer="embedded:1"),),
        protocol=ProtocolConfig(name="null"),
        durability="none" if durability == "none" else "sync",
        sync_mode="inline",
        compaction=CompactionPolicy(initial_keep_s=0.0),
        bootstrap=True,
    )
