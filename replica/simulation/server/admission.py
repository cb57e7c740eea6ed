"""Peer handshakes of a simulated replica: record each peer's disk ID and process start, then admit or reject it."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import Admitted, PeerReset, ReplicaId
from replica.consensus.membership import admissions_needed
from replica.driver.manifest import MANIFEST_KEY, META_TABLE
from replica.simulation.environment import frames
from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.rollback_detector import ROLLED_BACK, STALE_START, RollbackDetector
from replica.simulation.server.snapshots import SnapshotManager
from replica.simulation.server.state_transfer import StateTransfer

PROGRESS_INTERVAL_HANDSHAKES: Final = 5
"""Replicas exchange and persist their commit progress once per this many handshake intervals."""


class Admission(Component):
    """The handshake state between one process and its peers."""

    def __init__(
        self, process: ProcessInterface, host: Host, transfers: StateTransfer, snapshots: SnapshotManager
    ) -> None:
        super().__init__(process, host)
        self.transfers = transfers
        self.snapshots = snapshots
        self.peer_incarnations: dict[ReplicaId, int] = {}
        self._peer_epochs: dict[ReplicaId, int] = {}
        self.acknowledged_by: set[ReplicaId] = set()
        self.rollback_detector = RollbackDetector(
            self.disk,
            self.process.commit,
            notices=self.host.controls.rollback_noticed,
        )
        self._admitting = False

    def is_outdated(self, sender: ReplicaId, frame: frames.Messages) -> bool:
        """Return True if the frame is from an earlier incarnation. Recorded peers are checked by their starts."""
        known = self.peer_incarnations.get(sender, 0)
        return frame.incarnation < known and not self.rollback_detector.is_known(sender)

    def refuse(self, sender: ReplicaId, objection: str) -> None:
        """Send a peer a rejection with its reason."""
        assert self.process.driver is not None
        if objection:
            self.world.count(f"refused: {objection}")
        self.process.send(sender, frames.PeerRejection(objection, self.process.driver.epoch))

    def send_handshakes(self) -> None:
        """Send a handshake to every peer, and repeat until this replica is recognised."""
        driver = self.process.driver
        assert driver is not None
        handshake = frames.Handshake(driver.epoch, self.incarnation, self.disk.identity, self.disk.past)
        for peer in driver.configuration.replicas:
            if peer != self.replica:
                self.process.send(peer, handshake)
        if not self.is_recognised:
            if not self.disk.admitted:
                self._admit_if_known()
            self.world.after(self.profile.handshake_s, self.process.enter, self._retry_handshakes, driver.epoch)

    def _retry_handshakes(self, epoch: int) -> None:
        if self.process.driver is not None and self.process.driver.epoch == epoch and not self.is_recognised:
            self.send_handshakes()

    @property
    def is_recognised(self) -> bool:
        """True if the disk is admitted and some peer (if there is any) has acknowledged this start."""
        assert self.process.driver is not None
        return self.disk.admitted and bool(self.acknowledged_by or len(self.process.driver.configuration.members) == 1)

    def on_handshake(self, sender: ReplicaId, handshake: frames.Handshake) -> None:
        """Handle a peer's handshake."""
        driver = self.process.driver
        if driver is None:
            return
        if handshake.joining:
            if driver.configuration.member(sender) is not None:
                self.process.send(sender, frames.EpochNotice(driver.epoch))
            self.transfers.on_learner_poll(sender, handshake)
            return
        objection = self.rollback_detector.objection(sender, handshake.disk, handshake.past)
        if objection == STALE_START:
            return
        if objection:
            self.refuse(sender, objection)
            return
        if handshake.epoch > driver.epoch:
            self.on_epoch_notice(sender, handshake.epoch)
            return
        if driver.configuration.member(sender) is None:
            self.refuse(sender, "")
            return
        if handshake.incarnation > self.peer_incarnations.get(sender, 0) or self.rollback_detector.is_new_start(
            sender, handshake.past
        ):
            self.peer_incarnations[sender] = handshake.incarnation
            self.process.post(PeerReset(sender))
        elif self._peer_epochs.get(sender, 0) < handshake.epoch and driver.configuration.first_leaders:
            self.process.post(PeerReset(sender))  # it has dropped what was sent before it entered the epoch
        self._peer_epochs[sender] = handshake.epoch
        if handshake.epoch < driver.epoch:
            self.process.send(sender, frames.EpochNotice(driver.epoch))
        ack = frames.HandshakeAck(handshake.disk, handshake.past.starts[-1].token)
        self.rollback_detector.learn(sender, handshake.disk, handshake.past, lambda: self.process.send(sender, ack))

    def note(self) -> None:
        """Periodically persist the peers' progress and send them this replica's."""
        self.rollback_detector.note()
        driver = self.process.driver
        assert driver is not None
        for peer in driver.configuration.replicas:
            if peer != self.replica:
                self.process.frame(peer, driver.epoch, ())
        self.world.after(PROGRESS_INTERVAL_HANDSHAKES * self.profile.handshake_s, self.process.enter, self.note)

    def on_handshake_ack(self, sender: ReplicaId, ack: frames.HandshakeAck) -> None:
        """Note that a peer has recorded this disk and this start."""
        if self.process.driver is None or ack.disk != self.disk.identity or ack.start != self.disk.starts[-1].token:
            return
        self.acknowledged_by.add(sender)
        if not self.disk.admitted:
            self._admit_if_known()

    def _admit_if_known(self) -> None:
        """Admit the disk once the peers that recorded it intersect every quorum that might know another disk."""
        driver = self.process.driver
        assert driver is not None
        members = driver.configuration.replicas
        if len(self.acknowledged_by.intersection(members)) < admissions_needed(len(members)) or self._admitting:
            return
        self._admitting = True
        self.process.commit([], self._admitted)

    def _admitted(self) -> None:
        self.disk.admitted = True
        self.world.count("admissions")
        self.process.post(Admitted())

    def on_epoch_notice(self, sender: ReplicaId, epoch: int) -> None:
        """Fetch a snapshot from a peer that announces a later epoch."""
        driver = self.process.driver
        if driver is None:
            if self.disk.read(META_TABLE, MANIFEST_KEY) is None and self.transfers.incoming is None:
                self.snapshots.fetch(sender, epoch, 0, requested=False)
        elif epoch > driver.epoch and driver.sealed is None:
            self.snapshots.fetch(sender, epoch, 0, requested=False)

    def on_rejection(self, rejection: frames.PeerRejection) -> None:
        """Stop permanently if a peer rejects this disk, or reports that this replica was removed."""
        if rejection.objection == ROLLED_BACK:
            self.world.count("replicas stopped after a disk rollback")
            self.host.stop("peers have recorded progress that this disk lacks")
        elif rejection.objection:
            self.world.count("replicas stopped after a disk replacement")
            self.host.stop("peers have recorded a different disk for this replica")
        elif self.process.driver is not None and rejection.epoch > self.process.driver.epoch:
            self.host.stop_removed(rejection.epoch)

    def reset_peer(self, peer: ReplicaId) -> None:
        """Notify the protocol and repeat the handshake after the streams to a peer have reconnected."""
        driver = self.process.driver
        if driver is not None and driver.configuration.member(peer) is not None:
            self.process.post(PeerReset(peer))
            self.process.send(
                peer, frames.Handshake(driver.epoch, self.incarnation, self.disk.identity, self.disk.past)
            )
