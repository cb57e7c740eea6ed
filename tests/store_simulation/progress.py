"""The availability check: while the cluster ought to serve, each probe succeeds within `BOUND_S`.

The cluster ought to serve in two cases:

1. Healthy members that are connected both ways form the protocol's quorums, even if all are drained.
2. That was so when an operator's command began, the command succeeded, and no fault has begun since.

A short fault would end before the bound, and hide an outage. So while a probe is overdue although the cluster ought to
serve, no fault begins or ends: the cluster has to recover under the faults that it has.
"""

import asyncio
from contextlib import contextmanager
from itertools import combinations, permutations
from math import inf

from replica.consensus.membership import quorums_of

from .world.network import NETWORK
from .world.scheduler import SCHEDULER

BOUND_S = 15.0
"""A client may spend its ``stall_s`` of 3 s on a silent member several times. Keepalives, at 20 s, must not help."""

SLOW_LINK_BOUND_S = 30.0
"""A quorum may need a snapshot, which then takes many seconds by itself."""

OVERDUE_S = 1.5
POLL_S = 0.1


class ProgressChecker:
    def __init__(self, cluster, probes):
        self._cluster, self._probes = cluster, probes
        self._excused_at = self._fault_at = SCHEDULER.now
        self._command = ""
        self._holding = False
        self._frozen_until = 0.0
        self.longest_outage_s = 0.0

    async def run(self):
        while True:
            await asyncio.sleep(POLL_S)
            probe = min(self._probes, key=lambda each: each.succeeded_at)
            if SCHEDULER.now - probe.succeeded_at < OVERDUE_S:
                self._holding = False
                continue
            quorum = self.find_healthy_quorum()
            self._holding = bool(quorum or self._command)
            if not self._holding:
                self._excused_at = SCHEDULER.now
            outage_s = SCHEDULER.now - max(probe.succeeded_at, self._excused_at)
            self.longest_outage_s = max(self.longest_outage_s, outage_s)
            if outage_s > BOUND_S and (outage_s > SLOW_LINK_BOUND_S or not _has_slow_link()):
                reason = f"{quorum} are healthy" if quorum else f"{self._command} succeeded"
                details = f"{probe} has failed for {outage_s:.0f} s although {reason}: {probe.last_error!r}"
                SCHEDULER.fail("availability" if quorum else "safe operations", details)

    async def permit_change(self):
        """Wait until a fault may begin or end."""
        while self._holding or self._is_frozen():
            await asyncio.sleep(POLL_S)

    def record_fault(self):
        self._excused_at = self._fault_at = SCHEDULER.now
        self._command = ""

    @contextmanager
    def command(self, name, *, freeze):
        """Enclose an operator's command, which raises an exception unless it succeeds.

        With ``freeze`` the faults stay as they are until a probe has succeeded after it, so an outage is its doing.
        """
        began, was_healthy = SCHEDULER.now, self.find_healthy_quorum()
        self._frozen_until = inf if freeze and was_healthy else 0.0
        try:
            yield
        finally:
            self._frozen_until = min(self._frozen_until, SCHEDULER.now)
        if was_healthy and self._fault_at < began:
            self._command = name

    def _is_frozen(self):
        """An overdue probe ends this state, because `run` has then decided whether the faults must stay."""
        unconfirmed = all(probe.succeeded_at < self._frozen_until for probe in self._probes)
        return unconfirmed and SCHEDULER.now < self._frozen_until + OVERDUE_S + 2 * POLL_S

    def find_healthy_quorum(self):
        healthy = [node for node in self._cluster.members if _is_healthy(node)]
        for size in range(len(healthy), 0, -1):
            for group in combinations(healthy, size):
                if _is_connected(group) and self._has_quorums(group):
                    return group
        return ()

    def _has_quorums(self, group):
        """A group that has not heard of the newest epoch must also be able to finish its own."""
        known = max((node.configuration for node in group), key=lambda configuration: configuration.epoch)
        for configuration in (known, self._cluster.configuration):
            quorums = quorums_of(group[0].engine.protocols.find(configuration.protocol), configuration)
            voters = {node.id for node in group} & set(configuration.replicas)
            if not (quorums.phase1(voters) and quorums.phase2(voters)):
                return False
        return True


def _has_slow_link():
    return any(route.rates for route in NETWORK.routes.values())


def _is_healthy(node):
    has_normal_disk = not (node.machine.sync_delays or node.machine.free_bytes)
    return node.running and node.engine.driver.voting and not node.process.pauses and has_normal_disk


def _is_connected(group):
    """A slow link counts as connected."""
    routes = (NETWORK.route(source.machine, target.machine) for source, target in permutations(group, 2))
    return not any(route.cuts or route.refusals for route in routes)
