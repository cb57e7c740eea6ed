"""Tells a live training from one that has just been killed, whose lease has not expired yet."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from replica.client.errors import LeaseUnknown
from replica.system.platforms import now
from synod.metadata.backend import Backend

POLL_S: Final = 0.25


class LeaseWatch:
    """Waits for the end of a run's lease, for at most ``timeout_s`` in all. Calls ``progress`` meanwhile."""

    def __init__(self, backend: Backend, timeout_s: float, progress: Callable[[], None]) -> None:
        self._backend, self._timeout_s, self._progress = backend, timeout_s, progress
        self._first_renewal: tuple[int, int] | None = None
        self._began = 0.0

    @property
    def has_waited(self) -> bool:
        """True if the run had a lease."""
        return self._first_renewal is not None

    async def stays_live(self, run: int) -> bool:
        """Return False as soon as no process holds the run, or True at the timeout."""
        db, key = self._backend.db, self._backend.keys.run_markers(run)[1]
        with suppress(LeaseUnknown):
            while True:
                asked_at, item = now(), await db.get_key(key)
                if item is None or not item.lease:
                    break
                lease = await db.store.describe_lease(item.lease)
                self._progress()
                renewal = item.lease, lease.renewal
                if self._first_renewal is None:
                    self._first_renewal, self._began = renewal, now()
                waited_s = asked_at - self._began
                if renewal == self._first_renewal and waited_s * 1000 >= lease.ttl_ms:
                    break  # it has expired, although the leader has yet to revoke it
                if waited_s >= self._timeout_s:
                    return True
                await asyncio.sleep(min(POLL_S, self._timeout_s - waited_s))
        return False
