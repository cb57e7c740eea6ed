"""Lessons in the simulated world: a replica learns what is decided before it votes (`replica.driver.catch_up`)."""

from __future__ import annotations

import msgspec

from replica.consensus.interface import (
    ReplicaId,
)
from replica.driver.catch_up import CatchUpAborted, CatchUpSender, Learner
from replica.driver.protocol_driver import StepResult
from replica.simulation.environment import frames
from replica.simulation.environment.world import TraceCode
from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.snapshots import SnapshotManager
from replica.simulation.server.state import StateImage


class _OutgoingTransfer(msgspec.Struct):
    """A lesson that a process gives."""

    name: str
    begun_at: float
    lesson: CatchUpSender


class _IncomingTransfer(msgspec.Struct):
    """A lesson that a process is given."""

    name: str
    teacher: ReplicaId
    learner: Learner
    heard_at: float
    graduating: bool = False


class StateTransfer(Component):
    """The lessons that one process gives, and the one that it is given."""

    def __init__(self, process: ProcessInterface, host: Host, snapshots: SnapshotManager) -> None:
        super().__init__(process, host)
        self.snapshots = snapshots
        self._expected: set[ReplicaId] = set()
        self._asked_at = 0.0
        """When an operator has last asked this replica to add a member."""
        self.teaching: dict[ReplicaId, _OutgoingTransfer] = {}
        self._taught = 0
        self.learning: _IncomingTransfer | None = None

    def expect(self, learner: ReplicaId) -> bool:
        """Teach ``learner`` when it asks; True once it is near enough to become a member."""
        self._expected.add(learner)
        self._asked_at = self.world.now
        given = self.teaching.get(learner)
        return given is not None and given.lesson.near

    def is_silent(self, since: float) -> bool:
        """Has the other side been silent for too long?"""
        return self.world.now - since > self.profile.fetch_timeout_s

    def teach(self, learner: ReplicaId, greeting: frames.Handshake) -> None:
        """A learner, or who would be one, has asked: begin its lesson, or tell again what it may not have heard."""
        coordinator = self.process.coordinator
        assert coordinator is not None
        given = self.teaching.get(learner)
        led = coordinator.capabilities.routing == "leader"
        if coordinator.status().leader != self.replica if led else self.is_silent(self._asked_at):
            # Who asked this replica to add a member has been refused, and asks the next leader, or anybody else.
            self._expected.clear()
            for lesson in [each.lesson for each in self.teaching.values() if each.lesson.sealed is None]:
                lesson.broken("the teacher is not asked to any more")
        if given is not None and given.name == greeting.lesson and not given.lesson.problem:
            self.taken(learner, greeting.lesson, greeting.applied)
            given.lesson.rewind()
            self._tell(learner, given, always=True)
            return
        if given is not None and given.lesson.acknowledged < 0 and not self.is_silent(given.begun_at):
            return  # the snapshot is on its way
        member = coordinator.configuration.member(learner) is not None
        if learner not in self._expected or member or coordinator.sealed is not None:
            return
        applied = self.host.state.applied
        assert isinstance(applied, int)
        self._taught += 1
        name = f"{self.replica}-{self.incarnation}-{self._taught}"
        self.teaching[learner] = _OutgoingTransfer(name, self.world.now, CatchUpSender(learner, applied))
        self.world.count("lessons begun")
        begun = frames.TransferStart(name, coordinator.manifest_at(applied), self.snapshots.image(applied))
        self.process.send(learner, begun, transfer_s=self.profile.snapshot_s)

    def _tell(self, learner: ReplicaId, given: _OutgoingTransfer, *, always: bool = False) -> None:
        while given.lesson.unsaid or always:
            always = False
            self.process.send(learner, frames.TransferUpdate(given.name, given.lesson.take()))

    def tell_all(self, turn: StepResult) -> None:
        """A turn has ended: tell the learners what was decided."""
        for learner, given in self.teaching.items():
            given.lesson.delivered(turn.deliveries)
            if turn.sealed is not None:
                given.lesson.ended(turn.sealed)
            if not given.lesson.problem and given.lesson.acknowledged >= 0:
                self._tell(learner, given)

    def taken(self, learner: ReplicaId, name: str, applied: int) -> None:
        """A learner says how far it has come."""
        given = self.teaching.get(learner)
        if given is not None and given.name == name and not given.lesson.problem:
            given.lesson.acknowledge(applied)

    def poll(self) -> None:
        """A joining replica asks whether it has become a member."""
        if self.process.coordinator is not None:
            return
        learning = self.learning
        if learning is not None and not learning.graduating and self.is_silent(learning.heard_at):
            self.learning = learning = None
        lesson, applied = ("", 0) if learning is None else (learning.name, learning.learner.applied)
        if self.snapshots.fetching == 0:
            for peer in self.host.introduction.replicas:
                if peer != self.replica:
                    greeting = frames.Handshake(
                        0, self.incarnation, self.disk.identity, self.disk.past, True, lesson, applied
                    )
                    self.process.send(peer, greeting)
        self.world.after(self.profile.greeting_s, self.process.enter, self.poll)

    def begun(self, sender: ReplicaId, begun: frames.TransferStart) -> None:
        """A teacher sends the snapshot with which its lesson begins."""
        if (
            self.process.coordinator is None
            and self.learning is None
            and self.snapshots.fetching == 0
            and not self.snapshots.switches
        ):
            self.world.after(self.profile.snapshot_s, self.process.enter, self._learn, sender, begun)

    def _learn(self, teacher: ReplicaId, begun: frames.TransferStart) -> None:
        if (
            self.process.coordinator is not None
            or self.learning is not None
            or self.snapshots.fetching
            or self.snapshots.switches
        ):
            return
        if self.snapshots.switching:
            return
        host = self.host
        host.boundary("before a lesson is begun")
        assert isinstance(begun.image, StateImage)
        # Whatever an earlier lesson had come to is of no use any more.
        host.oracle.stopped(self.replica)
        host.state.load(begun.image)
        host.oracle.moved(self.replica, host.state)
        applied = host.state.applied
        assert isinstance(applied, int)
        self.learning = _IncomingTransfer(begun.lesson, teacher, Learner(self.replica, applied), self.world.now)
        self.trace.note(self.world.now, TraceCode.STATE_TRANSFER, self.replica, begun.lesson.encode())
        self.process.send(teacher, frames.TransferAck(begun.lesson, applied))

    def told(self, sender: ReplicaId, told: frames.TransferUpdate) -> None:
        """A teacher tells what was decided."""
        learning = self.learning
        if learning is None or learning.name != told.lesson or learning.graduating:
            return
        learning.heard_at = self.world.now
        learner = learning.learner
        try:
            fresh = learner.accept(told.news)
            for delivery in fresh:
                self.process.deliver(delivery)
            self.world.count("positions learned before voting", len(fresh))
            if told.news.sealed is None:
                self.process.send(sender, frames.TransferAck(told.lesson, learner.applied))
                return
            anchor = learner.anchor(told.news.sealed)
        except CatchUpAborted:
            self.world.count("news of lessons lost")
            return  # it is told again when this replica asks next
        if anchor is None:
            self.learning = None  # another has become a member
            return
        learning.graduating = True
        self.host.oracle.sealed(self.replica, told.news.sealed)
        self.world.count("lessons ended by a seal")
        self.process.freeze_commits = True
        image = self.snapshots.image(told.news.sealed.frontier)
        self.world.after(
            self.profile.snapshot_s, self.process.enter, self.snapshots.staged_own, anchor, image, "sealed"
        )
