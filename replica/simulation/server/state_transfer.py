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
    started_at: float
    lesson: CatchUpSender


class _IncomingTransfer(msgspec.Struct):
    """A lesson that a process is given."""

    name: str
    teacher: ReplicaId
    learner: Learner
    last_contact: float
    promoting: bool = False


class StateTransfer(Component):
    """The lessons that one process gives, and the one that it is given."""

    def __init__(self, process: ProcessInterface, host: Host, snapshots: SnapshotManager) -> None:
        super().__init__(process, host)
        self.snapshots = snapshots
        self._expected: set[ReplicaId] = set()
        self._requested_at = 0.0
        """When an operator has last asked this replica to add a member."""
        self.outgoing: dict[ReplicaId, _OutgoingTransfer] = {}
        self._transfers_started = 0
        self.incoming: _IncomingTransfer | None = None

    def expect(self, learner: ReplicaId) -> bool:
        """Teach ``learner`` when it asks; True once it is near enough to become a member."""
        self._expected.add(learner)
        self._requested_at = self.world.now
        given = self.outgoing.get(learner)
        return given is not None and given.lesson.near

    def has_timed_out(self, since: float) -> bool:
        """Has the other side been silent for too long?"""
        return self.world.now - since > self.profile.fetch_timeout_s

    def on_learner_poll(self, learner: ReplicaId, handshake: frames.Handshake) -> None:
        """A learner, or who would be one, has asked: begin its lesson, or tell again what it may not have heard."""
        driver = self.process.driver
        assert driver is not None
        given = self.outgoing.get(learner)
        led = driver.capabilities.routing == "leader"
        if driver.status().leader != self.replica if led else self.has_timed_out(self._requested_at):
            # Who asked this replica to add a member has been refused, and asks the next leader, or anybody else.
            self._expected.clear()
            for lesson in [each.lesson for each in self.outgoing.values() if each.lesson.sealed is None]:
                lesson.broken("the teacher is not asked to any more")
        if given is not None and given.name == handshake.lesson and not given.lesson.problem:
            self.taken(learner, handshake.lesson, handshake.applied)
            given.lesson.rewind()
            self._send_updates(learner, given, always=True)
            return
        if given is not None and given.lesson.acknowledged < 0 and not self.has_timed_out(given.started_at):
            return  # the snapshot is on its way
        member = driver.configuration.member(learner) is not None
        if learner not in self._expected or member or driver.sealed is not None:
            return
        applied = self.host.state.applied
        assert isinstance(applied, int)
        self._transfers_started += 1
        name = f"{self.replica}-{self.incarnation}-{self._transfers_started}"
        self.outgoing[learner] = _OutgoingTransfer(name, self.world.now, CatchUpSender(learner, applied))
        self.world.count("lessons begun")
        begun = frames.TransferStart(name, driver.manifest_at(applied), self.snapshots.image(applied))
        self.process.send(learner, begun, transfer_s=self.profile.snapshot_s)

    def _send_updates(self, learner: ReplicaId, given: _OutgoingTransfer, *, always: bool = False) -> None:
        while given.lesson.has_unsent or always:
            always = False
            self.process.send(learner, frames.TransferUpdate(given.name, given.lesson.take()))

    def forward_decisions(self, turn: StepResult) -> None:
        """A turn has ended: tell the learners what was decided."""
        for learner, given in self.outgoing.items():
            given.lesson.delivered(turn.deliveries)
            if turn.sealed is not None:
                given.lesson.ended(turn.sealed)
            if not given.lesson.problem and given.lesson.acknowledged >= 0:
                self._send_updates(learner, given)

    def taken(self, learner: ReplicaId, name: str, applied: int) -> None:
        """A learner says how far it has come."""
        given = self.outgoing.get(learner)
        if given is not None and given.name == name and not given.lesson.problem:
            given.lesson.acknowledge(applied)

    def poll(self) -> None:
        """A joining replica asks whether it has become a member."""
        if self.process.driver is not None:
            return
        learning = self.incoming
        if learning is not None and not learning.promoting and self.has_timed_out(learning.last_contact):
            self.incoming = learning = None
        lesson, applied = ("", 0) if learning is None else (learning.name, learning.learner.applied)
        if self.snapshots.fetching == 0:
            for peer in self.host.initial_configuration.replicas:
                if peer != self.replica:
                    handshake = frames.Handshake(
                        0, self.incarnation, self.disk.identity, self.disk.past, True, lesson, applied
                    )
                    self.process.send(peer, handshake)
        self.world.after(self.profile.handshake_s, self.process.enter, self.poll)

    def begun(self, sender: ReplicaId, begun: frames.TransferStart) -> None:
        """A teacher sends the snapshot with which its lesson begins."""
        if (
            self.process.driver is None
            and self.incoming is None
            and self.snapshots.fetching == 0
            and not self.snapshots.switches
        ):
            self.world.after(self.profile.snapshot_s, self.process.enter, self._learn, sender, begun)

    def _learn(self, teacher: ReplicaId, begun: frames.TransferStart) -> None:
        if (
            self.process.driver is not None
            or self.incoming is not None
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
        host.oracle.state_replaced(self.replica, host.state)
        applied = host.state.applied
        assert isinstance(applied, int)
        self.incoming = _IncomingTransfer(begun.lesson, teacher, Learner(self.replica, applied), self.world.now)
        self.trace.note(self.world.now, TraceCode.STATE_TRANSFER, self.replica, begun.lesson.encode())
        self.process.send(teacher, frames.TransferAck(begun.lesson, applied))

    def told(self, sender: ReplicaId, told: frames.TransferUpdate) -> None:
        """A teacher tells what was decided."""
        learning = self.incoming
        if learning is None or learning.name != told.lesson or learning.promoting:
            return
        learning.last_contact = self.world.now
        learner = learning.learner
        try:
            fresh = learner.accept(told.news)
            for delivery in fresh:
                self.process.deliver(delivery)
            self.world.count("positions learned before voting", len(fresh))
            if told.news.sealed is None:
                self.process.send(sender, frames.TransferAck(told.lesson, learner.applied))
                return
            manifest = learner.manifest(told.news.sealed)
        except CatchUpAborted:
            self.world.count("news of lessons lost")
            return  # it is told again when this replica asks next
        if manifest is None:
            self.incoming = None  # another has become a member
            return
        learning.promoting = True
        self.host.oracle.sealed(self.replica, told.news.sealed)
        self.world.count("lessons ended by a seal")
        self.process.freeze_commits = True
        image = self.snapshots.image(told.news.sealed.frontier)
        self.world.after(
            self.profile.snapshot_s, self.process.enter, self.snapshots.stage_local, manifest, image, "sealed"
        )
