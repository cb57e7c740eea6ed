"""Applies the option ``missing`` to columns of any type: -999 also matches -999.0, as it does in pandas."""

from __future__ import annotations

import re
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.connectors.type_inference import strip_thousands
from synod.datasets.content.options import ReadOptions, declared_decimal
from synod.datasets.content.tables.values import is_text, value_type

_NUMBER: Final = re.compile(r"(-?(?:0|[1-9]\d*))(?:([.,])(\d*))?([eE][-+]?\d{1,3})?", re.ASCII)
_GROUP_DIGITS: Final = 3


class MissingCells:
    """The texts that the option lists, and the numbers and times that they spell."""

    def __init__(self, options: ReadOptions) -> None:
        self._texts = options.missing or ()
        self.numbers = list(_read_numbers(options))
        self._by_type: dict[Any, Any] = {}

    def __bool__(self) -> bool:
        """Return True if the option lists anything."""
        return bool(self._texts)

    def clear(self, cells: Any) -> Any:
        """Return an array with null in place of the listed values."""
        kind = value_type(cells.type)
        if kind not in self._by_type:
            self._by_type[kind] = self._values_of(kind)
        if (listed := self._by_type[kind]) is None:
            return cells
        if not (is_listed := pc.is_in(cells.cast(listed.type), listed)).true_count:
            return cells
        return cells.take(pa.array(np.arange(len(cells)), mask=np.asarray(is_listed)))

    def _values_of(self, kind: Any) -> Any:
        """Return the listed values that a type can hold, or None if there are none."""
        if is_text(kind):
            return pa.array(self._texts, kind) if self._texts else None
        if pa.types.is_floating(kind):
            with np.errstate(over="ignore"):
                rounded = np.array(self.numbers, float).astype(f"float{kind.bit_width}")
            rounded = rounded[np.isfinite(rounded)].astype(float)
            return pa.array([*rounded, *-rounded[rounded == 0]]) if len(rounded) else None
        spellings = self._texts if pa.types.is_date(kind) or pa.types.is_timestamp(kind) else ()
        if pa.types.is_integer(kind) or pa.types.is_decimal(kind):
            spellings = tuple(f"{number.normalize():f}" for number in self.numbers)
        values = []
        for text in spellings:
            with suppress(pa.ArrowInvalid):
                values.append(pa.array([text]).cast(kind))
        return pa.concat_arrays(values) if values else None


def _read_numbers(options: ReadOptions) -> list[Decimal]:
    texts = (
        strip_thousands(pa.array(options.missing, pa.string()), options.thousands).to_pylist()
        if options.missing
        else []
    )
    numbers, point = [], declared_decimal(options) or ("" if "number_comma" in options.types.values() else ".")
    for found in filter(None, map(_NUMBER.fullmatch, texts)):
        whole, mark, fraction, exponent = found.groups("")
        # 9,000 may be nine thousand, and must not match 9.
        if len(fraction) != _GROUP_DIGITS or mark == point:
            numbers.append(Decimal(f"{whole}.{fraction}0{exponent}"))
    return numbers
