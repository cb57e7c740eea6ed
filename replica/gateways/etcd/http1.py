"""The gateway's HTTP routes over HTTP/1.1. Needs the extra ``etcd``, for h11."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Any, Final, cast

import h11

from replica.rpc.link import address_of, local_address_of
from replica.rpc.tls import auth_context

from .http_messages import BODY_BYTES_MAX, IDLE_S, Handler, Request, Response

KEEPALIVE_IDLE_S: Final = 30
KEEPALIVE_INTERVAL_S: Final = 10
KEEPALIVE_PROBES_MAX: Final = 3
"""TCP keepalive detects a client that has vanished during an idle watch."""


class _Response(Response):
    """A response as events of h11, which uses chunked encoding where no length is given."""

    def __init__(self, verb: str, send: Callable[[Any], None], writable: asyncio.Event) -> None:
        super().__init__(verb)
        self._send = send
        self._writable = writable

    def _send_head(self, status: int, headers: list[tuple[str, str]]) -> None:
        self._send(h11.Response(status_code=status, headers=headers))

    def _send_body(self, data: bytes) -> None:
        self._send(h11.Data(data=data))

    def _send_end(self) -> None:
        self._send(h11.EndOfMessage())

    async def _drained(self) -> None:
        await self._writable.wait()


def _enable_keepalive(connection: socket.socket | None) -> None:
    """Enable TCP keepalive, because HTTP/1.1 has no pings."""
    if connection is None:
        return
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if hasattr(socket, "TCP_KEEPIDLE"):  # not on every platform
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_INTERVAL_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_PROBES_MAX)


class Http1Connection(asyncio.Protocol):
    """An HTTP/1.1 connection that handles one request at a time."""

    def __init__(self, handler: Handler) -> None:
        self._handler = handler
        self._http = h11.Connection(h11.SERVER)
        self._transport: asyncio.Transport
        self._request: h11.Request | None = None
        self._body = bytearray()
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._writable = asyncio.Event()
        self._writable.set()
        self._closing = False

    def shut_down(self) -> None:
        """Accept no further request, and close the connection after the response to the running one."""
        self._closing = True
        if self._task is None and self._http.their_state is h11.IDLE:
            self._transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        _enable_keepalive(self._transport.get_extra_info("socket"))
        self._start_idle_timer()

    def connection_lost(self, error: Exception | None) -> None:
        self._cancel_idle_timer()
        if self._task is not None:
            self._task.cancel()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def data_received(self, data: bytes) -> None:
        self._http.receive_data(data)
        if self._task is None:
            self._parse_request()
        elif len(self._http.trailing_data[0]) > BODY_BYTES_MAX:
            self._transport.abort()  # the client pipelines too much without waiting for responses

    def _start_idle_timer(self) -> None:
        self._cancel_idle_timer()
        self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._transport.abort)

    def _cancel_idle_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _parse_request(self) -> None:
        """Parse the received bytes, and start the handler once a request is complete."""
        try:
            while True:
                event = self._http.next_event()
                if isinstance(event, h11.Request):
                    self._request = event
                    if self._http.they_are_waiting_for_100_continue:
                        self._send(h11.InformationalResponse(status_code=100, headers=[]))
                elif isinstance(event, h11.Data):
                    self._body += event.data
                    if len(self._body) > BODY_BYTES_MAX:
                        self._reject(413, f"a request has at most {BODY_BYTES_MAX} bytes")
                        return
                elif isinstance(event, h11.EndOfMessage):
                    self._cancel_idle_timer()
                    self._task = asyncio.get_running_loop().create_task(self._respond())
                    return
                else:
                    if isinstance(event, h11.ConnectionClosed):
                        self._transport.close()
                    return
        except h11.RemoteProtocolError as error:
            self._reject(error.error_status_hint, f"malformed HTTP/1.1 request: {error}")

    def _send(self, event: Any) -> None:
        if self._closing and isinstance(event, h11.Response):
            event = h11.Response(status_code=event.status_code, headers=[*event.headers, (b"connection", b"close")])
        data = self._http.send(event)
        if data and not self._transport.is_closing():
            self._transport.write(data)

    def _reject(self, status: int, line: str) -> None:
        """Respond to a request that cannot be read completely, and close the connection."""
        if self._http.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            _Response("", self._send, self._writable).text(status, line)
        self._transport.close()

    async def _wait_writable(self) -> None:
        """Wait for the write buffer to drain, so that responses to a client that never reads do not pile up."""
        try:
            async with asyncio.timeout(IDLE_S):
                await self._writable.wait()
        except TimeoutError:
            self._transport.abort()  # close() would wait for the unsent data

    async def _respond(self) -> None:
        request, body = self._request, bytes(self._body)
        assert request is not None
        self._body.clear()
        verb, transport = request.method.decode("latin-1"), self._transport
        headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in request.headers}
        auth = auth_context(transport.get_extra_info("ssl_object"))
        target = request.target.decode("latin-1")
        await self._handler(
            Request(verb, target, headers, body, auth, address_of(transport), local_address_of(transport)),
            _Response(verb, self._send, self._writable),
        )
        await self._wait_writable()
        self._task = None
        if self._transport.is_closing():
            return
        if self._http.our_state is h11.DONE and self._http.their_state is h11.DONE and not self._closing:
            self._http.start_next_cycle()
            self._start_idle_timer()
            self._parse_request()
        else:
            self._transport.close()
