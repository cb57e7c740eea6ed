"""A gRPC call: a `Stream` plus the parts that need the event loop, such as deadlines and waiting."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from .connection import Connection
from .link import Link, SocketAddress
from .status import Metadata, Status
from .stream import Receiver, Stream


class Call(Stream):
    """One call, on the client or the server. Created by `Channel.open` and `Server`, not directly.

    Everything runs in callbacks on the event loop's thread, without tasks. See `Stream` for sending and receiving.
    """

    __slots__ = ("_deadline", "_timer", "_waiters", "began_at", "is_known", "on_end", "request")

    _connection: Connection
    began_at: float
    """When the call arrived, by `time.monotonic`. The server sets this and `is_known` if it sets `on_end`."""
    is_known: bool
    """Whether the server has the method."""

    def __init__(self, connection: Connection, receiver: Receiver, path: str, metadata: Metadata) -> None:
        Stream.__init__(self, connection, receiver, path, metadata)
        self.on_end: Callable[[Call], None] | None = None
        self.request: Any = None
        """Server: the decoded request of a unary call, which its receiver leaves here for `on_end`."""
        self._deadline: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._waiters: list[asyncio.Future[None]] | None = None

    @property
    def link(self) -> Link:
        """The connection that the call uses."""
        owner: Link = self._connection.owner  # type: ignore[assignment]
        return owner

    @property
    def peer(self) -> str:
        """The peer's address, as ``ipv4:127.0.0.1:1234`` or ``ipv6:[::1]:1234``."""
        return self.link.peer

    @property
    def local(self) -> SocketAddress | None:
        """The address of this end of the connection."""
        return self.link.local

    @property
    def auth(self) -> dict[str, list[bytes]]:
        """The peer certificate's fields, keyed as in grpcio's ``auth_context()``. Empty without TLS."""
        return self.link.auth

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None if there is none."""
        return None if self._deadline is None else max(0.0, self._deadline - self.link.loop.time())

    async def drained(self) -> None:
        """Wait until `unsent` is 0 or the call has ended."""
        while self.unsent and not self.done:
            await self._wait_for_change()

    async def answered(self) -> None:
        """Client: wait until the response headers (`answer`) have arrived or the call has ended."""
        while self.answer is None and not self.done:
            await self._wait_for_change()

    async def _wait_for_change(self) -> None:
        waiter: asyncio.Future[None] = self.link.loop.create_future()
        if self._waiters is None:
            self._waiters = []
        self._waiters.append(waiter)
        await waiter

    def flush(self) -> None:
        """Write pending output to the socket now instead of at the end of this event loop iteration.

        This saves an iteration when sending one message and awaiting its response. Avoid it when sending several.
        """
        self.link.flush()

    def push(self, message: bytes) -> None:
        """`send` and `flush` in one step, which avoids scheduling a flush callback."""
        self.link.push(self.send, message)

    def limit(self, timeout_s: float) -> None:
        """Set the call's deadline to ``timeout_s`` from now."""
        loop = self.link.loop
        self._deadline = loop.time() + timeout_s
        self._timer = loop.call_later(timeout_s, self._expire)

    def _expire(self) -> None:
        self._timer = None
        self._connection.drop(self, Status.DEADLINE_EXCEEDED, "the call did not finish before its deadline")

    def _wake(self) -> None:
        if self._waiters is not None:
            waiters, self._waiters = self._waiters, None
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)

    _on_drained = _on_answered = _wake

    def _on_closed(self) -> None:
        self.on_partial = None  # it refers to the receiver
        if self.on_end is not None:
            on_end, self.on_end = self.on_end, None
            on_end(self)
        self.request = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._waiters is not None:
            self._wake()
