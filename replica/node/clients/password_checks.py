"""Verifies passwords on a worker thread, one at a time, and limits failed attempts.

Each pair of a user and a client host has a token bucket of failed attempts, so that guessing is slow and one host
cannot lock a user out of the others. Verdicts are cached: a client that reconnects costs no second hash, and one that
repeats an outdated password uses up one attempt.

An attempt that finds the queue full is shed. It is charged too, because it has learned that its password is not in the
cache. Repeating it is free, since that tests no other password: a client with the right one may retry for ever.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import time
from collections import Counter
from collections.abc import Callable
from math import ceil
from typing import Final

from cachetools import LRUCache

from replica.access.passwords import hash_password, verify_password

from .access import LoginShed, TooManyAttempts

FAILURES_MAX: Final = 10
"""Wrong passwords that a host may try for a user in a burst."""

FAILURE_INTERVAL_S: Final = 10.0
"""After the burst, the time between two attempts."""

QUEUED_MAX: Final = 64
QUEUED_PER_HOST_MAX: Final = 32
"""Hashes that may wait for the worker, in total and for one host."""

ENTRIES_MAX: Final = 16_384
"""Cached verdicts, and token buckets."""


class PasswordChecker:
    """The password hashing of one replica."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._secret = os.urandom(32)
        self._worker = asyncio.Lock()
        self._queued: Counter[str] = Counter()
        self._verdicts = LRUCache[bytes, asyncio.Task[bool]](ENTRIES_MAX)
        self._shed = LRUCache[bytes, bool](ENTRIES_MAX)
        """The attempts that were charged, but not verified."""
        self._full_at = LRUCache[bytes, float](ENTRIES_MAX)
        """When each token bucket is full again."""

    async def hash(self, password: str) -> str:
        """Return the hash of a new password."""
        async with self._worker:
            return await asyncio.to_thread(hash_password, password)

    async def verify(self, user: str, password: str, password_hash: str, host: str) -> bool:
        """Return True if the password has this hash. Raises `TooManyAttempts` or `LoginShed`, even if it has."""
        now, bucket = self._clock(), self._key(user, host)
        full_at = max(now, self._full_at.get(bucket, now))
        if (wait_s := full_at - now - (FAILURES_MAX - 1) * FAILURE_INTERVAL_S) > 0:
            raise TooManyAttempts(f"too many wrong passwords from this host: try again in {ceil(wait_s)} s")
        attempt = self._key(user, host, password, password_hash)
        if (verdict := self._verdicts.get(attempt)) is None:
            # Charged before it is verified or shed, or concurrent guesses could probe the cache for free.
            if not self._shed.pop(attempt, False):
                self._full_at[bucket] = full_at + FAILURE_INTERVAL_S
            if self._queued[host] >= QUEUED_PER_HOST_MAX or self._queued.total() >= QUEUED_MAX:
                self._shed[attempt] = True
                raise LoginShed("too many passwords are waiting to be verified: try again in a few seconds")
            self._queued[host] += 1
            verdict = asyncio.create_task(self._verify(password, password_hash, host, bucket))
            self._verdicts[attempt] = verdict
        return await asyncio.shield(verdict)

    async def _verify(self, password: str, password_hash: str, host: str, bucket: bytes) -> bool:
        try:
            async with self._worker:
                correct = await asyncio.to_thread(verify_password, password, password_hash)
        finally:
            self._queued -= Counter([host])
        if correct and bucket in self._full_at:
            self._full_at[bucket] -= FAILURE_INTERVAL_S
        return correct

    def _key(self, *parts: str) -> bytes:
        return hmac.digest(self._secret, ascii(parts).encode(), "sha256")

    async def close(self) -> None:
        """Cancel the waiting hashes."""
        waiting = [verdict for verdict in self._verdicts.values() if verdict.cancel()]
        await asyncio.gather(*waiting, return_exceptions=True)
