"""etcd's `Cluster` service: lists members. Membership changes are rejected in favour of `synod member`."""

from __future__ import annotations

from functools import partial
from typing import Any, Final, NoReturn

from replica.consensus.interface import Member
from replica.gateways.store import Store
from replica.node.clients.access import Grant
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .administration import member_change_error
from .headers import Headers
from .services import Caller, Method, always

SERVICE: Final = "etcdserverpb.Cluster"


class ClusterService:
    """The `Cluster` service. Member ids are replica ids."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._headers = headers

    async def list_members(self, request: pb.MemberListRequest, _caller: Caller) -> pb.MemberListResponse:
        """List the members of the current configuration. Clients such as Patroni do so before they log in."""
        if request.linearizable:
            await self._store.read_barrier()
        members = [self._to_etcd_member(member) for member in self._store.configuration.members]
        return pb.MemberListResponse(header=self._headers.now(), members=members)

    def _readdress(self, _request: pb.MemberListRequest, response: pb.MemberListResponse) -> pb.MemberListResponse:
        """Replace the main addresses in another member's list by those of the caller's listener."""
        for member in response.members:
            for index, url in enumerate(member.clientURLs):
                scheme, _, main = url.partition("://")
                member.clientURLs[index] = f"{scheme}://{self._store.engine.listeners.for_caller(member.ID, main)}"
        return response

    def _client_address(self, member: Member) -> str:
        engine = self._store.engine
        return engine.listeners.for_caller(member.replica, engine.address_of(member)[1])

    def _to_etcd_member(self, member: Member) -> pb.Member:
        engine = self._store.engine
        peer, client = engine.address_of(member)[0], self._client_address(member)
        security = engine.config.security
        return pb.Member(
            ID=member.replica,
            name=f"replica-{member.replica}",
            peerURLs=[_url(peer, secured=bool(security.peer.certificate))],
            clientURLs=[_url(client, secured=bool(security.client.certificate))] if client else [],
        )

    async def reject_change(self, request: Any, grant: Grant | None) -> NoReturn:
        """Reject a membership change, and name the `synod` command that makes it."""
        await self._store.authorizer.require_admin(grant, "changing members")
        configuration = self._store.configuration
        if not isinstance(request, pb.MemberAddRequest) and configuration.member(request.ID) is None:
            raise errors.MEMBER_NOT_FOUND.error()
        addresses = map(self._client_address, configuration.members)
        raise member_change_error(request, [each for each in addresses if each])

    def methods(self) -> list[Method]:
        """Return the service's methods."""
        change = partial(Method, is_administrative=always)
        return [
            Method(
                SERVICE,
                "MemberList",
                pb.MemberListRequest,
                self.list_members,
                "/cluster/member/list",
                open=True,
                localize=self._readdress,
            ),
            change(SERVICE, "MemberAdd", pb.MemberAddRequest, self.reject_change, "/cluster/member/add"),
            change(SERVICE, "MemberRemove", pb.MemberRemoveRequest, self.reject_change, "/cluster/member/remove"),
            change(SERVICE, "MemberUpdate", pb.MemberUpdateRequest, self.reject_change, "/cluster/member/update"),
            change(SERVICE, "MemberPromote", pb.MemberPromoteRequest, self.reject_change, "/cluster/member/promote"),
        ]


def _url(address: str, *, secured: bool) -> str:
    return f"{'https' if secured else 'http'}://{address}"
