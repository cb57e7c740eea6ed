"""Reads the values in a filter's terms as their column's type, so that ``"2019-03-15"`` can bound a time.

A value that these rules do not know goes to Arrow as it is.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal
from fractions import Fraction
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.tables import discrete_values
from synod.datasets.content.tables.discrete_values import RELATIONS, family_of, is_discrete, is_number, to_steps
from synod.datasets.content.tables.values import is_narrow_float, is_text, round_to_type, value_type
from synod.filestore.errors import ContentError


def column_of(name: Any, field: Any) -> Any:
    """Return the expression of a column. Arrow cannot compare float16, so that is widened."""
    return pc.field(name).cast(pa.float32()) if pa.types.is_float16(value_type(field.type)) else pc.field(name)


def compare(name: Any, relation: str, value: Any, field: Any) -> Any:
    """Return the expression for a term with one of `RELATIONS`. Raises `ContentError`."""
    kind = value_type(field.type)
    if is_discrete(kind) and (steps := _read_steps(value, field)) is not None:
        return discrete_values.compare(pc.field(name), relation, steps, kind)
    return RELATIONS[relation](
        column_of(name, field), _read_float(value, kind) if pa.types.is_floating(kind) else value
    )


def read_members(values: Iterable[Any], field: Any) -> Any:
    """Return the value set for a term with ``in``. Raises `ContentError`."""
    kind = value_type(field.type)
    if is_text(kind) and isinstance(values, list | tuple | set) and not values:
        return pa.array([], kind)  # Arrow infers no type for it, and then refuses it beside text
    if not family_of(kind):
        return values
    is_array = isinstance(values, pa.Array | pa.ChunkedArray) or getattr(values, "dtype", "object") != "object"
    # Arrow converts an array as a whole, and makes pandas' NaN and NaT null.
    members: Any = _to_arrow(values) if is_array else list(values)
    if pa.types.is_floating(kind):
        return _read_floats(members, kind, is_arrows_own=members is values)
    with suppress(pa.ArrowException, OverflowError):  # a million ids need no call for each
        whole = members if is_array else pa.array(members) if pa.types.is_integer(kind) else None
        if whole is not None and (whole.type == kind or all(map(pa.types.is_integer, (whole.type, kind)))):
            return whole.cast(kind)
    if is_array and members is not values:  # unlike Arrow's, pandas' times without a zone are local times
        members = [each if scalar.is_valid else None for each, scalar in zip(values, members, strict=True)]
    present = [each for each in members if not _is_null(each) and not _is_nan(each)]
    steps = [found for each in present if (found := _read_steps(each, field)) is not None]
    if len(steps) < len(present):
        return values if is_array else members
    nulls = pa.nulls(int(any(map(_is_null, members))), kind)
    return pa.concat_arrays([discrete_values.to_members(steps, kind), nulls])


def _to_arrow(values: Any) -> Any:
    array = values if isinstance(values, pa.Array | pa.ChunkedArray) else pa.array(values)
    return array.cast(array.type.value_type) if pa.types.is_dictionary(array.type) else array


def _is_null(value: Any) -> bool:
    if isinstance(value, pa.Scalar):
        return not value.is_valid
    return value is None or type(value).__name__ in {"NAType", "NaTType"}  # of pandas


def _is_nan(value: Any) -> bool:
    number = value.as_py() if isinstance(value, pa.FloatScalar | pa.DoubleScalar) else value
    return isinstance(number, float | np.floating) and bool(np.isnan(number))


def _read_float(value: Any, kind: Any) -> Any:
    """Round a number as the cells were. Arrow's own scalars stay as they are, if Arrow can compare them."""
    if isinstance(value, pa.HalfFloatScalar):
        return value.cast(pa.float32())
    if not is_number(value):
        return value
    number = float(Decimal(value) if isinstance(value, int) else value)  # a Decimal overflows to infinity
    return round_to_type(number, kind) if is_narrow_float(kind) else number


def _read_floats(members: Any, kind: Any, *, is_arrows_own: bool) -> Any:
    if is_arrows_own:
        return members.cast(pa.float32()) if pa.types.is_float16(members.type) else members
    values = members if isinstance(members, list) else members.to_pylist()
    numbers = [None if _is_null(each) else _read_float(each, kind) for each in values]
    if not all(isinstance(each, float | None) for each in numbers):
        return members
    if not is_narrow_float(kind):
        return pa.array(numbers, pa.float64())
    # Arrow would round a number beyond the type's range to infinity or zero.
    with np.errstate(over="ignore", under="ignore"):
        return pa.array([n for n in numbers if n is None or _is_nan(n) or float(np.float32(n)) == n], pa.float32())


def _read_steps(value: Any, field: Any) -> Fraction | None:
    kind = value_type(field.type)
    if isinstance(value, pa.StringScalar | pa.LargeStringScalar):
        value = value.as_py()
    elif isinstance(value, np.datetime64) and type(day := value.item()) is dt.date:
        value = day
    if type(value) is dt.date and pa.types.is_timestamp(kind):
        value = value.isoformat()  # midnight in the column's zone, where Arrow would take that of UTC
    try:
        if isinstance(value, str) and pa.types.is_time(kind):
            value = dt.time.fromisoformat(value)
        elif family_of(kind) == "instant" and isinstance(value, str | dt.datetime | np.datetime64 | pa.TimestampScalar):
            value = _read_time(value, kind)
        return to_steps(value, kind)
    except ValueError as error:
        raise ContentError(
            f"invalid filter: {value!r} cannot be compared with the column {field.name!r}, which is {kind} ({error}). "
            "Write times in ISO 8601, such as 2019-03-15 or 2019-03-15 08:30, with an offset only if the column has "
            "a zone"
        ) from None


def _read_time(value: Any, kind: Any) -> Any:
    """As in constraints, a date means midnight, and a time without a zone is the column's local time."""
    import pandas as pd

    zone = getattr(kind, "tz", None)
    if isinstance(value, np.datetime64 | pa.TimestampScalar):
        # These are instants without a zone's name, as in an Arrow expression: left to Arrow unless both sides agree.
        has_zone = isinstance(value, pa.TimestampScalar) and bool(value.type.tz)
        return value if has_zone == bool(zone) or pa.types.is_date(kind) else None
    if isinstance(value, str):
        dt.datetime.fromisoformat(value)  # pandas would guess what 03/04/2019 means
    time = pd.Timestamp(str(value) if isinstance(value, str) else value)  # unlike Python, pandas keeps nanoseconds
    if time.tzinfo and not zone and (isinstance(value, str) or pa.types.is_timestamp(kind)):
        raise ValueError("the column has no zone")
    scalar = pa.scalar(time, pa.timestamp("ns" if time.nanosecond else "us", "UTC" if time.tzinfo else None))
    return pc.assume_timezone(scalar, zone) if zone and not time.tzinfo else scalar
