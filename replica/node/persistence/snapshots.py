"""Takes snapshots and truncates the log, at a threshold or on request; also collects garbage and defragments the
disk.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from math import inf
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from replica.consensus.frontiers import covers, reach
from replica.consensus.interface import Frontier
from replica.driver.manifest import SnapshotManifest
from replica.kv.layout import CorruptState
from replica.kv.machine import Digest
from replica.kv.objects import ObjectDigest
from replica.kv.store import Reader
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.peers.log_retention import LogRetention
from replica.storage.errors import StorageError
from replica.storage.snapshots.store import SnapshotCancelled, SnapshotTask, SnapshotWritten

from .checkpoints import Checkpointer
from .replica_storage import ReplicaStorage
from .scans import BackgroundScans, ScanCancelled, ViewScan

T = TypeVar("T")

JITTER_MIN: Final = 0.75
"""`SnapshotPolicy.every_bytes` is scaled by a random factor from this to 1, so that replicas do not all take their
snapshots at the same time.
"""

SHRUNK_LOG_SHARE_MIN: Final = 0.1
"""A log file below this share of the state is shrunk only if disk space is short. Shrinking stops the heartbeats for
several syncs, which took over a second while the file system was freeing a merged layer of 2 GB.
"""

RECLAIMED_BYTES_MIN: Final = 16 << 20
RECLAIMED_SHARE_MIN: Final = 0.5
"""Once garbage collection has removed this much, and this share of the state's size, all layers are merged. Their own
policy counts tombstones, which says nothing about a few large values.
"""

SNAPSHOT_RETRY_S: Final = 10.0
"""Initial backoff after a failed snapshot. Every attempt adds a layer to the state, and may use up needed disk
space.
"""

RETRY_DOUBLINGS_MAX: Final = 8
"""Caps the backoff at about 45 minutes."""

URGENT_MERGE_BYTES_MAX: Final = 1 << 20
"""While clients or a peer wait for a transition, larger merges of layers are left to a later snapshot."""

TRUNCATION_TIMEOUT_S: Final = 5.0
TRUNCATION_POLL_S: Final = 0.005

TIMER_SLACK_S: Final = 0.1
"""Margin for timers that fire early."""


class SnapshotReport(msgspec.Struct, frozen=True):
    """The result of taking a snapshot."""

    frontier: Frontier
    bytes: int
    space_limited: bool = False
    """There was too little free space to drop all obsolete data."""


class Snapshotter:
    """Takes a replica's snapshots, and owns what must be coordinated with them."""

    def __init__(self, engine: Engine, disk: ReplicaStorage) -> None:
        self._engine = engine
        self._disk = disk
        self.lock = asyncio.Lock()
        """Serializes transitions; see `replica.node.persistence`."""
        self.retention = LogRetention(time.monotonic)
        self.checkpointer = Checkpointer(engine, disk, self._consider)
        self.scans = BackgroundScans()
        self._urgent = 0
        """The callers that are in `lock_urgently`."""
        self._writing: SnapshotTask | None = None
        self._due = False
        self._failures = 0
        """Consecutive failed snapshots."""
        self._not_before = 0.0
        self._space_limited = 0
        """Consecutive snapshots that lacked the space to drop obsolete data."""
        self._compact_not_before = 0.0
        """Until then, obsolete data alone does not trigger a snapshot."""
        self._merged_at = self._attempted_at = 0
        """The compacted revision at the last merge of all layers, and at the last attempt."""
        self._covered: tuple[SnapshotManifest | None, int] = (None, 0)
        """Cache of the number of positions that a manifest covers."""
        self._bytes_at: int | None = None
        """Bytes written to the log when the last snapshot was due; None before the first check."""
        self._jitter = random.uniform(JITTER_MIN, 1.0)

    @asynccontextmanager
    async def lock_urgently(self) -> AsyncIterator[None]:
        """Hold the lock without waiting for a large merge, which takes minutes. A running one is abandoned."""
        self._urgent += 1
        try:
            self._limit_merge()
            async with self.lock:
                yield
        finally:
            self._urgent -= 1

    def _limit_merge(self) -> None:
        if self._urgent and self._writing is not None:
            self._writing.merged_bytes_max = URGENT_MERGE_BYTES_MAX

    def _consider(self) -> tuple[float, float]:
        """Start a snapshot if one is due. Return when `Checkpointer` should call again."""
        engine = self._engine
        if engine.loop.halted or self._due or (self._failures and time.monotonic() < self._not_before):
            return 0, 0
        positions, at_bytes = self._next_due()
        if positions > 0 and self._disk.writer.statistics.bytes < at_bytes:
            return positions, at_bytes
        if not self._is_log_needed():
            self._due = True
            engine.spawn(self._take_due())
        return 0, 0

    def _next_due(self) -> tuple[float, float]:
        """Return in how many positions the next snapshot is due, and at how many bytes written to the log."""
        engine = self._engine
        policy = engine.config.snapshot
        if not engine.state.has_snapshots:
            return inf, inf
        manifest = engine.driver.manifest
        if self._covered[0] is not manifest:
            self._covered = (manifest, reach(manifest.frontier))
        positions = (policy.every_positions or inf) - (engine.state.progress - self._covered[1])
        if self._bytes_at is None:
            # Also count data from before this start that is in no layer yet.
            self._bytes_at = self._disk.writer.statistics.bytes - self._disk.storage.state.usage().used_bytes
        has_many_tombstones = self._disk.storage.needs_compaction and time.monotonic() >= self._compact_not_before
        if policy.every_bytes and (has_many_tombstones or self._needs_full_merge()):
            return 0, 0
        return positions, self._bytes_at + self._jitter * (policy.every_bytes or inf)

    def _needs_full_merge(self) -> bool:
        """Return True if garbage collection has finished, and has removed much, or anything on a full disk."""
        machine, state = self._engine.state.ordered, self._disk.storage.state
        if machine is None or machine.gc_pending:
            return False
        removed_bytes = machine.history.garbage.removed_bytes
        # Tombstones show what was removed before a restart.
        frees_a_full_disk = bool(
            (removed_bytes or state.tombstones or state.tombstones_below)
            and machine.compacted > self._merged_at
            and self._engine.availability.nearly_full()
        )
        if time.monotonic() < self._compact_not_before:  # the last attempt lacked space, but more may be deleted now
            return frees_a_full_disk and machine.compacted > self._attempted_at
        is_much = removed_bytes >= RECLAIMED_BYTES_MIN and removed_bytes >= RECLAIMED_SHARE_MIN * state.used_bytes
        return is_much or frees_a_full_disk

    def _is_log_needed(self) -> bool:
        """Return True if a peer is catching up from the last snapshot, and there is disk space to wait for it."""
        engine = self._engine
        written = self._disk.writer.statistics.bytes - (self._bytes_at or 0)
        return self.retention.needs_log(written) and engine.availability.nearly_full() is None

    async def _take_due(self) -> None:
        engine = self._engine
        try:
            before = sum(layer.bytes for layer in self._disk.storage.states.marker.layers)
            merges_all = self._needs_full_merge()
            report = await self.take(full_compaction=merges_all)
            self._failures = 0
            if report.space_limited and not self._urgent and (merges_all or self._disk.storage.needs_compaction):
                # Snapshots that are due for other reasons are still taken: the log must be truncated.
                pause = self._back_off(0 if report.bytes < before else self._space_limited)
                self._space_limited += 1
                self._compact_not_before = time.monotonic() + pause
                engine.log.info("low disk space: some deleted data was not reclaimed", again_in_s=pause)
            else:
                self._space_limited = 0
            if self._disk.storage.log_needs_defrag:
                await self._shrink_log()
        except NodeFailure as error:
            # The replica continues with its previous snapshot.
            pause = self._back_off(self._failures)
            self._failures += 1
            self._not_before = time.monotonic() + pause
            engine.log.warning("no snapshot", problem=str(error), again_in_s=pause)
        finally:
            self._bytes_at = self._disk.writer.statistics.bytes
            self._jitter = random.uniform(JITTER_MIN, 1.0)
            self._due = False

    def _back_off(self, before: int) -> float:
        """Schedule a retry after ``before`` consecutive failures, and return its delay."""
        pause = SNAPSHOT_RETRY_S * 2.0 ** min(before, RETRY_DOUBLINGS_MAX)
        # No further write may trigger the check: a full store accepts no puts.
        asyncio.get_running_loop().call_later(pause + TIMER_SLACK_S, self._consider)
        return pause

    async def take(self, *, full_compaction: bool = False) -> SnapshotReport:
        """Snapshot the applied state, and let the protocol truncate its log.

        With ``full_compaction``, drop all obsolete data regardless of cost. Raises `NodeFailure` if the snapshot cannot
        be written; the replica then continues as before.
        """
        while True:
            async with self.lock:
                report = await (self._merge_all() if full_compaction else self.take_locked())
                interrupted = report.space_limited and self._urgent > 0
            if not (full_compaction and interrupted):
                return report

    async def _merge_all(self) -> SnapshotReport:
        """Take a snapshot with ``full_compaction``, and record which garbage it has dropped."""
        machine = self._engine.state.ordered
        if machine is None:
            return await self.take_locked(full_compaction=True)
        garbage = machine.history.garbage
        removed_bytes, collected = garbage.removed_bytes, garbage.collected
        self._attempted_at = collected
        report = await self.take_locked(full_compaction=True)
        self._engine.health.lacks_space_to_merge = report.space_limited and not self._urgent
        if not report.space_limited:
            garbage.removed_bytes -= removed_bytes
            self._merged_at = collected
        return report

    async def take_ahead(self) -> None:
        """Do in advance what the end of the epoch would otherwise do while clients wait. Raises `NodeFailure`.

        That is a snapshot, and the checkpoint that removes the truncated part of the log.
        """
        engine, log = self._engine, self._disk.storage.log
        if not covers(engine.driver.manifest.frontier, engine.state.machine.applied):
            async with self.lock_urgently():
                await self.take_locked()
            await engine.loop.commit(())  # it follows the truncation
        deadline = time.monotonic() + TRUNCATION_TIMEOUT_S
        while any(memtable.frees for memtable in log.memtables) and time.monotonic() < deadline:
            log.usage()  # starts the checkpoint
            await asyncio.sleep(TRUNCATION_POLL_S)

    async def collect_garbage(self) -> None:
        """Wait until everything compacted so far is removed from the state. Raises `NodeFailure`."""
        await self.checkpointer.collect_garbage()

    async def defragment(self) -> SnapshotReport:
        """Return the unused space of the state and the log to the file system. Raises `NodeFailure`."""
        await self.checkpointer.collect_garbage()
        report = await self.take(full_compaction=True)
        storage = self._disk.storage
        if storage.log_needs_defrag or storage.log.usage().file_bytes >= SHRUNK_LOG_SHARE_MIN * self.state_bytes():
            await self._shrink_log()
        return report

    async def _shrink_log(self) -> None:
        """Shrink the log file to its contents. Raises `NodeFailure`."""
        log = self._disk.storage.log
        async with self.lock, self._engine.loop.quiesced(applies=False):
            if self._engine.loop.halted:
                raise NodeFailure("the replica has stopped")
            copying = asyncio.ensure_future(asyncio.to_thread(log.copy))
            try:
                copy = await asyncio.shield(copying)
                if copy is not None and log.adopt(copy):
                    self._engine.log.info("shrank the log file", freed_bytes=copy.freed_bytes)
            except StorageError as error:
                if log.failure is not None:
                    self._engine.fail(error)
                raise NodeFailure(f"the log file was not shrunk: {error}") from error
            finally:
                await asyncio.wait([copying])  # a cancelled caller may close the log next

    async def take_locked(
        self, on_frontier: Callable[[int], object] | None = None, *, full_compaction: bool = False
    ) -> SnapshotReport:
        """Like `take`, with the lock held. ``on_frontier`` receives the snapshot's position before anything more is
        applied.
        """
        engine = self._engine
        driver, storage = engine.driver, self._disk.storage
        if not engine.state.has_snapshots:
            raise NodeFailure(
                f"protocol {driver.configuration.protocol!r} has no snapshots: its records are its whole state, "
                "and do not grow with the number of writes"
            )
        await self.checkpointer.checkpoint()
        if driver.sealed is not None:
            raise NodeFailure("the epoch is being changed, which takes a snapshot by itself")
        frontier = engine.state.machine.applied
        try:
            task = self.begin(driver.manifest_at(frontier))
            task.full_compaction = full_compaction
            if on_frontier is not None:
                on_frontier(reach(frontier))
            written = await self.write(task)
        except CorruptState as error:
            engine.fail(error)
            raise NodeFailure(f"the snapshot cannot be written: {error}") from error
        except (StorageError, OSError) as error:
            raise NodeFailure(f"the snapshot cannot be written: {error}") from error
        if driver.epoch != task.manifest.configuration.epoch or engine.loop.sealed:
            storage.remove_snapshot(task.manifest.snapshot)
            raise NodeFailure("the epoch was changed meanwhile, which took a snapshot by itself")
        # The loop is not quiesced: it would send no heartbeat until the log writer had worked off its backlog.
        await self.commit(task.manifest)
        engine.loop.switch(task.manifest, installed=False)
        engine.metrics.snapshots_taken += 1
        engine.log.info("snapshot taken", frontier=frontier, bytes=written.bytes)
        return SnapshotReport(frontier, written.bytes, task.space_limited)

    def begin(self, manifest: SnapshotManifest) -> SnapshotTask:
        """Freeze the state, which was just checkpointed. Raises `NodeFailure`, `StorageError`, `OSError`."""
        if self._engine.loop.halted:
            # Freezing would commit the open transaction, which may hold a partly applied position.
            raise NodeFailure("the replica has stopped")
        if self.scans.closed:
            raise NodeFailure("the replica is shutting down")
        return self._disk.storage.begin_snapshot(manifest)

    async def write(self, task: SnapshotTask) -> SnapshotWritten:
        """Write a snapshot on a worker thread, with the lock held. Raises `NodeFailure` at a shutdown."""
        self._writing = task
        try:
            self._limit_merge()
            return await self.scans.run_exclusively(task, task.write)
        except SnapshotCancelled as error:
            raise NodeFailure("the replica is shutting down") from error
        finally:
            self._writing = None

    async def commit(self, manifest: SnapshotManifest) -> None:
        """Make a written snapshot the current one, durably, and in order with the protocol's writes."""
        await self._engine.loop.commit(self._engine.driver.manifest_writes(manifest))
        self._disk.storage.snapshot_taken(manifest)

    def state_bytes(self) -> int:
        """Return the size of the state on disk."""
        return self._disk.storage.state.used_bytes

    def state_file_bytes(self) -> int:
        """Like `state_bytes`, with the free pages that defragmenting gives back."""
        return self._disk.storage.state.file_bytes

    def scratch_directory(self) -> Path:
        """Return a directory for temporary files, which every start empties."""
        return self._disk.storage.snapshots.staging

    async def scan(self, compute: Callable[[Reader, Callable[[], None]], T]) -> T:
        """Run a `ViewScan` of the applied state. Raises `NodeFailure`."""
        await self.checkpointer.checkpoint()
        if self._engine.loop.halted:
            raise NodeFailure("the replica has stopped")
        scan = ViewScan(self._disk.storage, compute, self._engine.log.warning)
        try:
            return await self.scans.run_concurrently(scan, scan.run)
        except ScanCancelled as error:
            raise NodeFailure("the replica is shutting down, or its state was replaced") from error
        except CorruptState as error:
            self._engine.fail(error)
            raise NodeFailure(f"the state cannot be read: {error}") from error
        except StorageError as error:
            raise NodeFailure(str(error)) from error

    async def digest(self) -> Digest | ObjectDigest:
        """Hash the applied state. Raises `NodeFailure`."""
        while True:
            state = self._engine.state
            try:
                return await self.scan(state.digest)
            except NodeFailure:
                async with self.lock:  # the installation of a snapshot may have cancelled the scan
                    if state is self._engine.state:
                        raise
