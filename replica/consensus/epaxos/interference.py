"""EPaxos command interference: the read and write sets of batches, and the index that computes dependencies.

Two commands interfere if one writes what the other reads or writes; two reads never do. An `AccessSet` is the union
over a batch's commands. Most touch single keys. One with key ranges is *wide*, as is a command without a footprint,
which is assumed to write everything.

`ConflictIndex` keeps, for each key and space, the highest instance that writes the key and the highest that reads it.
It may over-approximate dependencies (each covers a whole prefix of a space, and a wide command is compared with the
highest instance of all), which can cost a fast path but never safety. Keys are forgotten in generations: the old one is
kept while the young one fills, until all replicas have executed it or the young one has ``KEYS_MAX`` keys. Forgotten
instances raise the *floor*, on which every later command depends. That is free where they are executed, since a
leader's proposals follow those anyway. But an earlier proposal may arrive late, and must not appear to be free of
conflicts.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from operator import le
from typing import Final

from replica.consensus.interface import Command

KEYS_MAX: Final = 1 << 20
"""Keys in a generation."""

YOUNG_MIN: Final = 1024
"""A young generation with fewer keys is left to grow."""


class AccessSet:
    """The keys and ranges that a batch reads and writes. Dicts serve as ordered sets, for deterministic replay."""

    __slots__ = ("writes", "reads", "ranges", "written_ranges")

    def __init__(
        self,
        writes: dict[bytes, None],
        reads: dict[bytes, None],
        ranges: tuple[tuple[bytes, bytes], ...] = (),
        written_ranges: tuple[tuple[bytes, bytes], ...] = (),
    ) -> None:
        """``reads``: keys that are read and not written."""
        self.writes = writes
        self.reads = reads
        self.ranges = ranges
        self.written_ranges = written_ranges

    @property
    def wide(self) -> bool:
        """True if it includes key ranges."""
        return bool(self.ranges or self.written_ranges)

    def interferes(self, other: AccessSet) -> bool:
        """Return True exactly if one set writes what the other reads or writes."""
        if (
            not self.writes.keys().isdisjoint(other.writes)
            or not self.writes.keys().isdisjoint(other.reads)
            or not self.reads.keys().isdisjoint(other.writes)
        ):
            return True
        if not (self.ranges or self.written_ranges or other.ranges or other.written_ranges):
            return False
        return (
            _hits(self.written_ranges, other.writes, other.reads)
            or _hits(other.written_ranges, self.writes, self.reads)
            or _hits(self.ranges, other.writes)
            or _hits(other.ranges, self.writes)
            or _overlap(self.written_ranges, other.written_ranges)
            or _overlap(self.written_ranges, other.ranges)
            or _overlap(self.ranges, other.written_ranges)
        )


NO_ACCESS: Final = AccessSet({}, {})
"""The access set of a no-op."""


def access_set_of(commands: Iterable[Command]) -> AccessSet:
    """Return the union of the commands' footprints."""
    writes: dict[bytes, None] = {}
    reads: dict[bytes, None] = {}
    ranges: dict[tuple[bytes, bytes], None] = {}
    written: dict[tuple[bytes, bytes], None] = {}
    for command in commands:
        footprint = command.footprint
        if footprint is None:
            written[b"", b""] = None
            continue
        for key in footprint.writes:
            writes[key] = None
        for key in footprint.reads:
            reads[key] = None
        for interval in footprint.ranges:
            ranges[interval] = None
        for interval in footprint.written_ranges:
            written[interval] = None
    for key in writes if reads else ():
        reads.pop(key, None)
    return AccessSet(writes, reads, tuple(ranges), tuple(written))


def _hits(intervals: Iterable[tuple[bytes, bytes]], *keys: Iterable[bytes]) -> bool:
    return any(
        first <= key and (not last or key < last) for first, last in intervals for group in keys for key in group
    )


def _overlap(ours: Sequence[tuple[bytes, bytes]], theirs: Sequence[tuple[bytes, bytes]]) -> bool:
    return any(
        (not last or other_first < last) and (not other_last or first < other_last)
        for first, last in ours
        for other_first, other_last in theirs
    )


class ConflictIndex:
    """The highest instances that read and write each key. Lists are indexed by the members' ranks."""

    def __init__(self, spaces: int) -> None:
        self._n = spaces
        self.floor = [0] * spaces
        """Every command depends on all instances up to these numbers."""
        self._young: dict[bytes, list[int]] = {}
        self._old: dict[bytes, list[int]] = {}
        self._young_top = [0] * spaces
        self._old_top = [0] * spaces
        self._wide_reads = [0] * spaces
        self._wide_writes = [0] * spaces
        self._any_reads = [0] * spaces
        self._any_writes = [0] * spaces

    def __len__(self) -> int:
        return len(self._young) + len(self._old)

    def add(self, rank: int, number: int, access: AccessSet) -> None:
        n, young = self._n, self._young
        for keys, place in ((access.writes, rank), (access.reads, n + rank)):
            for key in keys:
                entry = young.get(key)
                if entry is None:
                    young[key] = entry = [0] * (2 * n)
                if entry[place] < number:  # noqa: PLR1730 - a call for each key would cost more than all the rest
                    entry[place] = number
        self._young_top[rank] = max(self._young_top[rank], number)
        for tops, concerned in (
            (self._any_writes, access.writes or access.written_ranges),
            (self._any_reads, access.reads or access.ranges),
            (self._wide_writes, access.written_ranges),
            (self._wide_reads, access.ranges),
        ):
            if concerned and number > tops[rank]:
                tops[rank] = number

    def lies_within(self, numbers: Sequence[int]) -> bool:
        """Return True if no instance beyond ``numbers`` is indexed, so that no key needs a lookup."""
        return all(map(le, map(max, self.floor, self._any_writes, self._any_reads), numbers))

    def collect(self, access: AccessSet, dependencies: list[int]) -> None:
        """Raise ``dependencies`` to cover the known instances that interfere with ``access``."""
        n = self._n
        raise_to(dependencies, self.floor)
        if access.writes or access.written_ranges:
            raise_to(dependencies, self._wide_reads)
            raise_to(dependencies, self._wide_writes)
        elif access.reads or access.ranges:
            raise_to(dependencies, self._wide_writes)
        if access.ranges:
            raise_to(dependencies, self._any_writes)
        if access.written_ranges:
            raise_to(dependencies, self._any_writes)
            raise_to(dependencies, self._any_reads)
        for keys, writes in ((access.writes, True), (access.reads, False)):
            entries = [*filter(None, map(self._young.get, keys)), *filter(None, map(self._old.get, keys))]
            if entries:
                highest = list(map(max, zip(*entries, strict=True)))
                raise_to(dependencies, highest[:n])
                if writes:
                    raise_to(dependencies, highest[n:])

    def raise_floor(self, numbers: Sequence[int]) -> None:
        """Make every later command depend on all instances up to ``numbers``."""
        raise_to(self.floor, numbers)

    def forget(self, everywhere: Sequence[int]) -> None:
        """Rotate the generations, given that all replicas have executed up to ``everywhere``."""
        full = len(self._young) >= KEYS_MAX
        if self._old and (full or all(top <= done for top, done in zip(self._old_top, everywhere, strict=True))):
            self.raise_floor(self._old_top)
            self._old = {}
            self._old_top = [0] * self._n
        if not self._old and len(self._young) >= YOUNG_MIN:
            self._old, self._old_top = self._young, self._young_top
            self._young, self._young_top = {}, [0] * self._n


def raise_to(numbers: list[int], to: Sequence[int]) -> None:
    """Set ``numbers`` to the element-wise maximum of itself and ``to``."""
    for rank, number in enumerate(to):
        if numbers[rank] < number:  # noqa: PLR1730 - this runs many times for each instance
            numbers[rank] = number
