"""Authenticates and authorizes the calls of the `Admin` service. A method that is not listed here needs an admin.

A call that needs an admin first catches up with the leader. Without a quorum it is authorized by the applied state, so
that operators can still inspect, drain and back up a survivor.

A replica that waits to join cannot know whether its cluster requires credentials. Unless it authenticates callers
itself, it answers only `Status`, and with only what `synod member` needs to add it.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import aclosing
from contextvars import ContextVar
from types import MappingProxyType
from typing import Any, Final

from replica.client.errors import SynodError
from replica.node.clients.access import AccessDenied, Credentials, Role
from replica.node.clients.access_control import AccessControl
from replica.node.clients.callers import name_caller
from replica.node.listeners import Listeners
from replica.rpc import RpcError, Status
from replica.wire import typed as wire

OPEN_METHODS: Final = frozenset({"LoginOidc"})
"""The methods whose request holds the credential."""

READ_ONLY_METHODS: Final = frozenset({"Status", "Digest", "Metrics", "MeasureLinks", "GetArtifactRoot"})
"""The methods that every authenticated client may call."""

QUORUM_METHODS: Final = frozenset({"ReplaceMember", "SwitchProtocol", "SetRetention", "SetArtifactRoot"})
"""The methods that change the whole cluster, and so are never authorized by a state that may be behind."""

CATCH_UP_RETRIES: Final = 3
"""So that those outlast an election."""

ALL_KEYS_METHODS: Final = frozenset({"Backup", "SetArtifactRoot"})
"""The methods that an admin with prefixes may not call."""

CALLER: Final[ContextVar[Mapping[str, str]]] = ContextVar("caller", default=MappingProxyType({"by": "the replica"}))
"""The client of the current call, for the audit log."""


class AdminGuard:
    """A proxy of the service that authorizes each call first."""

    def __init__(self, service: wire.AdminServicer, access: AccessControl, listeners: Listeners) -> None:
        self._service = service
        self._access = access
        self._listeners = listeners

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method: Callable[..., Any] = getattr(self._service, name)
        if name in OPEN_METHODS:
            return method

        async def call(request: Any, context: Any) -> Any:
            if name == "Status" and self._access.undecidable:
                return _public_status(await method(wire.StatusRequest(), context))
            await self._authorize(name, context)
            self._listeners.enter_call(context.local())
            return await method(request, context)

        async def stream(request: Any, context: Any) -> AsyncIterator[Any]:
            await self._authorize(name, context)
            async with aclosing(method(request, context)) as responses:
                async for response in responses:
                    yield response

        return stream if inspect.isasyncgenfunction(method) else call

    async def _catch_up(self) -> None:
        for _ in range(CATCH_UP_RETRIES):
            if await self._access.try_catch_up():
                return
        await self._access.catch_up()

    async def _authorize(self, name: str, context: Any) -> None:
        if reason := self._access.undecidable:
            raise RpcError(Status.UNAVAILABLE, reason)
        access, grant = self._access, None
        remote = access.is_remote(context.peer(), context.local())
        client = Credentials.of_call(
            context.invocation_metadata(), context.auth_context(), context.peer(), remote=remote
        )
        role = Role.READ if name in READ_ONLY_METHODS else Role.ADMIN
        try:
            in_use = access.state is not None and access.state.changes > 0
            if role is Role.ADMIN and (access.required or in_use):
                await (self._catch_up() if name in QUORUM_METHODS else access.try_catch_up())
            if (grant := await access.authenticate_client(client)) is not None:
                grant.allow(role, name)
                if name in ALL_KEYS_METHODS:
                    grant.check_interval(b"", b"")
        except AccessDenied as denied:
            if grant is not None:
                access.audit(grant, denied, name)
            raise RpcError(Status.PERMISSION_DENIED if denied.known else Status.UNAUTHENTICATED, str(denied)) from None
        except SynodError as error:
            raise RpcError(Status.UNAVAILABLE, f"the caller's rights cannot be verified: {error.reason}") from None
        by = name_caller(context.auth_context(), context.peer(), grant)
        CALLER.set({"by": by} if grant is None else {"by": by, **grant.names})


def _public_status(status: wire.StatusReply) -> wire.StatusReply:
    """Return which replica this is, and what its readiness probe tells every client."""
    return wire.StatusReply(cluster=status.cluster, replica=status.replica, problem=status.problem)
