"""The liveness check under lasting faults: only a quorum is healthy, and the other members stay sick.

A fault that ends can be waited out, so a check after healing cannot tell tolerance from luck. Here the faults last
until the healthy replicas have shown progress: the clients' work is complete, and every healthy replica has applied it
and accepts commands. Only then are they lifted, so that the sick replicas' return is checked too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf
from typing import Final

from replica.consensus.interface import ReplicaId, Status
from replica.consensus.membership import quorums_of
from replica.simulation.cluster import Cluster
from replica.simulation.server.host import Host
from replica.simulation.violation import Violation
from replica.simulation.workload.client import TIMEOUT_FACTOR_PARTITIONED
from replica.simulation.workload.history import OK

LASTING_FAULTS_CHECK: Final = "liveness under lasting faults"

KINDS: Final = {"hung disk": 3, "slow disk": 2, "full disk": 2, "deaf": 1, "mute": 1, "pause": 1}
"""The faults, with their relative frequencies. A deaf replica receives nothing from its peers; a mute one sends
nothing to them.
"""

PROGRESS_UNITS: Final = 25.0
"""Election timeouts within which the healthy replicas must show progress."""

FAILOVER_UNITS: Final = 8.0
"""Election timeouts for which a healthy replica may follow a leader whose sync has stalled."""

SLOW_SYNC_UNITS: Final = 2.5

LEADER_SHARE: Final = 0.7
"""Share of the runs in which the leader is the first to fall sick."""

ROUNDS: Final = 2
"""Bursts of client operations. The first meets the onset of the faults, and the second the state that follows."""

OPERATIONS: Final = 2
"""Operations of each client in each round."""


class LastingFaults:
    """One check of a healed and idle cluster."""

    def __init__(self, cluster: Cluster, describe_stall: Callable[[float], str]) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._describe_stall = describe_stall
        self._draw = cluster.world.generator("lasting faults")
        self._stalled_at: dict[ReplicaId, float] = {}

    def draw_faults(self) -> dict[ReplicaId, str]:
        """Choose faults for as many members as the protocol claims to do without."""
        cluster, draw = self._cluster, self._draw
        candidates = cluster.members()
        draw.shuffle(candidates)
        if draw.random() < LEADER_SHARE:
            leader = cluster.find_leader()
            candidates.sort(key=lambda host: host is not leader)
        # A replica with undetected damage may stop at any time.
        healthy = {host.replica for host in candidates if host.disk.admitted and not host.doomed}
        quorums = quorums_of(cluster.current_spec, cluster.configuration)
        faults = {}
        for host in candidates:
            remaining = healthy - {host.replica}
            if quorums.pre_vote(remaining) and cluster.oracle.checker.suffices(cluster.configuration, remaining):
                healthy = remaining
                (faults[host.replica],) = draw.choices(list(KINDS), list(KINDS.values()))
        return faults

    def check(self, faults: Mapping[ReplicaId, str]) -> None:
        """Inject ``faults``, require progress, and lift them. Raises `Violation`."""
        if not faults:
            return
        cluster, world, unit_s = self._cluster, self._world, self._cluster.plan.unit_s
        description = ", ".join(f"r{replica}: {kind}" for replica, kind in sorted(faults.items()))
        world.trace.log(world.now, "--", f"lasting faults: {description}", "fault")
        for replica, kind in faults.items():
            world.count(f"lasting fault: {kind}")
            self._inject(cluster.hosts[replica], kind)
        self._stalled_at.clear()
        deadline = world.now + PROGRESS_UNITS * unit_s
        for _ in range(ROUNDS):
            began = len(cluster.history)
            for client in cluster.clients:
                client.burst(OPERATIONS, timeout_factor=TIMEOUT_FACTOR_PARTITIONED)
            while problem := self._find_problem(faults, began):
                self._check_failover(faults)
                if world.now > deadline:
                    raise Violation(
                        LASTING_FAULTS_CHECK, f"{description}; {problem}: {self._describe_stall(PROGRESS_UNITS)}"
                    )
                world.run(world.now + unit_s / 4)
        world.trace.log(world.now, "--", "lasting faults lifted", "fault")
        cluster.network.heal()
        for replica in faults:
            cluster.hosts[replica].heal()

    def _inject(self, host: Host, kind: str) -> None:
        peers = [replica for replica in self._cluster.hosts if replica != host.replica]
        match kind:
            case "hung disk":
                host.sync_delay_s = inf
            case "slow disk":
                host.sync_delay_s = SLOW_SYNC_UNITS * self._cluster.plan.unit_s
            case "full disk":
                host.low_space = True
            case "deaf":
                self._cluster.network.block([(peer, host.replica) for peer in peers], hold=False)
            case "mute":
                self._cluster.network.block([(host.replica, peer) for peer in peers], hold=False)
            case "pause":
                host.pause(inf)
            case _:
                raise ValueError(f"unknown lasting fault {kind!r} (there are: {', '.join(KINDS)})")

    def _check_failover(self, faults: Mapping[ReplicaId, str]) -> None:
        """Raise `Violation` if a stalled leader is still followed. Later, backpressure may silence it by accident."""
        cluster, now = self._cluster, self._world.now
        if cluster.current_spec.capabilities.routing != "leader":
            return
        for host in cluster.members():
            if host.sync_delay_s and host.disk.busy:
                self._stalled_at.setdefault(host.replica, now)
            status = None if host.replica in faults or host.doomed else _status_of(host)
            if status and now > self._stalled_at.get(status.leader or 0, inf) + FAILOVER_UNITS * cluster.plan.unit_s:
                stalled = f"whose disk stalled {FAILOVER_UNITS:g} election timeouts ago"
                raise Violation(LASTING_FAULTS_CHECK, f"{host.name} still follows r{status.leader}, {stalled}")

    def _find_problem(self, faults: Mapping[ReplicaId, str], began: int) -> str:
        """Return what is missing for progress since operation ``began`` of the history; empty if nothing is."""
        cluster = self._cluster
        if not all(client.idle for client in cluster.clients):
            return "clients are waiting"
        # A client also becomes idle by giving up, and reads need no disk.
        if not any(call.outcome == OK and call.consistency == "log" for call in cluster.history[began:]):
            self._draw.choice(cluster.clients).burst(OPERATIONS, timeout_factor=TIMEOUT_FACTOR_PARTITIONED)
            return "no command has succeeded"
        healthy = {host.replica: host for host in cluster.members() if host.replica not in faults and not host.doomed}
        for host in healthy.values():
            if not self._accepts_commands(host, healthy):
                return f"{host.name} does not accept commands"
            if not cluster.oracle.is_caught_up(host.state):
                return f"{host.name} has not caught up"
        return ""

    def _accepts_commands(self, host: Host, healthy: Mapping[ReplicaId, Host]) -> bool:
        """Return True if a replica would propose a command, or redirect it to a healthy leader that would."""
        status = _status_of(host)
        if status is not None and self._cluster.current_spec.capabilities.routing == "leader":
            leader = healthy.get(status.leader or 0)
            status = None if leader is None else _status_of(leader)
        return status is not None and status.accepting


def _status_of(host: Host) -> Status | None:
    driver = None if host.process is None else host.process.driver
    return None if driver is None else driver.status()
