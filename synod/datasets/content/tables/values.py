"""What the typed cells of a table mean when they are compared: missing values, narrow floats and ordered categories.

`Table` gives each cell its type. Filters, constraints, profiles and diffs all read its batches, and share these rules.
"""

from __future__ import annotations

from collections.abc import Iterable
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.tables.column_types import ColumnType


def value_type(kind: Any) -> Any:
    """Return the type of a column's values, which for categories is that of their dictionary."""
    return kind.value_type if pa.types.is_dictionary(kind) else kind


def is_text(kind: Any) -> bool:
    """Return True for Arrow's strings."""
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind))


def is_ordered(kind: Any) -> bool:
    """Return True for ordered categories, such as low < medium < high."""
    return bool(pa.types.is_dictionary(kind) and kind.ordered)


def is_narrow_float(kind: Any) -> bool:
    """Return True for floats with less precision than Python's."""
    return bool(pa.types.is_float32(kind) or pa.types.is_float16(kind))


def plain_values(cells: Any) -> Any:
    """Decode categories, and make NaN null, as it is when it is read from text."""
    if pa.types.is_dictionary(cells.type):
        cells = cells.cast(cells.type.value_type)
    if pa.types.is_floating(cells.type) and pc.any(is_nan := pc.is_nan(cells.cast(pa.float64()))).as_py():
        return pc.if_else(is_nan, None, cells.cast(pa.float64())).cast(cells.type)
    return cells


def has_values(cells: Any, placeholders: Iterable[str] = ()) -> bool:
    """Return True unless every cell is missing: null, NaN, blank text or one of the ``placeholders``."""
    cells = plain_values(cells)
    if is_text(cells.type):
        missing = pa.array(["", None, *placeholders], cells.type)
        return bool(pc.any(pc.invert(pc.is_in(pc.utf8_trim_whitespace(cells), missing))).as_py())
    return bool(cells.null_count < len(cells))


def shown_numbers(cells: Any) -> Any:
    """Convert narrow floats or decimals to the doubles that they show. A cast makes a float32 of 0.3 exceed 0.3."""
    if pa.types.is_float16(cells.type):  # Arrow prints these with the digits of a wider float
        return pa.array(cells.to_numpy(zero_copy_only=False).astype(str).astype(float), from_pandas=True)
    return cells.cast(pa.string()).cast(pa.float64())


def round_to_type(number: float, kind: Any) -> float:
    """Return a number as a narrow float would store it, or as it is if it is outside that type's range."""
    with np.errstate(over="ignore", under="ignore"):
        rounded = float(np.float32(number) if pa.types.is_float32(kind) else np.float16(number))
    return rounded if rounded and np.isfinite(rounded) else number


def category_order(chunks: Iterable[Any]) -> tuple[Any, ...]:
    """Return ordered categories from the lowest to the highest. Return none unless the chunks determine one order."""
    sorter: TopologicalSorter[Any] = TopologicalSorter()
    neighbours: set[tuple[Any, Any]] = set()
    for categories in {tuple(each.dictionary.to_pylist()) for each in chunks}:
        neighbours.update(pairwise(categories))
        for each in categories:
            sorter.add(each)
    for lower, higher in neighbours:
        sorter.add(higher, lower)
    try:
        order = tuple(sorter.static_order())
    except CycleError:
        return ()
    return order if neighbours.issuperset(pairwise(order)) else ()


def describe_unordered(column: ColumnType, bound: Any, order: tuple[Any, ...]) -> str:
    """Return the error for a bound that has no place in a `category_order`."""
    cause = f"{bound!r} is none of the ordered categories {list(order)!r:.200}"
    if not order:
        cause = "the files do not agree on one order of the categories"
    return f"in the column {column.name!r}, {cause}. To compare the text alphabetically, pass {column.flag('string')}"
