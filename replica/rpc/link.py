"""A `Connection` on a transport of asyncio: what both sides of it have in common.

**When bytes leave.** What is sent in one turn of the loop is gathered and leaves in one system call: what answers
arriving bytes as soon as they are dealt with, all else by a callback that is scheduled when the first of it is sent. So
whatever is scheduled by ``call_soon`` afterwards, a sync to disk for example, finds everything in the kernel. (With TLS
on uvloop before 0.24 it may still have to wait for the end of that turn.)
"""

from __future__ import annotations

import asyncio
from typing import Any, Final, cast

from .bounds import (
    CLOSE_TIMEOUT_S,
    JOINED_BYTES_MAX,
    KEEPALIVE_INTERVAL_S,
    KEEPALIVE_TIMEOUT_S,
    OPENING_TIMEOUT_S,
    SENT_AT_ONCE_BYTES_MAX,
    TICK_S,
    UNREAD_BYTES_MAX,
)
from .connection import Connection
from .headers import Request
from .status import Status
from .stream import Stream
from .tls import certified_facts, refusal

_FULL_BYTES: Final = 1
"""When the kernel takes no more, calls keep their messages themselves, and the transport has none."""

_AROUND_BYTES: Final = 256
"""What the frames and headers of one call usually stay below."""


class Link(asyncio.Protocol):
    """One end of a connection between two processes."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        client: bool,
        stream_class: type[Stream],
        message_bytes_max: int,
        keepalive_s: float | None = KEEPALIVE_INTERVAL_S,
        keepalive_timeout_s: float = KEEPALIVE_TIMEOUT_S,
    ) -> None:
        self.loop = loop
        self.peer = ""
        """The other end's address, as gRPC writes it."""
        self.auth: dict[str, list[bytes]] = {}
        """What its certificate says."""
        self.connection = Connection(
            self, client=client, emit=self._emit, message_bytes_max=message_bytes_max, stream_class=stream_class
        )
        self.lost: asyncio.Future[None] = loop.create_future()
        """Done when the connection, which stood, is closed."""
        self._transport: asyncio.Transport | None = None
        self._out: list[bytes] = []
        self._gathered = 0
        self._flushes = False
        """Whoever runs at present calls `flush` when it is done."""
        self._dismissed = False
        self._keepalive_s = keepalive_s
        self._keepalive_timeout_s = keepalive_timeout_s
        self._heard = True
        self._arrived = 0
        """Bytes that came together last."""
        self._opens_until = 0.0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def stands(self) -> bool:
        """Is there a socket?"""
        return self._transport is not None

    @property
    def dismissed(self) -> bool:
        """Did the other side take the connection, and close it before it said anything?"""
        return self._dismissed

    def came_alone(self, message: bytes) -> bool:
        """Is a message that is being told likely to have no company? A guess, for who would else wait for some."""
        return self._arrived <= len(message) + _AROUND_BYTES and self.connection.calls == 1

    # ----------------------------------------------------------------------------------------------- asyncio's protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not asserted: those of uvloop are transports without saying so.
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=_FULL_BYTES, low=0)
        self.peer = address_of(transport)
        self.auth = certified_facts(transport.get_extra_info("ssl_object"))
        self.flush()
        self._opens_until = self.loop.time() + OPENING_TIMEOUT_S
        self._beat()

    def data_received(self, data: bytes) -> None:
        self._heard = True
        self._arrived = len(data)
        self._flushes = True
        try:
            self.connection.receive(data)
        finally:
            self._flushes = False
        if self._out:
            self.flush()
        if self.connection.failure is not None:
            self.close()

    def pause_writing(self) -> None:
        self.connection.transport_full()

    def resume_writing(self) -> None:
        self.connection.transport_free()

    def connection_lost(self, error: Exception | None) -> None:
        if self._transport is None:
            return  # it was called off
        self._stop_timer()
        self._transport = None
        self._dismissed = not self.connection.opened
        distrust = refusal(error) if self._dismissed else ""
        if self.connection.met_tls:
            distrust = "it speaks TLS, and this client does not"
        if distrust:
            self.connection.lose(distrust, Status.UNAUTHENTICATED)
        else:
            self.connection.lose(f"the connection ended: {error}" if error else "the other side closed the connection")
        self.connection.emit = _to_nobody
        self._out.clear()
        if not self.lost.done():
            self.lost.set_result(None)

    def called_off(self) -> None:
        """The task that was making the connection has been cancelled.

        When that happens just as it stands, uvloop closes it without a word to its protocol.
        """
        if self._transport is not None:
            self._transport.abort()
            self.connection_lost(None)

    # ---------------------------------------------------------------------------------------------------------- writing

    def _emit(self, data: bytes) -> None:
        out = self._out
        if not out and not self._flushes:
            self.loop.call_soon(self.flush)
        out.append(data)
        self._gathered += len(data)
        if self._gathered > SENT_AT_ONCE_BYTES_MAX:
            self.flush()

    def push(self, call: Stream, message: bytes) -> None:
        """Send a message of a call, and hand it to the kernel at once."""
        before, self._flushes = self._flushes, True
        try:
            call.send(message)
        finally:
            self._flushes = before
        self.flush()

    def reply(self, call: Stream, message: bytes) -> None:
        """`Stream.reply`; it goes to the kernel at once if no other call could have anything to add."""
        if self.connection.calls > 1:
            call.reply(message)
            return
        before, self._flushes = self._flushes, True
        try:
            call.reply(message)
        finally:
            self._flushes = before
        self.flush()

    def flush(self) -> None:
        """Hand what was gathered to the kernel."""
        transport, out = self._transport, self._out
        if transport is None or not out:
            return
        size = self._gathered
        self._out, self._gathered = [], 0
        if len(out) == 1:
            transport.write(out[0])
        elif size <= JOINED_BYTES_MAX:
            transport.write(b"".join(out))
        else:
            transport.writelines(out)
        if not self.connection.frame_room and transport.get_write_buffer_size() > UNREAD_BYTES_MAX:
            self.abort("the other side does not read")

    # ------------------------------------------------------------------------------------------------------- keep-alive

    def _beat(self) -> None:
        """Anything heard since the last time? Then all is well, else ask."""
        self.connection.tick()
        interval = self._keepalive_s or TICK_S
        if not self.connection.opened:
            remaining = self._opens_until - self.loop.time()
            if remaining <= 0:
                self.abort(f"the other side did not begin HTTP/2 within {OPENING_TIMEOUT_S:g} s")
            else:
                self._timer = self.loop.call_later(min(interval, remaining), self._beat)
        elif self._heard or self._keepalive_s is None or (self.connection.client and not self.connection.calls):
            # Servers take it for abuse when a client without calls asks.
            self._heard = False
            self._timer = self.loop.call_later(interval, self._beat)
        else:
            self.connection.ping()
            self._timer = self.loop.call_later(self._keepalive_timeout_s, self._judge)

    def _judge(self) -> None:
        if self._heard:
            self._beat()
        else:
            silence = (self._keepalive_s or 0.0) + self._keepalive_timeout_s
            self.abort(f"the other side was silent for {silence:g} s")

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ----------------------------------------------------------------------------------------------------------- ending

    def close(self) -> None:
        """Close the connection when what was sent has left, but soon."""
        transport = self._transport
        if transport is not None and not transport.is_closing():
            self._stop_timer()
            self.flush()
            transport.close()
            self._timer = self.loop.call_later(CLOSE_TIMEOUT_S, transport.abort)

    def abort(self, text: str) -> None:
        """End the connection now. Its calls are told why."""
        self._stop_timer()
        self.connection.lose(text)
        if self._transport is not None:
            self._transport.abort()

    # ------------------------------------------------------------------------------------------- the connection's owner

    def accept(self, call: Any, request: Request) -> None:
        """Only a server is asked."""
        raise NotImplementedError

    def going_away(self) -> None:
        """Nothing has to be done: who wants to begin a call looks."""

    def emptied(self) -> None:
        """The connection is of no more use."""
        self.close()


def _to_nobody(_data: bytes) -> None:
    """For what is sent when the connection has ended."""


def address_of(transport: Any) -> str:
    """The other end of a transport, as gRPC writes it."""
    name = transport.get_extra_info("peername")
    if not isinstance(name, tuple) or len(name) < 2:
        return "unknown"
    return f"ipv6:[{name[0]}]:{name[1]}" if ":" in name[0] else f"ipv4:{name[0]}:{name[1]}"
