"""The gateway's HTTP routes over HTTP/2, on the connections that also carry gRPC."""

from __future__ import annotations

import asyncio
from typing import Final

from replica.rpc import Metadata, Status
from replica.rpc.headers import Request as RequestHead
from replica.rpc.http import HttpStream
from replica.rpc.link import Link

from .http_messages import BODY_BYTES_MAX, IDLE_S, Handler, Request, Response

_CONTINUE: Final = 100


class Http2Exchange(Response):
    """One request on an HTTP/2 stream: collects the body, runs the handler and writes its response."""

    def __init__(self, handler: Handler, link: Link, stream: HttpStream, head: RequestHead) -> None:
        super().__init__(head.method)
        self._handler = handler
        self._link = link
        self._stream = stream
        self._verb = head.method
        self._headers = {name: value for name, value in head.metadata if isinstance(value, str)}
        if head.authority:
            self._headers["host"] = head.authority
        self._body = bytearray()
        self._writable = asyncio.Event()
        self._finished = False
        self._task: asyncio.Task[None] | None = None
        self._timer = link.loop.call_later(IDLE_S, self._reject, 408, "the request did not arrive in time")
        if self._headers.get("expect", "").lower() == "100-continue":
            stream.send_response(_CONTINUE)

    # As the stream's `Receiver`.

    def message(self, data: bytes, /) -> None:
        """Buffer a chunk of the body. It counts against the connection's memory limit until the body is complete."""
        if self.begun:
            return
        self._body += data
        if len(self._body) > BODY_BYTES_MAX:
            self._reject(413, f"a request has at most {BODY_BYTES_MAX} bytes")
        else:
            self._stream.count_buffered(len(data))

    def half_closed(self) -> None:
        """Run the handler."""
        if not self.begun:
            link = self._link
            request = Request(
                self._verb, self._stream.path, self._headers, self._take_body(), link.auth, link.peer, link.local
            )
            self._task = link.loop.create_task(self._respond(request))

    def ended(self, _status: Status, _details: str, _trailers: Metadata, /) -> None:
        """Cancel the handler: the client has gone."""
        self._take_body()
        if self._task is not None:
            self._task.cancel()

    def writable(self) -> None:
        """Let a streamed response continue."""
        self._writable.set()

    def _take_body(self) -> bytes:
        self._timer.cancel()
        self._stream.forget_waiting()
        body, self._body = bytes(self._body), bytearray()
        return body

    def _reject(self, status: int, line: str) -> None:
        self._take_body()
        self.text(status, line)

    async def _respond(self, request: Request) -> None:
        try:
            await self._handler(request, self)
        finally:
            if not self._finished:
                self._stream.cancel()

    # As a `Response`.

    def _send_head(self, status: int, headers: list[tuple[str, str]]) -> None:
        self._stream.send_response(status, headers)

    def _send_body(self, data: bytes) -> None:
        self._stream.write(data)

    def _send_end(self) -> None:
        self._finished = True
        self._stream.write(b"", last=True)

    async def _drained(self) -> None:
        while self._stream.unsent:
            self._writable.clear()
            await self._writable.wait()
