"""A gateway's interface to the replicated store: writes through the leader, and reads from local state.

A gateway may run on any replica. It sends writes to the leader in an ordinary client session: in-process if this
replica leads or its protocol forwards them, and otherwise over a connection to the leader's peer listener. Writes are
therefore exactly-once, even across a leader change. Reads are served from this replica's state, after
`Store.read_barrier` has ensured that it includes every acknowledged write. A single put at the leader can skip the
session (`replica.gateways.direct_put`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

from replica.client.errors import Closed, Compacted, Importing, Refused, SynodError, Unavailable, Unsupported
from replica.client.session.connection import Connection, TrackedWrite, Waiter
from replica.consensus.interface import Configuration
from replica.kv.history import History
from replica.kv.importer import IMPORTING
from replica.kv.operations import AnyOperation, KeyValue, Put, ReadOperation
from replica.kv.ranges import Scan
from replica.kv.steps import Steps
from replica.kv.store import Reader
from replica.node.clients.access import Grant
from replica.node.clients.forwarding import Peers
from replica.node.cluster.member_port import MemberPort
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.slices import JobInterrupted
from replica.node.telemetry.lag import describe_keys
from replica.wire import typed as wire

from .authenticated_write import AuthenticatedWrite
from .authorizer import Authorizer
from .barrier import ReadBarrier
from .direct_put import DirectPut
from .errors import Interrupted
from .interruptions import Interruptions
from .read_rounds import ReadRounds

__all__ = ["Peers", "Storage", "Store"]

T = TypeVar("T")


REQUEST_TIMEOUT_S: Final = 7.0
"""After this long, an operation fails with an unknown outcome."""

ACKNOWLEDGED_WAIT_S: Final = 1.0
"""How long a replica without a leader makes serializable reads wait for a write that it has acknowledged."""

CONTACT_POLL_S: Final = 0.1

_LINEARIZABLE: Final = wire.Consistency.LINEARIZABLE


class Storage(Protocol):
    """Maintenance of a replica's data directory. The coroutines raise `NodeFailure`."""

    async def collect_garbage(self) -> None:
        """Wait until compacted revisions have been removed from the state."""

    async def defragment(self) -> object:
        """Give free space back to the file system."""

    async def scan(self, compute: Callable[[Reader, Callable[[], None]], T]) -> T:
        """Run a picklable function on the applied state, on another thread or in a child process."""

    def scratch_directory(self) -> Path:
        """Return a directory for temporary files."""

    def state_bytes(self) -> int:
        """Return the size of the state on disk."""

    def state_file_bytes(self) -> int:
        """Like `state_bytes`, with the free pages that defragmenting gives back."""


class Store:
    """The replicated store as a gateway uses it. Runs on the replica's event loop."""

    def __init__(self, engine: Engine, peers: Peers, storage: Storage) -> None:
        self.engine = engine
        self.storage = storage
        self.interruptions = Interruptions(engine.availability)
        self.authorizer = Authorizer(engine.access, self.interruptions)
        self.acknowledged = 0
        """The highest revision reported to a client here. The leader may respond before this replica applies it."""
        self.forwarding = False
        """This replica cannot serve, or has not caught up since. Calls go to another member if there is one."""
        self._awaited = (0, 0.0)
        """An acknowledged revision that reads have waited for, and since when."""
        self._port = MemberPort(engine, peers)
        self._connection: Connection | None = None
        self._closed = False
        self._direct_put = DirectPut(engine, self._submit_for, REQUEST_TIMEOUT_S)
        self._rounds = ReadRounds(engine, lambda: self.history, self._read_for, REQUEST_TIMEOUT_S)
        self._barrier = ReadBarrier(self._rounds.start, lambda: self.history, REQUEST_TIMEOUT_S, self._check_import)

    async def close(self) -> None:
        """Fail waiting reads and close the session."""
        self._closed = True
        self._barrier.close()
        self._rounds.close()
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
        if problem := self.engine.availability.fault:
            raise Interrupted(problem)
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

    async def scan(self, history: History, revision: int, compute: Callable[[Reader, Callable[[], None]], T]) -> T:
        """Run `Storage.scan` on a state that has ``revision``, which must be readable now. Raises `Unavailable`."""
        try:
            with history.pinned(revision):
                result = await self.storage.scan(compute)
        except NodeFailure as error:
            raise Unavailable(str(error)) from None
        if history is not self.history:
            raise Unavailable("the state was replaced")
        return result

    async def collect_garbage(self, revision: int) -> None:
        """Wait until this replica has garbage-collected the compaction at ``revision``. Raises `SynodError`."""
        async with self.interruptions.scope():
            await self._rounds.wait_applied(revision, revision)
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

        Concurrent calls share a read-index round. Raises `SynodError`, which may be `Interrupted`.
        """
        self.interruptions.check()
        current: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._barrier.wait(current)
        await current

    async def authorize_read(
        self, grant: Grant | None, operations: Iterable[Any] = (), *, serializable: bool = False
    ) -> None:
        """Wait until the state is current enough for a read, and authorize it by that state.

        Raises `SynodError`, which may be `Interrupted`.
        """
        if serializable:
            await self.wait_for_acknowledged()
            self.check()
            await self.authorizer.precheck(grant, () if grant is None else list(operations))
        else:
            self.check()
            await self.read_barrier()
            self.authorizer.check(grant, operations)

    def count_read(self) -> None:
        """Count a caller's read in the metrics. The replica that answers `submit_read` does not count it."""
        self.engine.metrics.reads_served += 1

    def interrupt(self) -> None:
        """End all waits for this replica's state with `Interrupted`, if they have become futile."""
        if reason := self.interruptions.reason:
            self._direct_put.abandon(reason)
            self._barrier.fail_all(Interrupted(reason))
            self.interruptions.interrupt(reason)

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
        """Catch up with the revisions acknowledged here (read-your-writes), unless this replica is cut off.

        All callers share one timeout for a revision. Otherwise clients with a shorter one would never be served.
        """
        acknowledged = self.acknowledged
        if self.history.revision >= acknowledged:
            return
        loop, availability = asyncio.get_running_loop(), self.engine.availability
        if not self.history.revision < self._awaited[0] <= acknowledged:
            self._awaited = acknowledged, loop.time()
        since = self._awaited[1]

        def may_wait() -> bool:
            timeout_s = REQUEST_TIMEOUT_S if availability.in_contact else ACKNOWLEDGED_WAIT_S
            return not availability.fault and loop.time() < since + timeout_s

        if not may_wait():
            return
        current: asyncio.Future[None] = loop.create_future()
        self._barrier.wait(current)
        try:
            while not current.done() and may_wait():
                await asyncio.wait([current], timeout=CONTACT_POLL_S)
        finally:
            if not current.cancel() and current.exception() is None and self.acknowledged == acknowledged:
                self.acknowledged = self.history.revision  # a diverged member may have reported more than exists

    # --------------------------------------------------------------------------------------------------- operations

    @property
    def writing(self) -> bool:
        """Whether an operation awaits the leader's answer."""
        return self._direct_put.pending or not (self._connection is None or self._connection.engine.idle)

    def write(self, operation: AnyOperation, grant: Grant | None) -> asyncio.Future[Any]:
        """Submit a caller's operation, exactly-once. The future resolves to its result or a `SynodError`."""
        outcome: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        waiter, operation = self._on_behalf(outcome, operation, grant)
        self._connected().submit(operation, REQUEST_TIMEOUT_S, waiter)
        return outcome

    def write_tracked(self, operation: AnyOperation, grant: Grant | None) -> TrackedWrite:
        """Submit a write whose outcome is needed even after its timeout, in order to undo it."""
        if grant is not None:
            operation = self.authorizer.on_behalf(grant, operation)
        write = TrackedWrite(operation, asyncio.get_running_loop())
        self._connected().submit(operation, REQUEST_TIMEOUT_S, write)
        return write

    def put_for(self, waiter: Waiter, put: Put, grant: Grant | None, *, alone: bool) -> None:
        """Submit a put without a future. ``alone``: no other write is likely to follow. Raises `SynodError`."""
        waiter, operation = self._on_behalf(waiter, put, grant)
        if not (alone and self._direct_put.try_propose(waiter, operation)):
            self._submit_for(waiter, operation, alone=alone)

    def write_for(self, waiter: Waiter, operation: AnyOperation, grant: Grant | None, *, alone: bool) -> None:
        """Like `put_for` for any write, and always in the session: exactly-once, also across a change of leader."""
        self._submit_for(*self._on_behalf(waiter, operation, grant), alone=alone)

    def _on_behalf(self, waiter: Waiter, operation: AnyOperation, grant: Grant | None) -> tuple[Waiter, Any]:
        """Return the waiter and the operation with which a caller's write is submitted."""
        if grant is None:
            return waiter, operation
        write = AuthenticatedWrite(waiter, operation, self.engine.access, self._barrier, self._submit_for)
        return write, self.authorizer.on_behalf(grant, operation)

    def _submit_for(self, waiter: Waiter, operation: AnyOperation, *, alone: bool = False) -> None:
        self._connected().submit_for(waiter, operation, REQUEST_TIMEOUT_S, at_once=alone)

    def submit_read(self, operation: ReadOperation) -> asyncio.Future[Any]:
        """Submit a linearizable read to the leader, which does not authorize it."""
        return self._connected().submit_read(operation, REQUEST_TIMEOUT_S, _LINEARIZABLE)

    async def read(self, operation: ReadOperation) -> Any:
        """Return the result of `submit_read`. Raises `SynodError`, which may be `Interrupted`."""
        async with self.interruptions.scope():
            return await self.submit_read(operation)

    def _read_for(self, waiter: Waiter, query: ReadOperation) -> None:
        self._connected().submit_read_for(waiter, query, REQUEST_TIMEOUT_S, _LINEARIZABLE, alone=False)

    def _connected(self) -> Connection:
        if self._connection is None:
            if not self.engine.started:  # a sick member still takes its failed calls out of their queues
                self.check()
            if self._closed:
                raise Closed("the replica has stopped")
            self._connection = Connection(self._port, cluster=self.engine.config.cluster)
        return self._connection
