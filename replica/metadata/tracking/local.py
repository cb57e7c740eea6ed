"""The client side of the local store, ``local:`` or ``local:DIRECTORY``: one replica on loopback, started on demand.

The replica (`replica.node.process.local`) holds a lock on its directory while it lives, and writes its address and a
random token to a file that only this user can read. It stops when no client has been connected for a while. A client
that finds the lock free starts it again, so it may stop or be killed at any time.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import socket
import subprocess
import time
from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, contextmanager
from typing import Final

from replica.children import python_command
from replica.client.port import ClientStream, PortOptions, StreamLost
from replica.client.transport.grpc import GrpcPort
from replica.metadata.tracking.settings import LOCAL_URL, local_store
from replica.wire.typed import Hello, StatusReply

POLL_S: Final = 0.05

STOP_TIMEOUT_S: Final = 30.0

LOCK_FILE: Final = "lock"
ADDRESS_FILE: Final = "address.json"
LOG_FILE: Final = "replica.log"


class LocalPort:
    """The client transport for the local replica. It starts the replica if none is running."""

    def __init__(self, url: str, _options: PortOptions) -> None:
        self._directory = local_store(url)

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
        try:
            yield
        finally:
            os.close(lock)

    async def close(self) -> None:
        """Do nothing: the replica stops by itself when it has no clients."""

    async def _running(self) -> GrpcPort:
        started = False
        try:
            while True:
                lock = self._try_lock()
                if lock is None:
                    if (port := self._published()) is not None:
                        return port
                elif started:
                    os.close(lock)
                    raise StreamLost(f"the local store in {self._directory} did not start: {self._last_line()}")
                else:
                    self._start(lock)
                    started = True
                await asyncio.sleep(POLL_S)
        except OSError as error:
            raise StreamLost(f"the local store in {self._directory} cannot be used: {error}") from None

    def _try_lock(self) -> int | None:
        """Lock the directory. Returns the descriptor, or None if a replica holds the lock."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(self._directory / LOCK_FILE, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(descriptor)
            if isinstance(error, BlockingIOError):
                return None
            raise
        return descriptor

    def _start(self, lock: int) -> None:
        """Start the replica and hand it the lock, so that of clients which race only one starts a process."""
        command = python_command("-m", "replica.node.process.local", str(lock), cwd=self._directory)
        try:
            (self._directory / ADDRESS_FILE).unlink(missing_ok=True)
            with (self._directory / LOG_FILE).open("wb") as log:
                # The shell puts it in the background and exits, so the replica is not this process's child.
                subprocess.run(
                    ["/bin/sh", "-c", '"$@" &', "sh", *command],
                    cwd=self._directory,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    pass_fds=(lock,),
                    start_new_session=True,
                    check=False,
                )
        finally:
            os.close(lock)

    def _published(self) -> GrpcPort | None:
        published = self.address()
        return None if published is None else GrpcPort(published[0], PortOptions(token=published[1]))

    def address(self) -> tuple[str, str] | None:
        """Return the address and token of the running replica, if any. Raises `StreamLost`."""
        try:
            facts = json.loads((self._directory / ADDRESS_FILE).read_bytes())
        except FileNotFoundError:
            return None
        if facts["host"] != socket.gethostname():
            raise StreamLost(
                f"the local store in {self._directory} is in use on the host {facts['host']}; to share a store between "
                "hosts, run a cluster and set SYNOD_ENDPOINTS"
            )
        return facts["address"], facts["token"]

    def _last_line(self) -> str:
        lines = (self._directory / LOG_FILE).read_text(errors="replace").strip().splitlines()
        return lines[-1] if lines else "it left no message"
