"""O(n log n) linearizability test for registers (Gibbons and Korach's zones).

P. B. Gibbons and E. Korach, "Testing shared memories" (1997). If no value is written twice, a read identifies its
write, and a write with its reads forms a *cluster* that is linearized contiguously. The cluster's *zone* lies between
its first outcome and its last invocation. If the outcome comes first (a *forward* zone), the register held the value
throughout, so no two forward zones may overlap. Otherwise (a *backward* zone) the whole cluster can take effect at one
instant, which is possible unless the zone lies inside a forward zone. These two rules are sufficient.

A value that is written repeatedly, such as the null of deletes, does not identify its write. A greedy sweep then
chooses a write for each of its reads, and the two rules check the choice. So a bad choice proves nothing, and cannot
hide a violation.

An operation with an unknown outcome never ends, and is dropped if its value was never read. The test only confirms
linearizability; any other case goes to the search, which explains the violation.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable
from heapq import heappop, heappush
from itertools import pairwise

from .models import NEVER, Entry, Part


class _Cluster:
    """A write and its reads: the first outcome and the last invocation."""

    __slots__ = ("begin", "ended", "effective", "invoked")

    def __init__(self, begin: int, end: int, *, effective: bool) -> None:
        self.begin = begin
        self.ended = end
        self.invoked = begin
        self.effective = effective
        """True if the write took effect: it was acknowledged, or its value was read."""

    def add(self, read: Entry) -> None:
        """Add a read of the written value."""
        self.effective = True
        self.ended = min(self.ended, read.end)
        self.invoked = max(self.invoked, read.begin)


def is_surely_linearizable(part: Part) -> bool:
    """Return True if a linearization exists; False if that is unknown or the part is not a plain register."""
    if not part.indexed or part.blank is None:
        return False
    initial = _Cluster(-1, -1, effective=True)
    writes: dict[Hashable, list[_Cluster]] = defaultdict(list, {part.blank: [initial]})
    reads = []
    for entry in part.entries:
        if entry.place is not None:
            return False
        needed = part.needs(entry) if entry.certain else None
        if needed is None:
            cluster = _Cluster(entry.begin, entry.end if entry.certain else NEVER, effective=entry.certain)
            writes[part.gives(entry)].append(cluster)
        elif entry.passive:
            reads.append((needed, entry))
        else:
            return False  # it writes as well
    ambiguous = []
    for needed, entry in reads:
        if len(writes[needed]) > 1:
            ambiguous.append((needed, entry))
        elif writes[needed]:
            writes[needed][0].add(entry)
        else:
            return False
    if ambiguous and not _assign(ambiguous, writes):
        return False
    return _fit([cluster for clusters in writes.values() for cluster in clusters if cluster.effective])


def _assign(reads: list[tuple[Hashable, Entry]], writes: dict[Hashable, list[_Cluster]]) -> bool:
    """Add each read to the cluster of some write of its value. Return False if one finds none.

    The sweep lets every write take effect as late as it can: at its own end, or when a read of its value would end
    unserved. That read takes the pending write that ends first. Clusters of other values that are pending then go just
    before it, where they overwrite nothing that matters.
    """
    wanted = {value for value, _ in reads}
    zones = sorted(
        (each.ended, each.invoked)
        for clusters in writes.values()
        for each in clusters
        if each.effective and each.ended < each.invoked
    )
    starts = [first for first, _ in zones]
    # Time, order within that time, whether it is an end, and the item. Nothing takes effect inside a forward zone.
    events: list[tuple[int, int, bool, int]] = [(first, 1, True, -1) for first in starts]
    items: list[tuple[Hashable, Entry | _Cluster]] = []

    def add(value: Hashable, item: Entry | _Cluster, begin: int, end: int) -> None:
        for time, is_end in ((begin, False), (end, True)):
            first, last = zones[index - 1] if (index := bisect_left(starts, time)) else (time, time)
            clipped = time if time >= last else first if is_end else last
            events.append((clipped, 0, is_end, len(items)))
        items.append((value, item))

    for value, entry in reads:
        add(value, entry, entry.begin, entry.end)
    for value, clusters in writes.items():
        for each in clusters:
            if value in wanted or (each.effective and each.ended >= each.invoked):
                add(value, each, each.invoked, each.ended)

    current: tuple[Hashable, _Cluster] | None = None
    unserved: dict[Hashable, dict[int, Entry]] = defaultdict(dict)
    pending: dict[Hashable, list[tuple[int, int]]] = defaultdict(list)  # heaps of the writes of wanted values
    others: set[int] = set()
    for _, _, is_end, number in sorted(events):
        if number < 0:
            current = None
            others.clear()
            continue
        value, item = items[number]
        if not is_end:
            if isinstance(item, _Cluster):
                if value in wanted:
                    heappush(pending[value], (item.ended, number))
                else:
                    others.add(number)
            elif current is not None and current[0] == value:
                current[1].add(item)
            else:
                unserved[value][number] = item
            continue
        if number in others:
            current = None
            others.clear()
        # A write ends, or an unserved read. Writes whose ends fall in one zone share a time, and the first goes first.
        heap = pending[value]
        while number in unserved[value] or (isinstance(item, _Cluster) and heap and heap[0][0] <= item.ended):
            if not heap:
                return False
            write = items[heappop(heap)[1]][1]
            assert isinstance(write, _Cluster)
            current = value, write
            others.clear()
            for read in unserved.pop(value, {}).values():
                write.add(read)
    return not any(unserved.values())


def _fit(clusters: list[_Cluster]) -> bool:
    """Return True if no read precedes its write, no forward zones overlap, and none contains a backward zone."""
    if any(each.ended < each.begin for each in clusters):
        return False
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
