"""A streamed response that closes its source. Starlette's leaves that to the garbage collector if a client leaves."""

from __future__ import annotations

from collections.abc import AsyncGenerator

from starlette.responses import StreamingResponse
from starlette.types import Receive, Scope, Send


class ClosingResponse(StreamingResponse):
    """Calls `close` after success, failure, disconnection and cancellation."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            await self.close()

    async def close(self) -> None:
        """Close the generator of the body."""
        if isinstance(self.body_iterator, AsyncGenerator):
            await self.body_iterator.aclose()
