"""Counts the values of a column of text in all rows of two versions.

In a sample of the rows, most of a million small categories occur once, and look like free text.
"""

from __future__ import annotations

from typing import Final

import numpy as np
from numpy.typing import NDArray

from synod.datasets.exploration.sample_table import SampleTable
from synod.datasets.exploration.workspace import Workspace

CATEGORIES_MAX: Final = 500_000
"""More categories are thinned out, so that memory does not grow with their number."""
THINNED_MIN: Final = 20
"""Rounding would distort fewer categories with the same counts, so those are merged into one."""

_TRIMMED: Final = """CASE WHEN strlen(c0) = length(c0) AND NOT (prefix(c0, ' ') OR suffix(c0, ' ')) THEN c0
    ELSE trim(coalesce(c0, '')) END"""
"""``trim`` decodes and copies all text, although it removes only spaces from ASCII."""


def count_categories(space: Workspace, old: SampleTable, new: SampleTable, name: str) -> NDArray[np.int64]:
    """Return the rows of each value as an array of the shape (2, values). Blank text is no value."""
    tables = {"old_values": old, "new_values": new}
    for is_new, (table, samples) in enumerate(tables.items()):
        space.load_view(table, samples, [name], [f"{is_new}::TINYINT AS is_new", f"hash({_TRIMMED}) AS value"])
    both = "FROM (FROM old_values UNION ALL FROM new_values)"
    counts = f"SELECT value, count(*) - sum(is_new) AS a, sum(is_new) AS b {both} GROUP BY value"
    # With WHERE, DuckDB would trim and hash each cell of a view twice.
    query = f"SELECT a, b, count(*) FILTER (value <> hash('')) FROM ({counts}) GROUP BY a, b ORDER BY a, b"
    found = np.array(space.rows(query), np.int64).T
    space.drop(*tables)
    pairs, repeats = found[:2], found[2]
    if (share := CATEGORIES_MAX / repeats.sum()) >= 1:
        return np.repeat(pairs, repeats, axis=1)
    is_merged = repeats * share < THINNED_MIN
    merged = np.rint(pairs @ (repeats * is_merged) * share).astype(np.int64)
    return np.column_stack([np.repeat(pairs, np.rint(repeats * ~is_merged * share).astype(np.int64), axis=1), merged])
