"""Metric summaries: the last, smallest and greatest value of each metric, with their steps.

Each writing client updates a summary of its own points in the transaction that appends them, under its own key. Writers
therefore never conflict, and a read merges their summaries. Each writer also indexes its statistics by value. That
index may have extra entries (one writer's maximum need not be the overall maximum) but misses none, so queries
recheck the summaries.

The minimum and maximum ignore NaN. Of points with the same step, the last to commit is the last value.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from replica.client import KeyValue, Put
from replica.kv.operations import Transaction, prefix_end
from replica.metadata.arguments import as_tuple, id_of
from replica.metadata.errors import StaleRevision
from replica.metadata.model import MetricSummary, Point, Ref
from replica.metadata.results import Summaries
from replica.metadata.storage.codec import decode_points, encode
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import trailing_id

INDEXED_STATISTICS: Final = ("last", "min", "max")

BACKFILL_WRITER: Final = (1 << 64) - 1
"""The writer number of summaries that are backfilled in a store of layout 1."""

BACKFILL_BATCH: Final = 30
"""Summaries written by one backfill transaction."""


class WriterSummary(msgspec.Struct, frozen=True, array_like=True):
    """The stored summary of one writer's points of a metric."""

    name: str
    step: int
    last: float
    revision: int = 0
    """The commit revision of the last point; 0 if it is that of this summary."""
    min: float | None = None
    min_step: int = 0
    max: float | None = None
    max_step: int = 0
    time_ms: int = 0
    """The timestamp of the last point; 0 if an earlier release wrote it."""
    latest: Point | None = None
    """Kept only by MLflow's API: the greatest point by step, timestamp and value, whatever the commit order."""
    time_max_ms: int = 0
    """Kept only by MLflow's API: the greatest timestamp."""


_summaries = msgspec.msgpack.Decoder(WriterSummary)
decode_summary: Final = _summaries.decode


def summarize(name: str, points: Sequence[Point]) -> WriterSummary:
    """Summarize points that are sorted by step."""
    last = points[-1]
    values = [(each.value, each.step) for each in points if not math.isnan(each.value)]
    if not values:
        return WriterSummary(name, last.step, last.value, time_ms=last.time_ms)
    low, low_step = min(values)
    high, high_step = min(values, key=lambda each: (-each[0], each[1]))
    return WriterSummary(name, last.step, last.value, 0, low, low_step, high, high_step, last.time_ms)


def merge_summaries(first: WriterSummary, second: WriterSummary) -> WriterSummary:
    """Merge two summaries of a metric. If their last steps are equal, the later commit wins."""
    latest = max(second, first, key=lambda each: (each.step, each.revision or math.inf))
    lows = [(each.min, each.min_step) for each in (first, second) if each.min is not None]
    highs = [(each.max, each.max_step) for each in (first, second) if each.max is not None]
    low, low_step = min(lows) if lows else (None, 0)
    high, high_step = min(highs, key=lambda each: (-each[0], each[1])) if highs else (None, 0)
    return WriterSummary(
        first.name, latest.step, latest.last, latest.revision, low, low_step, high, high_step, latest.time_ms
    )


def statistic_index(statistic: str, name: str) -> str:
    return f"{statistic}:{name}"


class SummaryStore:
    """Reads metric summaries, and backfills them in a store of layout 1."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys
        self._complete_since = 0
        """The revision since which every point is summarized; 0 while unknown."""

    def index_entries(self, owner: int, writer: int, of: WriterSummary | None) -> dict[bytes, None]:
        """Return the index keys of one writer's summary."""
        if of is None:
            return {}
        values = [("last", of.last), ("min", of.min), ("max", of.max)]
        if of.latest is not None:
            values.append(("last", of.latest.value))
        return {
            self._keys.value_entry(statistic_index(each, of.name), value, owner, writer): None
            for each, value in values
            if value is not None and not math.isnan(value)
        }

    def stored_entries(self, owner: int, item: KeyValue) -> dict[bytes, None]:
        """Return the index keys of a stored summary."""
        return self.index_entries(owner, trailing_id(item.key), _summaries.decode(item.value))

    async def summaries(
        self, refs: Iterable[Ref], *, names: Iterable[str] | None = None, at: int | None = None
    ) -> Summaries:
        """Return the last, smallest and greatest value of each metric of many objects; with ``names``, only of
        those.
        """
        ids = [id_of(each) for each in as_tuple(refs, "objects")]
        only = None if names is None else as_tuple(names, "metrics")
        return await self.summaries_at(ids, only, await self.with_summaries(await self._db.at(at), at))

    async def summaries_at(self, ids: Sequence[int], names: Iterable[str] | None, revision: int) -> Summaries:
        """Like `summaries`, for ids and a revision at which summaries exist."""
        chosen: list[str | None] = [None] if names is None else [*names]
        prefixes = [self._keys.summaries_of(each, name) for each in ids for name in chosen]
        read = iter(await self._db.fetch_prefixes(prefixes, revision))
        found = Summaries()
        for each in ids:
            found[each] = {}
            for _ in chosen:
                found[each] |= combine_writers(next(read))
        return found

    async def with_summaries(self, revision: int, at: int | None) -> int:
        """Return a revision at which all points are summarized: ``revision``, or a newer one if ``at`` is None.

        In a store of layout 1, the first such call upgrades the layout and backfills the summaries. The upgrade locks
        out earlier releases, which would append points without one. Raises `StaleRevision` if ``at`` precedes the
        backfill.
        """
        if not self._complete_since:
            key = self._keys.summarised
            item = await self._db.get_key(key)
            if item is None and at is None:
                await self._db.upgrade_layout()
                await self._backfill(await self._db.revision())
                await self._db.execute(Put(key, b""))
                item = await self._db.get_key(key)
            self._complete_since = 0 if item is None else item.create_revision
        if 0 < self._complete_since <= revision:
            return revision
        if at is None:
            return await self._db.revision()
        since = f"revision {self._complete_since}" if self._complete_since else "the next query without at="
        raise StaleRevision(f"metric summaries are available from {since} on", self._complete_since)

    async def _backfill(self, revision: int) -> None:
        """Read all points and write their summaries."""
        done: list[tuple[int, WriterSummary]] = []
        owner, metric = 0, b""
        summary: WriterSummary | None = None
        begin = len(self._keys.metrics)
        async for page in self._db.scan(self._keys.metrics, prefix_end(self._keys.metrics), revision, page=64):
            for item in page:
                here = item.key[: item.key.index(b"\x00", begin)]
                if here != metric:
                    if summary is not None:
                        done.append((owner, summary))
                    if len(done) >= BACKFILL_BATCH:
                        await self._write_backfill(done)
                        done = []
                    metric, summary = here, None
                    owner = int(here[begin : begin + 16], 16)
                if metric[begin + 17 : begin + 18] == b"#":
                    continue  # hashed names were introduced together with summaries
                new = summarize(metric[begin + 18 :].decode(), decode_points(item.value))
                new = msgspec.structs.replace(new, revision=item.create_revision)
                summary = new if summary is None else merge_summaries(summary, new)
        if summary is not None:
            done.append((owner, summary))
        await self._write_backfill(done)

    async def _write_backfill(self, summaries: Sequence[tuple[int, WriterSummary]]) -> None:
        puts: list[Put] = []
        for owner, each in summaries:
            puts.append(Put(self._keys.summary(owner, each.name, BACKFILL_WRITER), encode(each)))
            puts += [Put(entry, b"") for entry in self.index_entries(owner, BACKFILL_WRITER, each)]
        if puts:
            # Concurrent backfills write the same values.
            await self._db.execute(Transaction((), tuple(puts), ()))


def combine_writers(items: Iterable[KeyValue]) -> dict[str, MetricSummary]:
    """Merge the stored summaries of all writers, by metric name."""
    found: dict[str, WriterSummary] = {}
    for item in items:
        new = _with_revision(_summaries.decode(item.value), item.mod_revision)
        found[new.name] = merge_summaries(found[new.name], new) if new.name in found else new
    return {
        name: MetricSummary(
            last=each.last, step=each.step, min=each.min, min_step=each.min_step, max=each.max, max_step=each.max_step
        )
        for name, each in sorted(found.items())
    }


def _with_revision(summary: WriterSummary, revision: int) -> WriterSummary:
    """Fill in the revision of the last point, given the revision of the summary's key."""
    return summary if summary.revision else msgspec.structs.replace(summary, revision=revision)
