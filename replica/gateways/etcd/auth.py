"""etcd's `Auth` service, on the cluster's replicated users and roles (`replica.kv.auth`).

A token also logs in, with its name as the user and itself as the password. While only a token file protects a replica,
its tokens are listed as users, and their three levels as roles.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from replica.client.errors import InvalidArgument, Unsupported
from replica.gateways.store import Store
from replica.kv import batches
from replica.kv import operations as kv
from replica.kv.auth.records import TO_END, Access, Permission, Role, User
from replica.kv.auth.state import AuthState
from replica.node.clients.access import AccessDenied, Grant, LoginShed, TooManyAttempts
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .admission import REOPEN_INTERVAL_S
from .headers import Headers
from .permissions import from_etcd_permission, to_etcd_permission
from .services import Caller, Method

SERVICE: Final = "etcdserverpb.Auth"

_LEVELS: Final[dict[str, Access]] = {"read": "read", "write": "readwrite", "admin": "readwrite"}
_TOKEN_ROLES: Final = {name: Role(name, (Permission(access, b"\x00", TO_END),)) for name, access in _LEVELS.items()}


class AuthService:
    """The `Auth` service."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._access = store.engine.access
        self._authorizer = store.authorizer
        self._headers = headers

    async def authenticate(self, request: pb.AuthenticateRequest, caller: Caller) -> pb.AuthenticateResponse:
        """Verify a name and password, and return a token that every replica accepts."""
        await self._access.try_catch_up()
        if not self._access.required:
            raise errors.AUTH_NOT_ENABLED.error()
        ttl_s = self._store.engine.config.etcd.login_ttl_s
        try:
            token = await self._access.login(request.name, request.password, caller.peer, ttl_s)
        except TooManyAttempts as denied:
            raise errors.too_many_attempts(denied) from None
        except LoginShed:
            if not errors.is_go_client(caller.metadata):
                raise
            await asyncio.sleep(REOPEN_INTERVAL_S)
            raise errors.RETRY_ELSEWHERE.error() from None  # its release 3.4 repeats a login after no other error
        except AccessDenied:
            raise errors.AUTH_FAILED.error() from None
        return pb.AuthenticateResponse(header=self._headers.now(), token=token)

    async def status(self, _request: pb.AuthStatusRequest, _caller: Caller) -> pb.AuthStatusResponse:
        """Report whether clients must authenticate."""
        await self._access.try_catch_up()
        return pb.AuthStatusResponse(
            header=self._headers.now(), enabled=self._access.required, authRevision=self._state.revision
        )

    # ------------------------------------------------------------------------------------------------------------ reads

    async def list_users(self, _request: pb.AuthUserListRequest, grant: Grant | None) -> pb.AuthUserListResponse:
        """List the users' names."""
        await self._store.read_barrier()
        self._authorizer.check_admin(grant, "UserList")
        return pb.AuthUserListResponse(header=self._headers.now(), users=sorted(self._users()))

    async def get_user(self, request: pb.AuthUserGetRequest, grant: Grant | None) -> pb.AuthUserGetResponse:
        """Return a user's roles, to that user or an administrator."""
        caller = await self._current_user(grant)
        if caller is None or caller.name != request.name:
            self._authorizer.check_admin(grant, "UserGet")
        if (user := self._users().get(request.name)) is None:
            raise errors.USER_NOT_FOUND.error()
        return pb.AuthUserGetResponse(header=self._headers.now(), roles=user.roles)

    async def list_roles(self, _request: pb.AuthRoleListRequest, grant: Grant | None) -> pb.AuthRoleListResponse:
        """List the roles' names."""
        await self._store.read_barrier()
        self._authorizer.check_admin(grant, "RoleList")
        return pb.AuthRoleListResponse(header=self._headers.now(), roles=sorted(self._roles()))

    async def get_role(self, request: pb.AuthRoleGetRequest, grant: Grant | None) -> pb.AuthRoleGetResponse:
        """Return a role's permissions, to a user that has it or an administrator."""
        caller, role = await self._current_user(grant), self._roles().get(request.role)
        is_held = caller is not None and caller.name in self._state.users and request.role in caller.roles
        if not (is_held or role in _TOKEN_ROLES.values()):
            self._authorizer.check_admin(grant, "RoleGet")
        if role is None:
            raise errors.ROLE_NOT_FOUND.error()
        return pb.AuthRoleGetResponse(header=self._headers.now(), perm=map(to_etcd_permission, role.permissions))

    async def _current_user(self, grant: Grant | None) -> User | None:
        """Wait for a read barrier, and return the caller's user. A token is not the user whose name it shares."""
        await self._store.read_barrier()
        current = self._authorizer.refresh(grant)
        if current is None or (not current.user and current.name in self._state.users):
            return None
        return self._users().get(current.user or current.name)

    @property
    def _state(self) -> AuthState:
        assert self._access.state is not None  # admission requires a total order
        return self._access.state

    def _users(self) -> Mapping[str, User]:
        if self._state.enabled or (tokens := self._access.tokens) is None:
            return self._state.users
        valid = (entry for entry in tokens.grants if entry.digest not in self._state.revoked)
        users = {entry.name: User(entry.name, roles=(entry.role.name.lower(),)) for entry in valid}
        return {**users, **self._state.users}

    def _roles(self) -> Mapping[str, Role]:
        if self._state.enabled or self._access.tokens is None:
            return self._state.roles
        return {**_TOKEN_ROLES, **self._state.roles}

    # ---------------------------------------------------------------------------------------------------------- changes

    async def change(self, request: Any, grant: Grant | None) -> pb.AuthEnableResponse:
        """Apply any change of users, roles or the auth status. All their responses have the same encoding."""
        await self._store.read_barrier()
        self._authorizer.check_admin(grant, type(request).__name__.removesuffix("Request"))  # before a slow hash
        operation = await self._to_operation(request)
        try:
            batches.check_operation(operation)
        except batches.MalformedOperation as error:
            raise InvalidArgument(f"nothing was changed: {error}") from None
        status: kv.AuthStatus = await self._store.write(operation, self._authorizer.refresh(grant))
        await self._store.try_read_barrier()  # so that this replica's streams and serializable reads obey it at once
        return pb.AuthEnableResponse(header=self._headers.at(status.revision))

    async def _to_operation(self, request: Any) -> kv.AuthOperation:
        match request:
            case pb.AuthEnableRequest():
                return kv.EnableAuth()
            case pb.AuthDisableRequest() if self._access.required and not self._state.enabled:
                raise Unsupported("nothing was changed; restart each replica without the setting security.tokens")
            case pb.AuthDisableRequest():
                return kv.DisableAuth()
            case pb.AuthUserAddRequest(name=""):
                raise errors.USER_EMPTY.error()
            case pb.AuthUserAddRequest():
                return kv.AddUser(request.name, "" if request.options.no_password else await self._hash(request))
            case pb.AuthUserChangePasswordRequest():
                return kv.SetPassword(request.name, await self._hash(request))
            case pb.AuthUserDeleteRequest():
                return kv.DeleteUser(request.name)
            case pb.AuthUserGrantRoleRequest():
                return kv.GrantRole(request.user, request.role)
            case pb.AuthUserRevokeRoleRequest():
                return kv.RevokeRole(request.name, request.role)
            case _:
                return _to_role_operation(request)

    async def _hash(self, request: pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest) -> str:
        """Return the hash of a request's password. An empty password means none."""
        if request.hashedPassword and not request.password:
            raise Unsupported("nothing was changed; bcrypt hashes cannot be used, so send the password itself")
        return await self._access.hash_password(request.password) if request.password else ""

    def methods(self) -> list[Method]:
        """Return the service's methods."""
        reads: list[tuple[str, Any, Any, str]] = [
            ("UserGet", pb.AuthUserGetRequest, self.get_user, "user/get"),
            ("UserList", pb.AuthUserListRequest, self.list_users, "user/list"),
            ("RoleGet", pb.AuthRoleGetRequest, self.get_role, "role/get"),
            ("RoleList", pb.AuthRoleListRequest, self.list_roles, "role/list"),
        ]
        changes: list[tuple[str, Any, str]] = [
            ("AuthEnable", pb.AuthEnableRequest, "enable"),
            ("AuthDisable", pb.AuthDisableRequest, "disable"),
            ("UserAdd", pb.AuthUserAddRequest, "user/add"),
            ("UserDelete", pb.AuthUserDeleteRequest, "user/delete"),
            ("UserChangePassword", pb.AuthUserChangePasswordRequest, "user/changepw"),
            ("UserGrantRole", pb.AuthUserGrantRoleRequest, "user/grant"),
            ("UserRevokeRole", pb.AuthUserRevokeRoleRequest, "user/revoke"),
            ("RoleAdd", pb.AuthRoleAddRequest, "role/add"),
            ("RoleDelete", pb.AuthRoleDeleteRequest, "role/delete"),
            ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest, "role/grant"),
            ("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest, "role/revoke"),
        ]
        return [
            Method(SERVICE, "Authenticate", pb.AuthenticateRequest, self.authenticate, "/auth/authenticate", open=True),
            Method(SERVICE, "AuthStatus", pb.AuthStatusRequest, self.status, "/auth/status", open=True),
            *(Method(SERVICE, name, request, handler, f"/auth/{path}") for name, request, handler, path in reads),
            *(Method(SERVICE, name, request, self.change, f"/auth/{path}") for name, request, path in changes),
        ]


def _to_role_operation(request: Any) -> kv.AuthOperation:
    match request:
        case pb.AuthRoleAddRequest(name=""):
            raise errors.ROLE_EMPTY.error()
        case pb.AuthRoleAddRequest():
            return kv.AddRole(request.name)
        case pb.AuthRoleDeleteRequest():
            return kv.DeleteRole(request.role)
        case pb.AuthRoleRevokePermissionRequest():
            return kv.RevokePermission(request.role, request.key, request.range_end)
    if not request.HasField("perm"):
        raise errors.PERMISSION_NOT_GIVEN.error()
    if (permission := from_etcd_permission(request.perm)) is None:
        raise errors.INVALID_AUTH_MANAGEMENT.error()
    return kv.GrantPermission(request.name, permission)
