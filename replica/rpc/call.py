"""A call as both sides hold it: a stream of a `Connection`, with what needs a clock or the event loop."""

from __future__ import annotations

import asyncio

from .connection import Connection
from .link import Link
from .status import Metadata, Status
from .stream import Receiver, Stream

__all__ = ["Call"]


class Call(Stream):
    """One call, on the client's side or the server's. Not made directly: `Channel.open` and `Server` do.

    Everything happens on the event loop's thread, by callbacks and without tasks. What `Stream` says holds for it.
    """

    __slots__ = ("_deadline", "_timer", "_waiters")

    _connection: Connection

    def __init__(self, connection: Connection, receiver: Receiver, path: str, metadata: Metadata) -> None:
        Stream.__init__(self, connection, receiver, path, metadata)
        self._deadline: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._waiters: list[asyncio.Future[None]] | None = None

    @property
    def link(self) -> Link:
        """The connection that carries it."""
        owner: Link = self._connection.owner  # type: ignore[assignment]
        return owner

    @property
    def peer(self) -> str:
        """Address of the other end, as ``ipv4:127.0.0.1:1234`` or ``ipv6:[::1]:1234``."""
        return self.link.peer

    @property
    def auth(self) -> dict[str, list[bytes]]:
        """What the other side's certificate says: the same names as in grpcio's ``auth_context()``
        (``x509_common_name``, ``x509_subject_alternative_name``, …). Empty without TLS."""
        return self.link.auth

    def time_remaining(self) -> float | None:
        """Seconds until the deadline; None without one."""
        return None if self._deadline is None else max(0.0, self._deadline - self.link.loop.time())

    async def drained(self) -> None:
        """Wait until `unsent` is 0, or the call is over."""
        while self.unsent and not self.done:
            await self._something()

    async def answered(self) -> None:
        """Client: wait until the server has begun its `answer`, or the call is over."""
        while self.answer is None and not self.done:
            await self._something()

    async def _something(self) -> None:
        """Wait until what somebody waits for may have come about."""
        waiter: asyncio.Future[None] = self.link.loop.create_future()
        if self._waiters is None:
            self._waiters = []
        self._waiters.append(waiter)
        await waiter

    def flush(self) -> None:
        """Hand what was sent to the kernel now, and not at the end of this turn of the loop.

        That saves a turn to who sends one message and waits for what comes back. Who sends several leaves it be.
        """
        self.link.flush()

    def push(self, message: bytes) -> None:
        """`send` and `flush` at once, which is cheaper: no callback has to see to it that the message leaves."""
        self.link.push(self, message)

    def limit(self, timeout_s: float) -> None:
        """End the call when so much time has passed."""
        loop = self.link.loop
        self._deadline = loop.time() + timeout_s
        self._timer = loop.call_later(timeout_s, self._expire)

    def _expire(self) -> None:
        self._timer = None
        self._connection.drop(self, Status.DEADLINE_EXCEEDED, "the call did not end in its time")

    def _wake(self) -> None:
        if self._waiters is not None:
            waiters, self._waiters = self._waiters, None
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(None)

    _on_drained = _on_answered = _wake

    def _on_closed(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._waiters is not None:
            self._wake()
