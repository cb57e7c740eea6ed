"""The disk watchdog of a simulated process: runs the step-down and leader placement policies in virtual time."""

from __future__ import annotations

from functools import partial

from replica.consensus.frontiers import reach
from replica.consensus.interface import Event, ReplicaId
from replica.driver.leader_placement import LeaderPlacement
from replica.driver.protocol_driver import ProtocolDriver
from replica.driver.step_down import DiskSample, Participation
from replica.simulation.environment import frames
from replica.simulation.planted import planted_step_down
from replica.simulation.server.component import Component
from replica.simulation.server.event_loop import EventLoop
from replica.simulation.server.host import Host
from replica.simulation.server.log_writer import LogWriter
from replica.simulation.server.main_loop import MainLoop
from replica.simulation.server.process_interface import ProcessInterface


class DiskWatchdog(Component):
    """Implements `replica.driver.step_down.StepDownHost`, as `replica.node.cluster.disk_watchdog` does."""

    def __init__(
        self,
        process: ProcessInterface,
        host: Host,
        driver: ProtocolDriver,
        *,
        loop: MainLoop,
        events: EventLoop,
        writer: LogWriter,
    ) -> None:
        super().__init__(process, host)
        self._driver = driver
        self._loop = loop
        self._events = events
        self._writer = writer
        self._policy = planted_step_down(host.controls)(driver, self.replica, self)
        self._placement = LeaderPlacement(driver, self.replica, self, self._policy)
        events.call_later(self._policy.poll_interval_s, self._poll)

    def _poll(self) -> None:
        self._events.call_later(self._policy.poll_interval_s, self._poll)
        self._policy.poll(DiskSample(self._writer.stall_s, self.disk.busy, self.host.low_space))
        self._placement.poll()

    def refuses(self, frame: frames.ClientFrame) -> bool:
        """Return True if the state of the disk makes the replica turn a client's request away."""
        participation = self._policy.participation
        if self.host.low_space and participation is not Participation.ABSTAINING and isinstance(frame, frames.Batch):
            return True
        return participation is Participation.WITHDRAWN

    def receive(self, sender: ReplicaId, frame: frames.DiskProbe) -> None:
        """Handle a probe, or the reply to one."""
        if frame.report is not None:
            self._policy.on_report(sender, frame.report)
            if self._placement.on_report(sender, frame.report):
                self.world.count("transfers to the preferred region")
        else:
            self._events.fire(partial(self._on_probe, sender, frame))

    def _on_probe(self, sender: ReplicaId, probe: frames.DiskProbe) -> None:
        if self._policy.is_slow(self._writer.stall_s):
            self._send_report(sender, probe)
        else:
            self.process.commit([], partial(self._send_report, sender, probe))

    def _send_report(self, peer: ReplicaId, probe: frames.DiskProbe) -> None:
        blocked, members = self.host.network.blocked, self._driver.configuration.replicas
        unreachable = (other for other in members if blocked(self.replica, other) or blocked(other, self.replica))
        report = self._policy.report(
            self._writer.stall_s,
            has_space=not self.host.low_space,
            unreachable=unreachable,
            applied=reach(self.host.state.applied),
            incarnation=self.disk.incarnation,
            relayed=self._policy.relay(probe.silent_peers),
        )
        self.process.send(peer, frames.DiskProbe(report))

    # ---------------------------------------------------------------------------------------------- the policy's host

    def test_disk(self) -> None:
        """Start an empty commit."""
        self.process.commit([], None)

    def probe(self, peer: ReplicaId) -> None:
        """Request a peer's report."""
        self.process.send(peer, frames.DiskProbe(silent_peers=self._policy.silent_peers))

    def post(self, event: Event) -> None:
        """Queue an event for the protocol."""
        self.process.post(event)

    def set_suspended(self, suspended: bool) -> None:
        """Suspend the scheduler, or let it continue."""
        scheduler = self._loop.scheduler
        self._loop.execute(scheduler.suspend() if suspended else scheduler.unsuspend())

    def on_participation(self, participation: Participation) -> None:
        """Count and trace the change."""
        self.world.count(f"step-down: {participation.name.lower()}")
        self.trace.log(self.world.now, self.host.name, f"step-down: {participation.name.lower()}", "disk")
