"""The fast path for batches of plain puts: parses, indexes and answers them without per-put Python code.

A *plain* put has no condition, no ``previous``, no lease and no system key. It takes one revision, which is its result.
Most batches consist of them.

Keys and values are kept in two columns, so that loops in C can process them. The fast path changes no behaviour:
`replica.kv.batches.unpack` accepts the same payloads as the same puts, and the results are the same bytes.
`replica.kv.history` converts the puts to versions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import repeat
from operator import itemgetter
from typing import Any, Final, Literal

import msgspec

from .operations import SYSTEM_PREFIX, Key, Number, Put, Value, prefix_end

_SYSTEM_END: Final = prefix_end(SYSTEM_PREFIX)

_SHORT_PUT: Final = b"\x93\x01"
"""The start of a put that omits all defaults, as the client library's puts do."""

_WITH_PRINCIPAL: Final = 0x94
"""The first byte of a payload of four elements."""

_HEAD_BYTES_MAX: Final = 15
"""The most bytes that precede a payload's first operation."""

_key: Final = itemgetter(1)
_value: Final = itemgetter(2)
_encode: Final = msgspec.msgpack.Encoder().encode
# Bare tuples instead of `Put` structs: saves 6 % of a put's CPU time end to end, with 512 in flight.
_decode: Final = msgspec.msgpack.Decoder(tuple[Number, list[tuple[Literal[1], Key, Value]]]).decode
_decode_with_principal: Final = msgspec.msgpack.Decoder(
    tuple[Number, list[tuple[Literal[1], Key, Value]], bool, bytes]
).decode
_exhaust: Final = deque[None](maxlen=0).extend


class PlainPuts(msgspec.Struct, frozen=True, gc=False):
    """Consecutive plain puts, in columns."""

    keys: list[bytes]
    values: list[bytes]
    acknowledged: int = 0
    """The acknowledged mark of their payload."""
    principal: bytes = b""

    @classmethod
    def of(cls, puts: Sequence[Put]) -> PlainPuts:
        """Convert puts that are known to be plain."""
        return cls([put.key for put in puts], [put.value for put in puts])


def plain_puts_in(payload: bytes) -> PlainPuts | None:
    """Parse and validate a payload of only plain puts in their shortest encoding. Return None for any other.

    None does not mean that the payload is invalid: `replica.kv.batches.unpack` decides that.
    """
    acknowledged, puts, principal = _short_puts_in(payload)
    keys: list[bytes] = list(map(_key, puts))
    if not keys or (min(keys) < _SYSTEM_END and any(map(bytes.startswith, keys, repeat(SYSTEM_PREFIX)))):
        return None
    return PlainPuts(keys, list(map(_value, puts)), acknowledged, principal)


def lone_put_in(payload: bytes) -> bytes | None:
    """Return the value if the payload is a single plain put, else None."""
    _, puts, _ = _short_puts_in(payload)
    return puts[0][2] if len(puts) == 1 and not puts[0][1].startswith(SYSTEM_PREFIX) else None


def _short_puts_in(payload: bytes) -> tuple[int, Sequence[tuple[int, bytes, bytes]], bytes]:
    """Return a payload's acknowledged mark, operations and principal if all are puts in their shortest encoding."""
    if payload.find(_SHORT_PUT, 0, _HEAD_BYTES_MAX + len(_SHORT_PUT)) < 0:
        return 0, (), b""
    try:
        if payload[0] == _WITH_PRINCIPAL:
            acknowledged, puts, system, principal = _decode_with_principal(payload)
            return acknowledged, () if system else puts, principal
        acknowledged, puts = _decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return 0, (), b""
    return acknowledged, puts, b""


def encode_written(first: int, number: int) -> bytes:
    """Encode ``number`` `Written` results with consecutive revisions from ``first`` on."""
    return _encode(list(zip(repeat(1), range(first, first + number), repeat(None))))


class PutsByKey(dict[bytes, list[Any]]):
    """Plain puts by key, each as a flat list: revision, value, revision, value, and so on."""

    __slots__ = ("_opened",)

    def __init__(self, opened: Callable[[bytes], None]) -> None:
        """``opened`` is called with each key before its list is created."""
        self._opened = opened

    def __missing__(self, key: bytes) -> list[Any]:
        self._opened(key)
        puts: list[Any] = []
        self[key] = puts
        return puts

    def add(self, first: int, puts: PlainPuts) -> None:
        """Add ``puts`` at consecutive revisions from ``first`` on."""
        revisions = range(first, first + len(puts.keys))
        _exhaust(map(list.extend, map(self.__getitem__, puts.keys), zip(revisions, puts.values, strict=True)))
