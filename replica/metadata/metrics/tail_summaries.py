"""A cache of the summaries of tails. It holds far more live runs than that of their rows, and folds each row once."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from replica.client import KeyValue
from replica.metadata.metrics.rows import REUSED_ROWS_MIN, Row, Tail, TailReader
from replica.metadata.storage.keys import trailing_id

S = TypeVar("S")

CACHED_SUMMARIES_MAX: Final = 200_000


class TailSummary(NamedTuple, Generic[S]):
    """A summary of each metric in all ``rows`` of a tail, whose counter was last written at ``revision``."""

    revision: int
    rows: int
    oldest_key: bytes
    oldest_revision: int
    metrics: Mapping[str, S]


class TailSummaryCache(Generic[S]):
    """An LRU cache by object. ``add_rows`` extends a metric's summary by later rows."""

    def __init__(self, tails: TailReader, add_rows: Callable[[S | None, str, Sequence[Row]], S | None]) -> None:
        self._tails, self._add_rows = tails, add_rows
        self._cache: OrderedDict[int, TailSummary[S]] = OrderedDict()
        self._size = 0

    async def read(self, counter: KeyValue, revision: int) -> TailSummary[S]:
        """Summarize a tail, given its counter at this revision."""
        owner = trailing_id(counter.key)
        summary = self._cache.get(owner)
        if summary is None or summary.revision != counter.mod_revision:
            summary = await self._refresh(summary, counter, revision)
        self._evict(owner)
        self._cache[owner] = summary
        self._size += len(summary.metrics)
        while self._size > CACHED_SUMMARIES_MAX:
            self._evict(next(iter(self._cache)))
        return summary

    async def _refresh(self, cached: TailSummary[S] | None, counter: KeyValue, revision: int) -> TailSummary[S]:
        if cached is not None and cached.rows >= REUSED_ROWS_MIN:
            owner = trailing_id(counter.key)
            if (added := await self._tails.added_rows(owner, cached.oldest_key, cached.revision, revision)) is not None:
                return self._extend(cached, Tail(added, counter.mod_revision))
        tail = await self._tails.load(counter, revision)
        oldest = (tail.rows[0].key, tail.rows[0].revision) if tail.rows else (b"", 0)
        return self._extend(TailSummary(0, 0, *oldest, {}), tail)

    def _extend(self, before: TailSummary[S], added: Tail) -> TailSummary[S]:
        metrics = dict(before.metrics)
        for name in added.names:
            if (summary := self._add_rows(metrics.get(name), name, added.rows_of(name, 0))) is not None:
                metrics[name] = summary
        return before._replace(revision=added.revision, rows=before.rows + len(added.rows), metrics=metrics)

    def _evict(self, owner: int) -> None:
        if (summary := self._cache.pop(owner, None)) is not None:
            self._size -= len(summary.metrics)
