"""Client identities and per-client limits: stream counts and write rate limiting.

A client is identified by its token or user, else by its certificate, else by its host. All its streams share its
limits. The write rate is limited by a token bucket that holds one second's worth of operations. A batch that exceeds
the balance is rejected before it is proposed. A batch larger than the bucket passes when the bucket is full, and leaves
it in debt.

Renewals of leases have a second bucket of the same size, so that a client's writes cannot cost it its leases.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from cachetools import LRUCache

from replica.transport.security import CertificateFields, common_name

from .access import Grant

UNARY_CALLERS_MAX: Final = 4096
"""Maximum number of clients without a stream whose rate limit state is kept."""


class TokenBucket:
    """The balance of one rate limit."""

    __slots__ = ("_filled_at", "_left")

    def __init__(self, now: float, rate: float) -> None:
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


class Caller:
    """One client, across all its streams."""

    __slots__ = ("_renewals", "_writes", "name", "streams")

    def __init__(self, name: str, now: float, rate: float) -> None:
        self.name = name
        self.streams = 0
        self._writes = TokenBucket(now, rate)
        self._renewals = TokenBucket(now, rate)

    def take(self, operations: int, now: float, rate: float, *, renewals: bool = False) -> bool:
        """Take ``operations`` from their bucket. Return False if the balance is too low."""
        return (self._renewals if renewals else self._writes).take(operations, now, rate)


class Callers:
    """The clients of a replica."""

    def __init__(self, *, operations_per_s_max: int = 0, clock: Callable[[], float] = time.monotonic) -> None:
        self.rate = float(operations_per_s_max)
        """Operations per second that one client may write; 0 is unlimited."""
        self._clock = clock
        self._callers: dict[str, Caller] = {}
        self._unary_callers = LRUCache[str, Caller](UNARY_CALLERS_MAX)
        """Clients without a stream."""

    def enter(self, auth: CertificateFields, peer: str, grant: Grant | None) -> Caller:
        """Count a new stream of an authenticated client; pair with `leave`."""
        name = name_caller(auth, peer, grant)
        caller = self._callers.get(name)
        if caller is None:
            caller = self._callers[name] = self._unary_callers.pop(name, Caller(name, self._clock(), self.rate))
        caller.streams += 1
        return caller

    def leave(self, caller: Caller) -> None:
        """Count the end of a stream."""
        caller.streams -= 1
        if not caller.streams and self._callers.get(caller.name) is caller:
            self._unary_callers[caller.name] = self._callers.pop(caller.name)  # a new stream gets no new balance

    def allow_writes(self, caller: Caller, operations: int, *, renewals: bool = False) -> bool:
        """Charge ``operations`` to the client's rate limit. Return False if they exceed it."""
        return not self.rate or caller.take(operations, self._clock(), self.rate, renewals=renewals)

    def allow_unary_write(
        self, auth: CertificateFields, peer: str, grant: Grant | None, *, renewal: bool = False
    ) -> bool:
        """Like `allow_writes`, for one operation in a call outside any stream."""
        if not self.rate:
            return True
        name = name_caller(auth, peer, grant)
        caller = self._callers.get(name) or self._unary_callers.pop(name, None)
        if caller is None:
            caller = Caller(name, self._clock(), self.rate)
        if not caller.streams:
            self._unary_callers[name] = caller
        return caller.take(1, self._clock(), self.rate, renewals=renewal)


def name_caller(auth: CertificateFields, peer: str, grant: Grant | None) -> str:
    """Return the name under which a client is limited and audited."""
    if grant is not None:
        return grant.label
    certificate = common_name(auth)
    if certificate:
        return f"certificate {certificate}"
    return f"host {peer.rpartition(':')[0]}"
