"""The sweeper, which merges the tails that their writers have left behind, in one process at a time.

A sweep merges the objects that hold no lease and were last written before the *mark*, and then renews the mark. The
next sweep is due when the mark is `IDLE_S` old, so it never touches a run that was written more recently. A lock with a
lease keeps other processes from repeating the work. If its holder dies, the mark stays due, and another continues.

Neither the lock nor the clock is needed for correctness: concurrent merges conflict, and one starts again.

A console looks whether a sweep is due through a connection that may write. Without a console, a client looks when a
search by metric or a `log_metrics` finds many tails. The search sweeps in the background, and `log_metrics` first
merges a few objects itself, since its process may be about to exit. `reap` and the end of an import merge all tails
without a lease.
"""

from __future__ import annotations

import asyncio
import logging
import math
import zlib
from contextlib import suppress
from typing import Final

import msgspec

from replica.client import Compare, KeyValue, Put, Range
from replica.client.errors import Conflict, PermissionDenied, Unauthenticated
from replica.kv.operations import Transacted, Transaction, prefix_end
from replica.system.platforms import now
from synod.metadata.metrics import merger
from synod.metadata.model import now_ms
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.database import Database
from synod.metadata.storage.holds import ScopedLease

IDLE_S: Final = 300.0
"""A run that uploads less often is merged after each upload, which costs about ten times as much as the upload."""

CHECK_EVERY_S: Final = 30.0
"""How often one client looks whether a sweep is due."""

DENIED_S: Final = 3600.0
"""How long a client that may not write leaves sweeping to others."""

LOCK_TTL_S: Final = 15.0

SWEPT_AT_ONCE: Final = 2
BUSY_SHARE: Final = 0.25
"""A sweep in the background merges for this share of the time. A merge costs the replicas as much as 15 uploads, so
hundreds in a row would delay all requests by seconds."""

_TASK: Final = 0
"""In place of an object's id, names the background task."""

_logger: Final = logging.getLogger("synod.tracking")


class Sweeper:
    """Sweeps for a console, or for a client that finds too many tails. Never for the uploader of a run."""

    def __init__(self, db: Database, tails: merger.Merger) -> None:
        self._db, self._keys, self._merger = db, db.keys, tails
        self._next_check = -math.inf
        self.on_demand = True
        """False in a console, which calls `start` on a timer instead."""

    @property
    def may_check(self) -> bool:
        """False if this client has looked recently, or was denied."""
        return now() >= self._next_check

    def count_tails(self) -> list[Range]:
        """Return the read that counts the store's tails, for `assist`; none if this client has looked recently."""
        if not self.may_check:
            return []
        return [Range(self._keys.tails, prefix_end(self._keys.tails), count_only=True)]

    def notice(self, tails: int) -> None:
        """Sweep in the background if the store has too many tails."""
        if self.on_demand and tails > merger.IDLE_TAILS_MAX:
            self.start()

    async def assist(self, tails: int) -> None:
        """Like `notice`, for a writer that may exit at once: it merges a few tails, and so more than it leaves."""
        if tails > merger.IDLE_TAILS_MAX and not self._merger.is_busy(_TASK):
            self.start(merger.OBJECTS_AT_ONCE)
            await self._merger.wait(_TASK)

    def start(self, most: int | None = None) -> None:
        """Sweep in the background, unless this client has looked recently."""

        async def sweep() -> None:
            try:
                await self.sweep(most, paced=most is None)
            except (PermissionDenied, Unauthenticated):
                self._next_check = now() + DENIED_S

        if self.may_check:
            self._next_check = now() + CHECK_EVERY_S
            self._merger.spawn(_TASK, sweep)

    async def sweep(self, most: int | None = None, *, paced: bool = False) -> int:
        """Merge the idle tails, or the ``most`` oldest, if that is due and no other process does. Returns how many."""
        db, keys = self._db, self._keys
        await db.open_nearby()
        mark, lock = await db.fetch_nearby([keys.sweep_mark, keys.sweep_lock])
        if lock is not None or not _is_due(mark):
            return 0
        marked, revision = 0 if mark is None else mark.mod_revision, db.newest_revision
        counters = await db.read_prefix(keys.tails, revision, keys_only=True)
        idle = await self._merger.unleased((item for item in counters if item.mod_revision < marked), revision)
        if not idle:
            if counters:
                await self._put(keys.sweep_mark, marked)
            return 0
        async with ScopedLease(db.store, LOCK_TTL_S) as lease:
            if not await self._put(keys.sweep_lock, marked, lease.id):
                return 0
            merged, busy_s = 0, 0.0
            for owners in batched(idle[:most], SWEPT_AT_ONCE if paced else merger.OBJECTS_AT_ONCE):
                if paced:
                    await asyncio.sleep(busy_s * (1 / BUSY_SHARE - 1))
                lease.check()
                began = now()
                count = sum(await map_concurrently(self._merge, owners))
                busy_s = now() - began
                self._merger.counts.swept += count
                merged += count
            if most is None or len(idle) <= most or not merged:
                await self._put(keys.sweep_mark, marked)
        return merged

    async def _put(self, key: bytes, marked: int, lease: int = 0) -> bool:
        """Write the time to the mark or the lock, unless the mark has been renewed or another process has the lock."""
        conditions = [Compare(self._keys.sweep_mark, "mod", "=", marked)]
        if lease:
            conditions.append(Compare(key, "exists", "=", 0))
        response = await self._db.execute(Transaction(tuple(conditions), (Put(key, b"%d" % now_ms(), lease),)))
        assert isinstance(response, Transacted)
        self._db.observe(response.revision)
        return response.succeeded

    async def _merge(self, owner: int) -> bool:
        """Merge one object. One that cannot be merged must not hold up the others."""
        try:
            await self._merger.merge(owner)
        except Conflict as error:
            _logger.debug("merging metric points is postponed: %s", error)
        except (ValueError, zlib.error, msgspec.MsgspecError) as error:
            _logger.warning("the metric points of object %s are damaged: %s", owner, error)
        else:
            return True
        return False


def _is_due(mark: KeyValue | None) -> bool:
    """A mark from the future, of a host whose clock is wrong, must not prevent sweeps either."""
    with suppress(ValueError):
        return mark is None or abs(now_ms() - int(mark.value)) >= 1000 * IDLE_S
    return True
