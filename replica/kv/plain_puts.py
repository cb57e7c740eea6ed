"""Runs of plain puts, which nearly all runs are, dealt with as a whole: no line of Python runs for each put.

*Plain* is a put that has no condition, asks for nothing, brings no lease and is about no key of the system. Each takes
one revision, and that is its answer.

Keys and values are kept as two columns, as column stores do, so that loops in C can go over them. This is only a
shorter way: what is accepted here, `replica.kv.batches.unpack` accepts as the same puts, and the answers are the same
bytes. `replica.kv.history` makes versions of them.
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
"""How a put begins that leaves out all defaults, as the client library's do."""

_HEAD_BYTES_MAX: Final = 15
"""What may stand before the first operation of a payload."""

_key: Final = itemgetter(1)
_value: Final = itemgetter(2)
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[Number, list[tuple[Literal[1], Key, Value]]]).decode
_exhaust: Final = deque[None](maxlen=0).extend


class PlainPuts(msgspec.Struct, frozen=True, gc=False):
    """Plain puts that follow each other."""

    keys: list[bytes]
    values: list[bytes]
    acknowledged: int = 0
    """Of the payload that they are all of."""

    @classmethod
    def of(cls, puts: Sequence[Put]) -> PlainPuts:
        """Of puts that are known to be plain."""
        return cls([put.key for put in puts], [put.value for put in puts])


def plain_puts_in(payload: bytes) -> PlainPuts | None:
    """The operations of a payload, every limit checked, if all are plain puts in their shortest form; else None.

    None says nothing about the payload: `replica.kv.batches.unpack` judges all others.
    """
    acknowledged, puts = _short_puts_in(payload)
    keys: list[bytes] = list(map(_key, puts))
    if not keys or (min(keys) < _SYSTEM_END and any(map(bytes.startswith, keys, repeat(SYSTEM_PREFIX)))):
        return None
    return PlainPuts(keys, list(map(_value, puts)), acknowledged)


def lone_put_in(payload: bytes) -> bytes | None:
    """The value of the put, if `plain_puts_in` would find one and no more; else None."""
    _, puts = _short_puts_in(payload)
    return puts[0][2] if len(puts) == 1 and not puts[0][1].startswith(SYSTEM_PREFIX) else None


def _short_puts_in(payload: bytes) -> tuple[int, Sequence[tuple[int, bytes, bytes]]]:
    """What a payload acknowledges, and its operations if all are puts in their shortest form."""
    if payload.find(_SHORT_PUT, 0, _HEAD_BYTES_MAX + len(_SHORT_PUT)) < 0:
        return 0, ()
    try:
        acknowledged, puts = _decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return 0, ()
    return acknowledged, puts


def encode_written(first: int, number: int) -> bytes:
    """The results of so many plain puts from revision ``first`` on: the bytes of as many `Written`."""
    return _encode(list(zip(repeat(1), range(first, first + number), repeat(None))))


class PutsByKey(dict[bytes, list[Any]]):
    """Plain puts that have got their revisions. Of each key: revision, value, revision, value, and so on."""

    __slots__ = ("_arrived", "_opened")

    def __init__(self, opened: Callable[[bytes], None]) -> None:
        """``opened`` is told of each key before it gets its list."""
        self._opened = opened
        self._arrived: list[object] = []

    def __missing__(self, key: bytes) -> list[Any]:
        self._opened(key)
        puts: list[Any] = []
        self[key] = puts
        return puts

    def add(self, first: int, puts: PlainPuts) -> None:
        """``puts`` take effect at consecutive revisions from ``first`` on."""
        revisions = list(range(first, first + len(puts.keys)))
        self._arrived += (revisions, puts.values)
        _exhaust(map(list.extend, map(self.__getitem__, puts.keys), zip(revisions, puts.values, strict=True)))

    def take_arrived(self) -> object:
        """What keeps the revisions and values so far alive; to be dropped once they have been written.

        They are then freed in the order in which they came, and their memory is handed out in order again. Freed key by
        key, it would be handed out at random, and each new put would miss the processor's caches.
        """
        arrived, self._arrived = self._arrived, []
        return arrived
