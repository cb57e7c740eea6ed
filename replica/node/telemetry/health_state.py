"""A replica's current health problems: the one source for its status, readiness, probes, metrics and log lines.

`replica.node.maintenance.health_monitor` finds them.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from .logs import Logger

FINDINGS_MAX: Final = 32
"""A schedule may use a new location each time. Beyond this number, the oldest findings are dropped."""


class Check(StrEnum):
    """The health checks. Causes come before their symptoms, and problems are reported in this order."""

    SYNC_STALL = "sync_stall"
    FREE_SPACE = "free_space"
    WRITES = "writes"
    CERTIFICATE = "certificate"
    CERTIFICATE_EXPIRY = "certificate_expiry"
    TOKENS = "tokens"
    APPLY_LAG = "apply_lag"
    TIMEOUTS = "timeouts"
    SERVING = "serving"
    PEERS = "peers"
    LEADER_REGION = "leader_region"
    COMPARISON = "comparison"
    BACKUP_FILES = "backup_files"
    REHEARSAL = "rehearsal"
    PINS = "pins"


class Problem(NamedTuple):
    """A failure of a health check."""

    check: Check
    message: str
    blocking: bool = False
    """True if the replica cannot serve because of it; otherwise it is a warning."""
    subject: str = ""
    """Tells apart the problems of one check, whose messages may change while they last."""


class HealthState:
    """The latest result of the health checks. Thread-safe."""

    def __init__(self) -> None:
        self.problems: tuple[Problem, ...] = ()
        """The blocking ones first."""
        self.misplaced_leader = ""
        """Why this replica leads outside the preferred region, for the next check; empty if it does not."""
        self.failed_comparison = ""
        """Why this replica's last periodic comparison has failed, for the next check; empty if it has not."""
        self.lacks_space_to_merge = False
        """The last attempt to drop all deleted data from the layers had too little free space to rewrite the rest."""
        self.findings: tuple[Problem, ...] = ()
        """What the last complete backup at each location has reported, for the next check."""
        self._active: dict[tuple[Check, str], tuple[Problem, float]] = {}
        """The problems that were logged, and when each started."""
        self._lock = threading.Lock()

    def record_findings(
        self, location: str, *, damaged_files: int, rehearsal_failed: bool, pin_mismatches: int
    ) -> None:
        """Replace the `findings` about the backup at ``location``, and those about pins, which every backup reports."""
        found = [each for each in self.findings if each.check is not Check.PINS and each.subject != location]
        if damaged_files:
            message = (
                f"the backup at {location} has {damaged_files} damaged files that it cannot replace; its log names them"
            )
            found.append(Problem(Check.BACKUP_FILES, message, subject=location))
        if rehearsal_failed:
            message = f"the last `synod restore --rehearse` of {location} has failed"
            found.append(Problem(Check.REHEARSAL, message, subject=location))
        if pin_mismatches:
            message = (
                f"{pin_mismatches} protected aliases or stages differ from their pins; the backup's log names them"
            )
            found.append(Problem(Check.PINS, message))
        self.findings = tuple(found[-FINDINGS_MAX:])

    def why_not_ready(self, *, ignoring: Iterable[Check] = ()) -> str:
        """Return the messages of the blocking problems; empty if the replica is ready."""
        return "; ".join(
            problem.message for problem in self.problems if problem.blocking and problem.check not in ignoring
        )

    def levels(self) -> dict[Check, int]:
        """Return 0 for each check that passes, 1 for a warning, and 2 for a blocking problem."""
        return dict.fromkeys(Check, 0) | {problem.check: 1 + problem.blocking for problem in reversed(self.problems)}

    def publish(self, problems: Iterable[Problem], log: Logger) -> None:
        """Replace the problems, and log those that start, end, or change their severity."""
        with self._lock:
            now, ended, self._active = time.monotonic(), self._active, {}
            self.problems = tuple(
                sorted(problems, key=lambda problem: (not problem.blocking, list(Check).index(problem.check)))
            )
            for problem in self.problems:
                if problem.check is Check.SERVING and not problem.subject:
                    continue  # part of every start and election; the log has "not ready" for it
                before, since = ended.pop((problem.check, problem.subject), (None, now))
                self._active[problem.check, problem.subject] = problem, since
                if before is None or before.blocking != problem.blocking:
                    report = log.error if problem.blocking else log.warning
                    event = "health problem started" if before is None else "health problem changed"
                    report(event, check=problem.check.value, blocking=problem.blocking, problem=problem.message)
            for problem, since in ended.values():
                lasted_s = round(now - since, 1)
                log.warning("health problem ended", check=problem.check.value, lasted_s=lasted_s, was=problem.message)
