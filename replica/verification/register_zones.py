"""Registers whose writes are all different, found linearizable in O(n log n).

P. B. Gibbons and E. Korach, "Testing shared memories" (1997): where no value is written twice, a read names the write
that it saw, and a write with its reads is a *cluster*, which takes effect as one. Between the first outcome and the
last invocation within a cluster lies its *zone*. If the outcome comes first (a *forward* zone) the register held the
value all that time, so no two forward zones overlap. Otherwise (a *backward* zone) all of the cluster can take effect
at one moment of it, for which there is room unless the whole zone lies within a forward one. These two rules suffice.

An operation of unknown outcome never ends, and is left out where nobody read its value. The answer is yes, or that the
search has to tell: what is wrong is explained there.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable
from itertools import pairwise

from .models import NEVER, Part


class _Cluster:
    """A write and its reads: the first outcome and the last invocation."""

    __slots__ = ("begin", "ended", "heard", "invoked")

    def __init__(self, begin: int, end: int, *, heard: bool) -> None:
        self.begin = begin
        self.ended = end
        self.invoked = begin
        self.heard = heard
        """It has taken effect: it was answered, or somebody read its value."""


def is_surely_linearizable(part: Part) -> bool:
    """Is a linearization known to exist? False where it is not known, or the part is no plain register."""
    if not part.indexed or part.blank is None:
        return False
    clusters: dict[Hashable, _Cluster] = {part.blank: _Cluster(-1, -1, heard=True)}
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
        clusters[value] = _Cluster(entry.begin, entry.end if entry.certain else NEVER, heard=entry.certain)
    for needed, entry in reads:
        cluster = clusters.get(needed)
        if cluster is None or entry.end < cluster.begin:
            return False
        cluster.heard = True
        cluster.ended = min(cluster.ended, entry.end)
        cluster.invoked = max(cluster.invoked, entry.begin)
    return _fit([cluster for cluster in clusters.values() if cluster.heard])


def _fit(clusters: list[_Cluster]) -> bool:
    """The two rules."""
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
