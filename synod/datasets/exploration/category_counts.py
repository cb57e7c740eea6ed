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


def count_categories(space: Workspace, old: SampleTable, new: SampleTable, name: str) -> NDArray[np.int64]:
    """Return the rows of each value as an array of the shape (2, values). Blank text is no value."""
    for is_new, samples in enumerate((old, new)):
        stored = [f"{is_new}::TINYINT AS is_new", "hash(trim(coalesce(c0, ''))) AS value"]
        space.load("categories", samples, [name], stored)
    present = "FROM categories WHERE value <> hash('')"
    counts = f"SELECT count(*) - sum(is_new) AS a, sum(is_new) AS b {present} GROUP BY value"
    found = np.array(space.rows(f"SELECT a, b, count(*) FROM ({counts}) GROUP BY a, b ORDER BY a, b"), np.int64).T
    space.drop("categories")
    pairs, repeats = found[:2], found[2]
    if (share := CATEGORIES_MAX / repeats.sum()) >= 1:
        return np.repeat(pairs, repeats, axis=1)
    is_merged = repeats * share < THINNED_MIN
    merged = np.rint(pairs @ (repeats * is_merged) * share).astype(np.int64)
    return np.column_stack([np.repeat(pairs, np.rint(repeats * ~is_merged * share).astype(np.int64), axis=1), merged])
