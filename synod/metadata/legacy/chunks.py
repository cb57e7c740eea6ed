"""Reads the metric points of layouts 1 and 2.

A *chunk* is a list of points of one metric, within one window of `WINDOW_STEPS` steps. Its key has the window and a
unique serial number. In layout 2, each writer has a summary of its own points of each metric. Layout 1 has none.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from operator import attrgetter
from typing import Final

from replica.client import KeyValue
from replica.kv.operations import prefix_end
from synod.metadata.metrics.columns import by_step
from synod.metadata.model import Point
from synod.metadata.model.errors import StaleRevision
from synod.metadata.storage import point_keys
from synod.metadata.storage.database import Database
from synod.metadata.storage.point_keys import WINDOW_STEPS, decode_chunk

PAGE_CHUNKS: Final = 256
NAMES_PAGE_KEYS: Final = 64


class ChunkReader:
    """Reads the chunks of one store."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys
        self._summarized_since = 0
        """The revision since which every point is summarized; 0 while unknown."""

    async def read(self, owner: int, name: str, revision: int, first: int, last: int) -> AsyncIterator[list[Point]]:
        """Yield the points of each window that has steps from ``first`` to before ``last``, by step and commit."""
        low = self._keys.metric(owner, name, first // WINDOW_STEPS)
        high = self._keys.metric(owner, name, (last - 1) // WINDOW_STEPS + 1)
        async for chunks in self.windows(low, high, revision):
            yield sorted([point for chunk in chunks for point in decode_chunk(chunk.value)], key=by_step)

    async def list_keys(self, owner: int, name: str, revision: int) -> frozenset[bytes]:
        """Return the keys of a metric's chunks."""
        pages = self._db.scan_prefix(self._keys.metric(owner, name), revision, keys_only=True)
        return frozenset([item.key async for page in pages for item in page])

    async def names(self, owner: int, revision: int) -> set[str]:
        """Return the names in the keys of chunks, since layout 1 has no summaries. It has no hashed names either."""
        first = self._keys.metrics_of(owner)
        last, names = prefix_end(first), set[str]()
        # A page may hold many short metrics; the rest of a long one is skipped.
        while page := await anext(self._db.scan(first, last, revision, keys_only=True, page=NAMES_PAGE_KEYS), None):
            names.update(filter(None, (point_keys.chunk_name(self._keys, item.key) for item in page)))
            first = point_keys.after_metric(self._keys, page[-1].key)
        return names

    async def windows(self, first: bytes, last: bytes, revision: int) -> AsyncIterator[list[KeyValue]]:
        """Yield the chunks of each window in a key range, in commit order."""
        window: list[KeyValue] = []
        async for page in self._db.scan(first, last, revision, page=PAGE_CHUNKS):
            for chunk in page:
                if window and point_keys.window_prefix(chunk.key) != point_keys.window_prefix(window[0].key):
                    yield sorted(window, key=attrgetter("create_revision"))
                    window = []
                window.append(chunk)
        if window:
            yield sorted(window, key=attrgetter("create_revision"))

    async def summarized_revision(self, revision: int, at: int | None) -> int:
        """See `SummaryStore.with_summaries`."""
        if not self._summarized_since:
            key = self._keys.summarised
            item = await self._db.get_key(key, revision) or await self._db.get_key(key)
            if item is None and at is None:
                await self._db.migrate()
                item = await self._db.get_key(key)
            self._summarized_since = 0 if item is None else item.create_revision
        if 0 < self._summarized_since <= revision:
            return revision
        if at is None:
            return await self._db.revision()
        since = f"revision {self._summarized_since}" if self._summarized_since else "the next query without at="
        raise StaleRevision(f"metric summaries are available from {since} on", self._summarized_since)
