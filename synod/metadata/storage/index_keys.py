"""The keys of index entries: a value, encoded so that keys sort by it, then an id and possibly a writer."""

from __future__ import annotations

import math
import struct
import sys
from array import array
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from replica.client import KeyValue
from replica.kv.operations import prefix_end

INDEXED_BYTES_MAX: Final = 64
"""Strings are indexed by a prefix of this length; queries recheck the objects."""


class Index(msgspec.Struct, frozen=True):
    """An index's key prefix, and the length of the key suffix after the value: an id, and possibly a writer."""

    begin: bytes
    suffix_bytes: int

    def ids(self, page: Iterable[KeyValue]) -> list[int]:
        """Return the object id of each key."""
        return [int(item.key[-self.suffix_bytes :][:16], 16) for item in page]

    def value_keys(self, page: Iterable[KeyValue]) -> list[bytes]:
        """Return each key up to its id."""
        return [item.key[: -self.suffix_bytes] for item in page]

    def value_key(self, value: Any) -> bytes:
        """Return the prefix of the entries with a value."""
        return self.begin + encode_value(value)

    @property
    def numbers(self) -> bytes:
        """The prefix of the entries whose value is a number."""
        return self.begin + b"n"

    def prefix_range(self, text: str) -> tuple[bytes, bytes]:
        """Return a key range that holds the strings that start with a text."""
        prefix = self.value_key(text)[:-1]
        return prefix, prefix_end(prefix)

    def comparison_range(self, relation: str, value: Any) -> tuple[bytes, bytes]:
        """Return a key range that holds the values that are ``=``, ``<``, ``<=``, ``>`` or ``>=`` a value."""
        key = self.value_key(value)
        if relation == "=":
            return key, prefix_end(key)
        # Long strings are indexed by a prefix, so an equal entry may lie on either side of the bound.
        same, kind = key[:-1] if isinstance(value, str) else key, key[: len(self.begin) + 1]
        return (kind, prefix_end(same)) if relation in {"<", "<="} else (same, prefix_end(kind))


def rank_of(value: float) -> int:
    """Return an integer of 64 bits that sorts like a number. Integers beyond 2**53 may collide."""
    try:
        number = float(value) + 0.0
    except OverflowError:
        number = math.inf if value > 0 else -math.inf
    bits = int.from_bytes(struct.pack(">d", number))
    return bits ^ 0xFFFF_FFFF_FFFF_FFFF if bits >> 63 else bits | 1 << 63


def number_of(rank: int) -> float:
    """Reverse `rank_of`."""
    bits = rank ^ 1 << 63 if rank >> 63 else rank ^ 0xFFFF_FFFF_FFFF_FFFF
    return float(struct.unpack(">d", bits.to_bytes(8))[0])


def number_key(prefix: bytes, rank: int) -> bytes:
    """Like `Index.value_key`, given `Index.numbers` and the result of `rank_of`."""
    return prefix + b"%016x" % rank


def encode_value(value: Any) -> bytes:
    """Encode a property value for an index, preserving order."""
    if isinstance(value, bool):
        return b"b1" if value else b"b0"
    if isinstance(value, int | float):
        return number_key(b"n", rank_of(value))
    assert isinstance(value, str)
    return b"s" + value.encode("utf-8", "surrogatepass")[:INDEXED_BYTES_MAX] + b"\x00"


def entry_owner(key: bytes) -> int:
    """Return the object in an entry of the index of a tag or a metric statistic."""
    return int(key[-32:-16], 16)


def parse_numbers(prefix: bytes, page: Sequence[KeyValue]) -> tuple[array[int], array[int]]:
    """Return the rank of the number, and the id, of each entry under `Index.numbers`."""
    at = len(prefix)
    pairs = array("Q", bytes.fromhex(b"".join([item.key[at : at + 32] for item in page]).decode()))
    if sys.byteorder == "little":
        pairs.byteswap()
    return pairs[::2], pairs[1::2]


def has_ambiguous_order(key: bytes) -> bool:
    """Return True if a key encodes a string with a zero byte, for which key order is not value order."""
    return b"\x00" in key[:-1]
