"""Runs a replica's health checks, and publishes the result in its `HealthState`.

The checks run on the event loop and never wait for the disk. An inline sync can block the loop itself, so a watchdog
thread then publishes in its place, for the log and the metrics listener.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator
from typing import Final

import msgspec

from replica.client.status import WRITES_REFUSED
from replica.consensus.frontiers import reach
from replica.consensus.timing import describe_long_timeouts
from replica.kv.history import History
from replica.kv.layout import CorruptState
from replica.kv.operations import NO_SPACE_ALARM_KEY
from replica.node.availability import Condition
from replica.node.cluster.links import PeerLinks
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.telemetry.health_state import Check, Problem
from replica.node.telemetry.waits import Wait
from replica.transport.security import replica_name
from replica.wire import typed as wire

from .certificates import CertificateCheck
from .health_checks import ApplyLagCheck, PeerCheck, SyncStallCheck
from .reachability import lacks_quorum

CERTIFICATE_RELOAD_S: Final = 1.0

WATCHDOG_S: Final = 0.5

BLOCKED_TICKS: Final = 20
"""Watchdog ticks without a check after which the event loop counts as blocked. A suspended process misses none."""

LOW_SPACE_RESERVES: Final = 4
"""Free space below this multiple of ``limits.storage_reserve_bytes`` is a warning."""


class HealthMonitor:
    """The health checks of one replica."""

    def __init__(self, engine: Engine, disk: ReplicaStorage, links: PeerLinks) -> None:
        self._engine = engine
        self._disk = disk
        self._links = links
        self._sync = SyncStallCheck()
        self.apply_lag = ApplyLagCheck()
        self._peers = PeerCheck()
        security, name = engine.config.security, replica_name(engine.config.replica)
        self.certificates = [
            CertificateCheck(listener, files, peer_name=peer_name)
            for listener, files, peer_name in (("peer", security.peer, name), ("client", security.client, ""))
            if files.certificate
        ]
        self._timeouts: tuple[int, list[Problem]] = (0, [])
        """An epoch and the problems with its timeouts."""
        self._others: list[Problem] = []
        """The problems of the last check, except for those of `SyncStallCheck`."""
        self._missed_ticks = 0

    @property
    def in_contact(self) -> bool:
        """Whether the last check found that the replica could serve, if it were not drained."""
        return self._engine.availability.in_contact

    async def run(self) -> None:
        """Run the watchdog and follow the certificate files, until cancelled."""
        stopped = threading.Event()
        watchdog = threading.Thread(target=self._watch, args=(stopped,), name="synod-watchdog", daemon=True)
        watchdog.start()
        try:
            while True:
                await asyncio.sleep(CERTIFICATE_RELOAD_S)
                for certificates in self.certificates:
                    await asyncio.to_thread(certificates.reload)
        finally:
            stopped.set()
            watchdog.join()

    def _watch(self, stopped: threading.Event) -> None:
        while not stopped.wait(WATCHDOG_S):
            self._engine.waits.tick(Wait.PAUSED, WATCHDOG_S, WATCHDOG_S / 2)
            self._missed_ticks += 1
            if self._missed_ticks >= BLOCKED_TICKS:
                self._publish(Problem(Check.SERVING, "the event loop is blocked", True, "event loop"))
            elif self._missed_ticks > 1:
                self._publish()

    def _publish(self, *more: Problem) -> None:
        stall = self._sync.problems(time.monotonic(), self._disk.writer.pending_s)
        self._engine.health.publish([*stall, *self._others, *more], self._engine.log)

    def check(self) -> None:
        """Run all checks now."""
        engine, now = self._engine, time.monotonic()
        problems = [*self._space_problems(), *self._certificate_problems(), *engine.health.findings]
        if engine.health.failed_comparison:
            problems.append(Problem(Check.COMPARISON, engine.health.failed_comparison))
        if engine.access.tokens is not None and (unreadable := engine.access.tokens.problem):
            problems.append(
                Problem(Check.TOKENS, f"the previous tokens stay valid, and a restart would fail: {unreadable}")
            )
        reason = self._links.contact_problem()
        if engine.running:
            peers = self._links.transport.peers()
            down = {
                peer: state.problem or "it has not connected to this replica"
                for peer, state in peers.items()
                if not (state.connected and state.heard)
            }
            problems += self._peers.problems(now, down)
            problems += self._write_problems()
            if not reason and lacks_quorum(engine, self._links.transport):
                reason = "too few members are reachable for a quorum"
            if engine.state.ordered is not None:
                problems += self.apply_lag.problems(now, reach(engine.driver.status().decided), engine.state.progress)
                problems += self._alarm_problems(engine.state.ordered.history)
            if self._timeouts[0] != engine.driver.epoch:
                self._timeouts = engine.driver.epoch, list(self._timeout_problems())
            problems += self._timeouts[1]
            if engine.health.misplaced_leader:
                problems.append(Problem(Check.LEADER_REGION, engine.health.misplaced_leader))
        if stepped_down := engine.availability.message(Condition.STALLED_DISK):
            problems.append(Problem(Check.SYNC_STALL, stepped_down, True, "step-down"))
        engine.availability.in_contact = not reason
        reason = engine.availability.reason or reason
        if reason and all(reason != problem.message for problem in problems):
            problems.append(Problem(Check.SERVING, reason, True))
        self._others, self._missed_ticks = problems, 0
        self._publish()

    def _space_problems(self) -> Iterator[Problem]:
        engine, space = self._engine, self._disk.storage.space
        reserve = engine.config.limits.storage_reserve_bytes
        if paused := engine.availability.message(Condition.LOW_DISK):
            yield Problem(Check.FREE_SPACE, paused, True)
        elif not engine.running:
            return  # a damaged state must not be measured
        elif full := space.nearly_full():
            # It does not block: reads, and the deletes that free space, must still get here.
            yield Problem(Check.FREE_SPACE, full + self._next_step_to_free_space())
        elif space.free_bytes < LOW_SPACE_RESERVES * reserve:
            left = f"{engine.config.data}: the file system has {space.free_bytes >> 20} MiB left"
            yield Problem(Check.FREE_SPACE, f"{left}, and writes are rejected below {reserve >> 20} MiB")

    def _next_step_to_free_space(self) -> str:
        machine = self._engine.state.ordered
        if machine is None:
            return ""
        if machine.compacted < machine.revision:
            return f". Deleted keys keep their space until you run `synod compact {machine.revision}`"
        if self._engine.health.lacks_space_to_merge:
            return ". It lacks the space to rewrite its live data: delete more and compact again, or enlarge the disk"
        return ". All revisions are compacted: if the space does not come back within minutes, delete more keys"

    def _write_problems(self) -> Iterator[Problem]:
        """A replica that takes no proposals refuses no writes, and one that has yet to ask its peers may step down."""
        refusal = self._engine.availability.refusal(gateway=True)
        if refusal is not None and refusal[0] == wire.Code.STORAGE_FULL and self._engine.driver.status().accepting:
            yield Problem(Check.WRITES, f"{WRITES_REFUSED} for lack of disk space")

    def _alarm_problems(self, history: History) -> Iterator[Problem]:
        if not self._engine.config.etcd.enabled:
            return
        try:
            alarm = history.latest(NO_SPACE_ALARM_KEY)
        except CorruptState:
            return  # the scrub reports it, and quarantines the replica
        if alarm is not None and msgspec.msgpack.decode(alarm.value):
            message = "the alarm NOSPACE is raised, so etcd's clients cannot add data: run `etcdctl alarm disarm`"
            yield Problem(Check.FREE_SPACE, message, subject="alarm")
            yield Problem(Check.WRITES, f"{WRITES_REFUSED} from etcd's clients", subject="alarm")

    def _certificate_problems(self) -> Iterator[Problem]:
        engine = self._engine
        for certificates in self.certificates:
            for problem in certificates.problems(time.time()):
                # A replica that proposes by itself serves over its established links, while a follower needs new
                # connections to forward. Certificates that expire together must not take the whole cluster out.
                serves = certificates.listener == "peer" and engine.running and engine.driver.status().accepting
                yield problem._replace(blocking=problem.blocking and not serves)

    def _timeout_problems(self) -> Iterator[Problem]:
        driver = self._engine.driver
        if excessive := describe_long_timeouts(driver.spec, driver.configuration.options):
            yield Problem(Check.TIMEOUTS, f"a failover may take very long: {excessive}", subject="stored")
        if self._engine.config.protocol.timeout_overrides:
            state = "in use" if driver.timeouts_overridden else "ignored, because they do not fit the stored options"
            yield Problem(Check.TIMEOUTS, f"protocol.timeout_overrides are {state}", subject=state)
