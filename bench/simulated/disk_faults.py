"""Hung and slow disks in a simulated benchmark, and the reactions to them: step-down and client failover."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from bench.results import FaultEvent
from bench.simulated.clients import SimulatedClient
from bench.simulated.replica import SimulatedReplica
from bench.suites.faults import Fault
from replica.client.options import Options
from replica.client.transport.failover import SILENCE_FIRST_S
from replica.consensus.frontiers import reach
from replica.consensus.interface import Event, ReplicaId
from replica.driver.leader_placement import LeaderPlacement
from replica.driver.step_down import DiskSample, Participation, PeerReport, StepDownPolicy
from replica.simulation.environment.world import World

__all__ = ["DiskFaultInjector", "DiskWatchdog"]

CLIENT_STALL_S: Final = Options().stall_s


class DiskFaultInjector:
    """The counterpart of `bench.runs.faults.Timeline` in virtual time, for disk faults and ``heal``."""

    def __init__(
        self, world: World, replicas: Mapping[int, SimulatedReplica], leader: Callable[[], int], start: float
    ) -> None:
        self.events: list[FaultEvent] = []
        self._world = world
        self._replicas = replicas
        self._leader = leader
        self._start = start
        self._active: list[tuple[Fault, FaultEvent]] = []

    def schedule(self, faults: Sequence[Fault], end: float) -> None:
        """Schedule the faults of a run, and heal the remaining ones at its ``end``."""
        for fault in faults:
            if self._start + fault.at_s < end:
                self._world.at(self._start + fault.at_s, self._inject, fault)
        self._world.at(end, self._heal)

    def _inject(self, fault: Fault) -> None:
        event = FaultEvent(at_s=fault.at_s, kind=fault.kind, detail=fault.text())
        self.events.append(event)
        if fault.kind == "heal":
            self._heal()
            return
        event.replica = self._resolve(fault.replica)
        if not event.replica:
            event.error = f"there is no {fault.replica}"
            return
        if isinstance(fault.replica, str):
            event.detail = f"{replace(fault, replica=event.replica).text()} ({fault.replica})"
        self._active.append((fault, event))
        self._set_delays()
        if fault.for_s:
            self._world.after(fault.for_s, self._heal, event)

    def _resolve(self, named: int | str) -> int:
        if isinstance(named, int):
            return named
        leader = self._leader()
        if named == "leader" or not leader:
            return leader
        return next((replica for replica in self._replicas if replica != leader), 0)

    def _heal(self, only: FaultEvent | None = None) -> None:
        for _, event in self._active:
            if only is None or event is only:
                event.until_s = self._world.now - self._start
        self._active = [(fault, event) for fault, event in self._active if event.until_s is None]
        self._set_delays()

    def _set_delays(self) -> None:
        for replica, server in self._replicas.items():
            server.disk.delay_s = sum(fault.sync_delay_s for fault, event in self._active if event.replica == replica)


class DiskWatchdog:
    """Runs the step-down and placement policies of a replica, and moves its clients when it no longer serves them."""

    def __init__(
        self,
        server: SimulatedReplica,
        watchdogs: Mapping[int, DiskWatchdog],
        clients: Mapping[int, SimulatedClient],
        round_trip_s: Callable[[int, int], float],
    ) -> None:
        self._server = server
        self._watchdogs = watchdogs
        self._clients = clients
        self._round_trip_s = round_trip_s
        self._policy = StepDownPolicy(server.coordinator, server.replica, self)
        self._placement = LeaderPlacement(server.coordinator, server.replica, self, self._policy)
        server.world.after(0.0, self._poll)

    def _poll(self) -> None:
        server, policy = self._server, self._policy
        if server.disk.blocked_s < policy.poll_interval_s:
            server.coordinator.disk.sync_s = server.disk.stall_s
            policy.poll(DiskSample(server.disk.stall_s, server.disk.syncing, low_space=False))
            self._placement.poll()
        timeout_s = SILENCE_FIRST_S if server.disk.blocked_s and self._is_replaced() else CLIENT_STALL_S
        server.available = policy.participation is not Participation.WITHDRAWN and server.disk.blocked_s < timeout_s
        if not server.available:
            for client in self._clients.values():
                client.fail_over(server.replica, exactly_once=server.coordinator.capabilities.exactly_once)
        server.world.after(policy.poll_interval_s, self._poll)

    def _is_replaced(self) -> bool:
        """Return True if this replica still takes itself for the leader, and another names a successor."""
        own = self._server.replica
        leaders = {replica: each._server.coordinator.status().leader for replica, each in self._watchdogs.items()}
        return leaders[own] == own and any(leader not in {None, own} for leader in leaders.values())

    def test_disk(self) -> None:
        """Start an empty commit."""
        self._server.disk.commit(lambda: None)

    def probe(self, peer: ReplicaId, /) -> None:
        """Deliver the peer's report after a round trip."""
        watchdog = self._watchdogs[peer]
        report = watchdog._policy.report(
            watchdog._server.disk.delay_s, has_space=True, unreachable=(), applied=reach(watchdog._server.state.applied)
        )
        self._server.world.after(self._round_trip_s(self._server.replica, peer), self._on_report, peer, report)

    def _on_report(self, peer: ReplicaId, report: PeerReport) -> None:
        self._policy.on_report(peer, report)
        self._placement.on_report(peer, report)

    def post(self, event: Event, /) -> None:
        """Queue an event for the protocol."""
        self._server.post(event)

    def set_suspended(self, suspended: bool, /) -> None:
        """Suspend the replica, or let it continue."""
        self._server.set_suspended(suspended)

    def on_participation(self, participation: Participation, /) -> None:
        """Do nothing: the poll moves the clients."""
