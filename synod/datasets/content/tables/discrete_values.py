"""Compares a column exactly with a value that its type may not hold, such as integers with 2.5.

Integers, decimals, dates, times and durations are whole multiples of a *step*, such as 0.01 or a millisecond. So any
bound lies at a cell's value or between two, and can be replaced by a value of the column's own type. Left to itself,
Arrow would cast the column instead, which fails for integers above 2^24, and for times in another unit or zone.
"""

from __future__ import annotations

import datetime as dt
import math
import operator
from collections.abc import Iterable
from decimal import Decimal
from fractions import Fraction
from typing import Any, Final

import numpy as np
import pyarrow as pa

RELATIONS: Final = {
    "=": operator.eq,
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}

_NANOSECONDS: Final = {"day": 86_400 * 10**9, "s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_BEYOND_EVERY_TYPE: Final = Fraction(10**400)


def family_of(kind: Any) -> str:
    """Return what an Arrow type measures. Types of one family can be compared; other types have none."""
    if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind):
        return "number"
    if pa.types.is_timestamp(kind) or pa.types.is_date(kind):
        return "instant"
    return "time of day" if pa.types.is_time(kind) else "duration" if pa.types.is_duration(kind) else ""


def is_discrete(kind: Any) -> bool:
    """Return True for a type whose values are multiples of a step."""
    return bool(family_of(kind)) and not pa.types.is_floating(kind)


def is_number(value: Any) -> bool:
    """Return True for a number of Python or NumPy. A truth value and a duration are integers only by inheritance."""
    is_numeric = isinstance(value, int | float | Decimal | np.integer | np.floating)
    return is_numeric and not isinstance(value, bool | np.timedelta64)


def to_steps(value: Any, kind: Any) -> Fraction | None:
    """Return a value as a multiple of a discrete type's step, or None if it is of another family."""
    if family_of(kind) == "number":
        number = _to_number(value, is_decimal=pa.types.is_decimal(kind))
        return None if number is None else number / _step(kind)
    scalar = _to_scalar(value)
    if scalar is None or family_of(scalar.type) != family_of(kind):
        return None
    return int(scalar.value) * _step(scalar.type) / _step(kind)


def _to_number(value: Any, *, is_decimal: bool) -> Fraction | None:
    if isinstance(value, pa.Scalar):
        value = np.float32(value.as_py()) if isinstance(value, pa.FloatScalar) else value.as_py()
    if not is_number(value):
        return None
    if isinstance(value, int | np.integer):
        return Fraction(int(value))
    if math.isnan(value):
        return None
    if math.isinf(value):
        return _BEYOND_EVERY_TYPE if value > 0 else -_BEYOND_EVERY_TYPE
    # Beside decimals, a float means the digits that it shows: 0.35 is not 0.34999999999999997.
    return Fraction(str(value) if is_decimal or isinstance(value, Decimal) else float(value))


def _to_scalar(value: Any) -> Any:
    """Convert a time to Arrow with all its digits. Return None for anything else."""
    if isinstance(value, pa.Scalar):
        return value if value.is_valid else None
    if getattr(value, "nanosecond", 0) or getattr(value, "nanoseconds", 0):  # pandas' own types
        value = value.asm8
    if not isinstance(value, dt.date | dt.time | dt.timedelta | np.datetime64 | np.timedelta64):
        return None
    if isinstance(value, np.datetime64 | np.timedelta64) and np.datetime_data(value.dtype)[0] not in _NANOSECONDS:
        value = value.astype(f"{value.dtype.kind}8[s]")  # Arrow has no hours, days or months
    return pa.scalar(value)


def _step(kind: Any) -> Fraction:
    """Return the distance between two neighbouring values. That of a time is in nanoseconds."""
    if pa.types.is_decimal(kind):
        return Fraction(10) ** -int(kind.scale)
    if pa.types.is_integer(kind):
        return Fraction(1)
    return Fraction(_NANOSECONDS["day" if pa.types.is_date32(kind) else getattr(kind, "unit", "ms")])


def _range(kind: Any) -> tuple[int, int]:
    """Return the lowest and the highest value of a type, in steps."""
    if pa.types.is_decimal(kind):
        return 1 - 10**kind.precision, 10**kind.precision - 1
    if pa.types.is_unsigned_integer(kind):
        return 0, 2**kind.bit_width - 1
    return -(2 ** (kind.bit_width - 1)), 2 ** (kind.bit_width - 1) - 1


def _from_steps(steps: list[int], kind: Any) -> Any:
    if pa.types.is_decimal(kind):
        return pa.array([Decimal(f"{each}e{-kind.scale}") for each in steps], kind)
    if pa.types.is_integer(kind):
        return pa.array(steps, kind)
    return pa.array(steps, f"int{kind.bit_width}").view(kind)


def compare(column: Any, relation: str, steps: Fraction, kind: Any) -> Any:
    """Return the expression that compares a column with a value of `to_steps`. As in Arrow, no null satisfies it."""
    lowest, highest = _range(kind)
    is_equality = relation in {"=", "==", "!="}
    if not lowest <= steps <= highest or (is_equality and steps.denominator != 1):
        holds_for_all = RELATIONS[relation](lowest, steps)
        return column.is_valid() if holds_for_all else column.is_valid() & column.is_null()
    # Among integers, "> 2.5" is "> 2", and ">= 2.5" is ">= 3".
    bound = math.floor(steps) if relation in {">", "<="} else math.ceil(steps)
    return RELATIONS[relation](column, _from_steps([bound], kind)[0])


def to_members(values: Iterable[Fraction], kind: Any) -> Any:
    """Return those values of `to_steps` that a cell can equal, as an array of the type."""
    lowest, highest = _range(kind)
    return _from_steps([int(each) for each in values if each.denominator == 1 and lowest <= each <= highest], kind)
