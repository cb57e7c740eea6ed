"""Periodic housekeeping of a replica: polls health, leadership and free disk space, and refreshes the gauges."""

from __future__ import annotations

import asyncio
import time
from math import inf
from typing import Final

from replica.consensus.interface import PeerReset, ReplicaId, Status, Yield
from replica.node.availability import Condition
from replica.node.cluster.links import PERSIST_INTERVAL_S, PeerLinks
from replica.node.cluster.peer_reports import find_serving_peer
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.telemetry.health import HealthService
from replica.node.telemetry.health_state import Check
from replica.node.telemetry.waits import Wait
from replica.wire import typed as wire

from .consistency_check import ConsistencyChecker
from .gauges import sample_gauges
from .health_monitor import HealthMonitor

HOUSEKEEPING_S: Final = 0.1
"""The polling interval."""

FULL_POLL_S: Final = 0.5
"""Interval of the polls that check everything. In between, health is checked only if it is in doubt, and disk space
only after writes. That saves 8 % of an idle cluster's CPU time.
"""

GAUGES_S: Final = 1.0
"""Maximum age of the gauges while readiness and leader are unchanged. Sampling costs as much as hundreds of puts,
because it counts LMDB pages.
"""

FLUSH_S: Final = 1.0
"""Interval at which rate-limited log lines are checked."""

PROGRESS_S: Final = 0.25
"""Interval of keep-alives to clients that wait for sliced work, so that they do not fail over."""

SUCCESSOR_SEARCH_S: Final = 0.5
"""The pause of a drained replica between two searches for a member that serves. Each costs the members a sync."""

ISOLATED_S: Final = 5.0
"""A replica that is not ready for this long ends its watches, so that their clients fail over."""


class Housekeeper:
    """Polls for the conditions that raise no event."""

    def __init__(
        self, engine: Engine, disk: ReplicaStorage, links: PeerLinks, checker: ConsistencyChecker, health: HealthService
    ) -> None:
        self._engine = engine
        self._disk = disk
        self._links = links
        self._checker = checker
        self._health = health
        self.monitor = HealthMonitor(engine, disk, links)
        self.ready = False
        """Whether the replica was ready at the last poll."""
        self.first_ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Completes when the replica first becomes ready."""
        self._started_at = time.monotonic()
        self._leader: ReplicaId | None = None
        self._seeks_successor = False
        self._written = (0, 0)
        """The number of commits and the applied position at the last check of the disk space."""
        self._full_poll_at = -inf
        self._metrics_logged_at = self._started_at
        self._persisted_at = self._progress_at = self._flushed_at = self._started_at
        self._unready_since = self._started_at
        self._gauges_taken_at = -inf

    @property
    def uptime_s(self) -> float:
        """Seconds since the replica was created."""
        return time.monotonic() - self._started_at

    async def run(self) -> None:
        """Poll until cancelled."""
        while True:
            due = time.monotonic() + HOUSEKEEPING_S
            self._engine.waits.tick(Wait.EVENT_LOOP, HOUSEKEEPING_S, HOUSEKEEPING_S)
            await asyncio.sleep(HOUSEKEEPING_S)
            self._engine.lag.timer_fired(time.monotonic() - due)
            await self.poll(full=time.monotonic() - self._full_poll_at >= FULL_POLL_S)

    def _is_health_in_doubt(self) -> bool:
        engine = self._engine
        if not (engine.running and self.ready) or engine.health.problems:
            return True
        return self._disk.writer.pending_s > HOUSEKEEPING_S or bool(self._links.readiness_problem())

    async def poll(self, *, full: bool = True) -> None:
        """Run one round of housekeeping."""
        engine = self._engine
        if full:
            self._full_poll_at = time.monotonic()
        engine.sessions.close_unauthorized()
        engine.access.audit_log.flush()
        self._links.peer_sessions.close_unauthorized()
        if engine.running:
            written = self._disk.writer.statistics.commits, engine.state.progress
            if full or written != self._written or not self.ready:
                self._written = written
                self._check_disk_space()
            self._report_progress()
            if Condition.RECOVERING in engine.availability:
                self._disk.finish_forced_recovery()
        if full or self._is_health_in_doubt():
            await self._update_readiness()
        if time.monotonic() - self._flushed_at >= FLUSH_S:
            self._flushed_at = time.monotonic()
            engine.flush_logs()
        if not engine.started:
            return
        if time.monotonic() - self._persisted_at >= PERSIST_INTERVAL_S:
            self._persisted_at = time.monotonic()
            self._links.persist()
        status = engine.driver.status()
        self._sample_waits(status)
        if (
            Condition.DRAINED in engine.availability
            and (engine.is_leader() or status.accepting or engine.availability.is_last_resort)
            and not self._seeks_successor
        ):
            self._seeks_successor = True
            engine.spawn(self._yield_to_serving_peer())
        if status.leader != self._leader:
            self._leader = status.leader
            engine.leader_changes.publish(*engine.leader())
            self._gauges_taken_at = -inf
            engine.metrics.leader_changes += 1
            engine.metrics.leaders_seen += status.leader is not None
            if status.leader is not None:
                engine.elections.on_leader(is_self=engine.is_leader())
            engine.log.info("leader", leader=status.leader, ballot=status.ballot, role=status.role)
        now = time.monotonic()
        every = engine.config.log.metrics_every_s
        logs = every > 0 and now - self._metrics_logged_at >= every
        if logs or now - self._gauges_taken_at >= GAUGES_S:
            self._gauges_taken_at = now
            self.refresh_gauges()
        if logs:
            self._metrics_logged_at = now
            engine.log.info("metrics", **engine.metrics.values())

    def _sample_waits(self, status: Status) -> None:
        """Charge the last polling interval to what requests are waiting for now."""
        engine, waits = self._engine, self._engine.waits
        if self._disk.writer.in_flight:
            waits.record(Wait.DISK, self._disk.writer.pending_s)
        if engine.loop.sealed or (status.leader is None and engine.driver.capabilities.routing == "leader"):
            waits.record(Wait.ELECTION, HOUSEKEEPING_S)
        elif engine.loop.applier.queue.paused:
            waits.record(Wait.APPLY, HOUSEKEEPING_S)
        elif engine.loop.inbox.commands or engine.sessions.writes.shedder.waiting:
            waits.record(Wait.QUEUE, HOUSEKEEPING_S)
        elif len(engine.slicer):
            waits.record(Wait.LARGE_READS, HOUSEKEEPING_S)

    async def _update_readiness(self) -> None:
        engine = self._engine
        self.monitor.check()
        problem = engine.health.why_not_ready()
        ready = not problem
        if ready != self.ready:
            self.ready = ready
            self._gauges_taken_at = -inf
            engine.log.info("ready" if ready else "not ready", problem=problem or None)
            await self._health.set(ready)
            if ready and not self.first_ready.done():
                self.first_ready.set_result(None)
        # Neither a drain nor an invalid certificate affects established watches.
        if self.monitor.in_contact and not engine.health.why_not_ready(ignoring=[Check.CERTIFICATE, Check.SERVING]):
            self._unready_since = time.monotonic()
            engine.availability.clear(Condition.ISOLATED)
        elif time.monotonic() - self._unready_since > ISOLATED_S:
            engine.availability.set(Condition.ISOLATED, problem)
            engine.watches.end_all(wire.Code.UNAVAILABLE, engine.availability.message(Condition.ISOLATED))

    async def _yield_to_serving_peer(self) -> None:
        """Transfer the leadership of a drained replica or, if no other member serves, let it serve clients.

        It never leaves the choice to the protocol, or two drained replicas would pass the leadership back and forth.
        """
        engine, availability = self._engine, self._engine.availability
        successor = await find_serving_peer(engine, self._links.transport)
        yields = False
        if engine.running and Condition.DRAINED in availability:
            was_last_resort, availability.serving_peer = availability.is_last_resort, successor
            availability.is_last_resort = successor is None and engine.driver.status().accepting
            if availability.is_last_resort and not was_last_resort:
                engine.log.warning("serving clients despite the drain: no other member does")
            elif was_last_resort and not availability.is_last_resort:
                engine.sessions.close_all(wire.Code.UNAVAILABLE, availability.reason)
            if yields := successor is not None and engine.is_leader():
                engine.loop.post(Yield(successor))
        if not yields:
            await asyncio.sleep(SUCCESSOR_SEARCH_S)
        self._seeks_successor = False

    def _report_progress(self) -> None:
        engine, now = self._engine, time.monotonic()
        if now - self._progress_at >= PROGRESS_S:
            self._progress_at = now
            # A request that waits for a slow link to the peers would wait as long at any other replica.
            transferring = engine.link_monitor.is_transferring(engine.clock())
            engine.sessions.report_progress(now, applying=engine.loop.applier.queue.paused or transferring)

    def _check_disk_space(self) -> None:
        """Pause the replica before a commit can fail for lack of space, and resume it when there is space again."""
        engine, availability = self._engine, self._engine.availability
        paused = Condition.LOW_DISK in availability
        if problem := self._disk.storage.space.exhausted():
            if not paused:
                engine.log.error("low disk space: pausing", problem=problem)
                engine.loop.suspend()
                engine.sessions.close_all(wire.Code.UNAVAILABLE, problem)
            availability.set(Condition.LOW_DISK, problem)
            engine.watches.end_all(wire.Code.UNAVAILABLE, problem)
        elif paused:
            engine.log.info("disk space available: resuming", paused_for=availability.message(Condition.LOW_DISK))
            for peer in engine.driver.configuration.replicas:
                if peer != engine.config.replica:
                    engine.loop.post(PeerReset(peer))
            engine.loop.unsuspend()
            availability.clear(Condition.LOW_DISK)

    def refresh_gauges(self) -> None:
        """Sample the gauges now."""
        self.monitor.check()
        if self._engine.started:
            sample_gauges(self._engine, self._disk, self._links, self._checker, self.monitor)
