"""What a replica looks at now and then because nobody tells it: readiness, the leader, room on the disk, gauges."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from math import inf
from typing import Final

from replica.consensus.interface import PeerReset, ReplicaId, Yield
from replica.node.cluster.host import Linked
from replica.node.peers.disk_registry import NOTED_S
from replica.node.telemetry.health import HealthService
from replica.wire import typed as wire

from .consistency_check import ConsistencyChecker
from .gauges import measure

__all__ = ["Housekeeper"]

HOUSEKEEPING_S: Final = 0.1
"""How often it is looked."""

GAUGES_S: Final = 1.0
"""How old gauges may be when they are scraped, if readiness and leader are what they were. Taking them costs as much as
hundreds of puts, for what the environments hold is counted.
"""

PROGRESS_S: Final = 0.25
"""How often clients that wait for sliced work get a sign of life, so that they do not send their requests elsewhere."""

ISOLATED_S: Final = 5.0
"""A replica that could serve nobody for so long sends those who watch here to others, who may know more."""


class Housekeeper:
    """The looking around of one replica. On its event loop's thread."""

    def __init__(self, replica: Linked, comparison: ConsistencyChecker) -> None:
        self._replica = replica
        self._comparison = comparison
        self.health: HealthService
        """Told whether the replica is ready."""
        self._started_at = time.monotonic()
        self._leader: ReplicaId | None = None
        self._metrics_logged_at = self._started_at
        self._noted_at = self._progress_at = self._started_at
        self._unready_since = self._started_at
        self.gauges: Mapping[str, tuple[str, float]] = {}
        """As they were last taken, on the loop's thread; a scrape comes from another."""
        self._gauges_taken_at = -inf

    @property
    def uptime_s(self) -> float:
        """Since the replica was made, in seconds."""
        return time.monotonic() - self._started_at

    async def keep(self) -> None:
        """Look for as long as the replica takes part."""
        while True:
            due = time.monotonic() + HOUSEKEEPING_S
            await asyncio.sleep(HOUSEKEEPING_S)
            self._replica.lag.timer_fired(time.monotonic() - due)
            await self.look_around()

    async def look_around(self) -> None:
        """See what nobody tells this replica, and tell those who should know."""
        replica = self._replica
        replica.sessions.review()
        replica.peer_sessions.review()
        if replica.begun and not replica.loop.halted:
            self._look_for_room()
            self._report_progress()
            if replica.beginning:
                replica.begin_history()
        await self._tell_readiness()
        if not replica.begun:
            return
        if time.monotonic() - self._noted_at >= NOTED_S:
            self.note()
        status = replica.coordinator.status()
        if replica.drained and status.leader == replica.config.replica:
            replica.loop.post(Yield())
        if status.leader != self._leader:
            self._leader = status.leader
            self._gauges_taken_at = -inf
            replica.metrics.leader_changes += 1
            replica.metrics.leaders_seen += status.leader is not None
            replica.log.info("leader", leader=status.leader, ballot=status.ballot, role=status.role)
        now = time.monotonic()
        every = replica.config.log.metrics_every_s
        logs = every > 0 and now - self._metrics_logged_at >= every
        if logs or now - self._gauges_taken_at >= GAUGES_S:
            self._gauges_taken_at = now
            self.gauges = measure(replica, self._comparison, status)
        if logs:
            self._metrics_logged_at = now
            replica.log.info("metrics", **replica.metrics.values())

    async def _tell_readiness(self) -> None:
        replica = self._replica
        ready = not replica.problem()
        if ready != replica.ready:
            replica.ready = ready
            self._gauges_taken_at = -inf
            replica.log.info("ready" if ready else "not ready", problem=replica.problem() or None)
            await self.health.set(ready)
            if ready and not replica.was_ready.done():
                replica.was_ready.set_result(None)
        if ready:
            self._unready_since = time.monotonic()
            replica.isolated = ""
        elif time.monotonic() - self._unready_since > ISOLATED_S:
            replica.isolated = replica.problem()
            replica.watches.end_all(wire.Code.UNAVAILABLE, replica.isolated)

    def _report_progress(self) -> None:
        replica, now = self._replica, time.monotonic()
        if now - self._progress_at >= PROGRESS_S:
            self._progress_at = now
            replica.sessions.report_progress(now, applying=replica.loop.outcomes.paused)

    def _look_for_room(self) -> None:
        """Rest without room, before a commit fails for want of it; go on when there is some again."""
        replica = self._replica
        problem = replica.storage.space.exhausted() or ""
        if bool(problem) != bool(replica.resting):
            if problem:
                replica.log.error("no room: resting", problem=problem)
                replica.loop.rest()
                replica.sessions.close_all(wire.Code.UNAVAILABLE, problem)
            else:
                replica.log.info("room again: going on", rested_for=replica.resting)
                for peer in replica.coordinator.configuration.replicas:
                    if peer != replica.config.replica:
                        replica.loop.post(PeerReset(peer))
                replica.loop.rouse()
        replica.resting = problem

    def note(self) -> None:
        """Write down how far the peers have come, where there is room for that."""
        self._noted_at = time.monotonic()
        if not (self._replica.resting or self._replica.loop.halted):
            self._replica.recognition.note()
            self._replica.store_feature_levels()

    def refresh_gauges(self) -> None:
        """Let the gauges say what is now."""
        if self._replica.begun:
            self.gauges = measure(self._replica, self._comparison, self._replica.coordinator.status())
