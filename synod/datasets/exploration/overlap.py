"""Samples that repeat each other, or that several splits share, found by a hash of their content."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from synod.datasets.exploration.results import Duplicate, Overlap, Sample
from synod.datasets.exploration.sample_table import SampleTable
from synod.datasets.exploration.workspace import Workspace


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

    def shared(self, limit: int) -> tuple[tuple[Overlap, ...], tuple[Duplicate, ...]]:
        """Return the overlap of each pair of splits, and the first samples of each overlap."""
        if len(self.counts) < 2:
            return (), ()
        return self._overlaps(self, "earlier.split < later.split", limit)

    def moved_from(self, earlier: SplitContents, limit: int) -> tuple[tuple[Overlap, ...], tuple[Duplicate, ...]]:
        """Like `shared`, for the samples that another version has in a split of another name."""
        if not self.counts or not earlier.counts:
            return (), ()
        numbers = {name: number for number, name in enumerate(earlier.counts)}
        namesakes = [numbers.get(name, -1) for name in self.counts]
        return self._overlaps(earlier, f"earlier.split <> {namesakes}[later.split + 1]", limit)

    def _matches(self, earlier: SplitContents, condition: str) -> str:
        return (
            f"FROM (SELECT split, content, min(position) AS position FROM {earlier.table} GROUP BY ALL) earlier "
            f"JOIN {self.table} later USING (content) WHERE {condition}"
        )

    def _overlaps(
        self, earlier: SplitContents, condition: str, limit: int
    ) -> tuple[tuple[Overlap, ...], tuple[Duplicate, ...]]:
        found = self._space.rows(
            f"SELECT earlier.split, later.split, count(*) {self._matches(earlier, condition)} GROUP BY ALL ORDER BY ALL"
        )
        first, second = list(earlier.counts), list(self.counts)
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
