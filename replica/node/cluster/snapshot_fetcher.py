"""Receiving side of state transfer: fetches and installs a peer's snapshot when the log cannot catch a replica up."""

from __future__ import annotations

import asyncio
from typing import Final

from replica.consensus.frontiers import joined
from replica.consensus.interface import Frontier, Put, ReplicaId, SnapshotUnavailable, SnapshotWish
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.kv.layout import CorruptState
from replica.kv.store import Store
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.persistence.snapshots import Snapshotter
from replica.storage.errors import CorruptSnapshot, StorageError, StorageFull, WrongCluster
from replica.storage.snapshots.transfer import SnapshotReceiver
from replica.transport import SnapshotError, SnapshotRefused

from .epochs import EpochSwitcher
from .links import PeerLinks

__all__ = ["SnapshotFetcher"]

CATCH_UP_PAUSE_S: Final = 0.3
"""How long a replica that learns of a later epoch waits for the seal before it fetches a snapshot."""


class SnapshotFetcher:
    """Fetches and installs snapshots, one at a time."""

    def __init__(
        self, engine: Engine, disk: ReplicaStorage, snapshots: Snapshotter, links: PeerLinks, epochs: EpochSwitcher
    ) -> None:
        self._engine = engine
        self._disk = disk
        self._snapshots = snapshots
        self._links = links
        self._epochs = epochs
        self._fetching = False
        self._problems: dict[ReplicaId, str] = {}
        self._wanted_epoch = 0

    def on_request(self, request: SnapshotWish) -> None:
        """Fetch the snapshot that the protocol requests, unless a fetch is running."""
        if not self._fetching:
            self._fetching = True
            self._engine.spawn(self._fetch_requested(request))

    async def _fetch_requested(self, request: SnapshotWish) -> None:
        engine = self._engine
        try:
            frontier = joined(request.frontier, engine.driver.manifest.frontier)
            fetched = await self.fetch(request.peer, frontier, engine.driver.epoch)
        finally:
            self._fetching = False
        if not fetched:
            engine.loop.post(SnapshotUnavailable(request.peer))

    def later_epoch_seen(self, peer: ReplicaId, epoch: int) -> None:
        """Catch up with ``peer``, which is in a later epoch."""
        if epoch > self._wanted_epoch and not self._fetching:
            self._fetching = True
            self._wanted_epoch = epoch
            self._engine.spawn(self._fetch_later_epoch(peer, epoch))

    async def _fetch_later_epoch(self, peer: ReplicaId, epoch: int) -> None:
        engine = self._engine
        try:
            await asyncio.sleep(CATCH_UP_PAUSE_S)
            await engine.loop.until(lambda: not engine.loop.sealed)
            async with self._snapshots.lock:
                pass  # wait for a running transition, which may be to that epoch
            if engine.driver.epoch < epoch:
                await self.fetch(peer, 0, epoch)
        finally:
            self._fetching = False
            self._wanted_epoch = 0  # the peer's next message retries if necessary

    async def fetch(self, peer: ReplicaId, frontier: Frontier, epoch: int) -> bool:
        """Fetch and install a snapshot. Return False if the peer cannot provide one now."""
        engine = self._engine
        storage = self._disk.storage
        receiver = SnapshotReceiver(storage.snapshots)
        try:
            size = await self._links.transport.fetch_snapshot(peer, frontier=frontier, epoch=epoch, sink=receiver)
            manifest = await asyncio.to_thread(receiver.finish, total_bytes=size)
        except (SnapshotError, CorruptSnapshot, StorageFull, WrongCluster, OSError) as error:
            # Retries are normal while joining or while the peer is busy, so warn once per problem.
            is_new = not isinstance(error, SnapshotRefused) and self._problems.get(peer) != str(error)
            (engine.log.warning if is_new else engine.log.debug)("no snapshot", peer=peer, problem=str(error))
            self._problems[peer] = str(error)
            return False
        finally:
            receiver.abandon()
        async with self._snapshots.lock:
            return await self._install(manifest, size)

    async def _install(self, manifest: SnapshotManifest, size: int) -> bool:
        engine = self._engine
        storage = self._disk.storage
        if not self._is_ahead(manifest):
            storage.remove_snapshot(manifest.snapshot)
            return True
        if self._epochs.keeps_own_state(manifest.configuration):
            storage.remove_snapshot(manifest.snapshot)
            await self._epochs.enter_with_own_state(manifest.configuration)
            return True
        try:
            installation = await asyncio.to_thread(storage.prepare_installation, manifest)
        except (StorageError, OSError) as error:
            engine.log.warning("snapshot not installed", problem=str(error))
            storage.remove_snapshot(manifest.snapshot)
            return False
        if storage.manifest is None:
            # This replica is joining, so there is no loop to quiesce.
            storage.log.commit([[Put(META_TABLE, MANIFEST_KEY, manifest)]])
            self.load_installed(storage.adopt(installation))
            engine.log.info("joined", epoch=manifest.configuration.epoch, frontier=manifest.frontier, bytes=size)
            self._epochs.start(manifest)
            return True
        async with engine.loop.quiesced():
            if not self._is_ahead(manifest):
                storage.discard(installation)
                return True
            await engine.loop.commit(engine.driver.manifest_writes(manifest))
            await self._snapshots.scans.cancel_concurrent()
            self.load_installed(storage.adopt(installation))
            self._epochs.enter(manifest, installed=True)
        engine.metrics.snapshots_installed += 1
        engine.log.info(
            "snapshot installed", epoch=manifest.configuration.epoch, frontier=manifest.frontier, bytes=size
        )
        return True

    def load_installed(self, store: Store) -> None:
        """Replace the engine's state with that in the ``store`` of an installed snapshot."""
        self._snapshots.checkpointer.reset()
        try:
            self._engine.load_state(self._disk.make_state(store))
        except CorruptState as error:
            raise NodeFailure(f"the installed snapshot cannot be used: {error}") from error

    def _is_ahead(self, manifest: SnapshotManifest) -> bool:
        """Return True if the snapshot would advance this replica."""
        engine = self._engine
        if self._disk.storage.manifest is None:
            return manifest.configuration.member(engine.config.replica) is not None
        return engine.driver.is_behind(manifest, engine.state.machine.applied)
