"""Per-record CRC-32 checksums for the state, so that corrupt data is detected instead of served.

    ...       the record
    4 bytes   little endian: chosen so that the CRC-32 of key, record and these bytes is 0

A CRC of 0 is also the initial value. So any concatenation of keys and records has CRC 0, and one call verifies many.

An environment has checksums on all records or on none. The empty table `CHECKSUM_MARKER` marks the former. Environments
from earlier releases lack it and are read unverified.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from struct import Struct
from typing import Final, TypeAlias

from replica.storage.disk.crc import crc32

Item: TypeAlias = tuple[bytes, bytes]

CHECKSUM_MARKER: Final = "sealed"

CHECKSUM_BYTES: Final = 4

AT_ONCE_MIN: Final = 1
"""The size of the first chunk that a scan verifies, small for callers that need one item. Each next is 4 times as
large.
"""

AT_ONCE_MAX: Final = 256

_TO_ZERO: Final = 0x6DD90A9D
"""The four bytes that take a CRC-32 of 0 back to 0."""

_pack = Struct("<I").pack


def add_checksum(key: bytes, record: bytes) -> bytes:
    """Return the record with its checksum for ``key``."""
    return record + _pack(crc32(key + record) ^ _TO_ZERO)


def add_checksums(items: Iterable[Item]) -> list[Item]:
    """Apply `add_checksum` to several items."""
    pack, to_zero, checksum = _pack, _TO_ZERO, crc32  # locals, because this runs for every put
    return [(key, record + pack(checksum(key + record) ^ to_zero)) for key, record in items]


def is_intact(key: bytes, stored: bytes) -> bool:
    """Return True if the stored record's checksum matches."""
    return crc32(key + stored) == 0


def first_corrupt(items: Sequence[Item]) -> bytes | None:
    """Return the key of the first item that fails its checksum, or None."""
    if crc32(b"".join(chain.from_iterable(items))) == 0:
        return None
    return next((key for key, stored in items if not is_intact(key, stored)), None)


def strip_checksums(items: Sequence[Item]) -> list[Item]:
    """Remove the checksums from verified items."""
    without = slice(-CHECKSUM_BYTES)
    return [(key, stored[without]) for key, stored in items]
