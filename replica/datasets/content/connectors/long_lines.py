"""JSON Lines that are too long for Arrow's parser, which takes a megabyte a line: Python's reads them, more slowly."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from datetime import datetime
from typing import Any, Final

import pyarrow as pa

LINE_BYTES_MAX: Final = 900_000

_TEXT_CHARACTERS: Final = 100
"""So much of a text shows that it is no date."""


def has_long_line(piece: bytes) -> bool:
    """Is one of them too long?"""
    return any(len(line) > LINE_BYTES_MAX for line in io.BytesIO(piece))


def shortened(piece: bytes) -> bytes:
    """Short lines in which Arrow finds the same fields and types. Raises `ValueError`."""
    return "\n".join(json.dumps(part) for row in _rows(piece) for part in _parts(row)).encode()


def table_of(piece: bytes, schema: Any) -> Any:
    """The lines as a table with that schema. Raises `ValueError` and Arrow's errors."""
    kind = pa.struct(schema)
    return pa.Table.from_struct_array(pa.array([_typed(row, kind) for row in _rows(piece)], kind))


def _rows(piece: bytes) -> list[Any]:
    return [json.loads(line) for line in io.BytesIO(piece) if line.strip()]


def _parts(value: Any) -> Iterator[Any]:
    """Small values that together have the shape of one."""
    if isinstance(value, str):
        yield value[:_TEXT_CHARACTERS]
    elif len(json.dumps(value)) <= LINE_BYTES_MAX // 2:
        yield value
    elif isinstance(value, dict):
        yield from ({name: part} for name, field in value.items() for part in _parts(field))
    elif len(value) == 1:
        yield from ([part] for part in _parts(value[0]))
    else:
        yield from _parts(value[: len(value) // 2])
        yield from _parts(value[len(value) // 2 :])


def _typed(value: Any, kind: Any) -> Any:
    """A value as Arrow's parser would take it: dates are written as text, and integers may stand among fractions."""
    if value is None:
        return None
    if pa.types.is_struct(kind):
        return {field.name: _typed(value.get(field.name), field.type) for field in kind}
    if pa.types.is_list(kind):
        inner = kind.value_type
        return [_typed(each, inner) for each in value]
    if pa.types.is_timestamp(kind):
        return datetime.fromisoformat(value)
    return float(value) if pa.types.is_floating(kind) else value
