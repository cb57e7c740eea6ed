"""Greetings in the simulated world: peers get to know a disk and a start, let them in, or refuse them."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import (
    PeerReset,
    ReplicaId,
)
from replica.driver.manifest import MANIFEST_KEY, META_TABLE
from replica.simulation.environment import frames
from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.profile import HOST_GROUP
from replica.simulation.server.rollback_detector import ROLLED_BACK, STALE_START, RollbackDetector
from replica.simulation.server.snapshots import SnapshotManager
from replica.simulation.server.state_transfer import StateTransfer

PROGRESS_INTERVAL_HANDSHAKES: Final = 5
"""Replicas tell each other how far they have come, and write it down, in the time of so many greetings."""


class Admission(Component):
    """What one process and its peers know of each other."""

    def __init__(
        self, process: ProcessInterface, host: Host, lessons: StateTransfer, snapshots: SnapshotManager
    ) -> None:
        super().__init__(process, host)
        self.transfers = lessons
        self.snapshots = snapshots
        self.peer_incarnations: dict[ReplicaId, int] = {}
        self.acknowledged_by: set[ReplicaId] = set()
        self.rollback_detector = RollbackDetector(
            self.disk,
            lambda writes, done: self.process.submit(HOST_GROUP, writes, done),
            notices=self.host.controls.rollback_noticed,
        )
        self._admitting = False

    def is_outdated(self, sender: ReplicaId, frame: frames.Messages) -> bool:
        """Does the frame come from a run that has ended? Of a peer on record, its starts tell."""
        known = self.peer_incarnations.get(sender, 0)
        return frame.incarnation < known and not self.rollback_detector.is_known(sender)

    def refuse(self, sender: ReplicaId, objection: str) -> None:
        """Tell a peer that it is not listened to, and why."""
        assert self.process.driver is not None
        if objection:
            self.world.count(f"refused: {objection}")
        self.process.send(sender, frames.PeerRejection(objection, self.process.driver.epoch))

    def send_handshakes(self) -> None:
        """Make this replica known to its peers, and again until enough of them have its disk on record."""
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
        """Has this disk been admitted, and this start been let in by a peer, if there is any?"""
        assert self.process.driver is not None
        return self.disk.admitted and bool(self.acknowledged_by or len(self.process.driver.configuration.members) == 1)

    def on_handshake(self, sender: ReplicaId, handshake: frames.Handshake) -> None:
        """A peer makes itself known."""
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
            self.process.inbox.append(PeerReset(sender))
            self.process.schedule_iteration()
        if handshake.epoch < driver.epoch:
            self.process.send(sender, frames.EpochNotice(driver.epoch))
        welcome = frames.HandshakeAck(handshake.disk, handshake.past.starts[-1].token)
        self.rollback_detector.learn(sender, handshake.disk, handshake.past, lambda: self.process.send(sender, welcome))

    def note(self) -> None:
        """Now and then, write down how far the peers have come, and tell all of them how far this replica has."""
        self.rollback_detector.note()
        driver = self.process.driver
        assert driver is not None
        for peer in driver.configuration.replicas:
            if peer != self.replica:
                self.process.frame(peer, driver.epoch, ())
        self.world.after(PROGRESS_INTERVAL_HANDSHAKES * self.profile.handshake_s, self.process.enter, self.note)

    def on_handshake_ack(self, sender: ReplicaId, welcome: frames.HandshakeAck) -> None:
        """A peer has this disk and this start on record."""
        if (
            self.process.driver is None
            or welcome.disk != self.disk.identity
            or welcome.start != self.disk.starts[-1].token
        ):
            return
        self.acknowledged_by.add(sender)
        if not self.disk.admitted:
            self._admit_if_known()

    def _admit_if_known(self) -> None:
        """Enough peers know this disk when any quorum of others that might know another one meets them."""
        driver = self.process.driver
        assert driver is not None
        members = driver.configuration.replicas
        needed = min(len(members) - (len(members) // 2 + 1) + 1, len(members) - 1)
        if len(self.acknowledged_by.intersection(members)) < needed or self._admitting:
            return
        self._admitting = True
        self.process.submit(HOST_GROUP, [], self._admitted)

    def _admitted(self) -> None:
        self.disk.admitted = True
        self.world.count("admissions")
        if self.process.driver is not None:
            self.process.execute(self.process.driver.admit(self.process.now()))

    def on_epoch_notice(self, sender: ReplicaId, epoch: int) -> None:
        """A peer says that there is a later epoch."""
        driver = self.process.driver
        if driver is None:
            if self.disk.read(META_TABLE, MANIFEST_KEY) is None and self.transfers.incoming is None:
                self.snapshots.fetch(sender, epoch, 0, requested=False)
        elif epoch > driver.epoch and driver.sealed is None:
            self.snapshots.fetch(sender, epoch, 0, requested=False)

    def refused(self, refusal: frames.PeerRejection) -> None:
        """A peer does not listen to this replica."""
        if refusal.objection == ROLLED_BACK:
            self.world.count("replicas stopped because their disk went back")
            self.host.stop("the peers have heard of what this disk lacks")
        elif refusal.objection:
            self.world.count("replicas stopped because their disk is another")
            self.host.stop("the peers know this replica by another disk")
        elif self.process.driver is not None and refusal.epoch > self.process.driver.epoch:
            self.world.count("replicas stopped because they were removed")
            self.host.stop(f"no member in epoch {refusal.epoch}")

    def reset_peer(self, peer: ReplicaId) -> None:
        """The streams to a peer broke and are up again."""
        driver = self.process.driver
        if driver is not None and driver.configuration.member(peer) is not None:
            self.process.inbox.append(PeerReset(peer))
            self.process.send(
                peer, frames.Handshake(driver.epoch, self.incarnation, self.disk.identity, self.disk.past)
            )
            self.process.schedule_iteration()
