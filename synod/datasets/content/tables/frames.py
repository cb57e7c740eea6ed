"""Conversion between data frames and Arrow tables that keeps indexes and long integers."""

from __future__ import annotations

import datetime as dt
import json
import math
from collections.abc import Mapping
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.connectors.json_values import EXACT_INTEGER_MAX
from synod.datasets.content.connectors.schemas import without_views
from synod.filestore.errors import ContentError


def to_arrow_table(data: Any) -> Any:
    """Convert a pandas or Polars frame, or a mapping of columns, to an Arrow table. Raises `ContentError`."""
    pandas = hasattr(data, "reset_index") and hasattr(data, "index")
    try:
        table = _from_pandas(data) if pandas else data if isinstance(data, pa.Table) else pa.table(data)
    except (TypeError, ValueError, OverflowError, pa.ArrowException) as error:
        is_frame = pandas or isinstance(data, Mapping) or hasattr(data, "__arrow_c_stream__")
        problem = "cannot be stored as a table" if is_frame else "is neither a frame nor a path"
        raise ContentError(f"{type(data).__name__} {problem}: {_describe_mixture(data) or error}") from None
    if not table.num_columns:
        raise ContentError("the frame has no columns")
    if isinstance(data, Mapping) or (pandas and data.ndim == 2):
        for (name, values), kind in zip(data.items(), table.schema.types[-len(data.keys()) :], strict=True):
            if pa.types.is_temporal(kind) and (isinstance(values, list | tuple) or getattr(values, "dtype", "") == "O"):
                _check_times(name, values)
    return table


def _describe_mixture(data: Any) -> str:
    """Name the first column that Arrow rejects and whose values have several types. Return "" if there is none."""
    for name, values in data.items() if isinstance(data, Mapping) or hasattr(data, "iloc") else ():
        if not isinstance(values, list | tuple) and getattr(values, "dtype", "") != "O":
            continue
        try:
            pa.array(values, from_pandas=True)
        except (TypeError, ValueError, OverflowError, pa.ArrowException):
            present = (each for each in values if not _is_missing(each))
            if len(kinds := list(dict.fromkeys(type(each).__name__ for each in present))) > 1:
                return (
                    f"the column {name!r} mixes {' and '.join(kinds)} values. "
                    "Convert it to one type, as with astype('string') or pandas.to_numeric"
                )
    return ""


def _is_missing(value: Any) -> bool:
    is_nan = isinstance(value, float) and math.isnan(value)
    return value is None or is_nan or type(value).__name__ in {"NAType", "NaTType"}


def for_parquet(table: Any) -> Any:
    """Convert the categories on which Arrow's writer aborts: views, and extension types as from ``pandas.cut``."""
    for index, column in enumerate(table.columns):
        if (field := without_views(table.field(index))).type != column.type:
            table = table.set_column(index, field, column.cast(field.type))
        if pa.types.is_dictionary(column.type) and isinstance(column.type.value_type, pa.BaseExtensionType):
            array = column.combine_chunks()
            names = pa.array([str(each) for each in array.dictionary.to_pandas()], pa.string())
            array = pa.DictionaryArray.from_arrays(array.indices, names, ordered=column.type.ordered)
            table = table.set_column(index, table.field(index).with_type(array.type), [array])
    return table


def periods_as_text(table: Any) -> Any:
    """Convert the pandas periods of a table or batch to text such as ``2020-01``. Arrow stores them as ordinals."""
    for index, field in enumerate(table.schema):
        # Until pandas has registered the extension type, its name is in the field's metadata.
        name = getattr(field.type, "extension_name", None) or (field.metadata or {}).get(b"ARROW:extension:name")
        if name in {"pandas.period", b"pandas.period"}:
            import pandas as pd

            frequency = getattr(field.type, "freq", None)
            frequency = frequency or json.loads(field.metadata[b"ARROW:extension:metadata"])["freq"]
            ordinals = table.column(index).cast(pa.int64()).to_pylist()
            texts = {each: str(pd.Period(ordinal=each, freq=frequency)) for each in set(ordinals) - {None}}
            table = table.set_column(index, field.name, pa.array(map(texts.get, ordinals), pa.string()))
    return table


def durations_as_text(table: Any) -> Any:
    """Convert durations to ISO 8601, such as ``PT200.5S``. Arrow's CSV writer would leave out their unit."""
    for index, field in enumerate(table.schema):
        if pa.types.is_duration(field.type):
            digits = {"s": 0, "ms": 3, "us": 6, "ns": 9}[field.type.unit]
            counts = table.column(index).cast(pa.int64()).to_pylist()
            texts = [None if each is None else _format_duration(each, digits) for each in counts]
            table = table.set_column(index, field.name, pa.array(texts, pa.string()))
    return table


def _format_duration(count: int, digits: int) -> str:
    seconds, fraction = divmod(abs(count), 10**digits)
    number = f"{seconds}.{fraction:0{digits}}".rstrip("0").removesuffix(".")
    return f"{'-' if count < 0 else ''}PT{number}S"


def _check_times(name: Any, values: Any) -> None:
    """Raise `ContentError` for a mixture: Arrow takes the first value's type, and drops hours or assumes a zone."""
    present = (each for each in values if isinstance(each, dt.date) and each == each)  # noqa: PLR0124 - NaT
    if len({isinstance(each, dt.datetime) and (1 if each.tzinfo is None else 2) for each in present}) > 1:
        raise ContentError(f"the column {name!r} mixes dates, times or times with a zone: convert it to one of them")


def _from_pandas(data: Any) -> Any:
    """Index levels become the first columns, except unnamed integers, which only number rows."""
    frame = data.to_frame() if data.ndim == 1 else data
    table = pa.Table.from_pandas(frame, preserve_index=False)
    names, columns = table.column_names, table.columns
    levels = frame.index.nlevels
    for level in reversed(range(levels)):
        values = frame.index.get_level_values(level)
        if values.name is None and levels == 1 and (values.dtype.kind in "iu" or not len(values)):
            continue
        name = str(values.name) if values.name is not None else "index" if levels == 1 else f"level_{level}"
        column = pa.chunked_array([pa.array(values, from_pandas=True)])
        if name in names and columns[names.index(name)].equals(column):
            continue  # set_index(drop=False)
        while name in names:
            name += "_"
        names.insert(0, name)
        columns.insert(0, column)
    return pa.table(columns, names=names).replace_schema_metadata(table.schema.metadata)


def to_pandas(table: Any) -> Any:
    """Convert a table to a pandas frame. Integers with nulls become floats, unless that would round them."""
    import pandas as pd

    frame = table.to_pandas(date_as_object=False)
    for index, column in enumerate(table.columns):
        if any(_would_round(chunk) for chunk in column.chunks) and _may_have_nulls(column):
            nullable = {pa.int64(): pd.Int64Dtype(), pa.uint64(): pd.UInt64Dtype()}.get(column.type)
            frame.isetitem(index, pd.array(column.to_pylist(), dtype=nullable or object))
    return frame


def _may_have_nulls(column: Any) -> bool:
    return bool(column.null_count or pa.types.is_nested(column.type))


def _would_round(array: Any) -> bool:
    if pa.types.is_struct(array.type):
        return any(map(_would_round, array.flatten()))
    if pa.types.is_list(array.type) or pa.types.is_large_list(array.type):
        return _would_round(array.flatten())
    if not pa.types.is_integer(array.type):
        return False
    low, high = pc.min_max(array).as_py().values()
    return low is not None and max(-low, high) > EXACT_INTEGER_MAX
