"""Snapshots of others: fetched and installed when what this replica lacks is in no log any more."""

from __future__ import annotations

import asyncio
from typing import Any, Final

from replica.consensus.frontiers import covers, joined
from replica.consensus.interface import Frontier, Put, ReplicaId, SnapshotUnavailable, SnapshotWish
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.kv.layout import CorruptState
from replica.node.cluster.epochs import EpochSwitcher
from replica.node.errors import NodeFailure
from replica.node.persistence.data_directory import Stored
from replica.node.persistence.snapshots import Snapshotter
from replica.storage.errors import CorruptSnapshot, StorageError, StorageFull, WrongCluster
from replica.storage.snapshots.transfer import SnapshotReceiver
from replica.transport import SnapshotError, SnapshotRefused

__all__ = ["SnapshotFetcher"]

CATCH_UP_PAUSE_S: Final = 0.3
"""How long a replica that hears of a later epoch waits for the seal to arrive by itself before it fetches a
snapshot.
"""


class SnapshotFetcher:
    """What one replica takes over from its peers. On the event loop's thread."""

    def __init__(self, replica: Stored, lock: asyncio.Lock, snapshots: Snapshotter, epochs: EpochSwitcher) -> None:
        self._replica = replica
        self._lock = lock
        self._snapshots = snapshots
        self._epochs = epochs
        self._fetching = False
        self._problems: dict[ReplicaId, str] = {}
        self._wanted_epoch = 0

    def wished(self, wish: SnapshotWish) -> None:
        """The protocol needs what has been discarded elsewhere."""
        if not self._fetching:
            self._fetching = True
            self._replica.spawn(self._fulfil(wish))

    async def _fulfil(self, wish: SnapshotWish) -> None:
        replica = self._replica
        try:
            frontier = joined(wish.frontier, replica.coordinator.manifest.frontier)
            fetched = await self.fetch(wish.peer, frontier, replica.coordinator.epoch)
        finally:
            self._fetching = False
        if not fetched:
            replica.loop.post(SnapshotUnavailable(wish.peer))

    def later_epoch(self, peer: ReplicaId, epoch: int) -> None:
        """``peer`` has gone on to a later epoch."""
        if epoch > self._wanted_epoch and not self._fetching:
            self._fetching = True
            self._wanted_epoch = epoch
            self._replica.spawn(self._follow(peer, epoch))

    async def _follow(self, peer: ReplicaId, epoch: int) -> None:
        replica = self._replica
        try:
            await asyncio.sleep(CATCH_UP_PAUSE_S)
            async with self._lock:
                pass  # a seal that is being followed is perhaps this one
            if replica.coordinator.epoch < epoch:
                await self.fetch(peer, 0, epoch)
        finally:
            self._fetching = False
            self._wanted_epoch = 0  # the peer's next notice asks again, should it be needed

    async def fetch(self, peer: ReplicaId, frontier: Frontier, epoch: int) -> bool:
        """Fetch a snapshot and install it. False when there is none to be had from that peer now."""
        replica = self._replica
        storage = replica.storage
        receiver = SnapshotReceiver(storage.snapshots)
        try:
            size = await replica.fetch_snapshot(peer, frontier=frontier, epoch=epoch, sink=receiver)
            manifest = await asyncio.to_thread(receiver.finish, total_bytes=size)
        except (SnapshotError, CorruptSnapshot, StorageFull, WrongCluster, OSError) as error:
            # Asking again is usual, while waiting to be made a member or for a peer that is busy: say each thing once.
            news = not isinstance(error, SnapshotRefused) and self._problems.get(peer) != str(error)
            (replica.log.warning if news else replica.log.debug)("no snapshot", peer=peer, problem=str(error))
            self._problems[peer] = str(error)
            return False
        finally:
            receiver.abandon()
        async with self._lock:
            return await self._install(manifest, size)

    async def _install(self, manifest: SnapshotManifest, size: int) -> bool:
        replica = self._replica
        storage = replica.storage
        if not self._is_news(manifest):
            storage.remove_snapshot(manifest.snapshot)
            return True
        if self._epochs.inherits(manifest.configuration):
            storage.remove_snapshot(manifest.snapshot)
            await self._epochs.inherit(manifest.configuration)
            return True
        try:
            installation = await asyncio.to_thread(storage.prepare_installation, manifest)
        except (StorageError, OSError) as error:
            replica.log.warning("snapshot not installed", problem=str(error))
            storage.remove_snapshot(manifest.snapshot)
            return False
        if storage.manifest is None:
            # This replica joins: there is no loop yet that could be disturbed.
            storage.log.commit([[Put(META_TABLE, MANIFEST_KEY, manifest)]])
            self.take_over(storage.adopt(installation))
            replica.log.info("joined", epoch=manifest.configuration.epoch, frontier=manifest.frontier, bytes=size)
            replica.begin(manifest)
            return True
        async with replica.loop.at_rest():
            if not self._is_news(manifest):
                storage.discard(installation)
                return True
            await replica.loop.commit(replica.coordinator.manifest_writes(manifest))
            await self._snapshots.readings.end_asides()
            self.take_over(storage.adopt(installation))
            self._epochs.enter(manifest, installed=True)
        replica.metrics.snapshots_installed += 1
        replica.log.info(
            "snapshot installed", epoch=manifest.configuration.epoch, frontier=manifest.frontier, bytes=size
        )
        return True

    def take_over(self, store: Any) -> None:
        """The machine goes on from the store of an installed snapshot."""
        replica = self._replica
        self._snapshots.commits.forget()
        try:
            replica.take_over(replica.make_machine(store))
        except CorruptState as error:
            raise NodeFailure(f"the installed snapshot cannot be used: {error}") from error

    def _is_news(self, manifest: SnapshotManifest) -> bool:
        """Would the snapshot take this replica further than it is?"""
        replica = self._replica
        if replica.storage.manifest is None:
            return manifest.configuration.member(replica.config.replica) is not None
        epoch = replica.coordinator.epoch
        if manifest.configuration.epoch != epoch:
            return manifest.configuration.epoch > epoch
        # By object a snapshot may lie ahead in one and behind in another. What the own one covers is not to be lost:
        # the log need not hold it any more.
        standing = replica.coordinator.manifest.frontier
        return not covers(replica.machine.applied, manifest.frontier) and covers(manifest.frontier, standing)
