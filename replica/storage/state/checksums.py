"""A checksum behind each record of the state, so that what a disk has changed is found and not served.

    ...       the record
    4 bytes   little endian: makes the CRC-32 of key, record and these bytes 0

A CRC that has come to 0 is where it began. So records that lie behind each other, keys included, come to 0 as well, and
many are checked at the price of one.

The records of an environment are sealed or they are not: it holds an empty table, `CHECKSUM_MARKER`, if they are.
Releases before this one wrote none, and what they have stored is read as it is.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from struct import Struct
from typing import Final, TypeAlias
from zlib import crc32

Item: TypeAlias = tuple[bytes, bytes]

CHECKSUM_MARKER: Final = "sealed"
"""The table that says that the records around it are sealed."""

CHECKSUM_BYTES: Final = 4

AT_ONCE_MIN: Final = 1
"""Records that a scan checks together at first, for whoever wants one is not to read many; then four times as many."""

AT_ONCE_MAX: Final = 256

_TO_ZERO: Final = 0x6DD90A9D
"""What four bytes must hold to bring a CRC-32 of 0 back to 0."""

_pack = Struct("<I").pack


def add_checksum(key: bytes, record: bytes) -> bytes:
    """The record as it is stored under ``key``."""
    return record + _pack(crc32(key + record) ^ _TO_ZERO)


def add_checksums(items: Iterable[Item]) -> list[Item]:
    """`add_checksum` of several items."""
    pack, to_zero, checksum = _pack, _TO_ZERO, crc32  # this is paid for each put
    return [(key, record + pack(checksum(key + record) ^ to_zero)) for key, record in items]


def is_intact(key: bytes, stored: bytes) -> bool:
    """Is that what was stored under ``key``?"""
    return crc32(key + stored) == 0


def first_corrupt(items: Sequence[Item]) -> bytes | None:
    """The key of the first item that is not what was stored; None when all are."""
    if crc32(b"".join(chain.from_iterable(items))) == 0:
        return None
    return next((key for key, stored in items if not is_intact(key, stored)), None)


def strip_checksums(items: Sequence[Item]) -> Iterator[Item]:
    """The items without their seals, which have been checked."""
    return ((key, stored[:-CHECKSUM_BYTES]) for key, stored in items)
