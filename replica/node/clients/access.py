"""Token authentication and role-based authorization of clients.

A client sends its token with every stream and call, in the metadata ``authorization: Bearer TOKEN``. The replica stores
only the token's SHA-256, in a TOML file that is reloaded when it changes:

    [[tokens]]
    name = "trainer"
    sha256 = "9f86d08…"
    role = "write"
    prefixes = ["runs/", "models/"]
    expires = 2027-01-01T00:00:00Z

A time without a zone is read as UTC, so that it is the same instant on every replica.

The role *read* allows reads and watches, and *write* also allows writes, both within the prefixes (all keys if there
are none). *admin* also allows compaction and all of the `Admin` service. An interval is within the prefixes if every
key that it could contain is. Leases have no owner: any writer may grant or renew one, and a writer without prefixes may
revoke it.

A token is 32 random bytes, so it cannot be guessed and needs no slow hash.

Without a token file, every client that can connect has full access; certificates then control who can connect.
"""

from __future__ import annotations

import hashlib
import json
import logging
import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from enum import IntEnum
from pathlib import Path
from typing import Any, Final

import msgspec

from replica.kv import operations as kv
from replica.rpc import Call, RpcError, Status
from replica.textfiles import TextFileError, parse_toml, read_text
from replica.wire import typed as wire

__all__ = ["AdminGuard", "AccessDenied", "Grant", "Role", "TokenFileError", "Tokens", "hash_token", "required_role"]

_LOG = logging.getLogger(__name__)

RELOAD_INTERVAL_S: Final = 1.0
"""Minimum time between checks of the token file for changes."""

TOKENS_MAX: Final = 10_000

_SCHEME: Final = "Bearer "

_SURROGATE_PAIR: Final = re.compile(r"(?<!\\)((?:\\\\)*)(\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2})")


class Role(IntEnum):
    """An access level. Each includes the lower ones."""

    READ = 1
    WRITE = 2
    ADMIN = 3


class TokenFileError(Exception):
    """The token file is unreadable or invalid."""


class AccessDenied(Exception):
    """Authentication failed or, if ``known``, an authenticated client lacks permission."""

    def __init__(self, message: str, *, known: bool = True) -> None:
        super().__init__(message)
        self.known = known

    @property
    def code(self) -> wire.Code:
        """The error code for the client."""
        return wire.Code.PERMISSION_DENIED if self.known else wire.Code.UNAUTHENTICATED


class Grant(msgspec.Struct, frozen=True, kw_only=True):
    """The permissions of one token."""

    name: str
    role: Role
    prefixes: tuple[bytes, ...] = ()
    """Empty: all keys."""
    expires_at: float | None = None
    """Unix time, in seconds."""
    digest: str = ""

    def allow(self, role: Role, what: str) -> None:
        """Raise `AccessDenied` unless the token has at least ``role``. ``what`` names the action."""
        if self.role < role:
            raise AccessDenied(
                f"{what} needs the role {role.name.lower()}, and the token {self.name!r} has the role "
                f"{self.role.name.lower()}"
            )

    def check(self, operations: Iterable[kv.ClientOperation]) -> None:
        """Raise `AccessDenied` for the first operation that the token does not allow."""
        for operation in operations:
            role, what = required_role(operation)
            self.allow(role, what)
            if self.prefixes:
                self._check_keys(operation)

    def check_interval(self, first: bytes, last: bytes) -> None:
        """Raise `AccessDenied` unless all of ``[first, last)`` is within the token's prefixes."""
        if self.prefixes and not any(_within(first, last, prefix) for prefix in self.prefixes):
            raise AccessDenied(f"the interval from {first!r} to {last!r} is not within {self._scope()}")

    def _check_keys(self, operation: Any) -> None:
        match operation:
            case kv.Transaction(conditions=conditions, then=then, otherwise=otherwise):
                for each in (*conditions, *then, *otherwise):
                    self._check_keys(each)
            case kv.Range() | kv.DeleteRange() | kv.Unchanged():
                self.check_interval(operation.first, operation.last)
            case kv.RevokeLease() | kv.ListLeases():
                raise AccessDenied(f"the keys of a lease may lie beyond {self._scope()}: let it expire")
            case kv.DescribeLease(names=True):
                raise AccessDenied(f"a lease may have keys beyond {self._scope()}")
            case kv.ImportOperationBase():
                self.check_interval(b"", b"")
            case kv.LeaseOperationBase() | kv.Compact():
                return
            case _:
                if not any(operation.key.startswith(prefix) for prefix in self.prefixes):
                    raise AccessDenied(f"the key {operation.key!r} is not within {self._scope()}")

    def _scope(self) -> str:
        return f"the prefixes {', '.join(map(repr, self.prefixes))} of the token {self.name!r}"


def required_role(operation: kv.ClientOperation) -> tuple[Role, str]:
    """Return the role that an operation needs, and a word for the action."""
    match operation:
        case kv.Get() | kv.Range() | kv.DescribeLease() | kv.ListLeases():
            return Role.READ, "reading"
        case kv.Transaction(then=then, otherwise=otherwise):
            writes = any(not isinstance(each, kv.Get | kv.Range) for each in (*then, *otherwise))
            return (Role.WRITE, "writing") if writes else (Role.READ, "reading")
        case kv.Compact():
            return Role.ADMIN, "compacting"
        case kv.ImportOperationBase():
            return Role.ADMIN, "importing"
        case _:
            return Role.WRITE, "writing"


def hash_token(token: str) -> str:
    """Return the hash of a token, as stored in the token file."""
    return hashlib.sha256(token.encode()).hexdigest()


def _within(first: bytes, last: bytes, prefix: bytes) -> bool:
    """Return True if all keys of ``[first, last)`` start with ``prefix``. An empty ``last`` is unbounded."""
    if not first.startswith(prefix):
        return False
    end = kv.prefix_end(prefix)
    return not end or (bool(last) and last <= end)


class _Entry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    name: str
    sha256: str
    role: str
    prefixes: list[str] = []
    expires: datetime | None = None


class _File(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    tokens: list[_Entry] = []


class Tokens:
    """The tokens of a file, reloaded when it changes. A failed reload keeps the previous tokens."""

    def __init__(
        self, path: str, *, wall: Callable[[], float] = time.time, clock: Callable[[], float] = time.monotonic
    ) -> None:
        """Raises `TokenFileError`."""
        self._path = Path(path)
        self._wall = wall
        self._clock = clock
        self._checked_at = clock()
        self._stamp = self._stat()
        self._grants = _load(self._path)

    @property
    def grants(self) -> Sequence[Grant]:
        """The grants of all tokens."""
        self._refresh()
        return tuple(self._grants.values())

    def grant_of(self, metadata: Any) -> Grant:
        """Authenticate a call by its metadata. Raises `AccessDenied`."""
        for key, value in metadata or ():
            if key == "authorization":
                text = value if isinstance(value, str) else value.decode(errors="replace")
                return self.grant_by_digest(hash_token(text.removeprefix(_SCHEME).strip()))
        raise AccessDenied("a token is required, and the client sent none", known=False)

    def check(self, grant: Grant) -> None:
        """Raise `AccessDenied` if the grant has expired, or was revoked or changed."""
        self._refresh()
        if self._grants.get(grant.digest) != grant:
            raise AccessDenied(f"the token {grant.name!r} was revoked or changed", known=False)
        self._check_expiry(grant)

    def grant_by_digest(self, digest: str) -> Grant:
        """Return the grant of the token with this `hash_token`. Raises `AccessDenied`."""
        self._refresh()
        grant = self._grants.get(digest)
        if grant is None:
            raise AccessDenied("the client's token is not known here", known=False)
        self._check_expiry(grant)
        return grant

    def _check_expiry(self, grant: Grant) -> None:
        if grant.expires_at is not None and grant.expires_at <= self._wall():
            when = datetime.fromtimestamp(grant.expires_at).astimezone().isoformat(timespec="seconds")
            raise AccessDenied(f"the token {grant.name!r} expired at {when}", known=False)

    def _refresh(self) -> None:
        now = self._clock()
        if now - self._checked_at < RELOAD_INTERVAL_S:
            return
        self._checked_at = now
        try:
            stamp = self._stat()
            if stamp != self._stamp:
                self._grants = _load(self._path)
                self._stamp = stamp
                _LOG.info("reloaded tokens from %s", self._path)
        except TokenFileError as error:
            _LOG.warning("keeping the previous tokens: %s", error)

    def _stat(self) -> tuple[int, int, int]:
        try:
            stat = self._path.stat()
        except OSError as error:
            raise TokenFileError(f"{self._path} cannot be read: {error.strerror or error}") from None
        return stat.st_mtime_ns, stat.st_size, stat.st_ino


def _load(path: Path) -> Mapping[str, Grant]:
    try:
        return parse_tokens(read_text(path), path)
    except OSError as error:
        raise TokenFileError(f"{path} cannot be read: {error.strerror or error}") from None
    except TextFileError as error:
        raise TokenFileError(f"{path} is not a valid token file: {str(error).removeprefix(f'{path}: ')}") from None


def parse_tokens(text: str, path: Path) -> Mapping[str, Grant]:
    """Parse a token file into grants, keyed by token hash. Raises `TokenFileError`."""
    try:
        found = msgspec.convert(parse_toml(_join_surrogates(text), str(path)), _File)
    except (TextFileError, msgspec.ValidationError) as error:
        raise TokenFileError(f"{path} is not a valid token file: {str(error).removeprefix(f'{path}: ')}") from None
    if len(found.tokens) > TOKENS_MAX:
        raise TokenFileError(f"{path} has {len(found.tokens)} tokens, more than {TOKENS_MAX}")
    grants: dict[str, Grant] = {}
    for entry in found.tokens:
        grant = _grant_of(path, entry)
        if grant.digest in grants:
            raise TokenFileError(f"{path}: the tokens {entry.name!r} and {grants[grant.digest].name!r} are the same")
        grants[grant.digest] = grant
    return grants


def _join_surrogates(text: str) -> str:
    """Join JSON-style surrogate pairs, which earlier releases wrote for emoji and TOML does not allow."""
    return _SURROGATE_PAIR.sub(lambda found: found[1] + json.loads(f'"{found[2]}"'), text)


def _expiry_time(path: Path, entry: _Entry) -> float | None:
    """Return the Unix time at which a token expires."""
    if entry.expires is None or entry.expires.tzinfo is not None:
        return None if entry.expires is None else entry.expires.timestamp()
    _LOG.warning(
        "%s: expires of the token %r has no time zone and is taken as UTC: write %sZ",
        path, entry.name, entry.expires.isoformat(timespec="seconds"),
    )  # fmt: skip
    return entry.expires.replace(tzinfo=UTC).timestamp()


def _grant_of(path: Path, entry: _Entry) -> Grant:
    digest = entry.sha256.lower()
    if not re.fullmatch("[0-9a-f]{64}", digest):
        raise TokenFileError(f"{path}: sha256 of the token {entry.name!r} is not a SHA-256 in hexadecimal")
    try:
        role = Role[entry.role.upper()]
    except KeyError:
        roles = ", ".join(role.name.lower() for role in Role)
        raise TokenFileError(
            f"{path}: role of the token {entry.name!r} is {entry.role!r}, not one of {roles}"
        ) from None
    return Grant(
        name=entry.name,
        role=role,
        prefixes=tuple(prefix.encode() for prefix in entry.prefixes),
        expires_at=_expiry_time(path, entry),
        digest=digest,
    )


_ADMIN_PATH: Final = f"/{wire.ADMIN}/"

_READ_ONLY_METHODS: Final = frozenset({"Status", "Digest", "Metrics", "MeasureLinks"})
"""Methods of `Admin` that need only the read role. All others need the admin role."""


class AdminGuard:
    """Authorizes calls to `Admin`. Health and reflection are open, and `Session` does its own checks."""

    def __init__(self, tokens: Tokens) -> None:
        self._tokens = tokens

    def __call__(self, call: Call) -> None:
        """Check a call before it reaches the service. Raises `RpcError`."""
        if not call.path.startswith(_ADMIN_PATH):
            return
        name = call.path.removeprefix(_ADMIN_PATH)
        try:
            self._tokens.grant_of(call.metadata).allow(Role.READ if name in _READ_ONLY_METHODS else Role.ADMIN, name)
        except AccessDenied as denied:
            status = Status.PERMISSION_DENIED if denied.known else Status.UNAUTHENTICATED
            raise RpcError(status, str(denied)) from None
