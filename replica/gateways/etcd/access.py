"""Who may do what, by the replica's tokens: what etcd calls a user is a token here, and its password the token itself.

A client that logs in with a name and a password is told to show the password with every call, so nothing has to be kept
of it, and any replica knows it. Users and roles are not made over this interface: they stand in the file of tokens
(`replica.node.clients.access`), which rules the store's own clients as well.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NoReturn

from replica.kv import operations as kv
from replica.node.clients.access import AccessDenied, Grant, Role, Tokens
from replica.wire.etcd import auth_pb2
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .administration import refuse_auth_change
from .headers import Headers
from .services import Method

__all__ = ["AuthService", "check_permissions", "require_role"]

SERVICE: Final = "etcdserverpb.Auth"

TOKEN_FIELDS: Final = frozenset({"token", "authorization"})
"""Where clients show their tokens: those of gRPC in the first, those over HTTP in the second."""


def require_role(grant: Grant | None, role: Role, what: str) -> None:
    """Raises `RpcError` when the caller's role does not reach so far."""
    if grant is not None:
        try:
            grant.allow(role, what)
        except AccessDenied:
            raise errors.PERMISSION_DENIED.error() from None


def check_permissions(grant: Grant | None, operations: Iterable[Any]) -> None:
    """Raises `RpcError` when the caller may not do all of these."""
    if grant is not None:
        try:
            grant.check(operations)
        except AccessDenied:
            raise errors.PERMISSION_DENIED.error() from None


def check_interval(grant: Grant | None, first: bytes, last: bytes) -> None:
    """Raises `RpcError` when the caller may not see these keys."""
    check_permissions(grant, [kv.Range(first, last)])


class AuthService:
    """The service `Auth`, and the judgement of every call."""

    def __init__(self, tokens: Tokens | None, headers: Headers, tokens_file: str = "") -> None:
        self._tokens_file = tokens_file
        self._tokens = tokens
        self._headers = headers

    def admit(self, metadata: Iterable[tuple[str, Any]]) -> Grant | None:
        """What the caller may do; None: everything. Raises `RpcError`."""
        if self._tokens is None:
            return None
        shown = [("authorization", value) for name, value in metadata if name.lower() in TOKEN_FIELDS]
        if not shown:
            # Told that its token is invalid, a client without a name would try a hundred times to get another.
            raise errors.USER_EMPTY.error()
        try:
            return self._tokens.grant_of(shown)
        except AccessDenied:
            raise errors.INVALID_TOKEN.error() from None

    def check(self, grant: Grant) -> None:
        """Does what was granted hold still? Raises `RpcError`."""
        if self._tokens is not None:
            try:
                self._tokens.check(grant)
            except AccessDenied:
                raise errors.INVALID_TOKEN.error() from None

    async def authenticate(self, request: pb.AuthenticateRequest, _grant: Grant | None) -> pb.AuthenticateResponse:
        """Log in."""
        if self._tokens is None:
            raise errors.AUTH_NOT_ENABLED.error()
        try:
            grant = self._tokens.grant_of([("authorization", request.password)])
        except AccessDenied:
            raise errors.AUTH_FAILED.error() from None
        if grant.name != request.name:
            raise errors.AUTH_FAILED.error()
        return pb.AuthenticateResponse(header=self._headers.now(), token=request.password)

    async def status(self, _request: pb.AuthStatusRequest, _grant: Grant | None) -> pb.AuthStatusResponse:
        """Are tokens asked for?"""
        return pb.AuthStatusResponse(header=self._headers.now(), enabled=self._tokens is not None)

    async def users(self, _request: pb.AuthUserListRequest, grant: Grant | None) -> pb.AuthUserListResponse:
        """The names of the tokens."""
        require_role(grant, Role.ADMIN, "listing users")
        return pb.AuthUserListResponse(header=self._headers.now(), users=sorted(self._grants()))

    async def user(self, request: pb.AuthUserGetRequest, grant: Grant | None) -> pb.AuthUserGetResponse:
        """The role of a token."""
        if grant is not None and grant.name != request.name:
            require_role(grant, Role.ADMIN, "looking at others")
        found = self._grants().get(request.name)
        if found is None:
            raise errors.USER_NOT_FOUND.error()
        return pb.AuthUserGetResponse(header=self._headers.now(), roles=[found.role.name.lower()])

    async def roles(self, _request: pb.AuthRoleListRequest, grant: Grant | None) -> pb.AuthRoleListResponse:
        """There are as many as there are."""
        require_role(grant, Role.ADMIN, "listing roles")
        roles = [] if self._tokens is None else [role.name.lower() for role in Role]
        return pb.AuthRoleListResponse(header=self._headers.now(), roles=roles)

    async def role(self, request: pb.AuthRoleGetRequest, _grant: Grant | None) -> pb.AuthRoleGetResponse:
        """What a role may do, where a token has no prefixes."""
        if self._tokens is None or request.role not in {role.name.lower() for role in Role}:
            raise errors.ROLE_NOT_FOUND.error()
        kinds = auth_pb2.Permission
        kind = kinds.READ if request.role == Role.READ.name.lower() else kinds.READWRITE
        everything = kinds(permType=kind, key=b"\x00", range_end=b"\x00")
        return pb.AuthRoleGetResponse(header=self._headers.now(), perm=[everything])

    async def refuse(self, request: Any, grant: Grant | None) -> NoReturn:
        """Refuse a change of users or roles, and name the command that makes it."""
        require_role(grant, Role.ADMIN, "changing users and roles")
        raise refuse_auth_change(request, self._tokens_file)

    def _grants(self) -> dict[str, Grant]:
        return {} if self._tokens is None else {grant.name: grant for grant in self._tokens.grants}

    def methods(self) -> list[Method]:
        """The service."""
        refuse = self.refuse
        return [
            Method(service=SERVICE, name=name, request=request, answer=answer, json=f"/auth/{path}", open=is_open)
            for name, request, answer, path, is_open in (
                ("Authenticate", pb.AuthenticateRequest, self.authenticate, "authenticate", True),
                ("AuthStatus", pb.AuthStatusRequest, self.status, "status", True),
                ("AuthEnable", pb.AuthEnableRequest, refuse, "enable", False),
                ("AuthDisable", pb.AuthDisableRequest, refuse, "disable", False),
                ("UserAdd", pb.AuthUserAddRequest, refuse, "user/add", False),
                ("UserGet", pb.AuthUserGetRequest, self.user, "user/get", False),
                ("UserList", pb.AuthUserListRequest, self.users, "user/list", False),
                ("UserDelete", pb.AuthUserDeleteRequest, refuse, "user/delete", False),
                ("UserChangePassword", pb.AuthUserChangePasswordRequest, refuse, "user/changepw", False),
                ("UserGrantRole", pb.AuthUserGrantRoleRequest, refuse, "user/grant", False),
                ("UserRevokeRole", pb.AuthUserRevokeRoleRequest, refuse, "user/revoke", False),
                ("RoleAdd", pb.AuthRoleAddRequest, refuse, "role/add", False),
                ("RoleGet", pb.AuthRoleGetRequest, self.role, "role/get", False),
                ("RoleList", pb.AuthRoleListRequest, self.roles, "role/list", False),
                ("RoleDelete", pb.AuthRoleDeleteRequest, refuse, "role/delete", False),
                ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest, refuse, "role/grant", False),
                ("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest, refuse, "role/revoke", False),
            )
        ]
