"""Finds when a cluster could commit again after a fault, from the replicas' status and not from any client's wait.

If the fault causes an election, that is when the new leader accepts commands. Its first commit would be too late a
mark: a MultiPaxos leader commits nothing until a client has found it. Otherwise it is the end of the stall of
the log, as when Mencius revokes the slots of a lost replica.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import pairwise
from math import inf
from operator import attrgetter
from typing import Final

from bench.results.records import STALL_MARGIN_MS, FaultEvent
from replica.consensus.interface import Capabilities

SLOWDOWNS: Final = frozenset({"slow", "slow-disk", "flaky"})
"""The kinds of fault under which a replica goes on working."""


class CommitLog:
    """When a cluster with one log elected leaders and advanced that log, in seconds from the start of the run."""

    def __init__(self, *, by_election: bool, has_leader: bool = True) -> None:
        self._by_election, self._has_leader = by_election, has_leader
        self._terms: dict[int, set[str]] = {}
        self._position = -1
        self._elections_s: list[float] = []
        self._leaders: list[tuple[float, int]] = []
        """When each leader was first seen, including the one with which the run began."""
        self._commits_s: list[float] = []

    @classmethod
    def of(cls, capabilities: Capabilities) -> CommitLog:
        """Return the log for a protocol. With local reads, a new leader may have to wait for leases to expire."""
        has_leader = capabilities.routing == "leader"
        return cls(by_election=has_leader and not capabilities.local_reads, has_leader=has_leader)

    def observe(self, at_s: float, replica: int, *, leads: bool, term: str, position: int) -> None:
        """Record a replica's status. Times must not decrease."""
        is_first = replica not in self._terms
        terms = self._terms.setdefault(replica, set())
        # A deposed leader that wakes up still claims its old term, which is no election.
        if leads and self._has_leader and term not in terms:
            terms.add(term)
            if self._by_election:
                self._leaders.append((at_s, replica))
            if not is_first:
                self._elections_s.append(at_s)
        if position > self._position:
            self._position = position
            self._commits_s.append(at_s)

    def annotate(self, faults: Sequence[FaultEvent]) -> None:
        """Record the recovery from each fault that had one."""
        injected = sorted((each for each in faults if not each.error and each.kind != "heal"), key=attrgetter("at_s"))
        for fault, next_s in zip(injected, [*(each.at_s for each in injected[1:]), inf], strict=False):
            if self._has_leader:
                fault.elections_s = [at_s for at_s in self._elections_s if fault.at_s <= at_s < next_s]
            # An outage belongs to this fault if it began before the fault was healed, and before the next one.
            later_s = [self._handover_s(fault, other) for other in injected if other.at_s > fault.at_s]
            until_s = min([inf if fault.until_s is None else fault.until_s, *later_s])
            elected_s = self._find_election(fault.at_s, self._next_commit_s(until_s))
            recovered_s = self._find_end_of_stall(fault.at_s, until_s) if elected_s is None else elected_s
            # The time from the fault counts as an outage only if nothing but what was in flight committed in it.
            margin_s = STALL_MARGIN_MS / 1e3
            if recovered_s is not None and self._next_commit_s(fault.at_s + margin_s) < recovered_s - margin_s:
                recovered_s = None
            fault.recovered_s, fault.elected = recovered_s, recovered_s is not None and elected_s is not None

    def _handover_s(self, fault: FaultEvent, later: FaultEvent) -> float:
        """Return the time from which an outage belongs to ``later``: the last commit before it, or its injection."""
        index = bisect_left(self._commits_s, later.at_s)
        committed_s = self._commits_s[index - 1] if index else -inf
        # A commit soon after a fault may have been in flight. But if a graver fault follows, the first was harmless.
        margin_ms = 0.0 if self._severity(later) > self._severity(fault) else STALL_MARGIN_MS
        return committed_s if fault.precedes_cause(later, committed_s, margin_ms) else later.at_s

    def _severity(self, fault: FaultEvent) -> int:
        """Rank a fault by how likely it is to cause an outage: a slowdown, any other, and one of the leader."""
        if fault.kind in SLOWDOWNS:
            return 0
        leader = next((replica for at_s, replica in reversed(self._leaders) if at_s <= fault.at_s), None)
        return 2 if fault.replica == leader else 1

    def _next_commit_s(self, from_s: float) -> float:
        index = bisect_left(self._commits_s, from_s)
        return self._commits_s[index] if index < len(self._commits_s) else inf

    def _find_election(self, from_s: float, to_s: float) -> float | None:
        """Return the first election of a leader that was not replaced before the next commit."""
        elections_s = [at_s for at_s in self._elections_s if from_s < at_s <= to_s]
        if not (self._by_election and elections_s):
            return None
        committed_s = self._next_commit_s(elections_s[0])
        return max(at_s for at_s in elections_s if at_s <= committed_s)

    def _find_end_of_stall(self, from_s: float, to_s: float) -> float | None:
        times_s = [from_s, *(at_s for at_s in self._commits_s if at_s > from_s)]
        gaps = [(end_s - start_s, end_s) for start_s, end_s in pairwise(times_s) if start_s < to_s]
        stalls = [end_s for length_s, end_s in gaps if 1e3 * length_s > STALL_MARGIN_MS]
        # A log that stalls again and again is slow or mostly idle, and has no one moment of recovery.
        return stalls[0] if len(stalls) == 1 else None
