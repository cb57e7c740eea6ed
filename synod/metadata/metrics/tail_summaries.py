"""Tail summaries: the summary of each metric in an object's rows, so that a reader need not decode them all.

A writer stores one from time to time (`merger`), and every client caches those that it has read. Each names the rows
that it covers, and a reader adds the later ones. It is derived data: one that is missing, unreadable, or outdated by a
merge is ignored, so releases that know nothing of it may write and merge the same tail.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from typing import Final, Generic, TypeVar

import msgspec
from cachetools import LRUCache

from replica.client import Compare, KeyValue, Put
from synod.metadata.metrics.guard import OwnerGuard
from synod.metadata.metrics.rows import Row, Tail, TailExtent, TailReader
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import trailing_id

S = TypeVar("S")

SUMMARY_WEIGHT: Final = 1280
"""The least weight of the rows between two stored summaries: 33 rows of 30 metrics, or 75 rows of one point."""

STORED_BYTES_MAX: Final = 1 << 20
"""A larger summary, of about 30,000 metrics, is not stored."""

CACHED_SUMMARIES_MAX: Final = 200_000

FEW_METRICS: Final = 8
"""A read of so few metrics defers summarizing the others."""

FORMAT: Final = b"\x01"


class TailSummary(msgspec.Struct, Generic[S], frozen=True, array_like=True):
    """A summary of each metric in the rows of an extent."""

    extent: TailExtent
    metrics: dict[str, S]


class _PartialSummary(msgspec.Struct, Generic[S], frozen=True):
    """Like `TailSummary`, except that ``metrics`` lacks the last rows of the extent, which are in ``deferred``."""

    extent: TailExtent
    metrics: dict[str, S]
    deferred: Sequence[Row] = ()
    deferred_weight: int = 0

    def size(self) -> int:
        """Return about how many summaries take as much memory."""
        return min(1 + len(self.metrics) + self.deferred_weight // 8, CACHED_SUMMARIES_MAX)

    def extend(self, added: Tail) -> _PartialSummary[S]:
        """Defer later rows."""
        extent = self.extent.extend(added.rows, added.revision)
        weight = self.deferred_weight + extent.weight - self.extent.weight
        return _PartialSummary(extent, self.metrics, [*self.deferred, *added.rows], weight)


def decode_tail_summary(content: bytes, kind: type[S]) -> TailSummary[S] | None:
    """Decode a stored summary. Returns None if it is damaged or has another format."""
    if not content.startswith(FORMAT):
        return None
    try:
        return msgspec.msgpack.decode(zlib.decompress(content[1:]), type=TailSummary[kind])  # type: ignore[valid-type]
    except (zlib.error, ValueError, msgspec.MsgspecError):
        return None


class TailSummaryStore(Generic[S]):
    """Reads, caches and stores tail summaries. ``add_rows`` extends a metric's summary, a ``kind``, by later rows."""

    def __init__(
        self,
        db: Database,
        tails: TailReader,
        kind: type[S],
        add_rows: Callable[[S | None, str, Sequence[Row]], S | None],
    ) -> None:
        self._db, self._keys = db, db.keys
        self._tails, self._kind, self._add_rows = tails, kind, add_rows

    @property
    def _cache(self) -> LRUCache[int, _PartialSummary[S]]:
        return self._db.cache("tail summaries", lambda: LRUCache(CACHED_SUMMARIES_MAX, _PartialSummary.size))

    def width(self, owner: int) -> int:
        """Return the number of metrics in an object's tail when this client last summarized it, or 0."""
        summary = self._cache.get(owner)
        return 0 if summary is None else len(summary.metrics)

    def is_near(self, counter: KeyValue) -> bool:
        """Return True if a tail has few rows beyond its cached summary, or few in all."""
        cached = self._cache.get(trailing_id(counter.key))
        return int(counter.value) - (0 if cached is None else cached.extent.weight) <= SUMMARY_WEIGHT

    def forget(self, owner: int) -> None:
        """Drop an object's cached summary."""
        self._cache.pop(owner, None)

    async def read(self, counter: KeyValue, revision: int, only: Sequence[str] | None = None) -> TailSummary[S]:
        """Summarize a tail, given its counter at this revision. With ``only``, other metrics may be left out."""
        summary = await self._read(counter, revision)
        may_defer = (
            only is not None
            and len(only) <= FEW_METRICS
            and summary.deferred_weight <= summary_weight(len(summary.metrics))
            and all(row.is_compact for row in summary.deferred)
        )
        if summary.deferred and not may_defer:
            deferred = Tail(summary.deferred)
            updated = {name: deferred.rows_of(name, 0) for name in deferred.names}
            summary = _PartialSummary(summary.extent, summary.metrics | self._summarize(summary, updated))
        self._cache[trailing_id(counter.key)] = summary
        if only is None:
            return TailSummary(summary.extent, summary.metrics)
        wanted = {name: [row for row in summary.deferred if name in row.metrics] for name in only}
        return TailSummary(summary.extent, self._summarize(summary, wanted))

    async def _read(self, counter: KeyValue, revision: int) -> _PartialSummary[S]:
        owner, weight = trailing_id(counter.key), int(counter.value)
        cached, summary = self._cache.get(owner), None
        # Far behind, the stored summary is likely to be newer than the cached one.
        is_recent = cached is not None and weight - cached.extent.weight <= 2 * summary_weight(len(cached.metrics))
        if is_recent:
            summary = await self._catch_up(cached, counter, revision)
        if summary is None and weight >= SUMMARY_WEIGHT:
            item = await self._db.get_key(self._keys.tail_summary(owner), revision)
            if stored := None if item is None else decode_tail_summary(item.value, self._kind):
                summary = await self._catch_up(_PartialSummary(stored.extent, stored.metrics), counter, revision)
        if summary is None and not is_recent:
            summary = await self._catch_up(cached, counter, revision)
        if summary is None:
            summary = _PartialSummary(TailExtent(), {}).extend(await self._tails.load(counter, revision))
        return summary

    async def write(self, owner: int, summary: TailSummary[S]) -> bool:
        """Store a summary. Returns False if it is too large, or if a merge or a deletion has made it useless."""
        content = FORMAT + zlib.compress(encode(summary), zlib.Z_BEST_SPEED)
        if len(content) > STORED_BYTES_MAX:
            return False
        unmerged = Compare(summary.extent.oldest_key, "exists", "=", 1)
        put = Put(self._keys.tail_summary(owner), content)
        response, _ = await OwnerGuard(self._db, owner, None).execute([put], [unmerged])
        return response.succeeded

    async def _catch_up(
        self, known: _PartialSummary[S] | None, counter: KeyValue, revision: int
    ) -> _PartialSummary[S] | None:
        if known is None or known.extent.revision == counter.mod_revision:
            return known
        added = await self._tails.added_rows(counter, known.extent, revision)
        return None if added is None else known.extend(Tail(added, counter.mod_revision))

    def _summarize(self, before: _PartialSummary[S], added: dict[str, list[Row]]) -> dict[str, S]:
        """Return the summaries of some metrics, each extended by its rows."""
        summaries = {name: self._add_rows(before.metrics.get(name), name, rows) for name, rows in added.items()}
        return {name: summary for name, summary in summaries.items() if summary is not None}


def summary_weight(width: int) -> int:
    """Return the weight of the rows between two stored summaries of so many metrics: at least 32 points of each."""
    return max(SUMMARY_WEIGHT, 8 * width)
