"""The liveness check on slow links: one value takes several election timeouts to reach a peer.

The links between replicas become streams of limited bandwidth, which deliver in order and lose nothing. They stay so
until a large put and the small operations behind it have succeeded, and every replica has applied them. In some runs
the connections are reset during the transfer, or the replica that received the put restarts.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from math import inf
from typing import Final

import msgspec

from replica.kv import operations as kv
from replica.simulation.cluster import Cluster
from replica.simulation.server.host import Host
from replica.simulation.violation import Violation
from replica.simulation.workload.history import OK

SLOW_LINKS_CHECK: Final = "liveness on slow links"

VALUE_BYTES: Final = 200_000
LARGE_KEY: Final = b"large"
"""The workload does not use this key, so the value crosses the links only for its put."""

TRANSFERS_MAX: Final = 12
"""For each member, the transfers of the value that the check may take. A chain needs one for each member, and a
recovery moves the value several times. Without backpressure, no bound is enough.
"""

STALL_UNITS: Final = 4.0
"""Election timeouts of silence after which a client tries another replica, as the real one does by default."""

INTERRUPTIONS: Final = ("", "", "reset", "restart")


class SlowLinkFault(msgspec.Struct, frozen=True, kw_only=True):
    """The links of one check. Times are in election timeouts."""

    transfer_units: float
    round_trip_units: float
    interruption: str = ""
    interrupt_after_transfers: float = 0.5


class SlowLinks:
    """One check of a healed and idle cluster."""

    def __init__(
        self, cluster: Cluster, is_quiescent: Callable[[], bool], describe_stall: Callable[[float], str]
    ) -> None:
        self._cluster = cluster
        self._world = cluster.world
        self._is_quiescent = is_quiescent
        self._describe_stall = describe_stall
        self._draw = cluster.world.generator("slow links")
        self._deadline = inf

    def draw_fault(self) -> SlowLinkFault:
        """Choose the links, and what else happens."""
        draw = self._draw
        return SlowLinkFault(
            transfer_units=draw.uniform(2.0, 5.0),
            round_trip_units=draw.choice((0.01, 0.2, 0.5)),
            interruption=draw.choice(INTERRUPTIONS),
            interrupt_after_transfers=draw.uniform(0.2, 1.2),
        )

    def check(self, fault: SlowLinkFault) -> None:
        """Slow the links down, require progress, and restore them. Raises `Violation`."""
        cluster, world, unit_s = self._cluster, self._world, self._cluster.plan.unit_s
        world.trace.log(world.now, "--", f"slow links: {fault}", "fault")
        world.count("lasting fault: slow links")
        transfer_s = fault.transfer_units * unit_s
        self._deadline = world.now + TRANSFERS_MAX * len(cluster.members()) * transfer_s
        self.throttle(transfer_s, fault.round_trip_units * unit_s)
        profiles = [client.profile for client in cluster.clients]
        # A client that cannot retry waits for its deadline.
        stall_s = STALL_UNITS * unit_s if cluster.current_spec.capabilities.exactly_once else 4 * transfer_s
        for client in cluster.clients:
            client.profile = msgspec.structs.replace(client.profile, attempt_s=stall_s, give_up_s=inf)
            client.burst(0, timeout_factor=1.0)
        world.run(world.now + 2 * fault.round_trip_units * unit_s)
        self._write(fault)
        world.trace.log(world.now, "--", "slow links restored", "fault")
        cluster.network.heal()
        self._reconnect()
        for client, profile in zip(cluster.clients, profiles, strict=True):
            client.profile = profile

    def throttle(self, transfer_s: float, round_trip_s: float) -> None:
        """Connect the replicas by links on which `VALUE_BYTES` take ``transfer_s``."""
        self._cluster.network.throttle(VALUE_BYTES / transfer_s, round_trip_s / 2)
        self._reconnect()

    def _write(self, fault: SlowLinkFault) -> None:
        """Put the large value until that succeeds, with small operations behind it."""
        cluster, writer = self._cluster, self._cluster.clients[0]
        host = cluster.find_leader() if cluster.current_spec.capabilities.routing == "leader" else None
        host = host or self._draw.choice(cluster.members())
        interruption, others = fault.interruption, cluster.clients[1:]
        while True:
            self._run_until(lambda: writer.can_probe, fault)
            writer.on_keep_alive()
            writer.submit_via(host.replica, kv.Put(LARGE_KEY, (b"%d" % writer.issued).ljust(VALUE_BYTES, b".")))
            put = cluster.history[-1]
            for client in others:
                client.on_keep_alive()
                client.burst(1, timeout_factor=1.0)
            if interruption:
                self._interrupt(host, fault)
                interruption = ""
            self._run_until(self._is_quiescent, fault)
            if put.outcome == OK:
                return
            # With more clients than sessions, operations that overtake the put would evict its session every time.
            if len(cluster.clients) > cluster.plan.sessions_max:
                others = []

    def _interrupt(self, host: Host, fault: SlowLinkFault) -> None:
        cluster, world = self._cluster, self._world
        due = world.now + fault.interrupt_after_transfers * fault.transfer_units * cluster.plan.unit_s
        self._run_until(lambda: world.now >= due, fault)
        world.count(f"slow links: {fault.interruption}")
        if fault.interruption == "reset":
            self._reconnect()
        elif cluster.current_spec.capabilities.crash_recovery and not host.doomed:
            host.crash(power=False, why="on slow links")
            self._reconnect(host)
            host.start()

    def _reconnect(self, only: Host | None = None) -> None:
        for one, other in combinations(self._cluster.members(), 2):
            if only in {None, one, other}:
                self._cluster.network.reset(one.replica, other.replica)
                one.on_peer_reset(other.replica)
                other.on_peer_reset(one.replica)

    def _run_until(self, condition: Callable[[], bool], fault: SlowLinkFault) -> None:
        cluster, world = self._cluster, self._world
        while not condition():
            if world.now > self._deadline:
                units = TRANSFERS_MAX * len(cluster.members()) * fault.transfer_units
                raise Violation(SLOW_LINKS_CHECK, f"{fault}: {self._describe_stall(units)}")
            world.run(world.now + cluster.plan.unit_s / 4)
            for client in cluster.clients:
                if _is_transferring(cluster.hosts.get(client.target)):
                    client.on_keep_alive()


def _is_transferring(host: Host | None) -> bool:
    process = None if host is None else host.process
    return process is not None and process.driver is not None and process.driver.links.is_transferring(process.now())
