"""Clients' credentials and grants, and the token file.

A client sends its token with every stream and call, in the metadata ``authorization: Bearer TOKEN``. The replica stores
only the token's SHA-256, in a TOML file that is reloaded when it changes:

    [[tokens]]
    name = "trainer"
    sha256 = "9f86d08…"
    role = "write"
    prefixes = ["runs/", "models/"]
    expires = 2035-01-01T00:00:00Z

A time without a zone is read as UTC, so that it is the same instant on every replica.

The role *read* allows reads and watches, and *write* also allows writes, both within the prefixes (all keys if there
are none). *admin* also allows compaction and all of the `Admin` service. `replica.kv.auth.rights` has the rules.
"""

from __future__ import annotations

import json
import logging
import re
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from replica.access.passwords import hash_token, parse_password_token
from replica.client.errors import Unavailable
from replica.files.textfiles import TextFileError, parse_toml, read_text
from replica.kv.auth.records import FULL_RIGHTS, SYSTEM_PRINCIPAL, Principal, Rights, Token
from replica.kv.auth.records import Level as Role
from replica.kv.auth.rights import interval_denial, level_denial, token_rights
from replica.kv.operations import ReasonCode
from replica.transport.security import CertificateFields, common_name
from replica.wire import typed as wire

__all__ = [
    "SYSTEM_GRANT",
    "Credentials",
    "LoginShed",
    "TooManyAttempts",
    "AccessDenied",
    "Grant",
    "Role",
    "TokenFileError",
    "Tokens",
    "hash_token",
    "token_names",
]

_LOG = logging.getLogger(__name__)

RELOAD_INTERVAL_S: Final = 1.0
"""Minimum time between checks of the token file for changes."""

TOKENS_MAX: Final = 10_000

_SCHEME: Final = "Bearer "

_SURROGATE_PAIR: Final = re.compile(r"(?<!\\)((?:\\\\)*)(\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2})")


class TokenFileError(Exception):
    """The token file is unreadable or invalid."""


class AccessDenied(Exception):
    """Authentication failed or, if ``known``, an authenticated client lacks permission."""

    def __init__(self, message: str, *, known: bool = True, reason_code: int = ReasonCode.OTHER) -> None:
        super().__init__(message)
        self.known = known
        self.reason_code = reason_code

    @property
    def code(self) -> wire.Code:
        """The error code for the client."""
        return wire.Code.PERMISSION_DENIED if self.known else wire.Code.UNAUTHENTICATED


class TooManyAttempts(AccessDenied):
    """A password was not verified, because too many were wrong."""

    def __init__(self, message: str) -> None:
        super().__init__(message, known=False)


class LoginShed(Unavailable):
    """A password was not verified, because too many are waiting. That is no denial, so clients try again."""


class Credentials(NamedTuple):
    """What a client has presented. If a member has ``forwarded`` its stream, that member verified ``principal``."""

    token: str
    certificate: str
    peer: str
    forwarded: bool = False
    principal: Principal | None = None
    forwarder_auth_enabled: bool | None = None
    """That member's `AccessControl.enabled`; None if it has not said."""
    remote: bool = False
    """See `AccessControl.is_remote`. For a forwarded stream, that is the other member's verdict."""

    @classmethod
    def of_call(cls, metadata: Any, auth: CertificateFields, peer: str, *, remote: bool = False) -> Credentials:
        """Return the credentials of a gRPC call."""
        return cls(_token_in(metadata), common_name(auth), peer, remote=remote)

    @property
    def host(self) -> str:
        """The client's address without its port."""
        return self.peer.rpartition(":")[0] or self.peer

    def describe(self) -> str:
        """Name the client, and the user that it claims to be, for the audit log."""
        login = parse_password_token(self.token)
        claimed = self.certificate if login is None else login[0]
        return f"host {self.host}" + (f" as {claimed[:255]}" if claimed else "")


def _token_in(metadata: Any) -> str:
    for key, value in metadata or ():
        if key == "authorization":
            text: str = value if isinstance(value, str) else value.decode(errors="replace")
            return text.removeprefix(_SCHEME).strip()
    return ""


def token_names(user: str, token: str) -> dict[str, str]:
    """Return the audit log's further fields for the token of a user, since ``by`` may name only one of the two."""
    return {"user": user, "token": token} if user and token else {}


_DERIVED: Final = Rights("", Role.READ)


class Grant(msgspec.Struct, frozen=True, kw_only=True):
    """The rights of an authenticated client at one moment, or an entry of the token file."""

    name: str
    role: Role
    prefixes: tuple[bytes, ...] = ()
    """Of a file entry only. Empty: all keys."""
    expires_at: float | None = None
    """Unix time, in seconds."""
    digest: str = ""
    rights: Rights = _DERIVED
    """By default, ``role`` within ``prefixes``."""
    principal: bytes = b""
    """The client as its commands name it."""
    file_entry: Grant | None = None
    """The client's token, if only the file defines it."""
    token: str = ""
    """The name of the client's token; empty for a password, a certificate or a login token."""
    login: bytes = b""
    """The principal of a login token whose expiry and eviction this grant outlives, but not its revocation."""

    def __post_init__(self) -> None:
        if self.rights is _DERIVED:
            msgspec.structs.force_setattr(self, "rights", token_rights(self.name, self.role, self.prefixes))

    @property
    def user(self) -> str:
        """The client's user; empty for a token that has none."""
        return self.rights.user

    @property
    def label(self) -> str:
        """The client's name in the audit log and for its limits."""
        return f"user {self.name}" if self.name == self.user else f"token {self.name}"

    @property
    def names(self) -> dict[str, str]:
        """The client's `token_names`."""
        return token_names(self.user, self.token)

    def to_token(self) -> Token:
        """Return a file entry as the cluster would store it."""
        role: Any = self.role.name.lower()
        return Token(self.name, self.digest, role, self.prefixes, self.expires_at)

    def allow(self, role: Role, what: str) -> None:
        """Raise `AccessDenied` unless the client has at least ``role``. ``what`` names the action."""
        if reason := level_denial(self.rights, role, what):
            raise AccessDenied(reason)

    def check_interval(self, first: bytes, last: bytes) -> None:
        """Raise `AccessDenied` unless the client may read all of ``[first, last)``."""
        if reason := interval_denial(self.rights, "read", first, last):
            raise AccessDenied(reason)

    def check_expiry(self, now: float) -> None:
        """Raise `AccessDenied` if the token has expired at the Unix time ``now``."""
        if self.expires_at is not None and self.expires_at <= now:
            when = datetime.fromtimestamp(max(0, self.expires_at), UTC).isoformat(timespec="seconds")
            raise AccessDenied(f"the token {self.name!r} expired at {when}", known=False)


SYSTEM_GRANT: Final = Grant(name="system", role=Role.ADMIN, rights=FULL_RIGHTS, principal=SYSTEM_PRINCIPAL)
"""For the requests that a replica makes on its own behalf."""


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
        self._problem = ""
        self._stamp = self._stat()
        self._grants = _load(self._path)

    @property
    def grants(self) -> Sequence[Grant]:
        """The grants of all tokens."""
        self._refresh()
        return tuple(self._grants.values())

    @property
    def problem(self) -> str:
        """Why the file cannot be reloaded; empty if the tokens are current."""
        self._refresh()
        return self._problem

    def find(self, digest: str) -> Grant | None:
        """Return the entry of the token with this `hash_token`, even if it has expired."""
        self._refresh()
        return self._grants.get(digest)

    def grant_of(self, metadata: Any) -> Grant:
        """Return the entry of the token in a call's metadata. Raises `AccessDenied`."""
        grant = self.find(hash_token(_token_in(metadata)))
        if grant is None:
            raise AccessDenied("the client's token is not known here", known=False)
        grant.check_expiry(self._wall())
        return grant

    def check(self, grant: Grant) -> None:
        """Raise `AccessDenied` if the grant has expired, or was revoked or changed."""
        self._refresh()
        if self._grants.get(grant.digest) != grant:
            raise AccessDenied(f"the token {grant.name!r} was revoked or changed", known=False)
        grant.check_expiry(self._wall())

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
            if str(error) != self._problem:
                _LOG.warning("keeping the previous tokens: %s", error)
            self._problem = str(error)
        else:
            self._problem = ""

    def _stat(self) -> tuple[int, ...]:
        try:
            stat = self._path.stat()
        except OSError as error:
            raise TokenFileError(f"{self._path} cannot be read: {error.strerror or error}") from None
        return stat.st_mtime_ns, stat.st_ctime_ns, stat.st_size, stat.st_ino  # ctime: the owner or mode has changed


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


def _expiry_time(entry: _Entry) -> float | None:
    """Return the Unix time at which a token expires. In the file, a time without a zone is in UTC."""
    return None if entry.expires is None else entry.expires.replace(tzinfo=entry.expires.tzinfo or UTC).timestamp()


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
        expires_at=_expiry_time(entry),
        digest=digest,
    )
