"""A replica of the search: the production protocol driver, with what survives its restarts."""

from __future__ import annotations

import random

from replica.consensus.codec import Codec
from replica.consensus.frontiers import covers, joined
from replica.consensus.interface import (
    Configuration,
    Event,
    Frontier,
    GrantRead,
    ProtocolSpec,
    ReplicaId,
    SnapshotUnavailable,
    SnapshotWish,
    Status,
)
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver, StepResult
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.objects import AtomicRegisters, PlainRegisters
from replica.simulation.search.storage import AppliedPositions, RecordStore


class Node:
    """One replica. Its methods return what the protocol does, and the `Execution` handles that."""

    driver: ProtocolDriver
    status: Status
    """The protocol's status after its last step."""

    def __init__(
        self, replica: ReplicaId, spec: ProtocolSpec, configuration: Configuration, codec: Codec, seed: int
    ) -> None:
        self.replica = replica
        self._spec = spec
        self._randomness = random.Random(f"{seed}/{replica}")
        self._manifest = SnapshotManifest(configuration)
        self.store = RecordStore(codec)
        self.state = AppliedPositions(total_order=spec.capabilities.total_order)
        self.snapshot = self.state.copy()
        self.now = 0.0
        self.rate = 1.0
        """The rate of its clock."""
        self.incarnation = 0
        self.queued: list[Event] = []
        self.reads: dict[int, Frontier] = {}
        """The waiting reads, each with what was applied when it arrived."""
        self.grants: list[GrantRead] = []
        self.snapshot_request: SnapshotWish | None = None

    def restart(self, *, power: bool) -> StepResult:
        """Start a new process."""
        self.store.crash()
        if power:
            self.state = self.snapshot.copy()
        self.incarnation += 1
        self.queued, self.reads, self.grants, self.snapshot_request = [], {}, [], None
        capabilities = self._spec.capabilities
        registers = AtomicRegisters if capabilities.compare_and_set else PlainRegisters
        self.driver = ProtocolDriver(
            lambda _: self._spec,
            replica=self.replica,
            manifest=self._manifest,
            stable=lambda _: self.store,
            randomness=self._randomness,
            incarnation=self.incarnation,
            applied=self.state.frontier,
            registers=registers() if capabilities.registers else None,
            objects=self,
            feature_level=lambda: SUPPORTED_LEVEL,
        )
        return self.driver.start(self.now)

    def export(self, name: str) -> tuple[int, bytes]:
        """Implement `Objects.export`. An image is opaque to the protocol, and its position says what it holds."""
        position = self.state.end_of(name)
        return position, b"%s at %d" % (name.encode(), position) if position else b""

    def sync(self, groups: int) -> StepResult:
        """Make the oldest ``groups`` durable, or all of them for 0."""
        waiting, last = len(self.store.unsynced), 0
        for _ in range(min(groups or waiting, waiting)):
            last = self.store.sync()
        return self.driver.durable(self.now, last, defer=True)

    def take_snapshot(self) -> StepResult:
        """Take a snapshot, if the state has advanced. As in the node, earlier writes must be durable."""
        if self.store.unsynced or self.driver.sealed or covers(self._manifest.frontier, self.state.frontier):
            return StepResult()
        self._manifest, self.snapshot = self.driver.manifest_at(self.state.frontier), self.state.copy()
        return self.driver.switch(self.now, self._manifest, installed=False)

    def install_snapshot(self, peer: Node) -> StepResult:
        """Answer the protocol's request with the peer's stored snapshot or a fresh one, if either is recent enough."""
        if self.store.unsynced or self.snapshot_request is None or self.snapshot_request.peer != peer.replica:
            return StepResult()
        if peer.driver.epoch > self.driver.epoch:
            return self.enter_epoch(peer)
        wanted, self.snapshot_request = joined(self.snapshot_request.frontier, self._manifest.frontier), None
        manifest, image = peer._manifest, peer.snapshot
        if not covers(manifest.frontier, wanted) and not peer.driver.sealed and covers(peer.state.frontier, wanted):
            manifest, image = peer.driver.manifest_at(peer.state.frontier), peer.state
        if not covers(manifest.frontier, wanted) or not self.driver.is_behind(manifest, self.state.frontier):
            return self.driver.step(self.now, [SnapshotUnavailable(peer.replica)])
        self._manifest, self.snapshot, self.state = manifest, image.copy(), image.copy()
        self.reads, self.grants = {}, []
        return self.driver.switch(self.now, manifest, installed=True)

    def enter_epoch(self, peer: Node | None) -> StepResult:
        """Enter the epoch that follows its seal or, without one, the later epoch of the peer's snapshot."""
        sealed = self.driver.sealed
        if self.store.unsynced:
            return StepResult()
        if sealed is not None:
            assert isinstance(sealed.frontier, int)
            self.state.add("", sealed.frontier)
            manifest, image = self.driver.manifest_after_seal(""), self.state
        elif peer is not None and peer.driver.epoch > self.driver.epoch:
            manifest, image = peer._manifest, peer.snapshot
        else:
            return StepResult()
        self._manifest, self.snapshot, self.state = manifest, image.copy(), image.copy()
        self.store.clear()
        self.queued, self.reads, self.grants, self.snapshot_request = [], {}, [], None
        return self.driver.switch(self.now, manifest, installed=sealed is None)
