"""Simulated state transfer: a joining replica catches up as a learner before it votes (`replica.peering.learners`)."""

from __future__ import annotations

import msgspec

from replica.consensus.interface import ReplicaId
from replica.driver.catch_up import CatchUpAborted, CatchUpSender, Learner
from replica.peering.learners import Learners
from replica.simulation.environment import frames
from replica.simulation.environment.world import TraceCode
from replica.simulation.server.component import Component
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface
from replica.simulation.server.snapshots import SnapshotManager
from replica.simulation.server.state import StateImage


class _OutgoingTransfer(msgspec.Struct):
    """A state transfer that this process sends."""

    name: str
    started_at: float
    sender: CatchUpSender


class _IncomingTransfer(msgspec.Struct):
    """The state transfer that this process receives."""

    name: str
    learner: Learner
    last_contact: float
    promoting: bool = False


class StateTransfer(Component):
    """The outgoing state transfers of one process, and its incoming one."""

    def __init__(self, process: ProcessInterface, host: Host, snapshots: SnapshotManager) -> None:
        super().__init__(process, host)
        self.snapshots = snapshots
        self.learners = Learners()
        self._requested: list[ReplicaId] = []
        self._requested_at = 0.0
        """When an operator last asked this replica to add a member."""
        self.outgoing: dict[ReplicaId, _OutgoingTransfer] = {}
        self._transfers_started = 0
        self.incoming: _IncomingTransfer | None = None

    def expect(self, learner: ReplicaId) -> bool:
        """Allow a state transfer to ``learner``. Return True once it is close enough to become a member."""
        if learner not in self._requested:
            self._requested.append(learner)
            self.learners.expect(learner)
        self._requested_at = self.world.now
        return self.learners.is_caught_up(learner)

    def has_timed_out(self, since: float) -> bool:
        """Return True if the fetch timeout has passed since ``since``."""
        return self.world.now - since > self.profile.fetch_timeout_s

    def on_learner_poll(self, learner: ReplicaId, handshake: frames.Handshake) -> None:
        """Start a transfer to a joining replica, or resend what it has not acknowledged."""
        driver = self.process.driver
        assert driver is not None
        transfer = self.outgoing.get(learner)
        led = driver.capabilities.routing == "leader"
        if driver.status().leader != self.replica if led else self.has_timed_out(self._requested_at):
            # The operator's request has been rejected here, and goes to the next leader or another replica.
            while self._requested:
                self.learners.abandon(self._requested.pop())
        if transfer is not None and transfer.name == handshake.transfer and not transfer.sender.problem:
            self.on_ack(learner, handshake.transfer, handshake.applied)
            transfer.sender.rewind()
            self._send_updates(learner, transfer, always=True)
            return
        if transfer is not None and transfer.sender.acknowledged < 0 and not self.has_timed_out(transfer.started_at):
            return  # the snapshot is in flight
        self.process.at_position_boundary(lambda: self._start(learner, transfer))

    def _start(self, learner: ReplicaId, replaced: _OutgoingTransfer | None) -> None:
        driver = self.process.driver
        assert driver is not None
        if self.outgoing.get(learner) is not replaced:
            return  # an earlier poll has started one
        if not self.learners.may_begin(driver, learner):
            return
        applied = self.host.state.applied
        assert isinstance(applied, int)
        self._transfers_started += 1
        name = f"{self.replica}-{self.incarnation}-{self._transfers_started}"
        self.outgoing[learner] = _OutgoingTransfer(name, self.world.now, self.learners.begin(learner, applied))
        self.world.count("state transfers started")
        start = frames.TransferStart(name, driver.manifest_at(applied), self.snapshots.image(applied))
        self.process.send(learner, start, transfer_s=self.profile.snapshot_s)

    def _send_updates(self, learner: ReplicaId, transfer: _OutgoingTransfer, *, always: bool = False) -> None:
        while transfer.sender.has_unsent or always:
            always = False
            self.process.send(learner, frames.TransferUpdate(transfer.name, transfer.sender.take()))

    def send_updates(self) -> None:
        """Send the learners what is queued for them."""
        for learner, transfer in self.outgoing.items():
            if not transfer.sender.problem and transfer.sender.acknowledged >= 0:
                self._send_updates(learner, transfer)

    def on_ack(self, learner: ReplicaId, name: str, applied: int) -> None:
        """Record a learner's progress."""
        transfer = self.outgoing.get(learner)
        if transfer is not None and transfer.name == name and not transfer.sender.problem:
            self.learners.acknowledge(transfer.sender, applied)
            assert not transfer.sender.problem, transfer.sender.problem

    def poll(self) -> None:
        """While joining, periodically ask the peers for a transfer or for the new epoch."""
        if self.process.driver is not None:
            return
        incoming = self.incoming
        if incoming is not None and not incoming.promoting and self.has_timed_out(incoming.last_contact):
            self.incoming = incoming = None
        name, applied = ("", 0) if incoming is None else (incoming.name, incoming.learner.applied)
        if not self.snapshots.fetching:
            for peer in self.host.initial_configuration.replicas:
                if peer != self.replica:
                    handshake = frames.Handshake(
                        0, self.incarnation, self.disk.identity, self.disk.past, True, name, applied
                    )
                    self.process.send(peer, handshake)
        self.world.after(self.profile.handshake_s, self.process.enter, self.poll)

    def on_start(self, sender: ReplicaId, start: frames.TransferStart) -> None:
        """Schedule the installation of the snapshot that starts a transfer."""
        if (
            self.process.driver is None
            and self.incoming is None
            and not self.snapshots.fetching
            and not self.snapshots.switches
        ):
            self.world.after(self.profile.snapshot_s, self.process.enter, self._learn, sender, start)

    def _learn(self, sender: ReplicaId, start: frames.TransferStart) -> None:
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
        host.boundary("before a state transfer starts")
        assert isinstance(start.image, StateImage)
        # Discard the progress of any earlier transfer.
        host.oracle.stopped(self.replica)
        self.process.load_state(start.image)
        applied = host.state.applied
        assert isinstance(applied, int)
        self.incoming = _IncomingTransfer(start.transfer, Learner(self.replica, applied), self.world.now)
        self.trace.note(self.world.now, TraceCode.STATE_TRANSFER, self.replica, start.transfer.encode())
        self.process.send(sender, frames.TransferAck(start.transfer, applied))

    def on_update(self, sender: ReplicaId, update: frames.TransferUpdate) -> None:
        """Apply the decisions that the sender forwarded."""
        incoming = self.incoming
        if incoming is None or incoming.name != update.transfer or incoming.promoting:
            return
        incoming.last_contact = self.world.now
        learner = incoming.learner
        try:
            fresh = learner.accept(update.batch)
            for delivery in fresh:
                self.process.deliver(delivery)
            self.world.count("positions learned before voting", len(fresh))
            if update.batch.sealed is None:
                self.process.send(sender, frames.TransferAck(update.transfer, learner.applied))
                return
            manifest = learner.manifest(update.batch.sealed)
        except CatchUpAborted:
            self.world.count("state transfer updates lost")
            return  # the sender repeats it after the next poll
        if manifest is None:
            self.incoming = None  # a different replica was added
            return
        incoming.promoting = True
        self.host.oracle.sealed(self.replica, update.batch.sealed)
        self.world.count("state transfers ended by a seal")
        self.process.freeze_commits = True
        image = self.snapshots.image(update.batch.sealed.frontier)
        self.world.after(
            self.profile.snapshot_s, self.process.enter, self.snapshots.stage_local, manifest, image, "sealed"
        )
