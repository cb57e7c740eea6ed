"""Coverage statistics over many simulation reports, and the coverage that a thorough set of runs must reach."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from replica.consensus.interface import Capabilities, ProtocolSpec
from replica.consensus.switching import why_not_switchable
from replica.simulation.declarations import declaration_of
from replica.simulation.invariants.coverage import NOT_EVALUATED
from replica.simulation.plan import FaultProfile
from replica.simulation.runner import Report
from replica.text.plurals import counted

_ALWAYS: Final = ("groups merged into one transaction",)
_EXACTLY_ONCE: Final = ("batches retried", "sessions evicted")
_SLICES: Final = ("slices that ended inside a position", "slices that ended inside a write", "reads served in slices")
_NETWORK: Final = ("frames lost", "frames duplicated", "frames reordered")
_PARTITIONS: Final = (
    "frames lost in a partition",
    "frames released after a partition",
    "fault: partition",
    "fault: reset",
    "fault: slow link",
)
_CRASHES: Final = (
    "fault: crash",
    "fault: power cut",
    "fault: pause",
    "pauses within an iteration",
    "fault: shut down",
    "fault: rolling restart",
    "unsynced writes lost",
    "merged transactions torn",
)
_LEADERS: Final = ("leader changes", "leader changes with proposals in flight")
_STATES: Final = ("states rebuilt from snapshot and log",)
_FLIPS: Final = ("fault: flip", "damaged states given up")
_DISKS: Final = ("fault: slow disk", "fault: failed sync", "slow syncs")
_LOSSES: Final = (
    "fault: corrupt",
    "fault: wipe",
    "replicas stopped by a corrupt record",
    "replicas stopped after a disk replacement",
    "fault: go back",
    "disks rolled back",
    "replicas stopped after a disk rollback",
)
_CHANGES: Final = ("fault: snapshot", "fault: yield", "fault: client crash", "fault: client move")
_MEMBERS: Final = ("fault: replace", "epoch switches", "snapshots sealed", "rival changes")

_MULTI_REPLICA_PREFIXES: Final = (
    "frames",
    "leader",
    "fault: reset",
    "fault: slow",
    "snapshots installed",
    "replicas stopped",
    "fault: wi",
    "disks rolled back",
)
"""Prefixes of the counters that require more than one replica."""


def expected(
    profile: FaultProfile, capabilities: Capabilities, replicas: int, spec: ProtocolSpec | None = None
) -> tuple[str, ...]:
    """Return the counters that must be non-zero over many runs, including those that ``spec`` declares."""
    profile = profile if spec is None else profile.fitted_to(spec)
    names = list(_ALWAYS)
    if capabilities.exactly_once:
        names += _EXACTLY_ONCE
    if not capabilities.registers:
        names.append("snapshots taken")
    if capabilities.total_order and replicas > 1:
        names += _SLICES
    if profile.network:
        names += _NETWORK
    if profile.partitions:
        names += _PARTITIONS
        if capabilities.total_order:
            names.append("snapshots installed")
    if profile.crashes:
        names += _CRASHES
        if capabilities.routing == "leader":
            names += _LEADERS
        if not capabilities.registers:
            names += _STATES
    if profile.disks:
        names += _DISKS
        if not capabilities.registers:
            names += _FLIPS
    if profile.losses:
        names += _LOSSES
    if profile.clocks:
        names.append("fault: clock rate")
        if not capabilities.local_reads:  # a jump would exceed the drift that its leases assume
            names.append("fault: clock jump")
    if profile.changes:
        names += _CHANGES
        if capabilities.reconfiguration:
            names += _MEMBERS
        if profile.switches and spec is not None and spec.simulation and not why_not_switchable(spec):
            names.append("protocol switches")
    if profile.crashes and profile.partitions and replicas > 2 and spec is not None:
        names += declared_counters(spec)
    return tuple(name for name in names if not name.startswith(_waived_prefixes(profile, capabilities, replicas)))


def declared_counters(spec: ProtocolSpec) -> list[str]:
    """Return the names under which a report has the protocol's `SimulationSpec.counters`."""
    return [f"{spec.name}: {counter}" for counter in declaration_of(spec).counters]


def _waived_prefixes(profile: FaultProfile, capabilities: Capabilities, replicas: int) -> tuple[str, ...]:
    """Return the prefixes of the counters that a correct protocol may never reach."""
    if replicas == 1:
        return _MULTI_REPLICA_PREFIXES
    # A profile without lasting partitions admits a fixed primary, which may keep its whole log. A protocol that can
    # transfer its leadership has no such primary.
    if capabilities.routing == "leader" and not (profile.endurance or capabilities.leader_transfer):
        return (*_LEADERS, "snapshots installed")
    return ()


FAULTS_PER_RUN_MIN: Final = 3
"""Minimum number of injected faults for a run to count as a test."""

SUCCEEDED_MIN: Final = 0.5
"""More than this share of a run's operations must succeed: an unavailable cluster is trivially safe."""


UNDECIDED_SHARE_MAX: Final = 0.01
"""Maximum share of histories on which the linearizability search may run out of budget."""


class Survey:
    """Totals over the reports of many runs."""

    def __init__(self) -> None:
        self.runs = 0
        self.events = 0
        self.virtual_s = 0.0
        self.operations = 0
        self.succeeded = 0
        self.failed = 0
        self.unknown = 0
        self.positions = 0
        self.faults = 0
        self.checked = 0
        self.undecided = 0
        self.slowest_recovery = 0.0
        self.fewest_operations = 0
        self.fewest_faults = 0
        self.least_success = 1.0
        self.counters: dict[str, int] = {}
        self.checks: tuple[str, ...] = ()
        self.skipped: tuple[str, ...] = ()
        self.unchecked: dict[str, str] = {}
        self.unrecognized: set[str] = set()

    def add(self, report: Report) -> None:
        """Add a run's report to the totals."""
        first = self.runs == 0
        self.runs += 1
        self.events += report.events
        self.virtual_s += report.virtual_s
        self.operations += report.operations
        self.succeeded += report.succeeded
        self.failed += report.failed
        self.unknown += report.unknown
        self.positions += report.positions
        self.faults += report.faults
        self.checked += report.checked
        self.undecided += report.undecided
        self.slowest_recovery = max(self.slowest_recovery, report.recovery_units)
        self.fewest_operations = report.operations if first else min(self.fewest_operations, report.operations)
        self.fewest_faults = report.faults if first else min(self.fewest_faults, report.faults)
        self.least_success = min(self.least_success, report.succeeded / max(1, report.operations))
        # One run that evaluates an invariant is enough, unless another may have hidden a violation.
        checks = dict.fromkeys((*self.checks, *report.checks))
        reasons = {**report.unchecked, **{name: why for name, why in self.unchecked.items() if why != NOT_EVALUATED}}
        self.unchecked = {name: why for name, why in reasons.items() if why != NOT_EVALUATED or name not in checks}
        self.checks = tuple(name for name in checks if name not in self.unchecked)
        self.unrecognized.update(report.unrecognized)
        self.skipped = report.skipped
        for name, number in report.counters.items():
            self.counters[name] = self.counters.get(name, 0) + number

    def missing(self, names: Iterable[str]) -> list[str]:
        """Return those of the named counters that stayed at zero."""
        return [name for name in names if not self.counters.get(name)]

    def shortcomings(self, profile: FaultProfile, operations: int) -> list[str]:
        """Return a message for each minimum that some run missed: operations, injected faults, or successes."""
        found = []
        if self.fewest_operations < operations:
            found.append(f"a run had {self.fewest_operations} operations only, not {operations}")
        kinds = (profile.partitions, profile.crashes, profile.disks, profile.losses, profile.clocks, profile.changes)
        if any(kinds) and self.fewest_faults < FAULTS_PER_RUN_MIN:
            found.append(f"only {self.fewest_faults} faults were injected in a run, not {FAULTS_PER_RUN_MIN}")
        if self.least_success <= SUCCEEDED_MIN:
            found.append(f"only {self.least_success:.0%} of a run's operations succeeded")
        return found

    def undecided_problems(self) -> list[str]:
        """Return a message if too many histories were undecided. Applies to any number of runs."""
        if self.undecided <= UNDECIDED_SHARE_MAX * self.runs:
            return []
        share = f"{self.undecided} of {self.runs} histories were undecided, more than {UNDECIDED_SHARE_MAX:.0%}"
        return [f"{share}: the linearizability search ran out of budget, so they are unchecked"]

    def lines(self, *, counters: bool = True) -> list[str]:
        """Return a readable summary, which ends with the ``counters``."""
        runs = (
            f"{counted(self.runs, 'run')}, {self.virtual_s:.0f} s of virtual time, {self.events} events, "
            f"{self.positions} positions decided, {self.faults} faults (at least {self.fewest_faults} a run)"
        )
        operations = (
            f"{self.operations} operations (at least {self.fewest_operations} a run): {self.succeeded} succeeded "
            f"(at least {self.least_success:.0%} in a run), {self.failed} definitely failed, "
            f"{self.unknown} have an unknown outcome; {self.checked} were checked for linearizability; "
            f"{self.undecided} of {self.runs} histories undecided"
        )
        recovery = f"healed clusters were back within {self.slowest_recovery:.2f} election timeouts"
        lines = [runs, operations, recovery, f"checked: {', '.join(self.checks)}"]
        if self.skipped:
            lines.append(f"not checked, because the protocol has no invariant checker: {', '.join(self.skipped)}")
        for reason in sorted(set(self.unchecked.values())):
            names = ", ".join(name for name, why in self.unchecked.items() if why == reason)
            lines.append(f"not checked, because {reason}: {names}")
        if self.unrecognized:
            lines.append(f"messages that the built-in invariants do not cover: {', '.join(sorted(self.unrecognized))}")
        width = max(map(len, self.counters), default=0)
        if counters:
            lines += [f"  {name:<{width}}  {number}" for name, number in sorted(self.counters.items())]
        return lines
