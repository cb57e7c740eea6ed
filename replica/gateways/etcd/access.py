"""etcd's `Auth` service and permission checks, backed by the replica's tokens.

An etcd user is a token's name, and its password is the token itself. `Authenticate` returns the password as the auth
token, so logins need no state and are valid on every replica. Users and roles cannot be changed through this API: they
are defined in the tokens file (`replica.node.clients.access`), which also governs Synod's own clients.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NoReturn

from replica.node.clients.access import AccessDenied, Grant, Role, Tokens
from replica.wire.etcd import auth_pb2
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .administration import auth_change_error
from .headers import Headers
from .services import Method

__all__ = ["AuthService", "check_permissions", "require_role"]

SERVICE: Final = "etcdserverpb.Auth"

TOKEN_FIELDS: Final = frozenset({"token", "authorization"})
"""The metadata keys that hold a token: the first for gRPC, the second for HTTP."""


def require_role(grant: Grant | None, role: Role, action: str) -> None:
    """Raise `RpcError` unless the caller has at least ``role``."""
    if grant is not None:
        try:
            grant.allow(role, action)
        except AccessDenied:
            raise errors.PERMISSION_DENIED.error() from None


def check_permissions(grant: Grant | None, operations: Iterable[Any]) -> None:
    """Raise `RpcError` unless the caller may execute all of the operations."""
    if grant is not None:
        try:
            grant.check(operations)
        except AccessDenied:
            raise errors.PERMISSION_DENIED.error() from None


class AuthService:
    """The `Auth` service. It also authenticates every other call."""

    def __init__(self, tokens: Tokens | None, headers: Headers, tokens_file: str = "") -> None:
        self._tokens_file = tokens_file
        self._tokens = tokens
        self._headers = headers

    def admit(self, metadata: Iterable[tuple[str, Any]]) -> Grant | None:
        """Return the caller's grant, or None if tokens are disabled. Raises `RpcError`."""
        if self._tokens is None:
            return None
        credentials = [("authorization", value) for name, value in metadata if name.lower() in TOKEN_FIELDS]
        if not credentials:
            # On INVALID_TOKEN, a client without a user name would try a hundred times to get a new token.
            raise errors.USER_EMPTY.error()
        try:
            return self._tokens.grant_of(credentials)
        except AccessDenied:
            raise errors.INVALID_TOKEN.error() from None

    def check(self, grant: Grant) -> None:
        """Raise `RpcError` if the grant has expired or was revoked."""
        if self._tokens is not None:
            try:
                self._tokens.check(grant)
            except AccessDenied:
                raise errors.INVALID_TOKEN.error() from None

    async def authenticate(self, request: pb.AuthenticateRequest, _grant: Grant | None) -> pb.AuthenticateResponse:
        """Verify a name and password, and return the password as the auth token."""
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
        """Report whether tokens are required."""
        return pb.AuthStatusResponse(header=self._headers.now(), enabled=self._tokens is not None)

    async def users(self, _request: pb.AuthUserListRequest, grant: Grant | None) -> pb.AuthUserListResponse:
        """List the token names."""
        require_role(grant, Role.ADMIN, "listing users")
        return pb.AuthUserListResponse(header=self._headers.now(), users=sorted(self._grants()))

    async def user(self, request: pb.AuthUserGetRequest, grant: Grant | None) -> pb.AuthUserGetResponse:
        """Return the role of a token."""
        if grant is not None and grant.name != request.name:
            require_role(grant, Role.ADMIN, "reading other users")
        found = self._grants().get(request.name)
        if found is None:
            raise errors.USER_NOT_FOUND.error()
        return pb.AuthUserGetResponse(header=self._headers.now(), roles=[found.role.name.lower()])

    async def roles(self, _request: pb.AuthRoleListRequest, grant: Grant | None) -> pb.AuthRoleListResponse:
        """List the fixed roles."""
        require_role(grant, Role.ADMIN, "listing roles")
        roles = [] if self._tokens is None else [role.name.lower() for role in Role]
        return pb.AuthRoleListResponse(header=self._headers.now(), roles=roles)

    async def role(self, request: pb.AuthRoleGetRequest, _grant: Grant | None) -> pb.AuthRoleGetResponse:
        """Return a role's permissions for a token without prefixes."""
        if self._tokens is None or request.role not in {role.name.lower() for role in Role}:
            raise errors.ROLE_NOT_FOUND.error()
        kinds = auth_pb2.Permission
        kind = kinds.READ if request.role == Role.READ.name.lower() else kinds.READWRITE
        everything = kinds(permType=kind, key=b"\x00", range_end=b"\x00")
        return pb.AuthRoleGetResponse(header=self._headers.now(), perm=[everything])

    async def reject_change(self, request: Any, grant: Grant | None) -> NoReturn:
        """Reject a change of users or roles, and name the `synod` command that makes it."""
        require_role(grant, Role.ADMIN, "changing users and roles")
        raise auth_change_error(request, self._tokens_file)

    def _grants(self) -> dict[str, Grant]:
        return {} if self._tokens is None else {grant.name: grant for grant in self._tokens.grants}

    def methods(self) -> list[Method]:
        """Return the service's methods."""
        reject = self.reject_change
        return [
            Method(SERVICE, name, request, handler, f"/auth/{path}", open=is_open)
            for name, request, handler, path, is_open in (
                ("Authenticate", pb.AuthenticateRequest, self.authenticate, "authenticate", True),
                ("AuthStatus", pb.AuthStatusRequest, self.status, "status", True),
                ("AuthEnable", pb.AuthEnableRequest, reject, "enable", False),
                ("AuthDisable", pb.AuthDisableRequest, reject, "disable", False),
                ("UserAdd", pb.AuthUserAddRequest, reject, "user/add", False),
                ("UserGet", pb.AuthUserGetRequest, self.user, "user/get", False),
                ("UserList", pb.AuthUserListRequest, self.users, "user/list", False),
                ("UserDelete", pb.AuthUserDeleteRequest, reject, "user/delete", False),
                ("UserChangePassword", pb.AuthUserChangePasswordRequest, reject, "user/changepw", False),
                ("UserGrantRole", pb.AuthUserGrantRoleRequest, reject, "user/grant", False),
                ("UserRevokeRole", pb.AuthUserRevokeRoleRequest, reject, "user/revoke", False),
                ("RoleAdd", pb.AuthRoleAddRequest, reject, "role/add", False),
                ("RoleGet", pb.AuthRoleGetRequest, self.role, "role/get", False),
                ("RoleList", pb.AuthRoleListRequest, self.roles, "role/list", False),
                ("RoleDelete", pb.AuthRoleDeleteRequest, reject, "role/delete", False),
                ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest, reject, "role/grant", False),
                ("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest, reject, "role/revoke", False),
            )
        ]
