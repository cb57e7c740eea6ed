"""The values that the reader of a table gives to a column's cells. Constraints compare these, and parse no cell.

Only tables that Arrow has read have them, so other modules import this one when they need it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from synod.datasets.content.connectors.parsed_types import DECIMAL_MARKS, parse_column
from synod.datasets.content.options import Warn, is_parsed_type
from synod.datasets.content.tables.declared_types import convert, describe_misreading
from synod.datasets.content.tables.values import (
    category_order,
    is_narrow_float,
    is_ordered,
    is_text,
    plain_values,
    round_to_type,
    shown_numbers,
    value_type,
)
from synod.datasets.detection.cells import Column, text
from synod.datasets.detection.notation import Notation, normalize_text, number_of_key, parse_time

DOUBLE_DIGITS: Final = 15
"""A double tells apart all decimals of up to this many digits."""


@dataclass(frozen=True, eq=False)
class TypedValues:
    """The number, time or truth value of each distinct cell of a column."""

    array: Any
    """An Arrow array. A missing value is null."""
    parsed_type: str = ""
    """How the source writes them, such as ``number_comma`` or ``%d/%m/%Y``, unless it does as programs do."""
    is_spelt: bool = False
    """True if the column's text is the source's own. Otherwise it was made from these values."""

    @property
    def family(self) -> str:
        """``number``, ``time`` or ``truth``. Values of one family can be compared."""
        return _family(self.array.type)

    @property
    def has_zone(self) -> bool:
        """True for times with a zone."""
        return bool(getattr(self.array.type, "tz", None))

    @property
    def notation(self) -> Notation:
        """The notation of the source, as far as its type shows it. Integers show no decimal mark."""
        kind = self.parsed_type
        is_fractional = self.family == "number" and not pa.types.is_integer(self.array.type)
        day_first = {"%d": True, "%m": False}.get(kind[:2])
        return Notation(DECIMAL_MARKS.get(kind, "." if is_fractional else ""), day_first)

    @cached_property
    def is_present(self) -> NDArray[np.bool_]:
        """Which values are not missing."""
        return np.asarray(self.array.is_valid())

    @cached_property
    def has_two_spellings(self) -> bool:
        """True if two texts have the same value, as 1.5 and 1.50 have."""
        return self.is_spelt and pc.count_distinct(self.array).as_py() < self.is_present.sum()

    @cached_property
    def texts(self) -> tuple[str, ...]:
        """The values in Python's spelling."""
        return tuple(map(text, self._shown.to_pylist()))

    @cached_property
    def _shown(self) -> Any:
        kind = self.array.type
        return shown_numbers(self.array) if is_narrow_float(kind) or pa.types.is_decimal(kind) else self.array

    def keys(self, *, in_utc: bool = False) -> NDArray[Any]:
        """Return numbers that compare as the values do. A time is in microseconds, and a missing value is 0."""
        values = self._shown
        if self.family == "time":
            values = pc.local_timestamp(values) if self.has_zone and not in_utc else values
            values = values.cast(pa.timestamp("us"), safe=False)
        return np.asarray((values if self.family == "number" else values.cast(pa.int64())).fill_null(0))

    def read_constant(self, constant: str, decimal: str, *, is_equality: bool) -> TypedValues | None:
        """Read a constant in the column's notation, or return None. ``decimal`` is the mark of the read options."""
        value: Any
        if self.family == "time":
            value = self._parse(constant) or parse_time(constant) or parse_time(self.notation.sort_key(constant))
        elif self.family == "truth":
            value = {"true": True, "false": False}.get(constant.lower())
        else:
            value = self._read_number(constant, decimal, is_equality=is_equality)
        if isinstance(value, float) and is_narrow_float(self.array.type):
            rounded = pa.array([round_to_type(value, self.array.type)])
            if (narrow := rounded.cast(self.array.type)).cast(pa.float64()).equals(rounded):
                return TypedValues(narrow)
        with suppress(OverflowError):
            return None if value is None else TypedValues(pa.array([value]))
        return None

    def _read_number(self, constant: str, decimal: str, *, is_equality: bool) -> Any:
        mark = self.notation.decimal
        # The text of a column that is not spelt shows a decimal point, so a constant may have either mark.
        notation = Notation("." if mark and not self.is_spelt and "," not in constant else mark or decimal)
        if is_equality and notation.exact(constant) is None:  # leading zeros and units count
            return None
        key = notation.sort_key(constant)
        if (number := number_of_key(key)) is None:
            return self._parse(constant)
        return int(key) if pa.types.is_integer(self.array.type) and key.lstrip("+-").isdecimal() else number

    def _parse(self, constant: str) -> Any:
        with suppress(pa.ArrowInvalid):
            return parse_column(pa.array([constant]), self.parsed_type)[0].as_py() if self.parsed_type else None
        return None


def _family(kind: Any) -> str:
    if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind):
        return "number"
    if pa.types.is_timestamp(kind) or pa.types.is_date(kind):
        return "time"
    return "truth" if pa.types.is_boolean(kind) else ""


def with_values(column: Column, cells: Any, version: Any = None, name: str = "", *, is_spelt: bool = False) -> Column:
    """Add what the reader made of a column. ``cells`` is its chunked array, which ``version`` has under ``name``."""
    kind = value_type(cells.type)
    if is_ordered(cells.type) and is_text(kind):
        order = category_order(cells.chunks) if version is None else version._categories(name)
        column = replace(column, categories=tuple(map(normalize_text, order)))
    if not _family(kind) and not (is_spelt and cells.null_count):
        return column
    rows = np.empty(len(column.values), np.int64)
    rows[column.codes] = np.arange(len(column.codes))  # equal texts have equal values, so any of their rows will do
    values = plain_values(cells).take(rows).combine_chunks()
    parsed_type = ""
    if version is not None:
        table, own_name = version._origin(name)
        parsed_type = table.notation(own_name)
    return _with_typed(column, TypedValues(values, parsed_type, is_spelt))


def with_declared_values(column: Column, types: Mapping[str, str], warn: Warn) -> Column:
    """Convert a file's column as publishing would. It stays as it is if a cell does not fit, which may be the error."""
    kind = types.get(column.name, "")
    if column.typed is not None and ("%" in kind or kind in {"date32", "timestamp", "timestamptz"}):
        cells = column.typed.array
    elif is_parsed_type(kind) and not column.floats:  # the point of a stored number is no thousands separator
        cells = pa.array(["" if each in column.nulls else each for each in column.values])
    else:
        return column
    try:
        if not (problem := describe_misreading(column.name, cells, kind)):
            values = convert(column.name, cells, kind)
            return _with_typed(column, TypedValues(values, kind if is_parsed_type(kind) else "", is_spelt=True))
    except pa.ArrowException as error:
        problem = str(error)
    warn(f"{problem}. The declared type is ignored, so constraints on {column.name!r} may give wrong results")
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


def encode_column(name: str, cells: Any) -> Column:
    """Build a column without a Python call for each cell. Typed values get Arrow's spelling, not Python's."""
    kind = value_type(cells.type)
    if not (is_text(kind) or _family(kind)) or pa.types.is_decimal(kind) or pa.types.is_float16(kind):
        return Column.of(name, (normalize_text(text(cell)) for cell in cells.to_pylist()))
    cells = cells.cast(pa.large_string()).fill_null("") if is_text(kind) else plain_values(cells)
    encoded = cells.combine_chunks().dictionary_encode(null_encoding="encode")
    codes, distinct = np.asarray(encoded.indices, np.int64), encoded.dictionary
    if getattr(kind, "tz", None):  # printing each time in its zone is slow
        distinct = distinct.cast(pa.timestamp(kind.unit))
    values = tuple(np.asarray(distinct.cast(pa.large_string()).fill_null("")))
    if is_text(kind) and normalize_text(joined := "\0".join(values)) != joined:
        merged = Column.of(name, map(normalize_text, values))
        values, codes = merged.values, merged.codes[codes]
    return Column(name, values, codes, np.bincount(codes))
