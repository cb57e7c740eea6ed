"""Admission control for etcd calls: authentication, write rate limits and stream limits.

A unary call is checked once. A stream ends when its token expires or is revoked, and counts toward its client's stream
limit like a Synod client stream.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Final

from replica.client.errors import SynodError
from replica.gateways.store import Store
from replica.node.availability import Condition
from replica.node.clients.access import Grant
from replica.rpc import RpcError, Status

from . import errors
from .access import AuthService
from .services import Caller, Method, retrieve_exception

__all__ = ["AdmissionController"]

REQUIRE_LEADER: Final = ("hasleader", "true")
"""Metadata with which a client asks to fail fast if there is no leader, so that it can try another replica."""

TOKEN_CHECK_INTERVAL_S: Final = 1.0
"""How often the token of an idle stream is revalidated."""

RATE_LIMIT_POLL_S: Final = 0.05
"""How often a throttled stream rechecks its rate limit."""


class AdmissionController:
    """Admits or rejects the calls to one replica."""

    def __init__(self, store: Store, access: AuthService) -> None:
        self._store = store
        self._access = access

    def admit(self, method: Method, caller: Caller) -> Grant | None:
        """Return the caller's grant (None: unrestricted). Raises `RpcError` or `SynodError`."""
        self._store.check()
        if self._store.engine.availability.message(Condition.ISOLATED) and REQUIRE_LEADER in caller.metadata:
            raise errors.NO_LEADER.error()
        grant = None if method.open else self._access.admit(caller.metadata)
        if method.writes and not self._allow_write(caller, grant):
            raise errors.TOO_MANY_REQUESTS.error()
        return grant

    def _allow_write(self, caller: Caller, grant: Grant | None) -> bool:
        """Charge one write to the caller's rate limit. Return False if the limit is reached."""
        callers = self._store.engine.sessions.callers
        return callers is None or not callers.rate or callers.allow_unary_write(caller.auth, caller.peer, grant)

    async def _throttle(self, requests: AsyncIterator[Any], caller: Caller, grant: Grant | None) -> AsyncIterator[Any]:
        """Yield a stream's requests no faster than the caller's write rate limit."""
        async for request in requests:
            while not self._allow_write(caller, grant):  # noqa: ASYNC110 - the limit refills over time
                await asyncio.sleep(RATE_LIMIT_POLL_S)
            yield request

    async def run_stream(self, method: Method, request: Any, caller: Caller) -> AsyncIterator[Any]:
        """Admit a streaming call and yield its responses. Converts `SynodError` to `RpcError`."""
        callers = self._store.engine.sessions.callers
        streams_max = self._store.engine.config.limits.client_streams_max
        client = None
        try:
            grant = self.admit(method, caller)
            if callers is not None:
                client = callers.enter(caller.auth, caller.peer, grant)
                if client.streams > streams_max:
                    problem = f"synod: {client.name} has {streams_max} streams to this replica already"
                    raise RpcError(Status.RESOURCE_EXHAUSTED, problem)
            if method.writes and method.takes_stream:
                request = self._throttle(request, caller, grant)
            responses = method.handler(request, grant)
            try:
                async for message in responses if grant is None else self._while_authorized(grant, responses):
                    yield message
            finally:
                await responses.aclose()
        except SynodError as error:
            raise errors.to_rpc_error(error) from None
        finally:
            if callers is not None and client is not None:
                callers.leave(client)

    async def _while_authorized(self, grant: Grant, responses: AsyncIterator[Any]) -> AsyncIterator[Any]:
        """Yield the responses. Raises `RpcError` once the token expires or is revoked."""
        while True:
            pending = asyncio.ensure_future(_next(responses))
            pending.add_done_callback(retrieve_exception)
            try:
                while not pending.done():
                    await asyncio.wait([pending], timeout=TOKEN_CHECK_INTERVAL_S)
                    self._access.check(grant)
            finally:
                if not pending.done():
                    pending.cancel()
                    await asyncio.wait([pending])
            message = pending.result()
            if message is None:
                return
            yield message


async def _next(responses: AsyncIterator[Any]) -> Any:
    return await anext(responses, None)
