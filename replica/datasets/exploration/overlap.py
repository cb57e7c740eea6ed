"""Samples that several splits share, found by a hash of their content."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from replica.datasets.exploration.results import Overlap
from replica.datasets.exploration.sample_table import SampleTable
from replica.datasets.exploration.workspace import Workspace, comparable


def content_hash(columns: Sequence[str], schema: Any, other: Any, numbers: Sequence[int] | None = None) -> str:
    """Return the SQL for a hash of some columns that is the same under both schemas."""
    parts = [
        comparable(f"c{number}", schema.field(name).type, other.field(name).type)
        for number, name in zip(numbers or range(len(columns)), columns, strict=True)
    ]
    return f"hash({', '.join(parts)})"


class SplitContents:
    """A table of the workspace with the split, the content hash and the class of each sample."""

    def __init__(
        self, space: Workspace, table: str, samples: SampleTable, content: Sequence[str], *, other: Any, label: str = ""
    ) -> None:
        self._space, self.table = space, table
        digest = f"{content_hash(content, samples.schema, other)} AS content"
        columns, classes = ([*content, label], f"c{len(content)}::VARCHAR") if label else (content, "NULL::VARCHAR")
        self.counts = {
            name: space.load(table, split, columns, [f"{number} AS split", digest, f"{classes} AS class"])
            for number, (name, split) in enumerate(samples.splits.items())
        }

    def shared(self) -> tuple[Overlap, ...]:
        """Return the overlap of each pair of splits."""
        return self._overlaps(self, "earlier.split < later.split") if len(self.counts) > 1 else ()

    def moved_from(self, earlier: SplitContents) -> tuple[Overlap, ...]:
        """Return the samples that another version has in a split of another name."""
        found = self._overlaps(earlier, "true") if self.counts and earlier.counts else ()
        return tuple(each for each in found if each.first != each.second)

    def _overlaps(self, earlier: SplitContents, condition: str) -> tuple[Overlap, ...]:
        found = self._space.rows(
            f"SELECT earlier.split, later.split, count(*) FROM (SELECT DISTINCT split, content FROM {earlier.table}) "
            f"earlier JOIN {self.table} later USING (content) WHERE {condition} GROUP BY ALL ORDER BY ALL"
        )
        first, second = list(earlier.counts), list(self.counts)
        return tuple(Overlap(first[one], second[other], count) for one, other, count in found)
