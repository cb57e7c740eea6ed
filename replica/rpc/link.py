"""Binds an HTTP/2 `Connection` to an asyncio transport, with write batching and keepalive.

**When bytes are written.** The output of one event loop iteration is batched into one system call. Output caused by
received bytes is flushed as soon as they are processed; other output is flushed by a callback that its first write
schedules. Anything scheduled later with ``call_soon``, such as an fsync, therefore runs after the output has reached
the kernel. (With TLS on uvloop before 0.24, output may still wait for the end of the iteration.)
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, TypeAlias, cast

from .bdp import BdpPingThrottle
from .bounds import (
    BULK_READ_BYTES,
    CLOSE_TIMEOUT_S,
    HANDSHAKE_TIMEOUT_S,
    JOINED_BYTES_MAX,
    KEEPALIVE_INTERVAL_S,
    KEEPALIVE_TIMEOUT_S,
    READ_BURST_BYTES_MAX,
    TICK_S,
    UNREAD_BYTES_MAX,
    WRITE_BATCH_BYTES_MAX,
)
from .connection import Connection
from .headers import Request
from .status import Status
from .stream import Stream
from .tls import auth_context, describe_tls_failure

SocketAddress: TypeAlias = tuple[str, int]
"""An IP address and a port."""

_HIGH_WATER_BYTES: Final = 1
"""Pause writing as soon as the socket is full, so that messages queue in their streams and not in the transport."""

_CALL_OVERHEAD_BYTES: Final = 256
"""A typical upper bound on the framing and header bytes of one call."""


class Traffic:
    """Counts the bytes of one or more connections."""

    __slots__ = ("received", "sent")

    def __init__(self) -> None:
        self.received = self.sent = 0


class Link(asyncio.Protocol):
    """The asyncio protocol of one HTTP/2 connection, on the client or the server."""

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
        self.traffic = Traffic()
        self.peer = ""
        """The peer's address, in gRPC's notation."""
        self.local: SocketAddress | None = None
        """The address of this end."""
        self.auth: dict[str, list[bytes]] = {}
        """The fields of the peer's certificate."""
        self.connection = Connection(
            self, client=client, emit=self._emit, message_bytes_max=message_bytes_max, stream_class=stream_class
        )
        self.connection.on_ping = BdpPingThrottle(loop, self._acknowledge_ping).on_ping
        self.lost: asyncio.Future[None] = loop.create_future()
        """Resolved when an established connection has closed."""
        self._transport: asyncio.Transport | None = None
        self._out: list[bytes] = []
        self._out_bytes = 0
        self._caller_flushes = False
        """Whether the running code will call `flush`, so that no callback is needed."""
        self.closed_before_settings = False
        """Whether the connection was established but closed before the peer's SETTINGS arrived."""
        self._keepalive_s = keepalive_s
        self._keepalive_timeout_s = keepalive_timeout_s
        self._received_since_check = True
        self._arrived = 0
        """The size of the last read."""
        self._burst_bytes = 0
        self._handshake_deadline = 0.0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def connected(self) -> bool:
        """Whether the link has a socket."""
        return self._transport is not None

    def came_alone(self, message: bytes) -> bool:
        """Guess whether no other request arrived with ``message``, so that waiting to batch it is pointless."""
        return self._arrived <= len(message) + _CALL_OVERHEAD_BYTES and self.connection.calls == 1

    # ----------------------------------------------------------------------------------------------- asyncio's protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # A cast, because uvloop's transports do not subclass asyncio.Transport.
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=_HIGH_WATER_BYTES, low=0)
        self.peer = address_of(transport)
        self.local = local_address_of(transport)
        self.auth = auth_context(transport.get_extra_info("ssl_object"))
        self.flush()
        self._handshake_deadline = self.loop.time() + HANDSHAKE_TIMEOUT_S
        self._keepalive()

    def data_received(self, data: bytes) -> None:
        self._received_since_check = True
        self._arrived = size = len(data)
        self.traffic.received += size
        self._caller_flushes = True
        try:
            # Windows's event loop passes a bytearray in some Python versions.
            self.connection.receive(data if type(data) is bytes else bytes(data))
        finally:
            self._caller_flushes = False
        if self._out:
            self.flush()
        if self.connection.failure is not None:
            self.close()
        elif self._arrived >= BULK_READ_BYTES:
            self._limit_burst()

    def _limit_burst(self) -> None:
        self._burst_bytes += self._arrived
        transport = self._transport
        if self._burst_bytes >= READ_BURST_BYTES_MAX and transport is not None and not transport.is_closing():
            self._burst_bytes = 0
            transport.pause_reading()
            self.loop.call_soon(self._resume_reading)

    def _resume_reading(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.resume_reading()

    def pause_writing(self) -> None:
        self.connection.transport_full()

    def resume_writing(self) -> None:
        self.connection.transport_free()

    def connection_lost(self, error: Exception | None) -> None:
        if self._transport is None:
            return  # cancel_connect has already run
        self._stop_timer()
        self._transport = None
        self.closed_before_settings = not self.connection.opened
        tls_failure = describe_tls_failure(error) if self.closed_before_settings else ""
        if self.connection.received_tls_alert:
            tls_failure = "it speaks TLS, and this client does not"
        if tls_failure:
            self.connection.terminate(tls_failure, Status.UNAUTHENTICATED)
        else:
            self.connection.terminate(f"the connection ended: {error}" if error else "the peer closed the connection")
        self.connection.emit = _discard
        self._out.clear()
        if not self.lost.done():
            self.lost.set_result(None)

    def cancel_connect(self) -> None:
        """Clean up after the connecting task was cancelled.

        If that happens just as the connection is established, uvloop closes it without calling ``connection_lost``.
        """
        if self._transport is not None:
            self._transport.abort()
            self.connection_lost(None)

    # ---------------------------------------------------------------------------------------------------------- writing

    def _emit(self, data: bytes) -> None:
        out = self._out
        if not out and not self._caller_flushes:
            self.loop.call_soon(self.flush)
        out.append(data)
        self._out_bytes += len(data)
        if self._out_bytes > WRITE_BATCH_BYTES_MAX:
            self.flush()

    def take_preface(self) -> bytes:
        """Remove and return the output of `Connection.open`, for a caller that sends it on its own socket."""
        preface = self._out.pop(0)
        self._out_bytes -= len(preface)
        return preface

    def push(self, send: Callable[[bytes], None], message: bytes) -> None:
        """Call ``send(message)`` and flush immediately, without scheduling a flush callback."""
        before, self._caller_flushes = self._caller_flushes, True
        try:
            send(message)
        finally:
            self._caller_flushes = before
        self.flush()

    def reply(self, call: Stream, message: bytes) -> None:
        """Call `Stream.reply`, and flush immediately if there is no other call to batch with."""
        if self.connection.calls > 1:
            call.reply(message)
        else:
            self.push(call.reply, message)

    def flush(self) -> None:
        """Write the batched output to the transport."""
        transport, out = self._transport, self._out
        if transport is None or not out:
            return
        size = self._out_bytes
        self.traffic.sent += size
        self._out, self._out_bytes = [], 0
        if len(out) == 1:
            transport.write(out[0])
        elif size <= JOINED_BYTES_MAX:
            transport.write(b"".join(out))
        else:
            transport.writelines(out)
        if not self.connection.sendable_frame_bytes and transport.get_write_buffer_size() > UNREAD_BYTES_MAX:
            self.abort("the peer does not read")

    # ------------------------------------------------------------------------------------------------------- keep-alive

    def _keepalive(self) -> None:
        """Enforce the handshake timeout, and ping the peer if nothing has arrived since the last check."""
        self.connection.tick()
        interval = self._keepalive_s or TICK_S
        if not self.connection.opened:
            remaining = self._handshake_deadline - self.loop.time()
            if remaining <= 0:
                self.abort(f"the peer did not begin HTTP/2 within {HANDSHAKE_TIMEOUT_S:g} s")
            else:
                self._timer = self.loop.call_later(min(interval, remaining), self._keepalive)
        elif (
            self._received_since_check
            or self._keepalive_s is None
            or (self.connection.client and not self.connection.calls)
        ):
            if self._received_since_check:
                self.connection.acknowledge_transfer()
            # Servers treat pings from a client without calls as abuse.
            self._received_since_check = False
            self._timer = self.loop.call_later(interval, self._keepalive)
        else:
            self.connection.ping()
            self._timer = self.loop.call_later(self._keepalive_timeout_s, self._check_ping_timeout)

    def _acknowledge_ping(self, payload: bytes) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self.connection.acknowledge_ping(payload)

    def _check_ping_timeout(self) -> None:
        if self._received_since_check:
            self._keepalive()
        else:
            silence = (self._keepalive_s or 0.0) + self._keepalive_timeout_s
            self.abort(f"the peer was silent for {silence:g} s")

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ----------------------------------------------------------------------------------------------------------- ending

    def close(self) -> None:
        """Close the connection after flushing, or abort it after `CLOSE_TIMEOUT_S`."""
        transport = self._transport
        if transport is not None and not transport.is_closing():
            self._stop_timer()
            self.flush()
            transport.close()
            self._timer = self.loop.call_later(CLOSE_TIMEOUT_S, transport.abort)

    def abort(self, text: str) -> None:
        """Close the connection immediately and fail its calls with ``text``."""
        self._stop_timer()
        self.connection.terminate(text)
        if self._transport is not None:
            self._transport.abort()

    # ------------------------------------------------------------------------------------------- the connection's owner

    def accept(self, call: Any, request: Request) -> None:
        """Accept a new call. Only a server's link implements this."""
        raise NotImplementedError

    def going_away(self) -> None:
        """Do nothing: the channel checks for GOAWAY before each call."""

    def last_call_ended(self) -> None:
        """Close the connection after its last call."""
        self.close()


def _discard(_data: bytes) -> None:
    """Drop output after the connection has ended."""


def local_address_of(transport: Any) -> SocketAddress | None:
    """Return the address of this end of a transport, if it has one."""
    name = transport.get_extra_info("sockname")
    return (name[0], name[1]) if isinstance(name, tuple) and len(name) >= 2 else None


def address_of(transport: Any) -> str:
    """Return the peer address of a transport, in gRPC's notation."""
    name = transport.get_extra_info("peername")
    if not isinstance(name, tuple) or len(name) < 2:
        return "unknown"
    return f"ipv6:[{name[0]}]:{name[1]}" if ":" in name[0] else f"ipv4:{name[0]}:{name[1]}"
