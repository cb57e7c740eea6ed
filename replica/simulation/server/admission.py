"""Greetings in the simulated world: peers get to know a disk and a start, let them in, or refuse them."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import (
    PeerReset,
    ReplicaId,
)
from replica.driver.protocol_driver import MANIFEST_KEY, META_TABLE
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
        self.lessons = lessons
        self.snapshots = snapshots
        self.peer_incarnations: dict[ReplicaId, int] = {}
        self.welcomed: set[ReplicaId] = set()
        self.recognition = RollbackDetector(
            self.disk,
            lambda writes, done: self.process.submit(HOST_GROUP, writes, done),
            notices=self.host.controls.rollback_noticed,
        )
        self._admitting = False

    def is_outdated(self, sender: ReplicaId, frame: frames.Messages) -> bool:
        """Does the frame come from a run that has ended? Of a peer on record, its starts tell."""
        known = self.peer_incarnations.get(sender, 0)
        return frame.incarnation < known and not self.recognition.on_record(sender)

    def refuse(self, sender: ReplicaId, objection: str) -> None:
        """Tell a peer that it is not listened to, and why."""
        assert self.process.coordinator is not None
        if objection:
            self.world.count(f"refused: {objection}")
        self.process.send(sender, frames.PeerRejection(objection, self.process.coordinator.epoch))

    def greet(self) -> None:
        """Make this replica known to its peers, and again until enough of them have its disk on record."""
        coordinator = self.process.coordinator
        assert coordinator is not None
        greeting = frames.Handshake(coordinator.epoch, self.incarnation, self.disk.identity, self.disk.past)
        for peer in coordinator.configuration.replicas:
            if peer != self.replica:
                self.process.send(peer, greeting)
        if not self.recognised:
            if not self.disk.admitted:
                self._admit_if_known()
            self.world.after(self.profile.greeting_s, self.process.enter, self._greet_again, coordinator.epoch)

    def _greet_again(self, epoch: int) -> None:
        if self.process.coordinator is not None and self.process.coordinator.epoch == epoch and not self.recognised:
            self.greet()

    @property
    def recognised(self) -> bool:
        """Has this disk been admitted, and this start been let in by a peer, if there is any?"""
        assert self.process.coordinator is not None
        return self.disk.admitted and bool(self.welcomed or len(self.process.coordinator.configuration.members) == 1)

    def greeted(self, sender: ReplicaId, greeting: frames.Handshake) -> None:
        """A peer makes itself known."""
        coordinator = self.process.coordinator
        if coordinator is None:
            return
        if greeting.joining:
            if coordinator.configuration.member(sender) is not None:
                self.process.send(sender, frames.EpochNotice(coordinator.epoch))
            self.lessons.teach(sender, greeting)
            return
        objection = self.recognition.objection(sender, greeting.disk, greeting.past)
        if objection == STALE_START:
            return
        if objection:
            self.refuse(sender, objection)
            return
        if greeting.epoch > coordinator.epoch:
            self.epoch_notice(sender, greeting.epoch)
            return
        if coordinator.configuration.member(sender) is None:
            self.refuse(sender, "")
            return
        if greeting.incarnation > self.peer_incarnations.get(sender, 0) or self.recognition.is_news(
            sender, greeting.past
        ):
            self.peer_incarnations[sender] = greeting.incarnation
            self.process.inbox.append(PeerReset(sender))
            self.process.schedule_turn()
        if greeting.epoch < coordinator.epoch:
            self.process.send(sender, frames.EpochNotice(coordinator.epoch))
        welcome = frames.HandshakeAck(greeting.disk, greeting.past.starts[-1].token)
        self.recognition.learn(sender, greeting.disk, greeting.past, lambda: self.process.send(sender, welcome))

    def note(self) -> None:
        """Now and then, write down how far the peers have come, and tell all of them how far this replica has."""
        self.recognition.note()
        coordinator = self.process.coordinator
        assert coordinator is not None
        for peer in coordinator.configuration.replicas:
            if peer != self.replica:
                self.process.frame(peer, coordinator.epoch, ())
        self.world.after(PROGRESS_INTERVAL_HANDSHAKES * self.profile.greeting_s, self.process.enter, self.note)

    def welcomes(self, sender: ReplicaId, welcome: frames.HandshakeAck) -> None:
        """A peer has this disk and this start on record."""
        if (
            self.process.coordinator is None
            or welcome.disk != self.disk.identity
            or welcome.start != self.disk.starts[-1].token
        ):
            return
        self.welcomed.add(sender)
        if not self.disk.admitted:
            self._admit_if_known()

    def _admit_if_known(self) -> None:
        """Enough peers know this disk when any quorum of others that might know another one meets them."""
        coordinator = self.process.coordinator
        assert coordinator is not None
        members = coordinator.configuration.replicas
        needed = min(len(members) - (len(members) // 2 + 1) + 1, len(members) - 1)
        if len(self.welcomed.intersection(members)) < needed or self._admitting:
            return
        self._admitting = True
        self.process.submit(HOST_GROUP, [], self._admitted)

    def _admitted(self) -> None:
        self.disk.admitted = True
        self.world.count("admissions")
        if self.process.coordinator is not None:
            self.process.carry_out(self.process.coordinator.admit(self.process.now()))

    def epoch_notice(self, sender: ReplicaId, epoch: int) -> None:
        """A peer says that there is a later epoch."""
        coordinator = self.process.coordinator
        if coordinator is None:
            if self.disk.read(META_TABLE, MANIFEST_KEY) is None and self.lessons.learning is None:
                self.snapshots.fetch(sender, epoch, 0, wished=False)
        elif epoch > coordinator.epoch and coordinator.sealed is None:
            self.snapshots.fetch(sender, epoch, 0, wished=False)

    def refused(self, refusal: frames.PeerRejection) -> None:
        """A peer does not listen to this replica."""
        if refusal.objection == ROLLED_BACK:
            self.world.count("replicas stopped because their disk went back")
            self.host.stop("the peers have heard of what this disk lacks")
        elif refusal.objection:
            self.world.count("replicas stopped because their disk is another")
            self.host.stop("the peers know this replica by another disk")
        elif self.process.coordinator is not None and refusal.epoch > self.process.coordinator.epoch:
            self.world.count("replicas stopped because they were removed")
            self.host.stop(f"no member in epoch {refusal.epoch}")

    def reset_peer(self, peer: ReplicaId) -> None:
        """The streams to a peer broke and are up again."""
        coordinator = self.process.coordinator
        if coordinator is not None and coordinator.configuration.member(peer) is not None:
            self.process.inbox.append(PeerReset(peer))
            self.process.send(
                peer, frames.Handshake(coordinator.epoch, self.incarnation, self.disk.identity, self.disk.past)
            )
            self.process.schedule_turn()
