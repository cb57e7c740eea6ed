"""Builds columns from Arrow's arrays, and gives them their `TypedValues`.

Arrow is optional, so other modules import this one when they need it.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import numpy as np
import pyarrow as pa

from synod.datasets.content.options import ReadOptions, is_parsed_type
from synod.datasets.content.tables.declared_types import convert, describe_misreading
from synod.datasets.content.tables.values import (
    category_order,
    is_ordered,
    is_text,
    plain_values,
    value_type,
)
from synod.datasets.detection.cells import Column
from synod.datasets.detection.notation import normalize_text
from synod.datasets.detection.typed_values import TypedValues, family_of

DOUBLE_DIGITS: Final = 15
"""A double tells apart all decimals of up to this many digits."""


def with_values(column: Column, cells: Any, version: Any = None, name: str = "", *, is_spelt: bool = False) -> Column:
    """Add what the reader made of a column. ``cells`` is its chunked array, which ``version`` has under ``name``."""
    kind = value_type(cells.type)
    order = None
    if is_ordered(cells.type):
        order = category_order(cells.chunks) if version is None else version._categories(name)
    if order is not None and is_text(kind):
        column = replace(column, categories=tuple(map(normalize_text, order)))
    if not family_of(kind) and not (is_spelt and cells.null_count):
        return column
    rows = np.empty(len(column.values), np.int64)
    rows[column.codes] = np.arange(len(column.codes))  # equal texts have equal values, so any of their rows will do
    values = plain_values(cells).take(rows).combine_chunks()
    if order and family_of(kind) and list(order) != sorted(order):  # such as the grades 5 < 4 < 3
        spellings = dict(zip(values.to_pylist(), column.values, strict=True))
        column = replace(column, categories=tuple(spellings.get(each, str(each)) for each in order))
    parsed_type = ""
    if version is not None:
        parsed_type = version._column_type(name).notation
    return _with_typed(column, TypedValues(values, parsed_type, is_spelt))


def with_declared_values(column: Column, options: ReadOptions) -> Column:
    """Convert a file's column as publishing would. It stays as it is if a cell does not fit, which may be the error."""
    kind = options.types.get(column.name, "")
    if column.typed is not None and ("%" in kind or kind in {"date32", "timestamp", "timestamptz"}):
        cells = column.typed.array
    elif is_parsed_type(kind) and not column.floats:  # the point of a stored number is no thousands separator
        cells = pa.array(["" if each in column.nulls else each for each in column.values])
    else:
        return column
    with suppress(pa.ArrowException):
        if not describe_misreading(column.name, cells, kind):
            values = convert(column.name, cells, kind, options)
            return _with_typed(column, TypedValues(values, kind if is_parsed_type(kind) else "", is_spelt=True))
    return column


def with_series_values(column: Column, series: Any) -> Column:
    """Like `with_values`, for a column of a pandas or Polars frame."""
    with suppress(pa.ArrowException):
        cells = series.to_arrow() if hasattr(series, "to_arrow") else pa.array(series)
        return with_values(column, cells if isinstance(cells, pa.ChunkedArray) else pa.chunked_array([cells]))
    return column


def _with_typed(column: Column, typed: TypedValues) -> Column:
    nulls = frozenset(column.values[code] for code in np.flatnonzero(~typed.is_present))
    is_long = pa.types.is_decimal(typed.array.type) and any(len(v.strip("-0")) > DOUBLE_DIGITS for v in column.values)
    return replace(column, nulls=nulls, typed=typed if typed.family and not is_long else None)
