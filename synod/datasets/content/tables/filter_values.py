"""Reads the values in a filter's terms as their column's type, so that ``"2019-03-15"`` can bound a time."""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.errors import ContentError, warn_about
from synod.datasets.content.tables.values import is_narrow_float, round_to_type, value_type


def read_value(value: Any, field: Any) -> Any:
    """Return what Arrow should compare a column with. Arrow's own scalars stay as they are. Raises `ContentError`."""
    kind = value_type(field.type)
    if isinstance(value, float) and is_narrow_float(kind):
        return round_to_type(value, kind)
    if isinstance(value, float) and pa.types.is_decimal(kind):
        with suppress(pa.ArrowException, TypeError):  # a number that the type cannot hold equals no cell anyway
            return pa.scalar(Decimal(str(value)), kind).as_py()
    _warn_of_utc_midnight([value], field)
    try:
        if isinstance(value, str) and pa.types.is_time(kind):
            return dt.time.fromisoformat(value)
        if isinstance(value, str | dt.datetime) and _has_dates(kind):
            return _read_time(value, kind)
    except ValueError as error:
        raise ContentError(
            f"invalid filter: {value!r} cannot be compared with the column {field.name!r}, which is {kind} ({error}). "
            "Write times in ISO 8601, such as 2019-03-15 or 2019-03-15 08:30, with an offset only if the column has "
            "a zone"
        ) from None
    return value


def read_members(values: Iterable[Any], field: Any) -> Any:
    """Like `read_value`, for the values of ``in``."""
    kind = value_type(field.type)
    is_converted = is_narrow_float(kind) or pa.types.is_decimal(kind) or pa.types.is_temporal(kind)
    if not is_converted or isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    values = list(values) if isinstance(values, Iterator) else values
    if is_narrow_float(kind) and getattr(values, "dtype", None) == "float64":
        rounded = [round_to_type(each, kind) for each in values]
        return pa.array(rounded, pa.float64(), from_pandas=hasattr(values, "iloc"))
    if not any(isinstance(each, str | float | dt.datetime) for each in values) or any(each != each for each in values):  # noqa: PLR0124
        _warn_of_utc_midnight(values, field)
        return values  # Arrow converts an array as a whole, with its NaN or NaT
    members = [read_value(each, field) for each in values]
    # A set has one type. A value that the column's type cannot hold, such as noon among dates, equals no cell.
    if pa.types.is_decimal(kind):
        return [Decimal(each) if isinstance(each, int) else each for each in members if not isinstance(each, float)]
    if _has_dates(kind) and all(isinstance(each, pa.TimestampScalar | dt.date) for each in members):
        return pa.array([cast for each in members if (cast := _cast_exactly(each, kind)) is not None], kind)
    return members


def _warn_of_utc_midnight(values: Iterable[Any], field: Any) -> None:
    """Arrow reads a date object as midnight in UTC, and released programs may rely on that."""
    zone = getattr(value_type(field.type), "tz", None)
    if zone not in {None, "UTC", "+00:00"} and (day := next((each for each in values if type(each) is dt.date), None)):
        warn_about(
            f"the filter on {field.name!r}",
            f"a date object means midnight in UTC. Pass '{day}' for midnight in {zone}, or '{day}T00:00Z' to confirm",
        )


def _cast_exactly(value: Any, kind: Any) -> Any:
    scalar = value if isinstance(value, pa.Scalar) else pa.scalar(value)
    with suppress(pa.ArrowInvalid):
        cast = scalar.cast(kind)
        return cast if cast.cast(scalar.type) == scalar else None
    return None


def _has_dates(kind: Any) -> bool:
    return bool(pa.types.is_timestamp(kind) or pa.types.is_date(kind))


def _read_time(value: str | dt.datetime, kind: Any) -> Any:
    """As in constraints, a date means midnight, and a time without a zone is the column's local time."""
    import pandas as pd

    zone = getattr(kind, "tz", None)
    if isinstance(value, str):
        dt.datetime.fromisoformat(value)  # pandas would guess what 03/04/2019 means
    time = pd.Timestamp(value)  # unlike Python, pandas keeps nanoseconds
    if time.tzinfo and not zone and (isinstance(value, str) or pa.types.is_timestamp(kind)):
        raise ValueError("the column has no zone")
    scalar = pa.scalar(time, pa.timestamp("ns" if time.nanosecond else "us", "UTC" if time.tzinfo else None))
    return pc.assume_timezone(scalar, zone) if zone and not time.tzinfo else scalar
