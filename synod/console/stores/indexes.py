"""The console's derived indexes: one for each store, shared by all its visitors."""

from __future__ import annotations

import asyncio
import hashlib
from typing import Final
from weakref import WeakValueDictionary

from replica import __version__
from replica.client.port import scheme_of
from replica.system.platforms import home
from synod.metadata.index.engine import DerivedIndex
from synod.metadata.index.feed import Statistics

MEMORY_BYTES: Final = 64 << 20
"""The page caches of all indexes together."""


class IndexPool:
    """The indexes of a cluster's stores, by key prefix. Each opens its file at its first search."""

    def __init__(self, endpoints: str) -> None:
        self.statistics = Statistics()
        self._endpoints = endpoints
        self._indexes: WeakValueDictionary[str, DerivedIndex] = WeakValueDictionary()
        """An index is kept alive by its connections, and once it is open by its background tasks."""

    @property
    def size_bytes(self) -> int:
        """The size of all files."""
        return sum(index.size_bytes for reference in self._indexes.valuerefs() if (index := reference()))

    def of(self, prefix: str) -> DerivedIndex:
        """Return the index of a store."""
        if (index := self._indexes.get(prefix)) is None:
            name = hashlib.sha256(f"{self._endpoints}\0{prefix}".encode()).hexdigest()[:16]
            stem = None if scheme_of(self._endpoints) == "memory" else home() / "index" / name
            index = DerivedIndex(
                stem, release=__version__, follow=True, statistics=self.statistics, cache_bytes=self._cache_bytes
            )
            self._indexes[prefix] = index
        return index

    async def close(self) -> None:
        """Close all files."""
        await asyncio.gather(*(index.close() for index in self._indexes.values()))

    def _cache_bytes(self) -> int:
        return MEMORY_BYTES // max(1, sum(index.is_open for index in self._indexes.values()))
