"""Snapshots in a simulated replica: taking them, fetching them from peers, and committing their manifests."""

from __future__ import annotations

from collections import deque

import msgspec

from replica.consensus.frontiers import covers, joined, reach
from replica.consensus.interface import Configuration, Frontier, ReplicaId, SnapshotUnavailable, SnapshotWish
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.simulation.environment import frames
from replica.simulation.environment.disk import EncodedWrite, encode_writes
from replica.simulation.environment.world import TraceCode
from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.state import StateImage

_META_ENCODER = msgspec.msgpack.Encoder()


class PendingSwitch(msgspec.Struct):
    """A snapshot whose manifest is waiting to be committed."""

    manifest: SnapshotManifest
    image: StateImage
    kind: str  # "taken", "installed", "sealed" or "inherited"
    requested_from: ReplicaId = 0


class SnapshotManager(Component):
    """Takes, serves, fetches and installs the snapshots of one process, including those that start an epoch."""

    def __init__(self, process: ProcessInterface, host: Host) -> None:
        super().__init__(process, host)
        self.switches: deque[PendingSwitch] = deque()
        self.switching = False
        self.staging = False
        self.fetching = 0
        self._fetches = 0
        self._fetch_arrived = 0
        self._taken = 0
        self._fetch_peer: ReplicaId = 0
        self._fetch_requested = False

    def drop_others(self, manifest: SnapshotManifest) -> None:
        """Delete the snapshots that neither the current manifest nor a pending one names."""
        kept = {manifest.snapshot, *(switch.manifest.snapshot for switch in self.switches)}
        for name in [name for name in self.disk.snapshots if name not in kept]:
            del self.disk.snapshots[name]

    def fetch(self, peer: ReplicaId, epoch: int, frontier: Frontier, *, requested: bool) -> None:
        """Request a snapshot from a peer, unless a fetch is in progress. ``requested`` means the protocol asked."""
        if self.fetching or peer == self.replica:
            return
        self._fetches += 1
        self.fetching = self._fetches
        self._fetch_peer = peer
        self._fetch_requested = requested
        self.process.send(peer, frames.SnapshotRequest(epoch, frontier, self.fetching))
        self.world.after(self.profile.fetch_timeout_s, self.process.enter, self._fetch_failed, self.fetching)

    def _fetch_failed(self, number: int) -> None:
        if self.fetching != number:
            return
        self.fetching = 0
        self.world.count("snapshot transfers failed")
        if self._fetch_requested:
            self.process.post(SnapshotUnavailable(self._fetch_peer))

    def on_request(self, sender: ReplicaId, request: frames.SnapshotRequest) -> None:
        """Answer a peer's snapshot request."""
        self.process.at_position_boundary(lambda: self._offer(sender, request))

    def _offer(self, sender: ReplicaId, request: frames.SnapshotRequest) -> None:
        driver = self.process.driver
        state = self.host.state
        offer = frames.SnapshotOffer(request.number)
        if driver is not None and driver.sealed is None and driver.epoch >= request.epoch:
            manifest = driver.manifest
            later = driver.epoch > request.epoch
            if manifest.snapshot and (later or covers(manifest.frontier, request.frontier)):
                image = self.disk.snapshots[manifest.snapshot]
                offer = frames.SnapshotOffer(request.number, manifest, image)
            elif later or covers(state.applied, request.frontier):
                fresh = driver.manifest_at(state.applied)
                offer = frames.SnapshotOffer(request.number, fresh, self.image(state.applied))
        self.process.send(sender, offer, transfer_s=self.profile.snapshot_s)

    def on_offer(self, sender: ReplicaId, offer: frames.SnapshotOffer) -> None:
        """Stage the snapshot that a peer sent, or fail the fetch if the peer declined."""
        if offer.number != self.fetching or offer.number == self._fetch_arrived:
            return
        self._fetch_arrived = offer.number
        if offer.manifest is None:
            self._fetch_failed(offer.number)
            return
        assert isinstance(offer.image, StateImage)
        self.world.after(
            self.profile.snapshot_s,
            self.process.enter,
            self._stage_fetched,
            offer.number,
            sender,
            offer.manifest,
            offer.image,
        )

    def _stage_fetched(self, number: int, sender: ReplicaId, manifest: SnapshotManifest, image: StateImage) -> None:
        if self.fetching != number:
            return
        driver = self.process.driver
        if driver is not None and driver.spec.inherits and manifest.configuration.epoch > driver.epoch:
            self._inherit(manifest.configuration)
            return
        self.host.boundary("before a snapshot is staged")
        name = self.name(manifest, f"from-{sender}")
        self.disk.keep_snapshot(name, image)
        self.host.boundary("after a snapshot is staged")
        manifest = msgspec.structs.replace(manifest, snapshot=name)
        if manifest.configuration.member(self.replica) is None:
            self.fetching = 0
            self.host.stop_removed(manifest.configuration.epoch)
            return
        self.switches.append(PendingSwitch(manifest, image, "installed", sender if self._fetch_requested else 0))
        self.switch_when_idle()

    def _inherit(self, configuration: Configuration) -> None:
        """Move to a later epoch while keeping the local records."""
        self.fetching = 0
        driver, state = self.process.driver, self.host.state
        assert driver is not None
        if configuration.member(self.replica) is None:
            self.host.stop_removed(configuration.epoch)
        elif driver.sealed is None:
            self.world.count("epochs learned of from others")
            manifest = driver.manifest_inheriting(configuration, state.applied)
            self.stage_local(manifest, self.image(state.applied), "inherited")

    def image(self, frontier: Frontier) -> StateImage:
        """Return a snapshot of the state at ``frontier``."""
        return self.host.state.image(frontier)

    def name(self, manifest: SnapshotManifest, origin: str) -> str:
        """Return a unique snapshot name."""
        self._taken += 1
        return f"{manifest.configuration.epoch}-{reach(manifest.frontier)}-{self.incarnation}-{self._taken}-{origin}"

    def take(self) -> None:
        """Take a snapshot of the local state, so that the log can be truncated."""
        self.process.at_position_boundary(self._take)

    def _take(self) -> None:
        driver = self.process.driver
        if driver is None or driver.sealed is not None or self.staging or self.switches:
            return
        state = self.host.state
        if covers(driver.manifest.frontier, state.applied):
            return
        self.staging = True
        manifest = driver.manifest_at(state.applied)
        image = self.image(state.applied)
        self.world.after(self.profile.snapshot_s, self.process.enter, self.stage_local, manifest, image, "taken")

    def stage_local(self, manifest: SnapshotManifest, image: StateImage, kind: str) -> None:
        """Store a snapshot of the local state and queue its manifest."""
        self.staging = False
        self.host.boundary("before a snapshot is staged")
        name = self.name(manifest, kind)
        self.disk.keep_snapshot(name, image)
        self.host.boundary("after a snapshot is staged")
        self.switches.append(PendingSwitch(msgspec.structs.replace(manifest, snapshot=name), image, kind))
        self.switch_when_idle()

    def switch_when_idle(self) -> None:
        """Commit the next manifest once the main loop is quiescent. No iteration runs until it is durable."""
        if self.switching or not self.switches or not self.process.quiesce(applies=self.switches[0].kind != "taken"):
            return
        switch = self.switches.popleft()
        driver = self.process.driver
        if not self._is_ahead(switch):
            del self.disk.snapshots[switch.manifest.snapshot]
            self._end_fetch(switch)
            self.world.count("snapshots overtaken before their switch")
            if switch.requested_from:
                self.process.post(SnapshotUnavailable(switch.requested_from))
            self.process.resume()
            self.switch_when_idle()
            return
        self.switching = True
        if driver is None:
            encoded: list[EncodedWrite] = [(META_TABLE, MANIFEST_KEY, _META_ENCODER.encode(switch.manifest), b"")]
        else:
            encoded = encode_writes(
                driver.manifest_writes(switch.manifest),
                _META_ENCODER.encode,
                frozenset((META_TABLE, *driver.spec.tables)),
            )
        self.host.boundary("before the anchor is committed")
        self.process.commit(encoded, lambda: self._switched(switch))

    def _is_ahead(self, switch: PendingSwitch) -> bool:
        """Return True if the pending manifest is still ahead of the replica."""
        driver = self.process.driver
        if driver is None:
            return True
        epoch, frontier = switch.manifest.configuration.epoch, switch.manifest.frontier
        current = driver.manifest.frontier
        if switch.kind == "sealed":
            return epoch == driver.epoch + 1
        if switch.kind == "inherited":
            return epoch > driver.epoch and driver.sealed is None
        if switch.kind == "taken":
            if epoch != driver.epoch or driver.sealed is not None:
                return False
            # A peer's snapshot may have been installed meanwhile. It can be ahead on one object and behind on another,
            # and what it covers must not be lost.
            return covers(frontier, current) and not covers(current, frontier)
        return driver.is_behind(switch.manifest, self.host.state.applied)

    def _end_fetch(self, switch: PendingSwitch) -> None:
        if switch.kind == "installed":
            self.fetching = 0

    def _switched(self, switch: PendingSwitch) -> None:
        """Finish the switch once the manifest is durable."""
        host = self.host
        host.boundary("after the anchor is committed")
        manifest = switch.manifest
        self.world.trace.note(self.world.now, TraceCode.SNAPSHOT, self.replica, manifest.snapshot.encode())
        if self.trace.readable:
            self.trace.log(self.world.now, host.name, f"snapshot {switch.kind}: {manifest.snapshot}")
        self.world.count(f"snapshots {switch.kind}")
        if switch.kind != "taken":
            self.process.load_state(switch.image)
            self.process.freeze_commits = False
        host.boundary("after the state is switched")
        self.switching = False
        self._end_fetch(switch)
        self.drop_others(manifest)
        self.process.resume_from(manifest, installed=switch.kind == "installed")

    def request(self, request: SnapshotWish) -> None:
        """Fetch the snapshot that the protocol needs to catch up."""
        driver = self.process.driver
        assert driver is not None
        self.world.count("snapshots requested")
        frontier = joined(request.frontier, driver.manifest.frontier)
        self.fetch(request.peer, driver.epoch, frontier, requested=True)
