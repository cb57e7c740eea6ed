"""The values that the reader of a table gives to a column's cells. The detector's features use them.

Only tables that Arrow has read have them, so other modules import this one when they need it.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from synod.datasets.content.connectors.parsed_types import DECIMAL_MARKS, parse_column
from synod.datasets.content.tables.values import (
    is_narrow_float,
    round_to_type,
    shown_numbers,
)
from synod.datasets.detection.notation import Notation, number_of_key, parse_time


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
        return family_of(self.array.type)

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
        """The values in Python's spelling. Null and NaN are empty."""
        return tuple("" if value is None or value != value else str(value) for value in self._shown.to_pylist())  # noqa: PLR0124

    @cached_property
    def _shown(self) -> Any:
        kind = self.array.type
        return shown_numbers(self.array) if is_narrow_float(kind) or pa.types.is_decimal(kind) else self.array

    def keys(self) -> NDArray[Any]:
        """Return numbers that compare as the values do. A time is local, in microseconds. A missing value is 0."""
        values = self._shown
        if self.family != "time":
            return np.asarray((values if self.family == "number" else values.cast(pa.int64())).fill_null(0))
        values = pc.local_timestamp(values) if self.has_zone else values
        return np.asarray(values.cast(pa.timestamp("us"), safe=False).cast("int64").fill_null(0))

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


def family_of(kind: Any) -> str:
    """Return the `TypedValues.family` of an Arrow type, or an empty string if it has none."""
    if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind):
        return "number"
    if pa.types.is_timestamp(kind) or pa.types.is_date(kind):
        return "time"
    return "truth" if pa.types.is_boolean(kind) else ""
