"""Receiving side of state transfer: fetches and installs a peer's snapshot when the log cannot catch a replica up."""

from __future__ import annotations

import asyncio
import time
from typing import Final

from replica.consensus.interface import Frontier, Put, ReplicaId, SnapshotWish
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.kv.layout import CorruptState
from replica.kv.store import Store
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.persistence.snapshots import Snapshotter
from replica.peering.snapshots import Fetch, FetchTracker, InstallAction
from replica.storage.errors import CorruptSnapshot, StorageError, StorageFull, WrongCluster
from replica.storage.snapshots.transfer import SnapshotReceiver
from replica.transport import SnapshotError, SnapshotInterrupted, SnapshotRefused

from .epochs import EpochSwitcher
from .links import PeerLinks

CATCH_UP_PAUSE_S: Final = 0.3
"""How long a replica that learns of a later epoch waits for the seal before it fetches a snapshot."""

SILENCE_MIN_S: Final = 2.0
"""How long a sender may be silent while another peer could send. This doubles with each transfer that is given up, so
that senders which are merely slow to begin do not displace each other for ever.
"""


class _Transfer:
    """A snapshot that is arriving from ``peer``. It ends early when ``deadline`` is rescheduled."""

    def __init__(self, peer: ReplicaId, receiver: SnapshotReceiver, deadline: asyncio.Timeout) -> None:
        self.peer, self.deadline, self._receiver = peer, deadline, receiver
        self._began_at = self._grew_at = time.monotonic()
        self._bytes = 0

    def is_silent(self, silence_min_s: float) -> bool:
        """Return True if nothing has arrived for that long, and for longer than it would take to begin again."""
        now = time.monotonic()
        if self._receiver.received_bytes > self._bytes:
            self._bytes, self._grew_at = self._receiver.received_bytes, now
        return now - self._grew_at > max(silence_min_s, self._grew_at - self._began_at)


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
        self._fetches = FetchTracker(engine.config.replica)
        self._problems: dict[ReplicaId, str] = {}
        self._transfer: _Transfer | None = None
        self._silence_min_s = SILENCE_MIN_S

    def on_request(self, request: SnapshotWish) -> None:
        """Fetch the snapshot that the protocol requests, unless a fetch is running."""
        self._give_way_to(request.peer)
        if (fetch := self._fetches.on_request(self._engine.driver, request)) is not None:
            self._engine.spawn(self._execute(fetch))

    def later_epoch_seen(self, peer: ReplicaId, epoch: int) -> None:
        """Catch up with ``peer``, which is in a later epoch."""
        if epoch > self._engine.driver.epoch:
            self._give_way_to(peer)
        if (fetch := self._fetches.on_epoch_seen(self._engine.driver, peer, epoch)) is not None:
            self._engine.spawn(self._execute(fetch))

    def _give_way_to(self, peer: ReplicaId) -> None:
        """End a transfer from a silent sender, now that ``peer`` could send. A quorum may need this replica."""
        transfer = self._transfer
        if transfer is not None and transfer.peer != peer and transfer.is_silent(self._silence_min_s):
            self._transfer, self._silence_min_s = None, 2 * self._silence_min_s
            transfer.deadline.reschedule(0)

    async def _receive(self, peer: ReplicaId, frontier: Frontier, epoch: int, receiver: SnapshotReceiver) -> int:
        """Return the size of the snapshot, once it has arrived."""
        deadline = asyncio.timeout(None)
        try:
            async with deadline:
                self._transfer = _Transfer(peer, receiver, deadline)
                size = await self._links.transport.fetch_snapshot(peer, frontier=frontier, epoch=epoch, sink=receiver)
        except TimeoutError:
            if not deadline.expired():
                raise
            raise SnapshotInterrupted(peer, "it fell silent, and another peer can send one") from None
        finally:
            self._transfer = None
        self._silence_min_s = SILENCE_MIN_S
        return size

    async def _execute(self, fetch: Fetch) -> None:
        needed = fetch.requested or not await self._reaches_by_itself(fetch.epoch)
        advanced = needed and await self.fetch(fetch.peer, fetch.frontier, fetch.epoch)
        if (event := self._fetches.finish(advanced=advanced)) is not None:
            self._engine.loop.post(event)

    async def _reaches_by_itself(self, epoch: int) -> bool:
        engine = self._engine
        await asyncio.sleep(CATCH_UP_PAUSE_S)
        await engine.loop.until(lambda: not engine.loop.sealed)
        async with self._snapshots.lock_urgently():  # a running transition may be to that epoch
            return engine.driver.epoch >= epoch

    async def fetch(self, peer: ReplicaId, frontier: Frontier, epoch: int) -> bool:
        """Fetch and install a snapshot. Return False if the peer has none that advances this replica."""
        engine = self._engine
        storage = self._disk.storage
        receiver = SnapshotReceiver(storage.snapshots)
        try:
            size = await self._receive(peer, frontier, epoch, receiver)
            manifest = await asyncio.to_thread(receiver.finish, total_bytes=size)
        except (SnapshotError, CorruptSnapshot, StorageFull, WrongCluster, OSError) as error:
            # Retries are normal while joining or while the peer is busy, so warn once per problem.
            is_new = not isinstance(error, SnapshotRefused) and self._problems.get(peer) != str(error)
            (engine.log.warning if is_new else engine.log.debug)("no snapshot", peer=peer, problem=str(error))
            self._problems[peer] = str(error)
            return False
        finally:
            receiver.abandon()
        async with self._snapshots.lock_urgently():
            return await self._install(manifest, size)

    async def _install(self, manifest: SnapshotManifest, size: int) -> bool:
        engine = self._engine
        storage = self._disk.storage
        if (action := self._epochs.plan_install(manifest)) is not InstallAction.INSTALL:
            storage.remove_snapshot(manifest.snapshot)
            if action is InstallAction.KEEP_STATE:
                await self._epochs.enter_with_own_state(manifest)
            return action is InstallAction.KEEP_STATE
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
            if self._epochs.plan_install(manifest) is not InstallAction.INSTALL:
                storage.discard(installation)
                return False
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
