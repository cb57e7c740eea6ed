"""Snapshots of one's own: when one is due, and how it is taken."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable
from math import inf
from typing import Final

import msgspec

from replica.consensus.frontiers import reach
from replica.consensus.interface import Frontier
from replica.driver.manifest import SnapshotManifest
from replica.kv.layout import CorruptState
from replica.kv.objects import RegisterMachine
from replica.node.errors import NodeFailure
from replica.node.peers.log_retention import LogRetention
from replica.node.persistence.data_directory import Stored
from replica.node.state import progress_of
from replica.storage.errors import StorageError
from replica.storage.snapshots.store import SnapshotTask, SnapshotWritten

from .checkpoints import Checkpointer
from .scans import BackgroundScans

__all__ = ["SnapshotReport", "Snapshotter"]

SNAPSHOT_SHARE_MIN: Final = 0.75
"""Each snapshot is due when between this share and all of `SnapshotPolicy.every_bytes` has been written. Replicas write
the same at the same time: were it the same share for all, they would take their snapshots together."""

SNAPSHOT_RETRY_S: Final = 10.0
"""After a snapshot that could not be written, the next one that is due waits so long; each time in a row twice as long.
Every attempt adds a part to the state, and may take the room that others need."""

SNAPSHOT_RETRY_DOUBLED_MAX: Final = 8
"""So often; three quarters of an hour."""

TIMER_SLACK_S: Final = 0.1
"""A timer may be early by its grain."""


class SnapshotReport(msgspec.Struct, frozen=True):
    """What a snapshot came to."""

    frontier: Frontier
    bytes: int
    cramped: bool = False
    """There was no room to leave out all that nobody needs."""


class Snapshotter:
    """The snapshots that one replica takes of its state. On the event loop's thread."""

    def __init__(self, replica: Stored, lock: asyncio.Lock, sending: LogRetention) -> None:
        """``lock`` is held by whatever changes where the replica stands; ``sending``: what keeps the log for others."""
        self._replica = replica
        self._lock = lock
        self._sending = sending
        self.commits = Checkpointer(replica, self._consider)
        self.readings = BackgroundScans(replica, lock, self.commits)
        self._due = False
        self._failures = 0
        """In a row."""
        self._not_before = 0.0
        self._cramped = 0
        """Snapshots in a row that had no room to leave out what was removed."""
        self._room_not_before = 0.0
        """None is taken for that reason alone before."""
        self._covered: tuple[SnapshotManifest | None, int] = (None, 0)
        """How many positions the snapshot of an anchor covers."""
        self._bytes_at: int | None = None
        """What the log had been given when the last snapshot was due; None since the start."""
        self._share = random.uniform(SNAPSHOT_SHARE_MIN, 1.0)

    # ------------------------------------------------------------------------------------------------- when one is due

    def _consider(self) -> tuple[float, float]:
        """Take a snapshot if one is due. Says what `Checkpointer` wants to know."""
        replica = self._replica
        if replica.loop.halted or self._due or (self._failures and time.monotonic() < self._not_before):
            return 0, 0
        positions, at_bytes = self._ahead()
        if positions > 0 and replica.writer.statistics.bytes < at_bytes:
            return positions, at_bytes
        if not self._is_log_needed():
            self._due = True
            replica.spawn(self._take_due())
        return 0, 0

    def _ahead(self) -> tuple[float, float]:
        """In how many positions the next snapshot is due, and at how many bytes written to the log."""
        replica = self._replica
        policy = replica.config.snapshot
        if isinstance(replica.machine, RegisterMachine):
            return inf, inf
        manifest = replica.coordinator.manifest
        if self._covered[0] is not manifest:
            self._covered = (manifest, reach(manifest.frontier))
        positions = (policy.every_positions or inf) - (progress_of(replica.machine) - self._covered[1])
        if self._bytes_at is None:
            # What was written before the start, and is in no layer yet, counts as well.
            self._bytes_at = replica.writer.statistics.bytes - replica.storage.state.usage().used_bytes
        if policy.every_bytes and replica.storage.needs_compaction and time.monotonic() >= self._room_not_before:
            return 0, 0
        return positions, self._bytes_at + self._share * (policy.every_bytes or inf)

    def _is_log_needed(self) -> bool:
        """Is a peer about to go on from the last snapshot, and is there room to wait for it?"""
        replica = self._replica
        written = replica.writer.statistics.bytes - (self._bytes_at or 0)
        return self._sending.needs_log(written) and replica.nearly_full() is None

    async def _take_due(self) -> None:
        replica = self._replica
        try:
            before = sum(layer.bytes for layer in replica.storage.states.marker.layers)
            report = await self.take()
            self._failures = 0
            if report.cramped and replica.storage.needs_compaction:
                # Those that are due for another reason are taken all the same: the log has to be truncated.
                pause = self._pause(0 if report.bytes < before else self._cramped)
                self._cramped += 1
                self._room_not_before = time.monotonic() + pause
                replica.log.info("little room: a part of what was removed is still there", again_in_s=pause)
            else:
                self._cramped = 0
            if replica.storage.log_needs_defrag:
                await self._shrink_log()
        except NodeFailure as error:
            # The replica goes on with the snapshot that it has.
            pause = self._pause(self._failures)
            self._failures += 1
            self._not_before = time.monotonic() + pause
            replica.log.warning("no snapshot", problem=str(error), again_in_s=pause)
        finally:
            self._bytes_at = self._replica.writer.statistics.bytes
            self._share = random.uniform(SNAPSHOT_SHARE_MIN, 1.0)
            self._due = False

    def _pause(self, before: int) -> float:
        """After how many seconds to try again what came to nothing so often ``before``, in a row; it is looked then."""
        pause = SNAPSHOT_RETRY_S * 2.0 ** min(before, SNAPSHOT_RETRY_DOUBLED_MAX)
        # Nothing more may come that would have somebody look: a full store takes no puts.
        asyncio.get_running_loop().call_later(pause + TIMER_SLACK_S, self._consider)
        return pause

    # --------------------------------------------------------------------------------------------------- taking one

    async def take(self, *, thorough: bool = False) -> SnapshotReport:
        """Take a snapshot of the state as applied now, and let the protocol truncate its log behind it.

        With ``thorough``, all that nobody needs any more is left out, whatever that costs.

        Raises `NodeFailure` when it cannot be written; the replica then goes on as before.
        """
        async with self._lock:
            return await self.take_locked(thorough=thorough)

    async def collect_garbage(self) -> None:
        """Return when what has been compacted is gone from the state. Raises `NodeFailure`."""
        await self.commits.collect_garbage()

    async def defragment(self) -> SnapshotReport:
        """Give the file system back whatever the data does not need: of the state, and of the log. Raises
        `NodeFailure`."""
        await self.commits.collect_garbage()
        report = await self.take(thorough=True)
        await self._shrink_log()
        return report

    async def _shrink_log(self) -> None:
        """Have the log's file be as long as its content. Raises `NodeFailure`."""
        log = self._replica.storage.log
        async with self._lock, self._replica.loop.at_rest(applies=False):
            if self._replica.loop.halted:
                raise NodeFailure("the replica has stopped")
            copying = asyncio.ensure_future(asyncio.to_thread(log.copy))
            try:
                copy = await asyncio.shield(copying)
                if copy is not None and log.adopt(copy):
                    self._replica.log.info("the log's file is shorter", freed_bytes=copy.freed_bytes)
            except StorageError as error:
                if log.failure is not None:
                    self._replica.fail(error)
                raise NodeFailure(f"the log's file is as it was: {error}") from error
            finally:
                await asyncio.wait([copying])  # whoever is cancelled here may close the log next

    async def take_locked(
        self, begun: Callable[[int], object] | None = None, *, thorough: bool = False
    ) -> SnapshotReport:
        """As `take`, with the lock held. ``begun`` is told the position that the snapshot will cover, before anything
        more is applied.
        """
        replica = self._replica
        coordinator, storage = replica.coordinator, replica.storage
        if isinstance(replica.machine, RegisterMachine):
            raise NodeFailure(
                f"protocol {coordinator.configuration.protocol!r} has no snapshots: its records are all there is, and "
                "nothing grows with the number of writes"
            )
        await self.commits.checkpoint()
        if coordinator.sealed is not None:
            raise NodeFailure("the epoch is being changed, which takes a snapshot by itself")
        frontier = replica.machine.applied
        try:
            task = self.begin(coordinator.manifest_at(frontier))
            task.full_compaction = thorough
            if begun is not None:
                begun(reach(frontier))
            written = await self.write(task)
        except CorruptState as error:
            replica.fail(error)
            raise NodeFailure(f"the snapshot cannot be written: {error}") from error
        except (StorageError, OSError) as error:
            raise NodeFailure(f"the snapshot cannot be written: {error}") from error
        async with replica.loop.at_rest(applies=False):
            if coordinator.epoch != task.manifest.configuration.epoch or replica.loop.sealed:
                storage.remove_snapshot(task.manifest.snapshot)
                raise NodeFailure("the epoch was changed meanwhile, which took a snapshot by itself")
            await replica.loop.commit(coordinator.manifest_writes(task.manifest))
            storage.snapshot_taken(task.manifest)
            replica.loop.switch(task.manifest, installed=False)
        replica.metrics.snapshots_taken += 1
        replica.log.info("snapshot taken", frontier=frontier, bytes=written.bytes)
        return SnapshotReport(frontier, written.bytes, task.space_limited)

    def begin(self, manifest: SnapshotManifest) -> SnapshotTask:
        """The state has just been committed, and is frozen. Raises `NodeFailure`, `StorageError`, `OSError`."""
        if self._replica.loop.halted:
            # What the state's open transaction holds may be half of a turn, and freezing commits it.
            raise NodeFailure("the replica has stopped")
        return self._replica.storage.begin_snapshot(manifest)

    async def write(self, task: SnapshotTask) -> SnapshotWritten:
        """Write a snapshot on a worker thread, with the lock held."""
        return await self.readings.run(task, task.write)
