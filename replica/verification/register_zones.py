"""O(n log n) linearizability test for registers whose written values are all distinct (Gibbons and Korach's zones).

P. B. Gibbons and E. Korach, "Testing shared memories" (1997). If no value is written twice, a read identifies its
write, and a write with its reads forms a *cluster* that is linearized contiguously. The cluster's *zone* lies between
its first outcome and its last invocation. If the outcome comes first (a *forward* zone), the register held the value
throughout, so no two forward zones may overlap. Otherwise (a *backward* zone) the whole cluster can take effect at one
instant, which is possible unless the zone lies inside a forward zone. These two rules are sufficient.

An operation with an unknown outcome never ends, and is dropped if its value was never read. The test only confirms
linearizability; any other case goes to the search, which explains the violation.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable
from itertools import pairwise

from .models import NEVER, Part


class _Cluster:
    """A write and its reads: the first outcome and the last invocation."""

    __slots__ = ("begin", "ended", "effective", "invoked")

    def __init__(self, begin: int, end: int, *, effective: bool) -> None:
        self.begin = begin
        self.ended = end
        self.invoked = begin
        self.effective = effective
        """True if the write took effect: it was acknowledged, or its value was read."""


def is_surely_linearizable(part: Part) -> bool:
    """Return True if a linearization exists; False if that is unknown or the part is not a plain register."""
    if not part.indexed or part.blank is None:
        return False
    clusters: dict[Hashable, _Cluster] = {part.blank: _Cluster(-1, -1, effective=True)}
    reads = []
    for entry in part.entries:
        if entry.place is not None:
            return False
        needed = part.needs(entry) if entry.certain else None
        if needed is not None:
            if not entry.passive:
                return False  # it writes as well
            reads.append((needed, entry))
            continue
        value = part.gives(entry)
        if value in clusters:
            return False
        clusters[value] = _Cluster(entry.begin, entry.end if entry.certain else NEVER, effective=entry.certain)
    for needed, entry in reads:
        cluster = clusters.get(needed)
        if cluster is None or entry.end < cluster.begin:
            return False
        cluster.effective = True
        cluster.ended = min(cluster.ended, entry.end)
        cluster.invoked = max(cluster.invoked, entry.begin)
    return _fit([cluster for cluster in clusters.values() if cluster.effective])


def _fit(clusters: list[_Cluster]) -> bool:
    """Return True if no forward zones overlap and no backward zone lies inside a forward one."""
    forward = sorted((each.ended, each.invoked) for each in clusters if each.ended < each.invoked)
    for (_, last), (first, _) in pairwise(forward):
        if first < last:
            return False
    starts = [first for first, _ in forward]
    for each in clusters:
        if each.ended >= each.invoked:
            before = bisect_left(starts, each.invoked)
            if before and each.ended < forward[before - 1][1]:
                return False
    return True
