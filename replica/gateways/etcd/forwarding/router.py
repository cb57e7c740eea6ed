"""Runs each call at this replica or at its upstream, and moves it when it is `Interrupted`.

Without an upstream, a replica that is only cut off or catching up serves what it can. One with a fault holds the call
for `HOLD_S`, and then reports the fault.

A call that has written moves with its position (`replica.gateways.etcd.positions`) and its login, and a stream with its
relay. Such a call waits up to `REQUEST_TIMEOUT_S` for a member that can resume it, which may be this replica again.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, contextmanager
from typing import Any, Final

from replica.client.errors import Importing, SynodError, Unavailable
from replica.consensus.interface import ReplicaId
from replica.gateways.errors import Interrupted
from replica.gateways.etcd import errors
from replica.gateways.etcd.admission import REOPEN_INTERVAL_S, REQUIRE_LEADER, AdmissionController, token_of
from replica.gateways.etcd.positions import Committed, InterruptedAt, Queued
from replica.gateways.etcd.services import Caller, CallState, Method
from replica.gateways.store import REQUEST_TIMEOUT_S, Store
from replica.node.availability import Condition
from replica.node.clients.access import Credentials
from replica.node.clients.access_control import OWN_MACHINE_ONLY, WOULD_LOCK_OUT
from replica.rpc import RpcError, Status
from replica.transport import Transport

from .client import ForwardingClient
from .upstreams import Upstreams

HOLD_S: Final = 2.0
"""Below etcdctl's timeout, so that its user sees the reason."""

RETRY_PAUSE_S: Final = 0.05
"""The delay of `errors.RETRY_ELSEWHERE`, so that a client without another endpoint does not spin."""

HERE: Final = 0


class Router:
    """Implements `replica.gateways.etcd.services.Admission` for a replica's own clients."""

    def __init__(self, store: Store, admission: AdmissionController, peers: Transport) -> None:
        self._store = store
        self._availability = store.engine.availability
        self._admission = admission
        self._peers = peers
        self._upstreams = Upstreams(store, peers)
        self._client = ForwardingClient(store, peers, self._upstreams)
        self._clock = asyncio.get_running_loop().time
        self.admit = admission.admit
        self.record_failure = admission.log.record_failure
        self.forwarded_calls = 0
        """The unary calls that run at another member, and the calls that wait for one."""
        self._availability.on_set = self._on_condition
        self._upstreams.on_change = self._on_upstream
        store.interruptions.has_upstream = lambda: bool(self._upstreams.current)

    def _on_condition(self) -> None:
        if self._availability.watch_problem and Condition.STOPPING not in self._availability:
            self._upstreams.start()
            self._store.interrupt()
            self._admission.interrupt_streams()

    def _on_upstream(self) -> None:
        self._store.interrupt()
        self._client.recall()

    @property
    def _has_no_leader(self) -> bool:
        """Whether this replica has long been without a leader, and is not just too sick to follow a cluster's."""
        availability, upstreams = self._availability, self._upstreams
        if Condition.ISOLATED not in availability or availability.in_contact or upstreams.current:
            return False
        return not (upstreams.served_lately or (availability.fault and upstreams.refused))

    def to_rpc_error(self, error: SynodError) -> RpcError:
        """Convert the error of a unary call."""
        no_leader = isinstance(error, Unavailable) and not isinstance(error, Importing) and self._has_no_leader
        return errors.NO_LEADER.error() if no_leader else errors.to_rpc_error(error)

    async def _place(self, method: Method, caller: Caller) -> ReplicaId:
        """Return the member at which a call runs, or `HERE`. Raises `Unavailable` or `RpcError` if there is none."""
        availability, upstreams, deadline = self._availability, self._upstreams, self._clock() + HOLD_S
        if availability.watch_problem:
            upstreams.start()
        while self._store.forwarding and not method.local:
            if upstreams.current:
                return upstreams.current
            # Until a replica is in contact again, it cannot authorize a call, so it is no better than a sick one.
            is_sick = availability.fault or (upstreams.served_lately and self._store.engine.access.cut_off)
            # A stream awaits the search, because "no leader" ends it for good. So does a call whose upstream just left.
            if not is_sick and (upstreams.searched or not (method.streams or upstreams.served_lately)):
                break
            if upstreams.searched:
                if method.diagnostic or (self._has_no_leader and REQUIRE_LEADER in caller.metadata):
                    break
                # A login is left to fail, because the Go client of 3.4 then repeats it on new connections.
                if self._peers.peers() and errors.is_go_client(caller.metadata) and not (method.streams or method.open):
                    await asyncio.sleep(RETRY_PAUSE_S)
                    raise errors.RETRY_ELSEWHERE.error()
                if upstreams.refused or self._clock() >= deadline:
                    raise Unavailable(availability.watch_problem)
            with self._count_forwarded():
                await upstreams.wait_for_check()
        if self._store.forwarding and self._has_no_leader and REQUIRE_LEADER in caller.metadata:
            raise errors.NO_LEADER.error()
        return HERE

    def _exposes_secret(self, request: Any, caller: Caller) -> bool:
        """Return True if forwarding would send a password or token in plain text that its client has sent over TLS."""
        security = self._store.engine.config.security
        if security.peer.certificate or not security.client.certificate:
            return False
        return bool(getattr(request, "password", "") or token_of(caller))

    async def _keep_secret(self, method: Method, caller: Caller) -> ReplicaId:
        """Return `HERE` for a call that must not be forwarded. If it cannot run here, send its client elsewhere."""
        if not (problem := self._availability.watch_problem):
            return HERE
        reason = f"{problem}; without peer TLS it forwards no password or token, so call another member"
        raise await self._send_elsewhere(method, caller, reason)

    async def _send_elsewhere(self, method: Method, caller: Caller, reason: str) -> RpcError | Unavailable:
        """Return the error that makes a client try its next endpoint."""
        self._admission.log.record_refusal(method, caller, None, reason)
        if errors.is_go_client(caller.metadata) and not method.streams:
            await asyncio.sleep(RETRY_PAUSE_S)
            return errors.RETRY_ELSEWHERE.error()  # after any other error, its login fails for good
        return Unavailable(reason)

    async def _check_machine(self, method: Method, caller: Caller) -> None:
        """Refuse a client of another machine while authentication is off."""
        if not self._admission.refuses_machine(caller):
            return
        access = self._store.engine.access
        # Authentication may be enabled already, unknown to this replica.
        if problem := access.undecidable or self._availability.watch_problem:
            raise await self._send_elsewhere(method, caller, f"{problem}; as far as it knows, {OWN_MACHINE_ONLY}")
        await access.catch_up()
        if access.own_machine_only:
            raise self._deny(method, caller, OWN_MACHINE_ONLY)

    def _deny(self, method: Method, caller: Caller, reason: str) -> RpcError:
        client = Credentials("", "", caller.peer).describe()
        self._store.engine.access.audit_log.record_denial(client, method.name, reason)
        return RpcError(Status.PERMISSION_DENIED, f"synod: {reason}")

    async def _choose(self, method: Method, request: Any, caller: Caller, *, resumes: bool) -> ReplicaId:
        """Return the member for a call's next attempt, or `HERE`."""
        await self._check_machine(method, caller)
        if method.name == "AuthDisable" and self._store.engine.access.is_remote(caller.peer, caller.local):
            raise self._deny(method, caller, WOULD_LOCK_OUT)
        peer = await (self._place_resumed(caller) if resumes else self._place(method, caller))
        if peer != HERE and self._store.engine.features.level < method.level:
            raise RpcError(Status.UNIMPLEMENTED, f"synod: {method.name} is not forwarded at this feature level")
        if peer != HERE and self._exposes_secret(request, caller):
            return await self._keep_secret(method, caller)
        return peer

    async def _place_resumed(self, caller: Caller) -> ReplicaId:
        """Like `_place`, for a call that continues from a position."""
        upstreams, deadline = self._upstreams, self._clock() + REQUEST_TIMEOUT_S
        if self._availability.watch_problem:
            upstreams.start()
        while self._store.forwarding:
            if upstreams.current:
                return upstreams.current
            if upstreams.searched and self._has_no_leader and REQUIRE_LEADER in caller.metadata:
                raise errors.NO_LEADER.error()
            if self._clock() >= deadline:
                raise Unavailable(self._availability.watch_problem or "the replica is catching up")
            with self._count_forwarded():
                await upstreams.wait_for_check()
        return HERE

    def _is_stranded(self, method: Method, *, was_last_resort: bool) -> bool:
        """Return True if an interrupted call has nowhere to go: it ran here for want of an upstream, and has none."""
        return was_last_resort and (method.local or not self._upstreams.current)

    async def run_unary(
        self, method: Method, request: Any, caller: Caller, interruption: InterruptedAt | None = None
    ) -> Any:
        """Return a call's response. Raises `RpcError`."""
        began, state = self._clock(), CallState()
        if interruption is not None:
            self._admission.record_position(state, interruption)
        self._store.engine.listeners.enter_call(caller.local)
        try:
            return await self._move_unary(method, request, caller, state)
        except asyncio.CancelledError:
            self._abandon(method, request, state)
            raise
        except (RpcError, SynodError) as error:
            self._abandon(method, request, state)
            if isinstance(state.position, Committed) and state.position.changed:
                raise errors.after_write(error) from None
            if isinstance(error, RpcError):
                raise
            if method.open:  # the Go client logs in whenever it reopens a stream
                raise await self._to_stream_error(error, caller, began) from None
            if isinstance(error, Unavailable) and self._availability.fault:
                await asyncio.sleep(began + RETRY_PAUSE_S - self._clock())
                raise errors.to_rpc_error(error) from None  # the fault says more than "no leader"
            raise self.to_rpc_error(error) from None

    def _abandon(self, method: Method, request: Any, state: CallState) -> None:
        """Undo the write of a call that has failed after it moved: here, unless only its upstream has a leader."""
        peer, position, availability = self._upstreams.current, state.position, self._availability
        if not isinstance(position, Queued):
            return

        async def ask_upstream() -> None:
            if not await self._client.abandon(peer, method, request, position):
                method.abandon(request, state)

        is_only_cut_off = Condition.ISOLATED in availability and not availability.fault
        # A stop would cancel the task, whereas it waits for the gateway's own releases.
        if peer and is_only_cut_off and Condition.STOPPING not in availability:
            self._store.engine.spawn(ask_upstream())
        else:
            method.abandon(request, state)

    async def _move_unary(self, method: Method, request: Any, caller: Caller, state: CallState) -> Any:
        while True:
            peer = await self._choose(method, request, caller, resumes=state.position is not None)
            is_last_resort = peer == HERE and bool(self._availability.watch_problem)
            try:
                if peer == HERE:
                    return await self._admission.run_unary(method, request, caller, state)
                return await self._forward(peer, method, request, caller, state)
            except Interrupted:
                if state.position is None and self._is_stranded(method, was_last_resort=is_last_resort):
                    raise

    @contextmanager
    def _count_forwarded(self) -> Iterator[None]:
        self.forwarded_calls += 1
        try:
            yield
        finally:
            self.forwarded_calls -= 1

    async def _forward(self, peer: ReplicaId, method: Method, request: Any, caller: Caller, state: CallState) -> Any:
        with self._count_forwarded():
            response = await self._client.call(peer, method, request, caller, state)
        if method.localize is None:
            return response
        try:
            return method.localize(request, response.decoded())
        finally:
            response.release()

    async def run_stream(self, method: Method, request: Any, caller: Caller) -> AsyncIterator[Any]:
        """Yield a stream's responses. Raises `RpcError`."""
        began, state, responded = self._clock(), CallState(), False
        relay = None if method.relay is None else method.relay(request)
        try:
            while True:
                peer = await self._choose(method, request, caller, resumes=False)
                is_last_resort = peer == HERE and bool(self._availability.watch_problem)
                attempt = request if relay is None else relay.begin(forwarded=peer != HERE)
                try:
                    async with aclosing(self._open(peer, method, attempt, caller, state)) as responses:
                        async for response in responses:
                            if self._admission.refuses_machine(caller):  # authentication was disabled meanwhile
                                raise self._deny(method, caller, OWN_MACHINE_ONLY)
                            responded = True
                            for message in (response,) if relay is None else relay.translate(response):
                                yield message
                except Interrupted as interruption:
                    if self._is_stranded(method, was_last_resort=is_last_resort) or (relay is None and responded):
                        raise
                    if relay is not None:
                        relay.interrupted(interruption)
                    state.login.resumed = responded
                else:
                    return
        except (RpcError, SynodError) as error:
            raise await self._to_stream_error(error, caller, began) from None

    def _open(
        self, peer: ReplicaId, method: Method, request: Any, caller: Caller, state: CallState
    ) -> AsyncGenerator[Any]:
        if peer == HERE:
            return self._admission.run_stream(method, request, caller, state.login)
        return self._client.stream(peer, method, request, caller, state)

    async def _to_stream_error(self, error: RpcError | SynodError, caller: Caller, began: float) -> RpcError:
        """Convert an error. Delay one after which the client tries again until `REOPEN_INTERVAL_S` after ``began``.

        The Go client closes a watch for good after "no leader". So only a caller that asked for a leader receives that.
        """
        if isinstance(error, SynodError):
            error = self.to_rpc_error(error) if REQUIRE_LEADER in caller.metadata else errors.to_rpc_error(error)
        if error.status is Status.UNAVAILABLE and error.details() != errors.NO_LEADER.text:
            await asyncio.sleep(began + REOPEN_INTERVAL_S - self._clock())
        return error
