"""The parts of the keys of columns and chunks that follow the prefix of their metric."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from synod.metadata.model import Point
from synod.metadata.storage.keys import CONVERTED, Keys

WINDOW_STEPS: Final = 4096
"""The steps of one window. A chunk, the record of points in layouts 1 and 2, lies within one."""

decode_chunk: Final = msgspec.msgpack.Decoder(list[Point]).decode

_STEP_BIAS: Final = 1 << 48
_SUFFIX_BYTES: Final = 38


class Column(NamedTuple):
    """What a column's key says."""

    key: bytes
    number: int
    first_step: int
    last_step: int
    size: int

    @property
    def sequence(self) -> bytes:
        return self.key[:-_SUFFIX_BYTES]


def parse_column(key: bytes) -> Column:
    suffix = key[-_SUFFIX_BYTES:]
    first, last = int(suffix[8:21], 16) - _STEP_BIAS, int(suffix[21:34], 16) - _STEP_BIAS
    return Column(key, int(suffix[:8], 16), first, last, int(suffix[34:], 16))


def column_bound(sequence: bytes, number: int) -> bytes:
    """Return the prefix of a column's key."""
    return sequence + b"%08x" % number


def column_key(sequence: bytes, number: int, first_step: int, last_step: int, size: int) -> bytes:
    return column_bound(sequence, number) + b"%013x%013x%04x" % (first_step + _STEP_BIAS, last_step + _STEP_BIAS, size)


def window_prefix(chunk: bytes) -> bytes:
    return chunk[:-16]


def first_step_of_window(chunk: bytes) -> int:
    digits = chunk[-30:-17]
    return WINDOW_STEPS * (int(digits[1:], 16) - _STEP_BIAS if digits.startswith(b"-") else int(digits, 16))


def chunk_name(keys: Keys, chunk: bytes) -> str | None:
    """Return the name of a chunk's metric; None if it is hashed."""
    name = keys.metric_in(chunk)[17:]
    return name[1:].decode() if name.startswith(b"=") else None


def after_metric(keys: Keys, chunk: bytes) -> bytes:
    """Return the first key after all chunks of the same metric."""
    return keys.metrics + keys.metric_in(chunk) + b"\x01"


def converted_sequence(keys: Keys, chunk: bytes) -> bytes:
    """Return the sequence of columns that a chunk is converted to."""
    return keys.columns + keys.metric_in(chunk) + b"\x00" + CONVERTED
