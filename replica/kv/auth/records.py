"""The records of access control, as operations, results and the stored state hold them."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta

ROOT: Final = "root"
"""The role that may do everything, and the user that must have it while authentication is enabled."""

TO_END: Final = b"\x00"
"""As a permission's ``end``: no upper bound."""

PROTECTED_PREFIX: Final = b".synod-protected/"
"""The right to read a key includes the key with this prefix before it. The right to write does not."""

PASSWORD_SCHEME: Final = "scrypt-15-8-1"
"""The hash function with log2 N, r and p. It is fixed, so that no stored hash can make a login expensive."""

EXTERNAL_PREFIX: Final = "sso:"
"""Begins the name of every user of single sign-on. Releases up to 0.6.0 let local users have such names too."""

EXTERNAL_NAME_CHARACTERS_MAX: Final = 128
ADDRESS_CHARACTERS_MAX: Final = 255

Name: TypeAlias = Annotated[str, Meta(min_length=1, max_length=255)]
RoleNames: TypeAlias = Annotated[tuple[Name, ...], Meta(max_length=1024)]
TokenDigest: TypeAlias = Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
PasswordHash: TypeAlias = Annotated[str, Meta(pattern=rf"^({PASSWORD_SCHEME}:[0-9a-f]{{32}}:[0-9a-f]{{64}})?\Z")]
UnixTime: TypeAlias = Annotated[float, Meta(ge=-1e11, le=1e12)]
TokenPrefixes: TypeAlias = Annotated[tuple[Annotated[bytes, Meta(max_length=255)], ...], Meta(max_length=8)]
Access: TypeAlias = Literal["read", "write", "readwrite"]
TokenRole: TypeAlias = Literal["read", "write", "admin"]
UserState: TypeAlias = Literal["active", "suspended", "blocked"]
"""Only an active user's tokens work. Expiry is no stored state, because it comes by the clock."""


class Level(IntEnum):
    """An access level. Each includes the lower ones."""

    READ = 1
    WRITE = 2
    ADMIN = 3


class Permission(msgspec.Struct, frozen=True, array_like=True):
    """Access to the keys from ``key`` up to ``end``. As in etcd, an empty ``end`` means only ``key``."""

    access: Access
    key: bytes
    end: bytes = b""

    @property
    def interval(self) -> tuple[bytes, bytes]:
        """The keys as a half-open interval, whose end is empty if it has none."""
        return self.key, b"" if self.end == TO_END else self.end or self.key + b"\x00"


class Role(msgspec.Struct, frozen=True, array_like=True):
    """A named set of permissions."""

    name: str
    permissions: tuple[Permission, ...] = ()


class User(msgspec.Struct, frozen=True, array_like=True):
    """A user. Without a ``password_hash``, only a certificate or a token identifies it."""

    name: str
    password_hash: str = ""
    roles: tuple[str, ...] = ()
    password_revision: int = 0
    """The auth revision at which the password was set; 0 without one."""


class ExternalUser(msgspec.Struct, frozen=True, array_like=True):
    """Links the `User` of this name to an identity provider. Its roles and tokens end at ``expires_at``."""

    name: str
    issuer: str
    subject: str
    expires_at: float
    issued_at: float
    """When the provider issued the ID token of the last sign-in."""
    used_tokens: tuple[str, ...]
    """Digests of the accepted ID tokens that were issued then."""


class Profile(msgspec.Struct, frozen=True, array_like=True):
    """What feature level 6 records of the `ExternalUser` of the same name."""

    address: str
    """The last verified e-mail address, in lowercase; empty if the provider has never given one."""
    state: UserState


class Person(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A user of single sign-on, as the provider identifies it (`replica.kv.auth.people`).

    One that is known only by its ``address`` has that as its ``name``, and no ``issuer`` and ``subject``.
    """

    name: str
    issuer: str = ""
    subject: str = ""
    address: str = ""


class Restriction(msgspec.Struct, frozen=True, array_like=True):
    """What an administrator denies a person, whatever its groups say."""

    person: Person
    blocked: bool = False
    removed_roles: tuple[str, ...] = ()


class Token(msgspec.Struct, frozen=True, array_like=True):
    """A named token. It has the rights of ``user`` or, without one, ``role`` within ``prefixes`` (none: all keys)."""

    name: str
    digest: TokenDigest
    role: TokenRole = "read"
    prefixes: tuple[bytes, ...] = ()
    expires_at: UnixTime | None = None
    user: str = ""


class OwnToken(msgspec.Struct, frozen=True, array_like=True):
    """A token that its user has created. ``read_only`` and ``prefixes`` (none: all keys) limit its rights."""

    name: str
    digest: str
    user: str
    expires_at: float | None = None
    read_only: bool = False
    prefixes: tuple[bytes, ...] = ()
    parent: str = ""
    """The digest of the token that created it, unless it may outlive that."""


SIGN_IN: Final = -1
"""As the ``password_revision`` of a `Login`: it only records a console's session. No password has this revision."""

LOGGED_OUT: Final = -2
"""As the ``password_revision`` of a `Login`: a tombstone, which tells etcd's streams a logout from an eviction."""


class Login(msgspec.Struct, frozen=True, array_like=True):
    """A login token, which is valid while its user's password is unchanged; or a sign-in, see `SIGN_IN`."""

    digest: str
    user: str
    password_revision: int
    expires_at: float
    sequence: int
    """Orders the logins for eviction."""


class AuthRecords(msgspec.Struct, frozen=True, array_like=True):
    """The auth state without its login tokens."""

    enabled: bool = False
    revision: int = 1
    users: tuple[User, ...] = ()
    roles: tuple[Role, ...] = ()
    tokens: tuple[Token, ...] = ()
    revoked: tuple[str, ...] = ()
    """The digests of revoked tokens, which no token file can make valid."""


class Proof(IntEnum):
    """How a principal was authenticated."""

    TOKEN = 1
    PASSWORD = 2
    CERTIFICATE = 3
    SYSTEM = 4
    """The replica's own process, which may do everything."""
    GATEWAY = 5
    """A replica's gateway, whose operations name their own principals."""
    LOGIN = 6
    """A login token without explicit roles, on a stream that lasts until the password changes. Feature level 5."""


class Principal(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """An authenticated client, as commands name it. It holds no secret."""

    proof: Proof
    name: str = ""
    """The user's name or the token's digest."""
    password_revision: int = 0
    file_token: Token | None = None
    """The token's entry in the accepting replica's file. It counts only if the cluster does not know the token."""

    def encode(self) -> bytes:
        """Return the form that commands hold."""
        return msgspec.msgpack.encode(self)


SYSTEM_PRINCIPAL: Final = Principal(Proof.SYSTEM).encode()
GATEWAY_PRINCIPAL: Final = Principal(Proof.GATEWAY).encode()


class KeyRanges(msgspec.Struct, frozen=True, array_like=True):
    """A set of keys, as the ascending ``bounds`` at which it alternately begins and ends."""

    bounds: tuple[bytes, ...] = ()

    @classmethod
    def union(cls, intervals: Iterable[tuple[bytes, bytes]]) -> KeyRanges:
        """Merge half-open intervals. An empty end is unbounded."""
        bounds: list[bytes] = []
        for first, last in sorted(intervals):
            if bounds and first <= bounds[-1]:
                bounds[-1] = last and max(last, bounds[-1])
            else:
                bounds += (b"" if first == b"\x00" else first, last)  # no key precedes a zero byte
            if not last:
                return cls(tuple(bounds[:-1]))
        return cls(tuple(bounds))

    def intersection(self, other: KeyRanges) -> KeyRanges:
        """Return the keys that are in both sets."""
        overlaps = (
            (max(first, other_first), min(last or other_last, other_last or last))
            for first, last in self.intervals
            for other_first, other_last in other.intervals
        )
        return KeyRanges.union((first, last) for first, last in overlaps if not last or first < last)

    @property
    def intervals(self) -> list[tuple[bytes, bytes]]:
        """The disjoint half-open intervals, in order."""
        return list(zip(self.bounds[::2], (*self.bounds[1::2], b""), strict=False))

    def contains(self, key: bytes) -> bool:
        """Return True if the key is in the set."""
        return bisect_right(self.bounds, key) & 1 == 1

    def contains_all(self, keys: Sequence[bytes]) -> bool:
        """Return True if all keys, at least one, are in the set."""
        bounds = self.bounds
        if bounds == (b"",):
            return True
        index = bisect_right(bounds, min(keys))
        return index & 1 == 1 and (index == len(bounds) or max(keys) < bounds[index] or all(map(self.contains, keys)))

    def covers(self, first: bytes, last: bytes) -> bool:
        """Return True if every possible key of ``[first, last)`` is in the set. An empty ``last`` is unbounded."""
        index = bisect_right(self.bounds, first)
        return index & 1 == 1 and (index == len(self.bounds) or b"" < last <= self.bounds[index])

    def end_after(self, key: bytes) -> bytes:
        """Return the end of the interval that contains ``key``; empty if it has none."""
        index = bisect_right(self.bounds, key)
        return self.bounds[index] if index < len(self.bounds) else b""


ALL_KEYS: Final = KeyRanges((b"",))


class Rights(msgspec.Struct, frozen=True, array_like=True):
    """What a user or a token may do."""

    subject: str
    """Their holder, such as ``the user 'ada'``. It also identifies the owner of a session."""
    level: Level
    readable: KeyRanges = ALL_KEYS
    writable: KeyRanges = ALL_KEYS
    user: str = ""

    @property
    def admin(self) -> bool:
        """Whether the holder may administer the cluster."""
        return self.level is Level.ADMIN


FULL_RIGHTS: Final = Rights("the replica", Level.ADMIN)
