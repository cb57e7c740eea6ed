"""Background corruption detection: scrubs the state, checks files for truncation, and starts consistency checks.

Local corruption shows in three ways: a read fails its checksum, the scrub finds a bad record, or a file has shrunk. The
replica is then quarantined (`replica.node.maintenance.quarantine`), and reports that in its log, health, status and
metrics.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from replica.kv.layout import CorruptState
from replica.node.availability import Condition
from replica.node.cluster.links import PeerLinks
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.persistence.snapshots import Snapshotter
from replica.storage.errors import CorruptStorage
from replica.storage.state.scrub import ScrubCancelled, TruncationDetector

from .consistency_check import OTHER_RELEASE, CheckFailed, ConsistencyChecker
from .quarantine import Quarantine

POLL_S: Final = 1.0
"""Interval between checks of the file sizes, and of whether a scrub or a comparison is due."""

FIRST_COMPARISON_S: Final = 60.0
"""Delay of the first consistency check after startup, and of the next after one that has failed."""

COMPARING_SHARE_MAX: Final = 0.01
"""Maximum fraction of the time spent on consistency checks."""

FIRST_SCRUB_S: Final = 60.0
"""Delay of the first scrub. It comes early because a start after a clean shutdown verifies nothing."""


class IntegrityMonitor:
    """Schedules a replica's integrity checks."""

    def __init__(
        self,
        engine: Engine,
        disk: ReplicaStorage,
        snapshots: Snapshotter,
        links: PeerLinks,
        *,
        checker: ConsistencyChecker,
        quarantine: Quarantine,
    ) -> None:
        self._engine = engine
        self._disk = disk
        self._snapshots = snapshots
        self._links = links
        self._checker = checker
        self._quarantine = quarantine
        self._log_file = TruncationDetector()
        self._state_files = TruncationDetector()
        self._scrubbed_at = time.monotonic()
        self._scrubs = 0
        self._compared_at = time.monotonic()
        self._comparisons = 0

    def start(self) -> None:
        """Start the checks, which run until the replica fails or is quarantined."""
        self._engine.spawn(self._check_files_periodically())
        self._engine.spawn(self._scan_periodically())

    @property
    def _is_healthy(self) -> bool:
        return not (Condition.DAMAGED in self._engine.availability or self._engine.failed.done())

    async def _check_files_periodically(self) -> None:
        """Runs separately from the scrub, because a truncated mapped file can crash the process at any time."""
        while self._is_healthy:
            if self._engine.started:
                self._check_files()
            await asyncio.sleep(POLL_S)

    async def _scan_periodically(self) -> None:
        while self._is_healthy:
            if self._engine.started and Condition.LOW_DISK not in self._engine.availability and self._is_scrub_due():
                await self.scrub()
                self._scrubbed_at = time.monotonic()
            if self._is_comparison_due():
                await self._compare()
            elif self._engine.health.failed_comparison and not self._checker.is_initiator:
                self._engine.health.failed_comparison = ""  # the new initiator compares, and reports its own failures
            await asyncio.sleep(POLL_S)

    def _is_comparison_due(self) -> bool:
        engine = self._engine
        every = engine.config.integrity.compare_every_s
        if (
            not every
            or self._links.readiness_problem()
            or engine.availability.refusal(removing=True)
            or not self._checker.is_initiator
        ):
            return False
        if engine.health.failed_comparison:
            every = min(every, FIRST_COMPARISON_S)
        pause = max(every, self._checker.seconds / COMPARING_SHARE_MAX)
        return time.monotonic() - self._compared_at >= (pause if self._comparisons else min(every, FIRST_COMPARISON_S))

    async def _compare(self) -> None:
        engine = self._engine
        try:
            result, answers = await self._checker.check()
        except CheckFailed as error:
            problem = str(error)
        except Exception as error:
            # A failed check must not stop the replica.
            engine.log.error("replicas not compared", exc_info=error)
            problem = repr(error)
        else:
            engine.log.debug("replicas compared", position=result.position, differing=result.differing)
            problem = "; ".join(
                f"replica {member} was left out: {answer}"
                for member, answer in answers.items()
                if isinstance(answer, str) and not self._is_excused(member, answer)
            )
        engine.health.failed_comparison = problem and f"the periodic comparison of the replicas has failed: {problem}"
        self._comparisons += 1
        self._compared_at = time.monotonic()

    def _is_excused(self, member: int, error: str) -> bool:
        """Return True during a rolling upgrade, and for a member that is drained or down, which the status shows."""
        if error.endswith(Condition.DRAINED.value):
            return True
        peer = self._links.transport.peers().get(member)
        return error.startswith(OTHER_RELEASE) or (peer is not None and not (peer.connected and peer.heard))

    def _is_scrub_due(self) -> bool:
        every = self._engine.config.integrity.scrub_every_s
        pause = every if self._scrubs else min(every, FIRST_SCRUB_S)
        return every > 0 and time.monotonic() - self._scrubbed_at >= pause

    def _check_files(self) -> None:
        """Check that no file has shrunk. A truncated log is fatal, because it cannot be rebuilt."""
        engine = self._engine
        log, *state = self._disk.storage.files()
        try:
            self._log_file.check([log])
        except CorruptStorage as error:
            engine.fail(CorruptStorage(f"{error}: this replica's promises are lost; {self._quarantine.replace_hint}"))
            return
        try:
            self._state_files.check([*state, *self._disk.storage.layer_files()])
        except CorruptStorage as error:
            self._quarantine.state_damaged(str(error))

    async def scrub(self) -> None:
        """Verify the checksums of the whole state on a worker thread."""
        engine = self._engine
        began = time.monotonic()
        try:
            await self._snapshots.checkpointer.checkpoint()
            if engine.loop.halted:
                return
            scrub = self._disk.storage.scrub()
            await self._snapshots.scans.run_concurrently(scrub, scrub.run)
        except ScrubCancelled:
            return  # a snapshot replaced the state meanwhile
        except (CorruptState, CorruptStorage) as error:
            self._quarantine.state_damaged(str(error))
            return
        except Exception as error:
            # This is no evidence of corruption, and must not stop the replica.
            engine.log.error("state not scrubbed", exc_info=error)
            return
        self._scrubs += 1
        engine.metrics.scrubs += 1
        engine.log.debug("state scrubbed", bytes=scrub.bytes, seconds=time.monotonic() - began)
