"""etcd's `NOSPACE` alarm: listing, raising and disarming it.

A replica detects low disk space itself, and resumes when space is free. An operator can also raise the alarm manually,
which rejects puts and lease grants until it is disarmed. Manual alarms are stored in one system key. Clients cannot
write system keys, so the request is forwarded to the gateway on the leader's peer listener.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from time import monotonic
from typing import Any, Final

import msgspec

from replica.client.errors import Unavailable
from replica.consensus.interface import Reject
from replica.gateways.store import REQUEST_TIMEOUT_S, Peers, Store
from replica.kv import operations as kv
from replica.kv.batches import decode_results, encode_operations
from replica.node.availability import Condition
from replica.node.clients.access import Grant
from replica.rpc import Call, RpcError, Server, Status
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .headers import Headers
from .maintenance import SERVICE
from .services import Method, add_peer_method

CACHE_S: Final = 0.1
"""How long the alarm state is cached, and so how late a change made at another replica may be noticed."""


class Alarms:
    """The cluster's alarms, as seen by one replica."""

    def __init__(self, store: Store, headers: Headers, peers: Peers) -> None:
        self._store = store
        self._headers = headers
        self._peers = peers
        self._raised = False
        self._cached_until = 0.0

    def check_space(self) -> None:
        """Raise `RpcError` while a manual alarm is active."""
        if monotonic() >= self._cached_until:
            self._read()
        if self._raised:
            raise errors.WriteRefused(errors.NO_SPACE, "the alarm NOSPACE is raised")

    def raised(self) -> bool:
        """Return True if a manual alarm is active for any member, or this replica is low on disk space."""
        return bool(self._read()[0] or self._store.engine.availability.nearly_full())

    def _read(self) -> tuple[set[int], int]:
        """Return the members with an alarm and the revision of the alarm key, and refresh the cache."""
        item = self._store.history.latest(kv.NO_SPACE_ALARM_KEY)
        members = set() if item is None else msgspec.msgpack.decode(item.value, type=set[int])
        self._raised, self._cached_until = bool(members), monotonic() + CACHE_S
        return members, 0 if item is None else item.mod_revision

    async def alarm(self, request: pb.AlarmRequest, grant: Grant | None) -> pb.AlarmResponse:
        """List alarms, or raise or disarm one."""
        engine = self._store.engine
        await self._store.authorize_read(grant)
        if request.action != request.GET:
            self._store.authorizer.check_admin(grant, "changing alarms")
        if request.action == request.ACTIVATE:
            if request.alarm != pb.NOSPACE:
                raise RpcError(Status.UNIMPLEMENTED, "synod: only NOSPACE can be raised manually; nothing was changed")
            if request.memberID and self._store.configuration.member(request.memberID) is None:
                raise errors.MEMBER_NOT_FOUND.error()
        if request.action == request.GET and request.alarm in {pb.NONE, pb.NOSPACE}:
            return self._response(
                self._read()[0] | ({engine.config.replica} if engine.availability.nearly_full() else set())
            )
        if request.action not in {request.ACTIVATE, request.DEACTIVATE} or request.alarm != pb.NOSPACE:
            return self._response(set())
        changed = await (
            self._change(request, None) if engine.driver.status().accepting else self._forward_to_leader(request)
        )
        await self._store.try_read_barrier()
        self._read()
        return self._response({each.memberID for each in changed.alarms})

    async def _forward_to_leader(self, request: pb.AlarmRequest) -> pb.AlarmResponse:
        leader, _ = self._store.engine.leader()
        if not self._peers.reaches(leader):
            raise Unavailable("the leader cannot be reached; no alarm was changed")
        async with self._peers.channel(leader, message_bytes_max=1 << 16) as channel:
            answer = await channel.unary(
                f"/{SERVICE}/Alarm",
                request.SerializeToString(),
                metadata=self._peers.introduction(),
                timeout_s=REQUEST_TIMEOUT_S,
            )
        return pb.AlarmResponse.FromString(answer)

    async def _change(self, request: pb.AlarmRequest, _grant: Grant | None) -> pb.AlarmResponse:
        """Raise or disarm an alarm. This replica must be accepting proposals."""
        requested, raising = {request.memberID}, request.action == request.ACTIVATE
        await self._store.read_barrier()
        while True:
            members, revision = self._read()
            wanted = members | requested if raising else members - requested
            if wanted == members or await self._write(wanted, revision):
                return self._response(requested if raising else requested & members)

    async def _write(self, members: set[int], revision: int) -> bool:
        """Write the alarm key. Return False if it has changed since ``revision``."""
        put = kv.Put(kv.NO_SPACE_ALARM_KEY, msgspec.msgpack.encode(sorted(members)), if_revision=revision)
        done: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._store.engine.propose_detached(encode_operations([put]), 1, done.set_result, system=True)
        await asyncio.wait([done], timeout=REQUEST_TIMEOUT_S)
        if not done.done() or isinstance(done.result(), Reject):
            raise errors.TIMED_OUT.error()
        return isinstance(decode_results(done.result(), 1)[0], kv.Written)

    def _response(self, members: set[int]) -> pb.AlarmResponse:
        alarms = [pb.AlarmMember(memberID=each, alarm=pb.NOSPACE) for each in sorted(members)]
        return pb.AlarmResponse(header=self._headers.now(), alarms=alarms)

    def _add_own(self, request: pb.AlarmRequest, response: pb.AlarmResponse) -> pb.AlarmResponse:
        """Add this replica's alarm to another member's list."""
        availability = self._store.engine.availability
        kind = pb.CORRUPT if Condition.DAMAGED in availability else pb.NOSPACE
        own = pb.AlarmMember(memberID=self._store.engine.config.replica, alarm=kind)
        is_listed = request.action == request.GET and request.alarm in {pb.NONE, kind}
        if is_listed and (kind == pb.CORRUPT or Condition.LOW_DISK in availability) and own not in response.alarms:
            response.alarms.append(own)
        return response

    def methods(self) -> list[Method]:
        """Return the methods served to clients."""
        alarm = partial(Method, localize=self._add_own, is_administrative=lambda request: request.action != request.GET)
        return [alarm(SERVICE, "Alarm", pb.AlarmRequest, self.alarm, "/maintenance/alarm")]

    def serve_peers(self, server: Server, authorize: Callable[[Call], None]) -> None:
        """Serve alarm requests forwarded by peers. ``authorize`` raises `RpcError` for any other caller."""
        add_peer_method(server, Method(SERVICE, "Alarm", pb.AlarmRequest, self._change), authorize)
