"""Snapshots in a simulated replica: taking them, fetching them from peers, and committing their manifests."""

from __future__ import annotations

from collections import deque

import msgspec

from replica.consensus.frontiers import covers, reach
from replica.consensus.interface import Configuration, Frontier, ReplicaId, SnapshotWish
from replica.driver.manifest import MANIFEST_KEY, META_TABLE, SnapshotManifest
from replica.peering.handshake import HandshakeValidator
from replica.peering.snapshots import Fetch, FetchTracker, InstallAction, Offer, plan_install, plan_offer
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


class SnapshotManager(Component):
    """Takes, serves, fetches and installs the snapshots of one process, including those that start an epoch."""

    def __init__(self, process: ProcessInterface, host: Host, validator: HandshakeValidator) -> None:
        super().__init__(process, host)
        self.switches: deque[PendingSwitch] = deque()
        self.switching = False
        self.staging = False
        self._validator = validator
        self._fetches = FetchTracker(self.replica)
        self._fetch_arrived = 0
        self._taken = 0

    @property
    def fetching(self) -> int:
        """The number of the fetch in progress, or 0."""
        return 0 if self._fetches.current is None else self._fetches.current.number

    def drop_others(self, manifest: SnapshotManifest) -> None:
        """Delete the snapshots that neither the current manifest nor a pending one names."""
        kept = {manifest.snapshot, *(switch.manifest.snapshot for switch in self.switches)}
        for name in [name for name in self.disk.snapshots if name not in kept]:
            del self.disk.snapshots[name]

    def on_epoch_seen(self, peer: ReplicaId, epoch: int) -> None:
        """Fetch a snapshot from a peer if its epoch is a later one."""
        self._fetch(self._fetches.on_epoch_seen(self.process.driver, peer, epoch))

    def _fetch(self, fetch: Fetch | None) -> None:
        if fetch is not None:
            self.process.send(
                fetch.peer, frames.SnapshotRequest(fetch.epoch, fetch.frontier, fetch.number, self.disk.identity)
            )
            self.world.after(self.profile.fetch_timeout_s, self.process.enter, self._fetch_failed, fetch.number)

    def _fetch_failed(self, number: int) -> None:
        if self.fetching == number:
            self.world.count("snapshot transfers failed")
            self._end_fetch(advanced=False)

    def _end_fetch(self, *, advanced: bool) -> None:
        if (event := self._fetches.finish(advanced=advanced)) is not None:
            self.process.post(event)

    def on_request(self, sender: ReplicaId, request: frames.SnapshotRequest) -> None:
        """Answer a peer's snapshot request."""
        self.process.at_position_boundary(lambda: self._offer(sender, request))

    def _offer(self, sender: ReplicaId, request: frames.SnapshotRequest) -> None:
        driver = self.process.driver
        state = self.host.state
        offer = frames.SnapshotOffer(request.number)
        plan = plan_offer(
            driver,
            state.applied,
            self._validator,
            peer=sender,
            disk=request.disk,
            epoch=request.epoch,
            frontier=request.frontier,
        )
        if driver is not None and plan is Offer.STORED:
            offer = frames.SnapshotOffer(request.number, driver.manifest, self.disk.snapshots[driver.manifest.snapshot])
        elif driver is not None and plan is Offer.FRESH:
            offer = frames.SnapshotOffer(request.number, driver.manifest_at(state.applied), self.image(state.applied))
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
        if self._plan_install(manifest) is InstallAction.KEEP_STATE:
            self._inherit(manifest.configuration)
            return
        self.host.boundary("before a snapshot is staged")
        name = self.name(manifest, f"from-{sender}")
        self.disk.keep_snapshot(name, image)
        self.host.boundary("after a snapshot is staged")
        manifest = msgspec.structs.replace(manifest, snapshot=name)
        self.switches.append(PendingSwitch(manifest, image, "installed"))
        self.switch_when_idle()

    def _inherit(self, configuration: Configuration) -> None:
        """Move to a later epoch while keeping the local records."""
        self._end_fetch(advanced=True)
        driver, state = self.process.driver, self.host.state
        assert driver is not None
        self.world.count("epochs learned of from others")
        self.stage_local(
            driver.manifest_inheriting(configuration, state.applied), self.image(state.applied), "inherited"
        )

    def _plan_install(self, manifest: SnapshotManifest) -> InstallAction:
        return plan_install(self.process.driver, self.host.state.applied, self.replica, manifest)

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
        """Commit the next manifest once the main loop is quiescent. Only a local snapshot lets it run meanwhile."""
        if self.switching or not self.switches or not self.process.quiesce(applies=self.switches[0].kind != "taken"):
            return
        switch = self.switches.popleft()
        driver = self.process.driver
        if not self._is_ahead(switch):
            del self.disk.snapshots[switch.manifest.snapshot]
            self.world.count("snapshots overtaken before their switch")
            if switch.kind == "installed":
                self._end_fetch(advanced=False)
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
        if switch.kind == "taken":
            self.process.resume()

    def _is_ahead(self, switch: PendingSwitch) -> bool:
        """Return True if the pending manifest is still ahead of the replica."""
        if switch.kind == "installed":
            return self._plan_install(switch.manifest) is InstallAction.INSTALL
        if switch.kind == "inherited":
            return self._plan_install(switch.manifest) is InstallAction.KEEP_STATE
        driver = self.process.driver
        if driver is None:
            return True
        epoch, frontier = switch.manifest.configuration.epoch, switch.manifest.frontier
        current = driver.manifest.frontier
        if switch.kind == "sealed":
            return epoch == driver.epoch + 1
        if epoch != driver.epoch or driver.sealed is not None:
            return False
        # A peer's snapshot may have been installed meanwhile. It can be ahead on one object and behind on another, and
        # what it covers must not be lost.
        return covers(frontier, current) and not covers(current, frontier)

    def _switched(self, switch: PendingSwitch) -> None:
        """Finish the switch once the manifest is durable."""
        host = self.host
        host.boundary("after the anchor is committed")
        manifest = switch.manifest
        self.world.trace.note(self.world.now, TraceCode.SNAPSHOT, self.replica, manifest.snapshot.encode())
        if self.trace.readable:
            self.trace.log(self.world.now, host.name, f"snapshot {switch.kind}: {manifest.snapshot}", "disk")
        self.world.count(f"snapshots {switch.kind}")
        if switch.kind != "taken":
            self.process.load_state(switch.image)
            self.process.freeze_commits = False
        host.boundary("after the state is switched")
        self.switching = False
        if switch.kind == "installed":
            self._end_fetch(advanced=True)
        self.drop_others(manifest)
        self.process.resume_from(manifest, installed=switch.kind == "installed")

    def request(self, request: SnapshotWish) -> None:
        """Fetch the snapshot that the protocol needs to catch up."""
        driver = self.process.driver
        assert driver is not None
        self.world.count("snapshots requested")
        self._fetch(self._fetches.on_request(driver, request))
