"""Limits the wrong passwords of each visitor's address.

The replicas limit them for each user and host (`replica.node.clients.password_checks`), and to them all visitors are
one host. This limit is stricter than theirs, so that one address cannot lock a user out at the others.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import ceil
from typing import Final
from weakref import WeakValueDictionary

from cachetools import LRUCache

from replica.access.passwords import parse_password_token
from replica.client.errors import Unauthenticated

FAILURES_MAX: Final = 4
WINDOW_S: Final = 60.0
"""An address may try `FAILURES_MAX` different wrong passwords for a user within this time."""

ENTRIES_MAX: Final = 16_384
"""Pairs of a user and an address whose failures are kept."""


class PasswordAttempts:
    """The recent wrong passwords at one console, for its pages and MLflow's API together."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._failures = LRUCache[int, dict[int, float]](ENTRIES_MAX)
        """When each failure expires, by the hashes of its user and address, and of its password."""

    @asynccontextmanager
    async def limit(self, token: str, address: str) -> AsyncIterator[None]:
        """Guard the check of a credential. For a password beyond the limit, raise `Unauthenticated` instead."""
        if (login := parse_password_token(token)) is None:
            yield
            return
        # One at a time, so that an address can neither race the limit nor fill the replicas' queue of hashes.
        async with self._locks.setdefault(address, asyncio.Lock()):
            now, key = self._clock(), hash((login[0], address))
            failures = {guess: expiry for guess, expiry in self._failures.get(key, {}).items() if expiry > now}
            if len(failures) >= FAILURES_MAX:
                wait_s = ceil(min(failures.values()) - now)
                raise Unauthenticated(f"too many wrong passwords from this address: try again in {wait_s} s")
            try:
                yield
            except Unauthenticated:
                self._failures[key] = {hash(token): now + WINDOW_S, **failures}
                raise
