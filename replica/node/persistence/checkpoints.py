"""Checkpoints of the state: when what has been applied is committed to LMDB, and when its garbage is collected."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from replica.kv.machine import GC_WRITES_PER_COMMIT, StateMachine
from replica.node.errors import NodeFailure
from replica.node.persistence.data_directory import Stored
from replica.node.slices import JobInterrupted

__all__ = ["Checkpointer"]

STATE_COMMIT_OPERATIONS: Final = 200_000
"""So many operations are committed to the state without waiting for the time to pass."""

STATE_COMMIT_DELAYS_MAX: Final = 4
"""A busy loop may put a commit of the state off so often, by a quarter of its interval each time."""

BUSY_OPERATIONS: Final = 4096
"""A loop that has applied so many since the last look counts as busy: a commit costs it the same, however late."""

COLLECTED_BATCHES_MAX: Final = 4
"""Batches of garbage that are collected between two checkpoints, whose pages wait in memory."""

PINNED_PAUSE_S: Final = 0.1
"""How often garbage collection looks whether the reads that hold it back have ended."""

STATE_COMMIT_SHARE_MIN: Final = 0.75
"""Each commit of the state is due when between this share and all of its interval, or of its size, has passed. Replicas
apply the same at the same time: were it the same share for all, they would commit together, and a majority would stand
still instead of one of them.
"""


class Checkpointer:
    """The commits of one replica's state. On the event loop's thread."""

    def __init__(self, replica: Stored, consider_snapshot: Callable[[], tuple[float, float]]) -> None:
        """``consider_snapshot`` is called when a snapshot may have become due. It says when to call it again at the
        latest: after how many more operations, and at how many bytes written to the log."""
        self._replica = replica
        self._consider_snapshot = consider_snapshot
        self._uncommitted = 0
        self._timer: asyncio.TimerHandle | None = None
        self._seen = 0
        """What was uncommitted when a commit was last put off."""
        self._delays = 0
        self._share = random.uniform(STATE_COMMIT_SHARE_MIN, 1.0)
        self._committed_bytes = 0
        """What the log had been given when the state was last committed."""
        self._checkpointing = False
        self._collecting = asyncio.Lock()
        self._snapshot_in: float = 0
        self._snapshot_at_bytes: float = 0

    def applied(self, operations: int) -> None:
        """A turn has applied something: see that it is committed, and that the log does not grow without
        end.
        """
        self._uncommitted += operations
        replica = self._replica
        share = self._share
        written = replica.writer.statistics.bytes
        if (
            self._uncommitted >= share * STATE_COMMIT_OPERATIONS
            or written - self._committed_bytes >= share * replica.config.storage.state_commit_bytes
        ):
            self._checkpoint_soon()
        elif self._timer is None:
            self._commit_in(share)
        self._snapshot_in -= operations
        if self._snapshot_in <= 0 or written >= self._snapshot_at_bytes:
            self._snapshot_in, self._snapshot_at_bytes = self._consider_snapshot()

    def _due(self) -> None:
        self._timer = None
        replica = self._replica
        fresh, self._seen = self._uncommitted - self._seen, self._uncommitted
        if (replica.loop.busy or fresh >= BUSY_OPERATIONS) and self._delays < STATE_COMMIT_DELAYS_MAX:
            self._delays += 1
            self._commit_in(0.25)
            return
        self._checkpoint_soon()

    def _checkpoint_soon(self) -> None:
        if not self._checkpointing:
            self._checkpointing = True
            self._replica.spawn(self._checkpoint_and_collect())

    async def _checkpoint_and_collect(self) -> None:
        replica = self._replica
        try:
            await self.checkpoint()
        finally:
            self._checkpointing = False
        if not self._collecting.locked():
            with suppress(NodeFailure):  # the replica has stopped, or a snapshot has replaced the garbage
                await self.collect_garbage()
            if not replica.loop.halted and replica.storage.needs_compaction:
                self._consider_snapshot()  # nothing more may come

    async def collect_garbage(self) -> None:
        """Return when what has been compacted by now is gone from the state. Raises `NodeFailure`."""
        replica = self._replica
        if not isinstance(replica.machine, StateMachine):
            return
        compacted = replica.machine.compacted
        try:
            async with self._collecting:
                await self._collect_up_to(compacted)
        finally:
            # There was another compaction meanwhile, or the caller was cancelled; and nothing more may come.
            if replica.machine.gc_pending and self._timer is None and not (replica.loop.halted or replica.stopping):
                self._commit_in(self._share)

    async def _collect_up_to(self, compacted: int) -> None:
        replica, batches = self._replica, 0
        while isinstance(replica.machine, StateMachine) and replica.machine.history.garbage.collected < compacted:
            history = replica.machine.history
            if replica.loop.halted:
                raise NodeFailure("the replica has stopped")
            if not history.has_garbage:
                await asyncio.sleep(PINNED_PAUSE_S)
                continue
            with suppress(JobInterrupted):
                await replica.slicer.run(history.collect(GC_WRITES_PER_COMMIT), lambda: "garbage collection")
            batches += 1
            if not batches % COLLECTED_BATCHES_MAX or history.garbage.collected >= compacted:
                await self.checkpoint()

    async def checkpoint(self) -> None:
        """`commit`, with most of its work done in slices before. Nothing is applied until the caller's next
        ``await``."""
        replica = self._replica
        if isinstance(replica.machine, StateMachine) and not replica.loop.halted:
            with suppress(JobInterrupted):
                await replica.slicer.run(replica.machine.checkpoint_steps(), lambda: "checkpoint")
            await replica.loop.position_boundary()
        self.commit()

    def _commit_in(self, intervals: float) -> None:
        seconds = intervals * self._replica.config.storage.state_commit_ms / 1000
        self._timer = asyncio.get_running_loop().call_later(seconds, self._due)

    def commit(self) -> None:
        """Commit what has been applied to the state environment. No position may be partly applied."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._delays = self._seen = self._uncommitted = 0
        self._snapshot_in = 0  # a commit may remove much, and positions without operations are not counted
        self._share = random.uniform(STATE_COMMIT_SHARE_MIN, 1.0)
        replica = self._replica
        self._committed_bytes = replica.writer.statistics.bytes
        if replica.loop.halted:
            return
        try:
            if isinstance(replica.machine, StateMachine):
                replica.machine.checkpoint()
            else:
                replica.machine.commit()
        except Exception as error:  # noqa: BLE001 - a timer calls this: nobody else would hear of it
            replica.fail(error)
            return
        replica.metrics.state_commits += 1
        if replica.machine.gc_pending and not (self._checkpointing or self._collecting.locked()):
            self._commit_in(self._share)  # nothing more may come: a full store takes no puts

    def learned(self, operations: int) -> None:
        """A replica that has no loop yet has applied what it was taught."""
        self._uncommitted += operations
        if self._uncommitted >= STATE_COMMIT_OPERATIONS:
            self._uncommitted = 0
            self._replica.machine.commit()

    def forget(self) -> None:
        """Nothing waits to be committed: the state was committed by others, or replaced."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._uncommitted = 0
