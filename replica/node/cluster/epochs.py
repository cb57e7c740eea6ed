"""The next epoch: entered at the seal, or as others have entered it.

The seal of an epoch occupies a position at which there is nothing to apply. The state is committed and
snapshot *short* of it, because a state that stood at the seal before the anchor is durable would never meet
the seal again after a crash; `Stored.align` takes the machine over it once the anchor is there.
"""

from __future__ import annotations

import asyncio

from replica.consensus.interface import Configuration, Reason, Sealed
from replica.driver.manifest import SnapshotManifest
from replica.node.persistence.data_directory import Stored
from replica.node.persistence.snapshots import Snapshotter

__all__ = ["EpochSwitcher"]


class EpochSwitcher:
    """The changes of the epoch at one replica. On the event loop's thread."""

    def __init__(self, replica: Stored, lock: asyncio.Lock, snapshots: Snapshotter) -> None:
        self._replica = replica
        self._lock = lock
        self._snapshots = snapshots

    def sealed(self, sealed: Sealed) -> None:
        """The protocol has reached the seal: everything before it has been applied."""
        self._replica.teaching.sealed(sealed)
        self._replica.spawn(self._follow_seal(sealed))

    async def _follow_seal(self, sealed: Sealed) -> None:
        replica, snapshots = self._replica, self._snapshots
        async with self._lock:
            coordinator = replica.coordinator
            if coordinator.sealed is not sealed:
                return  # a snapshot of a later epoch was installed meanwhile
            replica.log.info("epoch sealed", epoch=coordinator.epoch, frontier=sealed.frontier)
            await snapshots.commits.checkpoint()
            task = snapshots.begin(replica.manifest_after_seal())
            await snapshots.write(task)
            async with replica.loop.at_rest():
                await replica.loop.commit(coordinator.manifest_writes(task.manifest))
                replica.storage.snapshot_taken(task.manifest)
                self.enter(task.manifest, installed=False)

    def enter(self, manifest: SnapshotManifest, *, installed: bool) -> None:
        """``manifest`` is durable and of a later epoch, or installed: go on from it."""
        replica = self._replica
        if replica.retires(manifest):
            return
        later = manifest.configuration.epoch != replica.coordinator.epoch
        if later:
            replica.loop.inbox.forget_received()
        if later or installed:
            replica.sessions.writes.lose("the replica took over the state of another, or a new epoch began")
            replica.loop.outcomes.lose_detached(Reason.LOST)
            replica.loop.lose_reads(Reason.SEALED)
        replica.align(manifest)
        if later:
            replica.prepare_epoch(manifest.configuration)
        replica.loop.switch(manifest, installed=installed)
        if later:
            replica.enter_epoch()

    def inherits(self, configuration: Configuration) -> bool:
        """Is this a later epoch, into which this replica takes its own records?"""
        replica = self._replica
        if replica.storage.manifest is None:
            return False
        return replica.coordinator.spec.inherits and configuration.epoch > replica.coordinator.epoch

    async def inherit(self, configuration: Configuration) -> None:
        """Go on to a later epoch that was learned of from others, with the own state and records as they are; with the
        lock held.
        """
        replica, snapshots = self._replica, self._snapshots
        coordinator = replica.coordinator
        async with replica.loop.at_rest():
            if coordinator.sealed is not None or not self.inherits(configuration):
                return  # this replica has come to the seal by itself
            snapshots.commits.commit()
            task = snapshots.begin(coordinator.manifest_inheriting(configuration, replica.machine.applied))
            await snapshots.write(task)
            await replica.loop.commit(coordinator.manifest_writes(task.manifest))
            replica.storage.snapshot_taken(task.manifest)
            self.enter(task.manifest, installed=False)
        replica.log.info("followed the others", epoch=configuration.epoch)
