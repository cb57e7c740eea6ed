"""Reads Parquet's page headers. Arrow allocates what they declare, and does not compare that with the footer."""

from __future__ import annotations

from collections.abc import Iterator
from typing import IO, Any, Final

import pyarrow as pa

FIELDS_MAX: Final = 16
DEPTH_MAX: Final = 2
"""A page header holds the header of its kind of page, which holds statistics."""

# Types in Thrift's compact protocol.
_BOOLEANS, _INTEGERS, _BINARY, _STRUCT = (1, 2), (4, 5, 6), 8, 12
_DAMAGED: Final = "a page header is damaged"


def page_sizes(stream: IO[bytes], chunk: Any) -> Iterator[tuple[int, int]]:
    """Yield the decompressed size and the number of values of each page in a column chunk. Raises `ArrowInvalid`."""
    position = chunk.data_page_offset
    if chunk.has_dictionary_page and 0 < chunk.dictionary_page_offset < position:
        position = chunk.dictionary_page_offset
    remaining = chunk.num_values
    while remaining > 0:
        stream.seek(position)
        match _read_struct(stream):
            case {1: int(kind), 2: int(size), 3: int(stored), **rest} if min(size, stored) >= 0:
                page = rest.get({0: 5, 3: 8}.get(kind, -1))  # the header of a data page, in version 1 or 2
                values = page.get(1) if isinstance(page, dict) else 0
            case _:
                raise pa.ArrowInvalid(_DAMAGED)
        if not isinstance(values, int) or values < 0:
            raise pa.ArrowInvalid(_DAMAGED)
        end = stream.tell()
        yield end - position + size, values
        position, remaining = end + stored, remaining - values


def _read_struct(stream: IO[bytes], depth: int = 0) -> dict[int, Any]:
    """Return the integers and structs among the fields, by id."""
    fields: dict[int, Any] = {}
    number = 0
    for _ in range(FIELDS_MAX):
        delta, kind = divmod(_read_byte(stream), 16)
        if not kind:
            return fields
        number = number + delta if delta else _read_integer(stream)
        if number in fields or not 0 < number < 1 << 15:
            break
        if kind in _INTEGERS:
            fields[number] = _read_integer(stream)
        elif kind == _STRUCT and depth < DEPTH_MAX:
            fields[number] = _read_struct(stream, depth + 1)
        elif kind == _BINARY:
            stream.seek(_read_varint(stream) % (1 << 32) + stream.tell())
        elif kind not in _BOOLEANS:
            break
    raise pa.ArrowInvalid(_DAMAGED)


def _read_integer(stream: IO[bytes]) -> int:
    zigzag = _read_varint(stream)
    return zigzag >> 1 ^ -(zigzag & 1)


def _read_varint(stream: IO[bytes]) -> int:
    value = 0
    for shift in range(0, 63, 7):
        byte = _read_byte(stream)
        value |= (byte & 127) << shift
        if byte < 128:
            return value
    raise pa.ArrowInvalid(_DAMAGED)


def _read_byte(stream: IO[bytes]) -> int:
    if not (content := stream.read(1)):
        raise pa.ArrowInvalid(_DAMAGED)
    return content[0]
