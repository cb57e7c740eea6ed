"""Reads the records of an inspection, and their labels, from a data set version."""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any

import numpy as np

from synod.datasets.inspection.errors import InspectionError, WrongShape
from synod.datasets.inspection.layers import import_library


def read_records(data: Any, column: str | None, transform: Callable[[Any], Any] | None) -> tuple[Any, dict[str, Any]]:
    """Return the values of a version's records, and its Arrow columns in the same order."""
    if isinstance(column, list | tuple):
        raise InspectionError(
            "column= names one column. For several, use Records(data.to_pandas(columns), artifact=data.artifact)"
        )
    if data.is_table:
        table = data.to_arrow()
        columns = dict(zip(table.column_names, table.columns, strict=True))
        column = column or _text_column(table, data.name)
    else:
        table = data._by_file().describe()
        columns = dict(zip(table.column_names, table.columns, strict=True))
    if column is None:
        values = [_convert(sample["content"], transform, sample.get("name", "a file")) for sample in data._by_file()]
    else:
        cells = column_values(columns, column)
        values = [_convert(cell, transform, f"row {row + 1} of {column!r}") for row, cell in enumerate(cells)]
    if all(isinstance(each, str) or (isinstance(each, list) and each and isinstance(each[0], str)) for each in values):
        return values, columns
    if len(shapes := sorted({np.shape(each) for each in values})) > 1:
        raise WrongShape(
            f"the records of {data.name} have the shapes {shapes[0]} and {shapes[-1]}: make them equal with transform="
        )
    return np.stack([np.asarray(each) for each in values]), columns


def column_values(columns: dict[str, Any], name: str) -> list[Any]:
    """Return the values of a column, or raise `InspectionError`."""
    if name not in columns:
        raise InspectionError(f"the data have no column {name!r}; they have {', '.join(columns) or 'none'}")
    return list(columns[name].to_pylist())


def _text_column(table: Any, name: str) -> str:
    texts = [field.name for field in table.schema if str(field.type) in {"string", "large_string"}]
    if "text" not in texts and len(texts) != 1:
        raise InspectionError(
            f"say which column of {name} the model reads, with Records.from_version(data, column): it has "
            f"{', '.join(table.column_names)}"
        )
    return "text" if "text" in texts else str(texts[0])


def _convert(value: Any, transform: Callable[[Any], Any] | None, where: str) -> Any:
    if isinstance(value, dict) and "bytes" in value:  # an image, as Hugging Face stores it in a table
        value = value["bytes"]
    if value is None:
        raise InspectionError(f"{where} is missing: leave such rows out with a split")
    if isinstance(value, bytes):
        value = _decode(value, where)
    value = value if transform is None else transform(value)
    return value if isinstance(value, str | list) else np.asarray(value)


def _decode(content: bytes, where: str) -> Any:
    """Return an image as an upright RGB image of Pillow, and UTF-8 as text."""
    try:
        return content.decode()
    except UnicodeDecodeError:
        images, operations = import_library("PIL.Image", "Pillow"), import_library("PIL.ImageOps", "Pillow")
    try:
        return operations.exif_transpose(images.open(io.BytesIO(content))).convert("RGB")
    except (OSError, ValueError, images.DecompressionBombError) as error:
        raise InspectionError(f"{where} is neither text nor an image: {error}") from None
