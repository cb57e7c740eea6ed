"""Schedules checkpoints, which commit the applied state to LMDB, and garbage-collects compacted revisions."""

from __future__ import annotations

import asyncio
import random
import time
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Final

from replica.kv.machine import GC_WRITES_PER_COMMIT
from replica.node.availability import Condition
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.slices import JobInterrupted

from .replica_storage import ReplicaStorage

__all__ = ["Checkpointer"]

CHECKPOINT_OPERATIONS: Final = 200_000
"""This many applied operations trigger a checkpoint before the interval has passed."""

LARGE_OPERATION_BYTES: Final = 16 << 10
LARGE_OPERATIONS_SHARE: Final = 1 / 4
"""Operations of this mean size are checkpointed after this share of ``storage.state_commit_bytes``. They share no
pages, so waiting saves nothing, and a checkpoint's final commit delays heartbeats in proportion to its size.
"""

CHECKPOINT_DELAYS_MAX: Final = 4
"""How often a busy loop may postpone a checkpoint, by a quarter of the interval each time."""

BUSY_OPERATIONS: Final = 4096
"""A loop that applied this many since the last timer counts as busy. A later checkpoint costs no more."""

COLLECTED_BATCHES_MAX: Final = 4
"""Garbage collection batches between two checkpoints; their dirty pages stay in memory."""

PINNED_PAUSE_S: Final = 0.1
"""Polling interval of garbage collection while running reads pin old revisions."""

COLLECTION_DELAY_S: Final = 10.0
"""How long a gateway's replica keeps what was compacted, unless it is asked to collect it or is short of space. A watch
that moves here from a stalled or cut-off member is behind by the time that it took to notice that.
"""

JITTER_MIN: Final = 0.75
"""Each checkpoint's thresholds are scaled by a random factor from this to 1. Replicas apply the same commands at the
same time, so without jitter a majority would stall together.
"""


class Checkpointer:
    """Checkpoints a replica's state."""

    def __init__(
        self, engine: Engine, disk: ReplicaStorage, consider_snapshot: Callable[[], tuple[float, float]]
    ) -> None:
        """``consider_snapshot`` is called when a snapshot may be due. It returns when to call it again at the latest:
        after how many more operations, and at how many bytes written to the log.
        """
        self._engine = engine
        self._disk = disk
        self._consider_snapshot = consider_snapshot
        self._uncommitted = 0
        self._timer: asyncio.TimerHandle | None = None
        self._seen = 0
        """The value of ``_uncommitted`` when a checkpoint was last postponed."""
        self._delays = 0
        self._jitter = random.uniform(JITTER_MIN, 1.0)
        self._committed_bytes = 0
        """Bytes of commands applied at the last checkpoint."""
        self._learner_bytes = 0
        self._checkpointing = False
        self._collecting = asyncio.Lock()
        self._compactions: deque[tuple[float, int]] = deque()
        """The compacted revisions whose collection is delayed, each after the time at which it was first seen."""
        self._snapshot_in: float = 0
        self._snapshot_at_bytes: float = 0

    def applied(self, operations: int) -> None:
        """Count applied operations, and schedule a checkpoint or a snapshot if one is due."""
        self._uncommitted += operations
        written = self._disk.writer.statistics.bytes
        if self._is_due(self._engine.loop.applier.queue.applied_bytes - self._committed_bytes):
            self._checkpoint_soon()
        elif self._timer is None:
            self._commit_in(self._jitter)
        self._snapshot_in -= operations
        if self._snapshot_in <= 0 or written >= self._snapshot_at_bytes:
            self._snapshot_in, self._snapshot_at_bytes = self._consider_snapshot()

    def _is_due(self, size: int) -> bool:
        """Return True if the operations since the last checkpoint, of ``size`` bytes, call for the next."""
        bytes_max = self._jitter * self._engine.config.storage.state_commit_bytes
        if size >= self._uncommitted * LARGE_OPERATION_BYTES:
            bytes_max *= LARGE_OPERATIONS_SHARE
        return size >= bytes_max or self._uncommitted >= self._jitter * CHECKPOINT_OPERATIONS

    def _due(self) -> None:
        self._timer = None
        engine = self._engine
        if engine.started and engine.loop.halted:
            return  # a task would outlive the replica
        fresh, self._seen = self._uncommitted - self._seen, self._uncommitted
        if (engine.loop.busy or fresh >= BUSY_OPERATIONS) and self._delays < CHECKPOINT_DELAYS_MAX:
            self._delays += 1
            self._commit_in(0.25)
            return
        self._checkpoint_soon()

    def _checkpoint_soon(self) -> None:
        if not self._checkpointing:
            self._checkpointing = True
            self._engine.spawn(self._checkpoint_and_collect())

    async def _checkpoint_and_collect(self) -> None:
        engine = self._engine
        try:
            await self.checkpoint()
        finally:
            self._checkpointing = False
        if not self._collecting.locked():
            with suppress(NodeFailure):  # the replica has stopped, or a snapshot has replaced the garbage
                await self.collect_garbage(delayed=True)
            if not engine.loop.halted:
                self._consider_snapshot()  # no further write may trigger it

    def _due_compaction(self) -> int:
        """Return the latest compacted revision whose `COLLECTION_DELAY_S` has passed."""
        engine, seen, now = self._engine, self._compactions, asyncio.get_running_loop().time()
        compacted = engine.state.machine.compacted
        may_receive_watches = engine.config.etcd.enabled and len(engine.driver.configuration.members) > 1
        if not may_receive_watches or engine.availability.nearly_full():
            return compacted
        if not seen or seen[-1][1] != compacted:
            seen.append((now, compacted))
        while len(seen) > 1 and now - seen[1][0] >= COLLECTION_DELAY_S:
            seen.popleft()
        return min(compacted, seen[0][1]) if now - seen[0][0] >= COLLECTION_DELAY_S else 0

    async def collect_garbage(self, *, delayed: bool = False) -> None:
        """Wait until everything compacted so far, or what is due, is removed from the state. Raises `NodeFailure`."""
        engine = self._engine
        if engine.state.ordered is None:
            return
        compacted = self._due_compaction() if delayed else engine.state.machine.compacted
        try:
            async with self._collecting:
                history = engine.state.history
                with history.pinned(max(compacted, history.gc_floor)) if delayed else nullcontext():
                    await self._collect_up_to(compacted)
        finally:
            # Continue later if there was another compaction or the caller was cancelled.
            stopping = engine.loop.halted or Condition.STOPPING in engine.availability
            if engine.state.machine.gc_pending and self._timer is None and not stopping:
                self._commit_in(self._jitter)

    async def _collect_up_to(self, compacted: int) -> None:
        engine, batches = self._engine, 0
        while (history := engine.state.history).garbage.collected < compacted:
            if engine.loop.halted:
                raise NodeFailure("the replica has stopped")
            if not history.has_garbage:
                await asyncio.sleep(PINNED_PAUSE_S)
                continue
            with suppress(JobInterrupted):
                await engine.slicer.run(history.collect(GC_WRITES_PER_COMMIT), lambda: "garbage collection")
            batches += 1
            if not batches % COLLECTED_BATCHES_MAX or history.garbage.collected >= compacted:
                await self.checkpoint()

    async def checkpoint(self) -> None:
        """Like `commit`, with most of the work done in slices. Nothing is applied until the caller's next ``await``."""
        engine = self._engine
        if (machine := engine.state.ordered) is not None and not engine.loop.halted:
            with suppress(JobInterrupted):
                await engine.slicer.run(machine.checkpoint_steps(), lambda: "checkpoint")
            await engine.loop.position_boundary()
        self.commit()

    def _commit_in(self, intervals: float) -> None:
        seconds = intervals * self._engine.config.storage.state_commit_ms / 1000
        self._timer = asyncio.get_running_loop().call_later(seconds, self._due)

    def commit(self) -> None:
        """Checkpoint the state in one step. No position may be partly applied."""
        self.reset()
        self._delays = self._seen = 0
        self._snapshot_in = 0  # a commit may remove much, and positions without operations are not counted
        self._jitter = random.uniform(JITTER_MIN, 1.0)
        engine = self._engine
        self._committed_bytes = engine.loop.applier.queue.applied_bytes
        if engine.loop.halted:
            return
        began = time.perf_counter()
        try:
            engine.state.checkpoint()
        except Exception as error:  # noqa: BLE001 - a timer may be the caller, and would swallow it
            engine.fail(error)
            return
        engine.metrics.checkpoints += 1
        engine.metrics.checkpoint_seconds.observe(time.perf_counter() - began)
        if engine.state.machine.gc_pending and not (self._checkpointing or self._collecting.locked()):
            self._commit_in(self._jitter)  # no further write may trigger it: a full store accepts no puts

    def applied_as_learner(self, operations: int, size: int) -> None:
        """Like `applied`, for a learner, which has no main loop yet."""
        self._uncommitted += operations
        self._learner_bytes += size
        if self._is_due(self._learner_bytes):
            self._uncommitted = self._learner_bytes = 0
            self._engine.state.machine.commit()

    def reset(self) -> None:
        """Cancel the pending checkpoint, because the state was committed or replaced."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._uncommitted = 0
