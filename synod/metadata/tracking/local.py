"""The client side of the local store, ``local:`` or ``local:DIRECTORY``: one replica on loopback, started on demand.

The replica (`replica.node.process.local`) holds a lock on its directory while it lives, and writes its address and a
random token to a file that only this user can read. It stops when no client has been connected for a while. A client
that finds the lock free starts it again, so it may stop or be killed at any time. An owner record
(`replica.ownership.directory_lock`) keeps out the hosts that do not see the lock.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import time
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import ExitStack, aclosing, closing, contextmanager
from typing import Final

import msgspec

from replica.client.errors import StoreUnfinished, Unavailable
from replica.client.port import ClientStream, PortOptions, StreamLost
from replica.client.store_choice import LOCAL_URL, local_store
from replica.client.transport.grpc import GrpcPort
from replica.files.unfinished import describe_unfinished
from replica.ownership.directory_lock import DirectoryLock, DirectoryOwned
from replica.ownership.process import Liveness, ProcessRecord
from replica.system.children import python_command
from replica.system.platforms import RUNS_REPLICAS
from replica.wire.typed import Hello, StatusReply

POLL_S: Final = 0.05

START_TIMEOUT_S: Final = 300.0
"""How long operations outwait their deadlines for a replica that is starting."""

WARM_UP_S: Final = 10.0
"""How long they then have to complete."""

STOP_TIMEOUT_S: Final = 30.0

LOCK_FILE: Final = "lock"
ADDRESS_FILE: Final = "address.json"
LOG_FILE: Final = "replica.log"


class LocalStoreRefused(Unavailable):
    """This host cannot use the local store: another owns it, or the platform runs no replica."""

    advice = "see the manual on compute clusters"


class LocalPort:
    """The client transport for the local replica. It starts the replica if none is running."""

    def __init__(self, url: str, _options: PortOptions) -> None:
        self._directory = local_store(url)
        self.advice = f"see the local store's log, {self._directory / LOG_FILE}"
        self._spawned = False
        self._start_deadline: float | None = None
        """When waiting for the current start ends; 0 if it has failed, and None if the replica was last seen up."""
        self._starting_until = 0.0

    @property
    def starting(self) -> bool:
        """True while the replica starts, and for `WARM_UP_S` afterwards."""
        return time.monotonic() < self._starting_until

    @property
    def endpoints(self) -> Sequence[str]:
        """A single endpoint, which stands for the replica's current address."""
        return (f"{LOCAL_URL}{self._directory}",)

    async def attach(self, _endpoint: str, hello: Hello) -> ClientStream:
        """Open a stream. Raises `StreamLost`."""
        port = await self._running()
        return await port.attach(port.endpoints[0], hello)

    async def status(self, _endpoint: str) -> StatusReply:
        """The replica's status. Raises `StreamLost`."""
        port = await self._running()
        return await port.status(port.endpoints[0])

    async def call_admin(self, _endpoint: str, method: str, request: bytes) -> AsyncGenerator[bytes, None]:
        """See `GrpcPort.call_admin`."""
        port = await self._running()
        async with aclosing(port.call_admin(port.endpoints[0], method, request)) as responses:
            async for response in responses:
                yield response

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the replica, and keep clients from starting it. Raises `StreamLost`, `OSError`."""
        deadline = time.monotonic() + STOP_TIMEOUT_S
        while (lock := self._try_lock()) is None:
            if time.monotonic() > deadline:
                raise StreamLost(f"the local store in {self._directory} is in use: stop its clients first")
            if self.address() is not None:
                (self._directory / ADDRESS_FILE).unlink(missing_ok=True)  # the replica stops when this is gone
            time.sleep(POLL_S)
        with closing(lock):
            yield

    async def close(self) -> None:
        """Do nothing: the replica stops by itself when it has no clients."""

    async def _running(self) -> GrpcPort:
        if not RUNS_REPLICAS:
            text = "the local store needs Linux or macOS; set SYNOD_ENDPOINTS to the address of a cluster"
            raise StreamLost(text, LocalStoreRefused)
        try:
            while (port := self._find_or_start()) is None:
                if self._start_deadline is None:
                    self._start_deadline = time.monotonic() + START_TIMEOUT_S
                self._starting_until = min(time.monotonic() + WARM_UP_S, self._start_deadline)
                await asyncio.sleep(POLL_S)
        except (StreamLost, OSError) as error:
            self._start_deadline = 0.0 if self._spawned else self._start_deadline
            self._spawned, self._starting_until = False, 0.0
            if isinstance(error, StreamLost):
                raise
            raise StreamLost(f"the local store in {self._directory} cannot be used: {error}") from None
        self._spawned, self._start_deadline = False, None
        return port

    def _find_or_start(self) -> GrpcPort | None:
        """Return the port of the replica, or None while it starts."""
        if (lock := self._try_lock()) is None:
            return self._published()
        with closing(lock):
            if problem := describe_unfinished(self._directory / "data"):
                raise StreamLost(problem, StoreUnfinished)
            if self._spawned:
                raise StreamLost(f"the local store in {self._directory} did not start: {self._last_line()}")
            self._start(lock)
        self._spawned = True
        return None

    def _try_lock(self) -> DirectoryLock | None:
        """Lock and own the directory. Returns None if a process on this host has it. Raises `StreamLost`."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with ExitStack() as on_failure:
            try:
                lock = on_failure.enter_context(closing(DirectoryLock(self._directory / LOCK_FILE)))
                self._check_earlier_release()
                lock.claim()
            except BlockingIOError:
                return None
            except DirectoryOwned as owned:
                if owned.liveness is Liveness.ALIVE and owned.owner.shares_loopback(self._directory):
                    return None
                raise self._refusal(owned) from None
            on_failure.pop_all()
        return lock

    def _check_earlier_release(self) -> None:
        """Raise `DirectoryOwned` if another host has published an address, as release 0.3 does without a record."""
        publisher = ProcessRecord.read(self._directory / ADDRESS_FILE)
        if publisher is not None and not publisher.kernel.boot_id and not publisher.shares_loopback(self._directory):
            raise DirectoryOwned(publisher, Liveness.UNKNOWN)

    def _refusal(self, owned: DirectoryOwned) -> StreamLost:
        return StreamLost(f"the local store in {self._directory} {owned.explain(self.endpoints[0])}", LocalStoreRefused)

    def _start(self, lock: DirectoryLock) -> None:
        """Start the replica and hand it the lock, so that of clients which race only one starts a process."""
        command = python_command("-m", "replica.node.process.local", str(lock.descriptor), cwd=self._directory)
        (self._directory / ADDRESS_FILE).unlink(missing_ok=True)
        with (self._directory / LOG_FILE).open("wb") as log:
            # The shell puts it in the background and exits, so the replica is not this process's child.
            shell = subprocess.run(
                ["/bin/sh", "-c", '"$@" >&2 & echo $!', "sh", *command],
                cwd=self._directory,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                pass_fds=(lock.descriptor,),
                start_new_session=True,
                check=False,
            )
        if shell.stdout:
            lock.hand_over(int(shell.stdout))

    def _published(self) -> GrpcPort | None:
        published = self.address()
        return None if published is None else GrpcPort(published[0], PortOptions(token=published[1]))

    def address(self) -> tuple[str, str] | None:
        """Return the address and token of the running replica, if any. Raises `StreamLost`."""
        try:
            facts = json.loads((self._directory / ADDRESS_FILE).read_bytes())
            publisher = msgspec.convert(facts, ProcessRecord)
        except (FileNotFoundError, ValueError):
            return None
        if not publisher.shares_loopback(self._directory):
            # Worth retrying: after a reboot, the client that holds the lock is about to remove this address.
            raise StreamLost(str(self._refusal(DirectoryOwned(publisher, Liveness.ALIVE))))
        return facts["address"], facts["token"]

    def _last_line(self) -> str:
        lines = (self._directory / LOG_FILE).read_text(errors="replace").strip().splitlines()
        return lines[-1] if lines else "it left no message"
