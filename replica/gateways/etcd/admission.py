"""Admission control for etcd calls: authentication, write rate limits and stream limits.

A caller is identified by its token, or else by its client certificate. A stream ends when its caller is no longer
authenticated or the replica is cut off, and counts toward its client's stream limit like a Synod client stream.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, contextmanager, suppress
from functools import partial
from typing import Any, Final

from replica.client.errors import Closed, Indefinite, Overloaded, SynodError, Unauthenticated, Unavailable
from replica.gateways.authorizer import to_client_error
from replica.gateways.errors import Interrupted
from replica.gateways.store import Store
from replica.node.clients.access import AccessDenied, Grant, TooManyAttempts
from replica.node.clients.access_control import OWN_MACHINE_ONLY
from replica.rpc import RpcError, Status
from replica.transport.security import common_name

from . import errors
from .call_log import CallLog
from .positions import InterruptedAt, invalid_position
from .renewals import Renewal, RenewalPacer, unpaced
from .services import Caller, CallLogin, CallState, Method
from .stream_guards import StreamGuards

REQUIRE_LEADER: Final = ("hasleader", "true")
"""Metadata with which a client asks to fail fast if there is no leader, so that it can try another replica."""

TOKEN_FIELDS: Final = frozenset({"token", "authorization"})
"""The metadata keys that hold a token: the first for gRPC, the second for HTTP."""

TOKEN_CHECK_INTERVAL_S: Final = 1.0
"""How often the caller of an idle stream is revalidated."""

REOPEN_INTERVAL_S: Final = 0.5
"""A stream that cannot be served ends no sooner than this after it began, because clients reopen it at once."""


class AdmissionController:
    """Admits or rejects the calls to one replica."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._access = store.engine.access
        self.log = CallLog(store.engine)
        self._guards = StreamGuards(store.engine, store.authorizer, TOKEN_CHECK_INTERVAL_S)
        self._recent: tuple[object, object, Grant | None] = None, None, None
        """The last caller's metadata, certificate and grant. Calls with the same headers share their metadata."""

    def admit(self, method: Method, caller: Caller) -> Grant | None:
        """Admit a call at once, and return its grant. After `AccessDenied` or `Interrupted`, the router runs it."""
        if self._store.forwarding:
            raise Interrupted("this replica forwards its calls")
        if self.refuses_machine(caller):
            raise AccessDenied(OWN_MACHINE_ONLY, known=False)
        self._store.check()
        return self._charge(method, caller, self._identify(caller))

    def refuses_machine(self, caller: Caller) -> bool:
        """Return True if, by the applied state, a client of this replica's own listener is on the wrong machine."""
        return self._access.own_machine_only and self._access.is_remote(caller.peer, caller.local)

    async def run_unary(
        self, method: Method, request: Any, caller: Caller, state: CallState, *, hands_back: bool = False
    ) -> Any:
        """Admit or resume a unary call, and return its response. Raises `RpcError` or `SynodError`.

        If that is `InterruptedAt`, the ``state`` has what the next member needs. A call that ``hands_back`` raises
        it before a long wait, so that the replica which has forwarded it can go on without this one.
        """
        if not (method.diagnostic and self._store.engine.availability.fault):
            self._store.check()
        if method.open:
            return await self._run_open(method, request, caller)
        grant = None
        try:
            if state.position is None:
                grant = await self._authenticate_call(method, caller)
                begin = method.continuation.begin if hands_back and method.continuation is not None else None
                with self.log.audit(method, request, caller, grant):
                    return await (begin or method.handler)(request, self._charge(method, caller, grant))
            if method.continuation is None or type(state.position) is not method.continuation.kind:
                raise invalid_position()
            grant = await self._authenticate_lasting(method, caller, state.login)
            return await method.continuation.resume(request, state.position, grant)
        except InterruptedAt as interruption:
            self.record_position(state, interruption, grant)
            raise
        except (RpcError, SynodError) as error:
            self.log.record_failure(method, caller, grant, error)
            raise

    def record_position(self, state: CallState, interruption: InterruptedAt, grant: Grant | None = None) -> None:
        """Note where a call was interrupted, and for whom it was admitted."""
        state.position = interruption.position
        with suppress(SynodError):  # the next member denies the caller too
            state.login.record(self._store.authorizer.outlive_login(interruption.grant or grant))

    async def _run_open(self, method: Method, request: Any, caller: Caller) -> Any:
        try:
            # A login that moves gets a new token. No client has seen the first, so that one's write does not matter.
            async with self._store.interruptions.scope():
                return await method.handler(request, caller)
        except (RpcError, SynodError) as error:
            self.log.record_failure(method, caller, None, error)
            if not isinstance(error, Indefinite | Closed | Overloaded):
                raise
            # The Go client logs in to reopen a stream, and closes its watches if that fails with any of etcd's errors.
            raise Unavailable(error.reason) from None

    def interrupt_streams(self) -> None:
        """End the handlers whose relay is `Relay.cancellable` with `Interrupted`."""
        self._guards.interrupt()

    async def authenticate(self, caller: Caller) -> Grant | None:
        """Return the caller's grant, catching up before a denial. Raises `RpcError` or `SynodError`."""
        with suppress(AccessDenied):
            return self._identify(caller)
        if not self._access.required:
            await self._access.try_catch_up()
        try:
            return await self._access.authenticate(token_of(caller), common_name(caller.auth), caller.peer)
        except TooManyAttempts as denied:
            raise errors.too_many_attempts(denied) from None
        except AccessDenied as denied:
            raise to_client_error(denied) from None

    async def _authenticate_call(self, method: Method, caller: Caller) -> Grant | None:
        """Like `authenticate`, but a call that can move does not wait for a replica that cannot catch up."""
        with suppress(AccessDenied):
            return self._identify(caller)
        if method.local or method.diagnostic:
            return await self.authenticate(caller)
        async with self._store.interruptions.scope():
            return await self.authenticate(caller)

    def _identify(self, caller: Caller) -> Grant | None:
        access = self._access
        if access.required:
            metadata, certificate, grant = self._recent
            if not (grant and metadata is caller.metadata and certificate is caller.auth and access.is_current(grant)):
                token = token_of(caller)
                grant = access.identify(token, "" if token else common_name(caller.auth))
                self._recent = caller.metadata, caller.auth, grant
            return grant
        if access.state is not None and access.state.changes and token_of(caller):
            raise AccessDenied("authentication may have been enabled at another replica", known=False)
        return None

    def _charge(self, method: Method, caller: Caller, grant: Grant | None) -> Grant | None:
        """Return the grant, unless the call exceeds the caller's write rate limit."""
        if method.writes and not self._allow_write(caller, grant):
            raise errors.WriteRefused(errors.TOO_MANY_REQUESTS, self._describe_limit("writes"), grant)
        return grant

    def _allow_write(self, caller: Caller, grant: Grant | None, *, renewal: bool = False) -> bool:
        """Charge one write to the caller's rate limit. Return False if the limit is reached."""
        callers = self._store.engine.sessions.callers
        if callers is None or not callers.rate:
            return True
        return callers.allow_unary_write(caller.auth, caller.peer, grant, renewal=renewal)

    def _describe_limit(self, what: str) -> str:
        rate = self._store.engine.config.limits.client_operations_per_s_max
        return f"more than {rate:g} {what} a second (limits.client_operations_per_s_max)"

    def _pace(
        self, method: Method, requests: AsyncIterator[Any], caller: Caller, grant: Grant | None
    ) -> AsyncGenerator[Renewal]:
        """Return a stream's renewals, which come no faster than the caller's rate limit for those."""
        callers = self._store.engine.sessions.callers
        if callers is None or not callers.rate:
            return unpaced(requests)
        reason = f"renewals are delayed: {self._describe_limit('renewals')}"
        on_delay = partial(self.log.record_refusal, method, caller, grant, reason)
        return RenewalPacer(partial(self._allow_write, caller, grant, renewal=True), on_delay).pace(requests)

    async def _authenticate_lasting(self, method: Method, caller: Caller, login: CallLogin) -> Grant | None:
        """Return a grant that outlives the caller's login token: that of ``login``, or else a new one."""
        grant = self._access.resume_grant(login.principal, login.login) if login.principal else None
        if grant is None and login.principal:
            async with self._store.interruptions.scope():
                await self._access.try_catch_up()
            grant = self._access.resume_grant(login.principal, login.login)
        try:
            grant = grant or self._store.authorizer.outlive_login(await self._authenticate_call(method, caller))
        except Unauthenticated as error:
            if login.resumed:
                raise Unavailable(error.reason) from None  # the client logs in again to reopen the stream
            raise
        login.record(grant)
        return grant

    async def run_stream(self, method: Method, request: Any, caller: Caller, login: CallLogin) -> AsyncGenerator[Any]:
        """Admit a streaming call, record its ``login``, and yield its responses. Raises `RpcError` or `SynodError`."""
        self._store.check()
        try:
            grant = await self._authenticate_lasting(method, caller, login)
        except Unauthenticated as error:
            if method.rejection is not None and await anext(request, None) is not None:
                yield method.rejection(errors.to_rpc_error(error))
            raise
        movable = method.relay is not None and method.relay.cancellable
        try:
            if method.writes and method.takes_stream:
                request = self._pace(method, request, caller, grant)
            with (
                self._count_stream(caller, grant, login),
                self.log.audit(method, request, caller, grant),
                self._guards.open(grant, needs_leader=REQUIRE_LEADER in caller.metadata, movable=movable) as guard,
            ):
                async with aclosing(method.handler(request, grant)) as responses:
                    async for message in responses:
                        guard.check()
                        if method.find_refusal is not None and (reason := method.find_refusal(message)):
                            self.log.record_refusal(method, caller, grant, reason)
                        guard.idle = False
                        yield message
                        if guard.denial is not None:
                            raise guard.denial
                        guard.idle = True
        except (RpcError, SynodError) as error:
            self.log.record_failure(method, caller, grant, error)
            # A guard may notice the isolation before the handler does. A relay without a checkpoint needs nothing more
            # from the handler, so its stream can move.
            can_move = method.relay is not None and method.relay.checkpoint is None
            if can_move and type(error) is Unavailable and self._access.cut_off:
                raise Interrupted(error.reason) from None
            raise _to_stream_end(error, grant) from None

    @contextmanager
    def _count_stream(self, caller: Caller, grant: Grant | None, login: CallLogin) -> Iterator[None]:
        """Count a stream towards its client's limit. Raises `RpcError` beyond that."""
        callers = self._store.engine.sessions.callers
        if callers is None:
            yield
            return
        client = callers.enter(caller.auth, caller.peer, grant)
        try:
            if client.streams > (streams_max := self._store.engine.config.limits.client_streams_max):
                problem = f"{client.name} has {streams_max} streams to this replica already"
                raise Overloaded(problem) if login.resumed else RpcError(Status.RESOURCE_EXHAUSTED, f"synod: {problem}")
            yield
        finally:
            callers.leave(client)


def _to_stream_end(error: RpcError | SynodError, grant: Grant | None) -> RpcError | SynodError:
    """Return the error that ends an admitted stream. Clients open it again only after `Unavailable`."""
    if isinstance(error, Overloaded):
        return Unavailable(error.reason)  # it will pass
    if isinstance(error, Unauthenticated) and grant is None:
        return Unavailable("authentication was enabled: log in, and open the stream again")
    return error


def token_of(caller: Caller) -> str:
    """Return the token in a call's metadata, or an empty string."""
    for name, value in caller.metadata:
        if name in TOKEN_FIELDS:
            return str(value).removeprefix("Bearer ").strip()
    return ""
