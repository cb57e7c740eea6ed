"""Write coalescing for uvicorn, so that a short response reaches the socket in one write.

uvicorn writes the headers and the body separately. MLflow's client retries a request that got no response, but raises
on a truncated one, so a console that was killed between the two writes would end a training run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any, Final, cast

from uvicorn.protocols.http.h11_impl import H11Protocol

BUFFER_BYTES_MAX: Final = 64 * 1024
"""A buffer of this size is flushed at once, so that the transport's flow control still applies."""


class CoalescingTransport:
    """A transport wrapper that joins the writes of one event loop iteration."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._buffer = bytearray()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def write(self, data: bytes) -> None:
        if not self._buffer:
            asyncio.get_running_loop().call_soon(self._flush)
        self._buffer += data
        if len(self._buffer) >= BUFFER_BYTES_MAX:
            self._flush()

    def writelines(self, parts: Iterable[bytes]) -> None:
        self.write(b"".join(parts))

    def close(self) -> None:
        self._flush()
        self._transport.close()

    def _flush(self) -> None:
        data, self._buffer = self._buffer, bytearray()
        if data and not self._transport.is_closing():
            self._transport.write(data)


class CoalescingProtocol(H11Protocol):
    """uvicorn's HTTP protocol over a `CoalescingTransport`.

    It uses h11 even if httptools is installed, with which uvicorn accepts headers of any size.
    """

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(cast("asyncio.Transport", CoalescingTransport(transport)))
