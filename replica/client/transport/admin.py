"""Calls of the replicas' `Admin` service that any replica, or only the leader, can answer."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import Final, Protocol, runtime_checkable

from replica.client.errors import (
    InvalidArgument,
    NotCommitted,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
    Unsupported,
)
from replica.client.transport.interface import StreamLost
from replica.rpc import RpcError, Status

HEDGE_S: Final = 0.25
"""How long a call waits for one replica before it also asks the next."""

_ERRORS: Final[dict[Status, type[NotCommitted]]] = {
    Status.INVALID_ARGUMENT: InvalidArgument,
    Status.PERMISSION_DENIED: PermissionDenied,
    Status.UNAUTHENTICATED: Unauthenticated,
    Status.UNIMPLEMENTED: Unsupported,
    Status.FAILED_PRECONDITION: Unsupported,
}
"""In the order in which they are reported if the replicas disagree. Any other status means `Unavailable`."""


@runtime_checkable
class AdminPort(Protocol):
    """A client transport that reaches the `Admin` service."""

    def call_admin(self, endpoint: str, method: str, request: bytes) -> AsyncGenerator[bytes, None]:
        """Yield the responses of a call. Raises `RpcError`, `StreamLost`."""


class AdminCaller:
    """Sends an idempotent request to one replica after another, until one answers it."""

    def __init__(self, port: AdminPort, endpoints: Iterable[str]) -> None:
        self._port, self._endpoints = port, list(dict.fromkeys(endpoints))

    async def call(self, method: str, request: bytes, timeout_s: float) -> bytes:
        """Return the first response. If no replica gives one, raise the most specific of their errors."""
        waiting, errors = list(self._endpoints), list[NotCommitted]()
        pending: set[asyncio.Task[bytes | NotCommitted]] = set()
        try:
            while waiting or pending:
                if waiting:
                    pending.add(asyncio.create_task(self._ask(waiting.pop(0), method, request, timeout_s)))
                done, pending = await asyncio.wait(
                    pending, timeout=HEDGE_S if waiting else None, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    if isinstance(result := task.result(), bytes):
                        return result
                    errors.append(result)
        finally:
            for task in pending:
                task.cancel()
            await asyncio.gather(*pending, return_exceptions=True)
        specific = (error for kind in _ERRORS.values() for error in errors if isinstance(error, kind))
        raise next(specific, Unavailable("; ".join(error.reason for error in errors)))

    async def _ask(self, endpoint: str, method: str, request: bytes, timeout_s: float) -> bytes | NotCommitted:
        try:
            async with asyncio.timeout(timeout_s), aclosing(self._port.call_admin(endpoint, method, request)) as call:
                return b"".join([response async for response in call])
        except RpcError as error:
            return _ERRORS.get(error.code(), Unavailable)(f"{endpoint}: {error.details()}")
        except StreamLost as error:
            return (error.mismatch or Unavailable)(str(error))
        except TimeoutError:
            return Unavailable(f"{endpoint}: no answer within {timeout_s:g} s")
