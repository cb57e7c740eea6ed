"""Who is let in: to a call once, to a stream for as long as the token holds that came with it.

A stream counts among those of its client, as one of the store's own clients does.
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
"""The metadata by which a client asks to be refused at once where no leader is known, so that it can try elsewhere."""

LOOK_S: Final = 1.0
"""How often the token of a stream is looked at that says nothing."""

PAUSE_S: Final = 0.05
"""Between two looks whether a client may write again."""


class AdmissionController:
    """Judges who calls one replica."""

    def __init__(self, store: Store, access: AuthService) -> None:
        self._store = store
        self._access = access

    def admit(self, method: Method, caller: Caller) -> Grant | None:
        """What the caller of a method may do; None: everything. Raises `RpcError` or `SynodError`."""
        self._store.check()
        if self._store.engine.availability.message(Condition.ISOLATED) and REQUIRE_LEADER in caller.metadata:
            raise errors.NO_LEADER.error()
        grant = None if method.open else self._access.admit(caller.metadata)
        if method.writes and not self._has_room(caller, grant):
            raise errors.TOO_MANY_REQUESTS.error()
        return grant

    def _has_room(self, caller: Caller, grant: Grant | None) -> bool:
        """May the caller write once more now?"""
        callers = self._store.engine.sessions.callers
        return callers is None or not callers.rate or callers.allow_unary_write(caller.auth, caller.peer, grant)

    async def _held_back(self, requests: AsyncIterator[Any], caller: Caller, grant: Grant | None) -> AsyncIterator[Any]:
        """The requests of a stream, each when its caller may write once more."""
        async for request in requests:
            while not self._has_room(caller, grant):  # noqa: ASYNC110 - it is time that makes room
                await asyncio.sleep(PAUSE_S)
            yield request

    async def answers(self, method: Method, request: Any, caller: Caller) -> AsyncIterator[Any]:
        """The answers of a method with many. Raises `RpcError`, and nothing of the store's own."""
        assert method.stream is not None
        callers = self._store.engine.sessions.callers
        streams_max = self._store.engine.config.limits.client_streams_max
        known = None
        try:
            grant = self.admit(method, caller)
            if callers is not None:
                known = callers.enter(caller.auth, caller.peer, grant)
                if known.streams > streams_max:
                    problem = f"synod: {known.name} has {streams_max} streams to this replica already"
                    raise RpcError(Status.RESOURCE_EXHAUSTED, problem)
            if method.writes and method.takes_stream:
                request = self._held_back(request, caller, grant)
            answers = method.stream(request, grant)
            try:
                async for message in answers if grant is None else self._while_it_holds(grant, answers):
                    yield message
            finally:
                await answers.aclose()  # type: ignore[attr-defined]  # it is a generator
        except SynodError as error:
            raise errors.to_rpc_error(error) from None
        finally:
            if callers is not None and known is not None:
                callers.leave(known)

    async def _while_it_holds(self, grant: Grant, answers: AsyncIterator[Any]) -> AsyncIterator[Any]:
        """The same answers until the token was withdrawn or has expired. Raises `RpcError` then."""
        while True:
            coming = asyncio.ensure_future(_next(answers))
            coming.add_done_callback(retrieve_exception)
            try:
                while not coming.done():
                    await asyncio.wait([coming], timeout=LOOK_S)
                    self._access.check(grant)
            finally:
                if not coming.done():
                    coming.cancel()
                    await asyncio.wait([coming])
            message = coming.result()
            if message is None:
                return
            yield message


async def _next(answers: AsyncIterator[Any]) -> Any:
    return await anext(answers, None)
