"""Client options and read consistency levels."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final, Literal, TypeAlias, TypedDict

import msgspec

from replica.access.passwords import password_token
from replica.client.arguments import as_seconds
from replica.client.errors import InvalidArgument
from replica.client.transport.interface import PortOptions
from replica.wire.typed import Consistency as WireConsistency

Consistency: TypeAlias = Literal["linearizable", "stale", "read-index", "log", "lease", "quorum"]
"""Consistency level of a read.

- ``linearizable``: reflects every write acknowledged before the read; the cluster chooses the method.
- ``stale``: returns what the connected replica has applied.
- ``read-index``, ``log``, ``lease``, ``quorum``: linearizable, by that method.

A level that the protocol lacks raises `Unsupported`. Eventually consistent protocols offer only stale reads.
"""

CONSISTENCIES: Final[Mapping[str, int]] = MappingProxyType(
    {
        "linearizable": WireConsistency.LINEARIZABLE,
        "stale": WireConsistency.STALE,
        "read-index": WireConsistency.READ_INDEX,
        "log": WireConsistency.LOG,
        "lease": WireConsistency.LEASE,
        "quorum": WireConsistency.QUORUM,
    }
)


class Options(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Client options. Each field is also a keyword argument of `connect` and `connect_async`."""

    timeout_s: float = 10.0
    """Default deadline of an operation, in seconds. Enforced to within 50 ms."""
    consistency: Consistency = "linearizable"
    """Default consistency level of reads."""
    cluster: str = ""
    """Expected cluster id; replicas of another cluster are rejected. Empty: the first cluster found."""
    region: str = ""
    """The client's region, used to prefer nearby replicas."""
    zone: str = ""
    """The client's zone within the region."""
    stall_s: float = 3.0
    """Seconds to wait for a replica to open a stream or respond before trying another."""
    drain_s: float = 5.0
    """Seconds that `close` waits for operations in flight."""
    tls_authority: str = ""
    """PEM file with the CA certificates that verify the replicas. Empty: no TLS."""
    tls_certificate: str = ""
    """PEM file with the client's certificate chain, for mutual TLS."""
    tls_key: str = ""
    """PEM file with the certificate's private key."""
    token: str = ""
    """Access token. Sent only over TLS or to a loopback address."""
    user: str = ""
    """User name, in place of a token."""
    password: str = ""
    """The user's password. Sent only over TLS or to a loopback address."""

    def port_options(self) -> PortOptions:
        """Return the options that concern the transport."""
        return PortOptions(
            tls_authority=self.tls_authority,
            tls_certificate=self.tls_certificate,
            tls_key=self.tls_key,
            token=password_token(self.user, self.password) if self.user else self.token,
        )


_DURATIONS: Final = frozenset({"timeout_s", "stall_s", "drain_s"})


class OptionFields(TypedDict, total=False):
    """The fields of `Options`, as keyword arguments."""

    timeout_s: float
    consistency: Consistency
    cluster: str
    region: str
    zone: str
    stall_s: float
    drain_s: float
    tls_authority: str
    tls_certificate: str
    tls_key: str
    token: str
    user: str
    password: str


def make_options(fields: OptionFields) -> Options:
    """Validate keyword options. Raises `InvalidArgument` naming the invalid one."""
    known = {field.name for field in msgspec.structs.fields(Options)}
    for name in fields:
        if name not in known:
            raise InvalidArgument(f"unknown option {name!r} (available: {', '.join(sorted(known))})")
    given: dict[str, Any] = dict(fields)
    for name, value in given.items():
        if name in _DURATIONS:
            given[name] = as_seconds(value, f"options: {name}")
        elif isinstance(value, str):
            given[name] = _check_text(value, name)
    try:
        options = msgspec.convert(given, Options)
    except msgspec.ValidationError as error:
        raise InvalidArgument(f"options: {error}") from None
    for name in ("timeout_s", "stall_s"):
        if not getattr(options, name) > 0:
            raise InvalidArgument(f"options: {name} must be more than 0")
    if not options.drain_s >= 0:
        raise InvalidArgument("options: drain_s must not be negative")
    if bool(options.user) != bool(options.password) or (options.user and options.token):
        raise InvalidArgument("options: give either a token, or both a user and a password")
    return options


def _check_text(value: str, name: str) -> str:
    """Reject strings that cannot be sent to a replica or passed to the operating system."""
    if name == "token" and not (value.isascii() and value.isprintable()):
        raise InvalidArgument("options: token contains a line break or another invalid character")
    try:
        if "\0" not in str.encode(value).decode():
            return str.__str__(value)
    except UnicodeEncodeError:
        pass
    shown = "" if name == "password" else f": {value!a}"
    raise InvalidArgument(f"options: {name} contains an invalid character{shown}")


def wire_consistency(name: Any) -> int:
    """Return the wire value of a consistency level. Raises `InvalidArgument`."""
    try:
        return CONSISTENCIES[name]
    except (KeyError, TypeError):
        shown = repr(name) if isinstance(name, str) else f"of type {type(name).__name__}"
        raise InvalidArgument(f"unknown consistency {shown} (available: {', '.join(CONSISTENCIES)})") from None
