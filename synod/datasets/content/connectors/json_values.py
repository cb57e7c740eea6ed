"""Lossless type inference for JSON values.

Arrow's parser is fast, but its inference rounds long numbers and drops time zones. A `Shape` therefore records the
kinds of values in each field, from Arrow's result where that is exact and from Python's parser elsewhere, and picks a
type that represents them all. The fallback is the original text.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.connectors.type_inference import fit_doubles, is_exact

EXACT_INTEGER_MAX: Final = 1 << 53
"""A double holds every integer up to this."""

_NAIVE_TIME: Final = r"^\d{4}-\d\d-\d\d([ T]\d\d(:\d\d(:\d\d)?)?)?$"
_ONLY_NUMBERS: Final = bytes(byte if byte in b"0123456789.eE+-" else ord(" ") for byte in range(256))
_SPACE: Final = re.compile(r"\s*")

_TYPES: Final[tuple[tuple[set[str], Any], ...]] = (
    (set(), pa.null()),
    ({"bool"}, pa.bool_()),
    ({"int", "long"}, pa.int64()),
    ({"int", "float"}, pa.float64()),
    ({"time"}, pa.timestamp("s")),
)
"""The first type whose tags include all those of a field is its type."""

_NUMBERS: Final = {"int", "long", "float", "inexact"}


class Number(str):
    """A JSON number in its original spelling."""

    __slots__ = ()


def parse_rows(chunk: bytes) -> Iterator[dict[str, Any]]:
    """Yield the objects in JSON text or in its top-level lists, with numbers as `Number`. Raises `ValueError`."""
    decoder = json.JSONDecoder(parse_int=Number, parse_float=Number, parse_constant=Number, object_pairs_hook=_object)
    text, position = chunk.decode(), 0
    while (space := _SPACE.match(text, position)) and space.end() < len(text):
        value, position = decoder.raw_decode(text, space.end())
        for row in value if isinstance(value, list) else [value]:
            if not isinstance(row, dict):
                raise ValueError(f"a row is {_dumps(row)[:40]}, not an object")
            yield row


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) < len(pairs):
        names = [name for name, _ in pairs]
        raise ValueError(f"an object has the field {max(found, key=names.count)!r} twice")
    return found


class Shape:
    """The kinds of values seen at one position in the rows."""

    def __init__(self) -> None:
        self.tags: set[str] = set()
        self.fields: dict[str, Shape] = {}
        """By name for objects; the items of lists are under ``[]``."""

    def _field(self, name: str) -> Shape:
        if name not in self.fields:
            self.fields[name] = Shape()
        return self.fields[name]

    def add_value(self, value: Any) -> None:
        """Add a value from `parse_rows`."""
        if isinstance(value, dict):
            self.tags.add("object")
            for name, each in value.items():
                self._field(name).add_value(each)
        elif isinstance(value, list):
            self.tags.add("list")
            items = self._field("[]")
            for each in value:
                items.add_value(each)
        elif isinstance(value, Number):
            self.tags.add(_number_tag(value))
        elif isinstance(value, str):
            value.encode()  # rejects a lone surrogate
            self.tags.add("time" if "text" not in self.tags and _is_naive_time(value) else "text")
        elif value is not None:
            self.tags.add("bool")

    def add_array(self, array: Any) -> None:
        """Add an Arrow array for which `is_lossless` holds, with times still as text."""
        kind = array.type
        if pa.types.is_struct(kind):
            self.tags.add("object")
            for field, child in zip(kind, array.flatten(), strict=True):
                self._field(field.name).add_array(child)
        elif pa.types.is_list(kind):
            self.tags.add("list")
            self._field("[]").add_array(array.flatten())
        elif pa.types.is_integer(kind):
            low, high = pc.min_max(array).as_py().values()
            self.tags.add("long" if max(-low, high) > EXACT_INTEGER_MAX else "int")
        elif pa.types.is_string(kind):
            self.tags.add("time" if "text" not in self.tags and _are_naive_times(array) else "text")
        elif not pa.types.is_null(kind):
            self.tags.add("bool" if pa.types.is_boolean(kind) else "float")

    def arrow_type(self, warn: Callable[[str], None], path: str = "") -> Any:
        """Return an Arrow type that represents every value seen."""
        if self.tags == {"object"}:
            inner = {name: f"{path}.{name}" if path else name for name in self.fields}
            return pa.struct([(name, each.arrow_type(warn, inner[name])) for name, each in self.fields.items()])
        if self.tags == {"list"}:
            return pa.list_(self.fields["[]"].arrow_type(warn, f"{path}[]"))
        for tags, kind in _TYPES:
            if self.tags <= tags:
                return kind
        if not (self.tags <= _NUMBERS or self.tags <= {"time", "text"}):
            warn(f"the field {path!r} holds values of different types, and was read as text: set types to confirm")
        return pa.string()


def _number_tag(number: str) -> str:
    if number.lstrip("-").isdecimal():
        if len(number) > 20 or not -(1 << 63) <= int(number) < 1 << 63:
            return "inexact"
        return "long" if abs(int(number)) > EXACT_INTEGER_MAX else "int"
    return "float" if number in {"NaN", "Infinity", "-Infinity"} or is_exact(number) else "inexact"


def _is_naive_time(text: str) -> bool:
    try:
        return bool(re.match(_NAIVE_TIME, text) and datetime.fromisoformat(text))
    except ValueError:
        return False


def _are_naive_times(array: Any) -> bool:
    if not all(pc.all(pc.match_substring_regex(part, _NAIVE_TIME), min_count=0).as_py() for part in (array[:8], array)):
        return False
    try:
        array.cast(pa.timestamp("s"))
    except pa.ArrowInvalid:
        return False
    return not pc.any(pc.starts_with(array, "0000")).as_py()


def _double_arrays(array: Any) -> Iterator[Any]:
    """Yield the floating-point leaves of a nested array."""
    if pa.types.is_struct(array.type):
        for child in array.flatten():
            yield from _double_arrays(child)
    elif pa.types.is_list(array.type):
        yield from _double_arrays(array.flatten())
    elif pa.types.is_floating(array.type):
        yield array


def is_lossless(array: Any, chunk: bytes) -> bool:
    """Return True if Arrow's parser has certainly rounded no number of the chunk."""
    doubles = list(_double_arrays(array))
    if any((pc.max(pc.abs(each)).as_py() or 0) >= EXACT_INTEGER_MAX for each in doubles):
        return False
    if not doubles:
        return True
    # Digits inside strings also match, which at worst falls back to the slower parser.
    tokens = pc.ascii_split_whitespace(pa.array([chunk.translate(_ONLY_NUMBERS)], pa.large_string())).flatten()
    tokens = tokens.filter(pc.greater(pc.binary_length(tokens), 5))
    return fit_doubles(tokens.filter(pc.match_substring_regex(tokens, r"^-?\d+(\.\d+([eE][-+]?\d+)?|[eE]-\d+)$")))


def with_times_as_text(kind: Any) -> Any:
    """Return the type with timestamps replaced by strings."""
    if pa.types.is_struct(kind):
        return pa.struct([(field.name, with_times_as_text(field.type)) for field in kind])
    if pa.types.is_list(kind):
        return pa.list_(with_times_as_text(kind.value_type))
    return pa.string() if pa.types.is_timestamp(kind) else kind


def convert_value(value: Any, kind: Any) -> Any:
    """Convert a value from `parse_rows` to the Python object that Arrow expects for the type ``kind``."""
    if value is None:
        return None
    if pa.types.is_struct(kind):
        return {field.name: convert_value(value.get(field.name), field.type) for field in kind}
    if pa.types.is_list(kind):
        inner = kind.value_type
        return [convert_value(each, inner) for each in value]
    if pa.types.is_string(kind):
        return str(value) if isinstance(value, str) else _dumps(value)
    if pa.types.is_timestamp(kind):
        return datetime.fromisoformat(value)
    return float(value) if pa.types.is_floating(kind) else int(value) if pa.types.is_integer(kind) else value


def _dumps(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_dumps(name)}: {_dumps(each)}" for name, each in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_dumps, value)) + "]"
    return str(value) if isinstance(value, Number) else json.dumps(value, ensure_ascii=False)
