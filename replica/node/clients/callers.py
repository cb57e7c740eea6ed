"""Client identities and per-client limits: stream counts and write rate limiting.

A client is identified by its token, else by its certificate, else by its host. All its streams share its limits. The
write rate is limited by a token bucket that holds one second's worth of operations. A batch that exceeds the balance is
rejected before it is proposed. A batch larger than the bucket passes when the bucket is full, and leaves it in debt.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

from replica.rpc import Call
from replica.transport.security import CertificateFields, common_name

from .access import AccessDenied, Grant, Tokens

__all__ = ["DIGEST_FIELD", "Caller", "Callers"]

DIGEST_FIELD: Final = "synod-token-digest"
"""Metadata of a forwarded stream: the digest of its client's token; empty if the follower requires none."""

UNARY_CALLERS_MAX: Final = 4096
"""Maximum number of clients without a stream whose rate limit state is kept."""


class Caller:
    """One client, across all its streams."""

    __slots__ = ("_filled_at", "_left", "grant", "name", "streams")

    def __init__(self, name: str, grant: Grant | None, now: float, rate: float) -> None:
        self.name = name
        self.grant = grant
        self.streams = 0
        self._left = rate
        self._filled_at = now

    def take(self, operations: int, now: float, rate: float) -> bool:
        """Take ``operations`` from the token bucket. Return False if the balance is too low."""
        self._left = min(rate, self._left + (now - self._filled_at) * rate)
        self._filled_at = now
        if self._left < min(operations, rate):
            return False
        self._left -= operations
        return True


class Callers:
    """The clients of a replica. With ``tokens``, every client must authenticate."""

    def __init__(
        self, tokens: Tokens | None, *, operations_per_s_max: int = 0, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._tokens = tokens
        self.rate = float(operations_per_s_max)
        """Operations per second that one client may write; 0 is unlimited."""
        self._clock = clock
        self._callers: dict[str, Caller] = {}
        self._unary_callers: dict[str, Caller] = {}
        """Clients without a stream, least recently used first."""

    def authenticate(self, call: Call) -> Caller:
        """Identify the client of a new stream; pair with `leave`. Raises `AccessDenied`."""
        grant = None if self._tokens is None else self._tokens.grant_of(call.metadata)
        return self.enter(call.auth, call.peer, grant)

    def authenticate_forwarded(self, call: Call) -> Caller:
        """Like `authenticate`, for a stream that a member forwards. Without tokens, that member is the client."""
        digest = str(dict(call.metadata).get(DIGEST_FIELD, ""))
        if bool(digest) != (self._tokens is not None):
            raise AccessDenied("the request cannot be forwarded: only some replicas require tokens", known=False)
        return self.enter(call.auth, call.peer, None if self._tokens is None else self._tokens.grant_by_digest(digest))

    def enter(self, auth: CertificateFields, peer: str, grant: Grant | None) -> Caller:
        """Count a new stream of an authenticated client; pair with `leave`."""
        name = _name(auth, peer, grant)
        caller = self._callers.get(name)
        if caller is None or caller.grant != grant:
            caller = self._callers[name] = Caller(name, grant, self._clock(), self.rate)
        caller.streams += 1
        return caller

    def name_of(self, context: Any) -> str:
        """Describe the client of a gRPC ``context``, for the audit log."""
        try:
            grant = None if self._tokens is None else self._tokens.grant_of(context.invocation_metadata())
        except AccessDenied as denied:
            return str(denied)
        return _name(context.auth_context(), context.peer(), grant)

    def leave(self, caller: Caller) -> None:
        """Count the end of a stream."""
        caller.streams -= 1
        if not caller.streams and self._callers.get(caller.name) is caller:
            del self._callers[caller.name]

    def check(self, caller: Caller) -> None:
        """Raise `AccessDenied` if the client's token is no longer valid."""
        if self._tokens is not None and caller.grant is not None:
            self._tokens.check(caller.grant)

    def allow_writes(self, caller: Caller, operations: int) -> bool:
        """Charge ``operations`` to the client's rate limit. Return False if they exceed it."""
        return not self.rate or caller.take(operations, self._clock(), self.rate)

    def allow_unary_write(self, auth: CertificateFields, peer: str, grant: Grant | None) -> bool:
        """Like `allow_writes`, for one operation in a call outside any stream."""
        if not self.rate:
            return True
        name = _name(auth, peer, grant)
        caller = self._callers.get(name) or self._unary_callers.pop(name, None)
        if caller is None:
            caller = Caller(name, grant, self._clock(), self.rate)
        if not caller.streams:
            self._unary_callers[name] = caller
            if len(self._unary_callers) > UNARY_CALLERS_MAX:
                del self._unary_callers[next(iter(self._unary_callers))]
        return caller.take(1, self._clock(), self.rate)


def _name(auth: CertificateFields, peer: str, grant: Grant | None) -> str:
    if grant is not None:
        return f"token {grant.name}"
    certificate = common_name(auth)
    if certificate:
        return f"certificate {certificate}"
    return f"host {peer.rpartition(':')[0]}"
