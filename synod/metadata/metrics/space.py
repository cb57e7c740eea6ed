"""The space that an object's points take in any layout: its size, and its removal."""

from __future__ import annotations

import asyncio

from replica.client import Delete
from replica.client.ranges import successor
from replica.kv.operations import DeleteRange, Simple, prefix_end
from synod.metadata.metrics.summaries import stored_entries
from synod.metadata.storage.database import Database


class PointSpace:
    """Measures and removes an object's points, summaries and their index entries."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys

    async def size(self, owner: int, revision: int) -> int:
        """Return the bytes of their keys and values, without superseded versions. It reads them all."""

        async def measure(prefix: bytes) -> int:
            pages = self._db.scan_prefix(prefix, revision)
            return sum([sum(len(item.key) + len(item.value) for item in page) async for page in pages])

        entries, sizes = await asyncio.gather(
            self._index_entries(owner, revision), asyncio.gather(*map(measure, self._prefixes(owner)))
        )
        return sum(sizes) + sum(map(len, entries))

    async def deletions(self, owner: int, revision: int) -> list[Simple]:
        """Return the deletions for an object that is deleted at ``revision``, to be executed in order."""

        async def delete(prefix: bytes) -> list[Simple]:
            pages = self._db.scan_prefix(prefix, revision, keys_only=True)
            return [DeleteRange(page[0].key, successor(page[-1].key)) async for page in pages]

        entries, ranges = await asyncio.gather(
            self._index_entries(owner, revision), asyncio.gather(*map(delete, self._prefixes(owner)))
        )
        lists = self._keys.name_lists_of(owner)
        ranges.append([Delete(self._keys.tail(owner)), DeleteRange(lists, prefix_end(lists))])
        return [*map(Delete, entries), *(part for parts in ranges for part in parts)]

    async def _index_entries(self, owner: int, revision: int) -> list[bytes]:
        summaries = await self._db.read_prefix(self._keys.summaries_of(owner), revision)
        return [key for item in summaries for key in stored_entries(self._keys, owner, item)]

    def _prefixes(self, owner: int) -> list[bytes]:
        keys = self._keys
        columns = keys.columns_of(owner)
        return [keys.rows_of(owner), keys.envelope(columns), columns, keys.metrics_of(owner), keys.summaries_of(owner)]
