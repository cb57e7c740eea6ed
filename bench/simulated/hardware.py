"""The CPU and the disk of a simulated replica, in virtual time."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from sortedcontainers import SortedDict

from bench.simulated.costs import Costs
from replica.consensus.interface import Put, Record, Write
from replica.simulation.environment.world import World
from replica.storage.log.writer import SLOW_SYNC_S, SLOW_SYNCS_MAX

STALL_POLL_S: Final = 0.01
"""Interval at which a delayed sync checks whether its fault has ended."""


class Cpu:
    """An event loop on one CPU: callbacks run in order, each once the time that earlier ones spent has passed."""

    def __init__(self, world: World) -> None:
        self.busy_s = 0.0
        self._world = world
        self._ready: deque[Callable[[], None]] = deque()
        self._free_at = 0.0
        self._scheduled = self._blocked = self.paused = False

    def spend(self, seconds: float) -> float:
        """Occupy the CPU for ``seconds``, and return when that work is done."""
        self.busy_s += seconds
        self._free_at = max(self._free_at, self._world.now) + seconds
        return self._free_at

    def call_soon(self, callback: Callable[[], None]) -> None:
        """Queue a callback."""
        self._ready.append(callback)
        self._schedule()

    def block(self) -> None:
        """Run no callback until `unblock`."""
        self._blocked = True

    def unblock(self, continuation: Callable[[], None]) -> None:
        """Continue with the callback that blocked."""
        self._blocked = False
        self._ready.appendleft(continuation)
        self._schedule()

    def set_paused(self, paused: bool) -> None:
        """Stop or continue the process, whether or not it is blocked."""
        self.paused = paused
        self._schedule()

    def _schedule(self) -> None:
        if self._ready and not (self._scheduled or self._blocked or self.paused):
            self._scheduled = True
            self._world.at(max(self._world.now, self._free_at), self._run)

    def _run(self) -> None:
        while self._ready and not (self._blocked or self.paused) and self._free_at <= self._world.now:
            self._ready.popleft()()
        self._scheduled = False
        self._schedule()


class Disk:
    """Times the log's syncs. An inline sync blocks the CPU; the writer thread groups the commits that wait.

    Args:
        sync_mode: ``inline``, ``thread``, or ``auto``, which is inline until a fault slows the syncs.
        durable: If False, syncs take no time and make nothing durable.
    """

    def __init__(self, world: World, cpu: Cpu, costs: Costs, tables: Tables, *, sync_mode: str, durable: bool) -> None:
        self.inline = sync_mode != "thread"
        self.syncing = False
        self.syncs = 0
        self.delay_s = 0.0
        """The time that faults add to each sync."""
        self._world = world
        self._cpu = cpu
        self._tables, self._durable = tables, durable
        self._covered = 0
        """The commits that were written before the current sync began."""
        self._sync_s = costs.sync_s if durable else 0.0
        self._commit_s = costs.commit_s
        self._adaptive = sync_mode == "auto"
        self._slow_syncs = 0
        self._delayed_s = self._last_delay_s = 0.0
        self._waiting: Callable[[], None] | None = None

    @property
    def stall_s(self) -> float:
        """The delay of the sync in progress or of the last one, whichever is longer."""
        return max(self._delayed_s, self._last_delay_s)

    @property
    def blocked_s(self) -> float:
        """How long a delayed inline sync has blocked the CPU."""
        return self._delayed_s if self.inline else 0.0

    def commit(self, on_durable: Callable[[], None]) -> None:
        """Sync what was written. Of the commits that share a sync, only the last one's ``on_durable`` is called."""
        self._waiting = on_durable
        if self.inline:
            self._cpu.block()
        if not self.syncing:
            self.syncing = True
            self._world.at(self._cpu.spend(0.0), self._begin_sync)

    def _begin_sync(self) -> None:
        on_durable, self._waiting = self._waiting, None
        self.syncing = on_durable is not None
        if on_durable is not None:
            self.syncs += 1
            self._covered = len(self._tables.commits)
            self._cpu.busy_s += self._commit_s
            self._world.after(self._sync_s, self._end_sync, on_durable)

    def _end_sync(self, on_durable: Callable[[], None]) -> None:
        delayed_s = self._delayed_s
        if delayed_s < self.delay_s:
            self._delayed_s = min(delayed_s + STALL_POLL_S, self.delay_s)
            self._world.after(self._delayed_s - delayed_s, self._end_sync, on_durable)
            return
        if self._durable:
            self._tables.synced = max(self._tables.synced, self._covered)
        (self._cpu.unblock if self.inline else self._cpu.call_soon)(on_durable)
        self._delayed_s, self._last_delay_s = 0.0, delayed_s
        self._slow_syncs += delayed_s > SLOW_SYNC_S
        if self._adaptive and self._slow_syncs >= SLOW_SYNCS_MAX:
            self.inline = False
        self._begin_sync()


class Tables:
    """In-memory stable storage with unencoded, immediately readable records."""

    def __init__(self) -> None:
        self._tables: dict[str, SortedDict] = {}
        self.commits: list[Sequence[Write]] = []
        self.synced = 0
        """How many of the commits are on disk."""

    def after_power_loss(self) -> Tables:
        """Return a copy without the commits that were not synced."""
        survivor = Tables()
        for writes in self.commits[: self.synced]:
            survivor.write(writes)
        survivor.synced = self.synced
        return survivor

    def _table(self, name: str) -> SortedDict:
        return self._tables.setdefault(name, SortedDict())

    def get(self, table: str, key: bytes) -> Record | None:
        result: Record | None = self._table(table).get(key)
        return result

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        rows = self._table(table)
        for key in list(rows.irange(first, last, inclusive=(True, False))):
            yield key, rows[key]

    def write(self, writes: Sequence[Write]) -> None:
        self.commits.append(writes)
        for write in writes:
            rows = self._table(write.table)
            if isinstance(write, Put):
                rows[write.key] = write.record
            else:
                for key in list(rows.irange(write.first, write.last, inclusive=(True, False))):
                    del rows[key]
