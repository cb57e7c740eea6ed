"""Name lists: compression dictionaries that spare rows from repeating the names of their metrics.

A writer stores a list once it has uploaded the same names `REPEATS_MIN` times, and refers to it only after it has read
it back. Lists are immutable, named by their digest, and stay until their object is deleted.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from cachetools import LRUCache

from replica.client import Put
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database

REPEATS_MIN: Final = 16

LIST_BYTES: Final = range(48, 32_000)
"""Shorter lists save nothing, and longer ones exceed deflate's window."""

COUNTED_MAX: Final = 10_000
DIGEST_BYTES: Final = 8

_MARK: Final = b"N"
"""Begins a row that refers to a list. No zlib stream begins with it."""

_STORED: Final = -1


def list_digest(row: bytes) -> bytes:
    """Return the digest of the list that a stored row refers to; empty if there is none."""
    return row[1 : 1 + DIGEST_BYTES] if row.startswith(_MARK) else b""


def decompress(row: bytes, names: bytes) -> bytes:
    """Decompress a row, given its list if it has one. Raises `zlib.error`, also for a missing or wrong list."""
    if not row.startswith(_MARK):
        return zlib.decompress(row)
    stream = zlib.decompressobj(zdict=names)
    content = stream.decompress(row[1 + DIGEST_BYTES :])
    if not stream.eof:
        raise zlib.error("the row is truncated")
    return content


class RowCompressor:
    """Compresses the rows of one client."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self._uploads = LRUCache[tuple[str, bytes], int](COUNTED_MAX)
        """By cluster, because a restored one may lack a list, and by the list's key: a count, or `_STORED`."""

    async def compress(self, owner: int, metrics: Sequence[str], content: bytes, level: int) -> tuple[bytes, list[Put]]:
        """Return the row to store, and the list to store with it if that is due."""
        names = encode(metrics)
        if len(names) not in LIST_BYTES:
            return zlib.compress(content, level), []
        digest = blake2b(names, digest_size=DIGEST_BYTES).digest()
        key = self._db.keys.name_list(owner, digest)
        counted = self._db.incarnation, key
        uploads, puts = self._uploads.get(counted, 0), []
        if uploads >= REPEATS_MIN:
            (item,) = await self._db.fetch_nearby([key])
            if item is None:
                puts.append(Put(key, names))
            elif item.value == names:
                uploads = self._uploads[counted] = _STORED
        if uploads != _STORED:
            self._uploads[counted] = uploads + 1
            return zlib.compress(content, level), puts
        stream = zlib.compressobj(level, zdict=names)
        return _MARK + digest + stream.compress(content) + stream.flush(), []
