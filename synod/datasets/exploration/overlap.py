"""Samples that repeat each other, or that several splits share, found by a hash of their content."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import combinations, product
from typing import Any

from synod.datasets.exploration.results import Duplicate, Overlap, Sample
from synod.datasets.exploration.sample_table import SampleTable
from synod.datasets.exploration.workspace import Workspace

Overlaps = tuple[tuple[Overlap, ...], tuple[Duplicate, ...]]
"""The overlap of each pair of splits, and the first samples of each overlap."""
Pairs = Sequence[tuple[str, str]]


def find_shared(space: Workspace, samples: SampleTable, content: Sequence[str], limit: int) -> Overlaps:
    """Find the samples that two splits of a version share."""
    return _compare(space, samples, samples, list(combinations(samples.splits, 2)), content=content, limit=limit)


def find_moved(space: Workspace, old: SampleTable, new: SampleTable, content: Sequence[str], limit: int) -> Overlaps:
    """Find the samples that an earlier version has in a split of another name."""
    pairs = [(first, second) for first, second in product(old.splits, new.splits) if first != second]
    return _compare(space, old, new, pairs, content=content, limit=limit)


def _compare(
    space: Workspace, old: SampleTable, new: SampleTable, pairs: Pairs, *, content: Sequence[str], limit: int
) -> Overlaps:
    """Compare each pair of splits on the columns in which both have values: a test file may lack the target."""
    by_columns: dict[tuple[str, ...], list[tuple[str, str]]] = {}
    for first, second in pairs:
        empty = old.splits[first].empty_columns | new.splits[second].empty_columns
        columns = tuple(name for name in content if name not in empty) or tuple(content)
        by_columns.setdefault(columns, []).append((first, second))
    overlaps: list[Overlap] = []
    named: list[Duplicate] = []
    for columns, group in by_columns.items():
        firsts, seconds = {name: old.splits[name] for name, _ in group}, {name: new.splits[name] for _, name in group}
        if old is new:
            earlier = later = SplitContents(space, "splits", firsts | seconds, columns, other=new.schema)
        else:
            earlier = SplitContents(space, "old_splits", firsts, columns, other=new.schema)
            later = SplitContents(space, "new_splits", seconds, columns, other=old.schema)
        found, samples = later.overlaps(earlier, group, limit)
        overlaps += found
        named += samples
        space.drop(*{earlier.table, later.table})
    ranks = {pair: rank for rank, pair in enumerate(pairs)}
    return tuple(sorted(overlaps, key=lambda each: ranks[each.first, each.second])), tuple(named)


class SplitContents:
    """A table of the workspace with the split, the position and the content hash of each sample.

    The hash is that of the ``content`` columns, and is the same under the schema ``other``.
    """

    def __init__(
        self, space: Workspace, table: str, splits: Mapping[str, SampleTable], content: Sequence[str], *, other: Any
    ) -> None:
        self._space, self.table, self._splits = space, table, list(splits.values())
        self.counts = {
            name: space.load_hashes(table, split, content, other, split=number)
            for number, (name, split) in enumerate(splits.items())
        }

    def duplicates(self, limit: int) -> tuple[int, tuple[Duplicate, ...]]:
        """Return how many samples of the only split repeat an earlier one, and the first of them."""
        (distinct,) = self._space.row(f"SELECT count(*) FROM (SELECT DISTINCT content FROM {self.table})")
        count = sum(self.counts.values()) - distinct
        return count, self._name(self, "earlier.position < later.position", limit) if count else ()

    def _matches(self, earlier: SplitContents, condition: str) -> str:
        return (
            f"FROM (SELECT split, content, min(position) AS position FROM {earlier.table} GROUP BY ALL) earlier "
            f"JOIN {self.table} later USING (content) WHERE {condition}"
        )

    def overlaps(self, earlier: SplitContents, pairs: Pairs, limit: int) -> Overlaps:
        """Compare some pairs of a split of ``earlier`` and one of these."""
        first, second = list(earlier.counts), list(self.counts)
        numbers = [first.index(one) * len(second) + second.index(other) for one, other in pairs]
        condition = f"earlier.split * {len(second)} + later.split IN ({', '.join(map(str, numbers))})"
        found = self._space.rows(
            f"SELECT earlier.split, later.split, count(*) {self._matches(earlier, condition)} GROUP BY ALL ORDER BY ALL"
        )
        overlaps = tuple(Overlap(first[one], second[other], count) for one, other, count in found)
        return overlaps, self._name(earlier, condition, limit) if found else ()

    def _name(self, earlier: SplitContents, condition: str, limit: int) -> tuple[Duplicate, ...]:
        """Return up to ``limit`` matches for each pair of splits."""
        if not limit:
            return ()
        found = self._space.rows(
            f"SELECT later.split, later.position, earlier.split, earlier.position {self._matches(earlier, condition)} "
            "QUALIFY row_number() OVER (PARTITION BY earlier.split, later.split ORDER BY later.position) <= ? "
            "ORDER BY 3, 1, 2",
            limit,
        )
        samples, originals = self._identify([row[:2] for row in found]), earlier._identify([row[2:] for row in found])
        return tuple(map(Duplicate, samples, originals))

    def _identify(self, places: Sequence[tuple[int, ...]]) -> list[Sample]:
        by_split = [
            samples.identify(position for split, position in places if split == number)
            for number, samples in enumerate(self._splits)
        ]
        return [by_split[split][position] for split, position in places]
