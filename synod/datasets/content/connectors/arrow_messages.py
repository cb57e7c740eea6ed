"""Reads the metadata of Arrow's IPC messages. Arrow decodes each buffer that they list, even if they overlap."""

from __future__ import annotations

import struct
from typing import Final

import numpy as np

_DICTIONARY_BATCH, _RECORD_BATCH = 2, 3
_VERSIONS: Final = (3, 4)
"""The metadata versions V4 and V5. Arrow refuses the others."""

_PREFIXES_BYTES: Final = (0, 4, 8)
"""A read begins at the metadata, at their length, or at the marker before that length."""


def has_shared_buffers(content: bytes) -> bool:
    """Return True if a read from an Arrow file begins with a message whose buffers overlap."""
    for start in _PREFIXES_BYTES:
        try:
            offsets, lengths = _read_buffers(memoryview(content)[start:]).T
        except (struct.error, ValueError):  # these bytes are no batch's metadata
            continue
        used = np.flatnonzero(lengths > 0)
        order = used[np.argsort(offsets[used])]
        if (np.diff(offsets[order]) < lengths[order][:-1]).any():
            return True
    return False


def _read_buffers(data: memoryview) -> np.ndarray[tuple[int, ...], np.dtype[np.int64]]:
    """Return the offset and the length of each buffer. The field numbers are those of Arrow's ``Message.fbs``."""
    message = _follow(data, 0)
    version, kind = _read(data, "<h", _field(data, message, 0)), _read(data, "<B", _field(data, message, 1))
    if version not in _VERSIONS or kind not in {_DICTIONARY_BATCH, _RECORD_BATCH}:
        raise ValueError("not a batch")
    batch = _follow(data, _field(data, message, 2))
    if kind == _DICTIONARY_BATCH:
        batch = _follow(data, _field(data, batch, 1))
    buffers = _follow(data, _field(data, batch, 2))
    return np.frombuffer(data, "<i8", 2 * _read(data, "<I", buffers), buffers + 4).reshape(-1, 2)


def _field(data: memoryview, table: int, number: int) -> int:
    """Return the position of a field of a FlatBuffers table. Raises `ValueError` if it is absent."""
    vtable, slot = table - _read(data, "<i", table), 4 + 2 * number
    if vtable < 0 or slot >= _read(data, "<H", vtable) or not (offset := _read(data, "<H", vtable + slot)):
        raise ValueError("no such field")
    return table + offset


def _follow(data: memoryview, position: int) -> int:
    return position + _read(data, "<I", position)


def _read(data: memoryview, layout: str, position: int) -> int:
    return int(struct.unpack_from(layout, data, position)[0])
