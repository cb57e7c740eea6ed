"""`AsyncAuth`, the client API of access control."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol, cast

from replica.access.passwords import hash_password, hash_token, new_token
from replica.client.arguments import as_bool, as_seconds
from replica.client.errors import AuthChangeFailed, InvalidArgument, Unsupported, if_supported
from replica.client.options import Consistency, Options
from replica.client.ranges import Text, as_bytes, interval
from replica.kv import operations as kv
from replica.kv.auth.records import (
    ALL_KEYS,
    PROTECTED_PREFIX,
    TO_END,
    Access,
    AuthRecords,
    KeyRanges,
    Permission,
    Token,
    TokenRole,
)
from replica.kv.batches import MalformedOperation, check_operation
from replica.kv.features import LEVEL_5
from replica.wire import typed as wire

__all__ = [
    "ALL_KEYS",
    "AsyncAuth",
    "AuthRecords",
    "KeyRanges",
    "LEVEL_5",
    "PROTECTED_PREFIX",
    "Permission",
    "SignIns",
    "Token",
]

if TYPE_CHECKING:
    from replica.client.transport.admin import AdminCaller


class _Store(Protocol):
    def execute(self, operation: Any, /) -> Awaitable[Any]: ...

    def read(self, operation: Any, /, *, consistency: Consistency) -> Awaitable[Any]: ...

    @property
    def options(self) -> Options: ...

    def _admin(self) -> AdminCaller | None: ...


class AsyncAuth:
    """`AsyncStore.auth`: the cluster's users, roles and tokens.

    Any user may call `whoami`, `account`, `status`, and the methods that log in or out or have ``own`` in their names;
    the others need an administrator. A change holds on every replica when it returns. One that does not apply raises
    `AuthChangeFailed`.

    Under a protocol without a total order, and below feature level 3, all but `whoami` and `file_tokens`
    raise `Unsupported`. The ``own`` methods need feature level 4. Explicit roles,
    `login_oidc`, `logout`, `account`, `describe_details` and `set_strict_leases` need level 5. `block`, `unblock`,
    `remove_roles`, `restore_roles` and `describe_people` need level 6.
    """

    def __init__(self, store: _Store) -> None:
        self._store = store

    async def whoami(self) -> kv.Identity:
        """Return this client's name and current rights."""
        return cast("kv.Identity", await self._read(kv.WhoAmI()))

    async def login(self, *, ttl_s: float = 12 * 3600, roles: Iterable[str] = (), all_roles: bool = False) -> str:
        """Exchange this client's password for a token, which is valid for ``ttl_s`` or until the password changes.

        Of the user's explicit roles it has only ``roles`` or, with ``all_roles``, those that the user has now.
        """
        token = new_token()
        login = kv.AddLogin(hash_token(token), _expiry(ttl_s))
        if as_bool(all_roles, "all_roles"):
            with suppress(Unsupported):  # below feature level 5, no role is explicit
                await self._change(kv.WithRoles(login, None))
                return token
        await self._change(_with_roles(login, roles))
        return token

    async def login_oidc(self, id_token: str, *, nonce: str, ttl_s: float = 12 * 3600, access_token: str = "") -> str:
        """Exchange an OpenID Connect ID token, once, for a login token. This client needs no credential.

        Args:
            access_token: the one that was issued with the ID token. If that lacks the groups, the replica uses it to
                ask the provider's userinfo endpoint.

        Raises:
            Unauthenticated: the ID token is not valid, or lacks this ``nonce``.
            PermissionDenied: the person is blocked, or no group maps to a role that the person may have.
            Unavailable: no replica can reach both the provider and a quorum.
        """
        if not (_is_ascii(id_token) and _is_ascii(nonce) and _is_ascii(access_token)):
            raise InvalidArgument("an ID token, its nonce and its access token are ASCII text")
        if (admin := self._store._admin()) is None:
            raise Unsupported("only a cluster has single sign-on")
        token, seconds = new_token(), as_seconds(ttl_s, "ttl_s")
        request = wire.LoginOidcRequest(
            id_token=id_token, nonce=nonce, digest=hash_token(token), ttl_s=seconds, access_token=access_token
        )
        await admin.call("LoginOidc", request.SerializeToString(), self._store.options.timeout_s)
        return token

    async def logout(self) -> kv.AuthStatus:
        """Revoke the login token that this client uses. Any other credential raises `AuthChangeFailed`."""
        return await self._change(kv.RemoveLogin())

    async def account(self) -> kv.Account:
        """Return this client's user, with its roles and its own tokens."""
        return cast("kv.Account", await _supported(self._store.execute(kv.GetAccount())))

    async def set_own_password(self, password: str) -> kv.AuthStatus:
        """Replace the password with which this client has connected. That ends its connection and its user's logins."""
        return await self._change(kv.SetOwnPassword(await _hash(password)))

    async def create_own_token(
        self,
        name: str,
        *,
        read_only: bool = False,
        prefixes: Iterable[Text] = (),
        ttl_s: float | None = None,
        roles: Iterable[str] = (),
    ) -> str:
        """Create one of up to 32 tokens of this client's user, and return it. It has at most this client's rights.

        It ends with this client's own token, unless the client has a password, a token of `login_oidc`, or is an
        administrator.

        Args:
            prefixes: confine it to the keys with these prefixes; up to 8, of 255 bytes each.
            roles: the explicit roles that it has. This client must have them.
        """
        token, expires_at = new_token(), None if ttl_s is None else _expiry(ttl_s)
        limits = as_bool(read_only, "read_only"), _prefixes(prefixes)
        await self._change(_with_roles(kv.AddOwnToken(_name(name), hash_token(token), expires_at, *limits), roles))
        return token

    async def own_tokens(self) -> tuple[Token, ...]:
        """Return the tokens that this client's user has created. The role of a read-only one is ``read``."""
        return cast("kv.AuthDescribed", await _supported(self._store.execute(kv.ListOwnTokens()))).records.tokens

    async def revoke_own_token(self, name: str) -> kv.AuthStatus:
        """Revoke a token of `create_own_token`, and those that end with it."""
        return await self._change(kv.RevokeOwnToken(_name(name)))

    async def status(self) -> kv.AuthStatus:
        """Return whether authentication is enabled, and the auth revision."""
        return cast("kv.AuthStatus", await self._read(kv.GetAuthStatus()))

    async def describe(self, *, secrets: bool = False) -> AuthRecords:
        """Return all users, roles and named tokens; with ``secrets``, the password hashes too."""
        return cast("kv.AuthDescribed", await self._read(kv.DescribeAuth(secrets))).records

    async def describe_details(self) -> kv.AuthDetails:
        """Return the explicit roles, the tokens that have them, the users of single sign-on, and the lease rules."""
        return cast("kv.AuthDetails", await self._read(kv.DescribeAuthDetails()))

    async def describe_people(self) -> kv.People:
        """Return the users of single sign-on with their addresses and states, and all blocks and removals."""
        return cast("kv.People", await self._read(kv.DescribePeople()))

    async def block(self, person: str) -> kv.AuthStatus:
        """End the tokens, logins and streams of a person of single sign-on for good, and refuse its sign-ins.

        The block covers the person's issuer and subject, and every user with its verified address. It lasts until
        `unblock`, even if the users are deleted.

        Args:
            person: a user's name, such as ``sso:ada@example.org``, or an e-mail address.
        """
        return await self._change(kv.SetBlocked(_name(person), True))

    async def unblock(self, person: str) -> kv.AuthStatus:
        """Let a person sign in again. Its earlier tokens stay revoked."""
        return await self._change(kv.SetBlocked(_name(person), False))

    async def remove_roles(self, person: str, roles: Iterable[str]) -> kv.AuthStatus:
        """Keep roles from a person, named as for `block`, whatever its groups say. It need not have them now."""
        return await self._change(kv.SetRolesRemoved(_name(person), _role_names(roles), True))

    async def restore_roles(self, person: str, roles: Iterable[str]) -> kv.AuthStatus:
        """Lift the removal of roles. The person's next sign-in gives those that its groups map to."""
        return await self._change(kv.SetRolesRemoved(_name(person), _role_names(roles), False))

    async def set_strict_leases(self, strict: bool) -> kv.AuthStatus:
        """Set whether renewing a lease needs write access to its keys, and listing leases read access to theirs."""
        return await self._change(kv.SetStrictLeases(as_bool(strict, "strict")))

    async def enable(self) -> kv.AuthStatus:
        """Deny anonymous clients. The user ``root`` must have the role ``root``."""
        return await self._change(kv.EnableAuth())

    async def disable(self) -> kv.AuthStatus:
        """Give every client all rights, except at replicas that have a token file. Users and roles are kept."""
        return await self._change(kv.DisableAuth())

    async def add_user(self, name: str, password: str | None = None) -> kv.AuthStatus:
        """Create a user. Without a password, only a certificate with this common name or a token identifies it."""
        return await self._change(kv.AddUser(_name(name), await _hash(password)))

    async def set_password(self, name: str, password: str | None) -> kv.AuthStatus:
        """Replace or remove a user's password, and end the logins and streams that used the old one."""
        return await self._change(kv.SetPassword(name, await _hash(password)))

    async def delete_user(self, name: str) -> kv.AuthStatus:
        """Remove a user, and revoke its tokens. A person of single sign-on can sign in again: see `block`."""
        return await self._change(kv.DeleteUser(name))

    async def grant_role(self, user: str, role: str) -> kv.AuthStatus:
        """Give a user a role. The role ``root`` is built in."""
        return await self._change(kv.GrantRole(user, role))

    async def revoke_role(self, user: str, role: str) -> kv.AuthStatus:
        """Take a role from a user. From feature level 6, no sign-in gives it back before `restore_roles`."""
        return await self._change(kv.RevokeRole(user, role))

    async def add_role(self, name: str, *, explicit: bool = False) -> kv.AuthStatus:
        """Create a role without permissions. A token has an ``explicit`` role only if it was created with it."""
        if as_bool(explicit, "explicit"):
            return await self._change(kv.AddExplicitRole(_name(name)))
        return await self._change(kv.AddRole(_name(name)))

    async def delete_role(self, name: str) -> kv.AuthStatus:
        """Remove a role, also from its users."""
        return await self._change(kv.DeleteRole(name))

    async def grant_permission(
        self,
        role: str,
        access: Access,
        key: Text | None = None,
        *,
        prefix: Text | None = None,
        first: Text | None = None,
        last: Text | None = None,
    ) -> kv.AuthStatus:
        """Let a role ``read``, ``write`` or ``readwrite`` one key, the keys with a prefix, or ``[first, last)``."""
        return await self._change(kv.GrantPermission(role, Permission(access, *_range(key, prefix, first, last))))

    async def revoke_permission(
        self,
        role: str,
        key: Text | None = None,
        *,
        prefix: Text | None = None,
        first: Text | None = None,
        last: Text | None = None,
    ) -> kv.AuthStatus:
        """Remove the permission that was granted for exactly these keys."""
        return await self._change(kv.RevokePermission(role, *_range(key, prefix, first, last)))

    async def create_token(
        self,
        name: str,
        role: TokenRole | None = None,
        *,
        prefixes: Iterable[Text] = (),
        user: str = "",
        ttl_s: float | None = None,
        roles: Iterable[str] = (),
    ) -> str:
        """Create a named token and return it; the cluster keeps only its digest.

        It has either the rights of ``user``, or the ``role`` ``read``, ``write`` or ``admin`` within ``prefixes``.
        Of the user's explicit roles, it has only ``roles``.
        """
        scope = _prefixes(prefixes)
        if bool(role) == bool(user) or (user and scope):
            raise InvalidArgument("a token has either a user, or a role with optional prefixes")
        token, expires_at = new_token(), None if ttl_s is None else _expiry(ttl_s)
        record = Token(_name(name), hash_token(token), role or "read", scope, expires_at, user)
        await self.import_token(record, roles=roles)
        return token

    async def import_token(self, token: Token, *, roles: Iterable[str] = ()) -> kv.AuthStatus:
        """Register an existing token by its digest, such as one of `file_tokens`, or change its settings."""
        return await self._change(_with_roles(kv.AddToken(token), roles))

    async def file_tokens(self) -> tuple[Token, ...]:
        """Return the entries of the token file of the replica that answers."""
        return cast("kv.AuthDescribed", await self._read(kv.ListFileTokens())).records.tokens

    async def revoke_token(self, name: str) -> int:
        """Revoke the tokens of this name, in the cluster and among `file_tokens`, for good. Return their number."""
        tokens = (*(await self.describe()).tokens, *await self.file_tokens())
        digests = {token.digest for token in tokens if token.name == name}
        if not digests:
            raise AuthChangeFailed(f"there is no token {name!r}", kv.AuthFailure.TOKEN_UNKNOWN)
        for digest in sorted(digests):
            await self.revoke_digest(digest)
        return len(digests)

    async def revoke_digest(self, digest: str) -> kv.AuthStatus:
        """Revoke the token with this hexadecimal SHA-256 for good, whatever any token file says."""
        return await self._change(kv.RevokeToken(digest))

    async def _read(self, operation: kv.AuthRead) -> object:
        return await _supported(self._store.read(operation, consistency="linearizable"))

    async def _change(self, operation: kv.AuthOperation) -> kv.AuthStatus:
        try:
            check_operation(operation)
        except (MalformedOperation, UnicodeEncodeError) as error:
            raise InvalidArgument(f"{type(operation).__name__}: {error}") from None
        return cast("kv.AuthStatus", await _supported(self._store.execute(operation)))


class SignIns:
    """The cluster's record of who is signed in at a console, which lets any console end a session for all others.

    It needs feature level 4, and raises `Unsupported` below it.
    """

    def __init__(self, store: _Store) -> None:
        self._store = store

    async def add(self, session_id: str, ttl_s: float) -> None:
        """Record a session of this client's credential. Raises `AuthChangeFailed` if the cluster requires none."""
        await _supported(self._store.execute(kv.AddSignIn(hash_token(session_id), _expiry(ttl_s))))

    async def remove(self, session_id: str) -> None:
        """Remove the record of a session, if there is one."""
        await _supported(self._store.execute(kv.RemoveSignIn(hash_token(session_id))))

    async def has(self, session_id: str, consistency: Consistency = "linearizable") -> bool:
        """Return True if a session is recorded, whether or not it has expired."""
        try:
            await _supported(self._store.read(kv.GetSignIn(hash_token(session_id)), consistency=consistency))
        except AuthChangeFailed:
            return False
        return True


async def _supported(request: Awaitable[object]) -> object:
    return await if_supported(request, "this part of access control")


def _with_roles(operation: kv.AddToken | kv.AddOwnToken | kv.AddLogin, roles: Iterable[str]) -> kv.AuthOperation:
    names = _role_names(roles)
    if names and isinstance(operation, kv.AddToken) and not operation.token.user:
        raise InvalidArgument("only the token of a user can have explicit roles")
    return kv.WithRoles(operation, names) if names else operation


def _role_names(roles: Iterable[str]) -> tuple[str, ...]:
    if isinstance(roles, str) or not isinstance(roles, Iterable):
        raise InvalidArgument("roles must be a list of names")
    return tuple(map(_name, roles))


def _prefixes(prefixes: Iterable[Text]) -> tuple[bytes, ...]:
    if isinstance(prefixes, str | bytes) or not isinstance(prefixes, Iterable):
        raise InvalidArgument("prefixes must be a list of prefixes")
    return tuple(map(as_bytes, prefixes))


def _is_ascii(text: object) -> bool:
    return isinstance(text, str) and text.isascii()


def _name(name: object) -> str:
    if not (isinstance(name, str) and 0 < len(name) <= 255 and name.isprintable()):
        raise InvalidArgument("a name has 1 to 255 printable characters")
    return name


async def _hash(password: object) -> str:
    if password is None:
        return ""
    if not (isinstance(password, str) and 0 < len(password) <= 1024 and password.isprintable()):
        raise InvalidArgument("a password has 1 to 1024 printable characters")
    return await asyncio.to_thread(hash_password, password)


def _expiry(ttl_s: float) -> float:
    if not 0 < (seconds := as_seconds(ttl_s, "ttl_s")) < 1e10:
        raise InvalidArgument("a token's lifetime must be more than 0, and less than 300 years")
    return time.time() + seconds


def _range(key: Text | None, prefix: Text | None, first: Text | None, last: Text | None) -> tuple[bytes, bytes]:
    """Return a permission's key and end."""
    if (key is None) == (prefix is None and first is None and last is None):
        raise InvalidArgument("give a key, a prefix or bounds; for all keys, the empty prefix")
    if key is not None:
        return as_bytes(key), b""
    start, end = interval(prefix, first, last)
    if end == TO_END:
        raise InvalidArgument("no key lies before a zero byte")
    return start or b"\x00", end or TO_END
