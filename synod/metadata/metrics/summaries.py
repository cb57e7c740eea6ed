"""Metric summaries: the last, smallest and greatest value of each metric, with their steps.

The merger keeps one summary of each metric, and a read adds the object's tail and any summaries of other writers
(layout 2). Every stored summary is indexed by its statistics. The index may have extra entries (one writer's maximum
need not be the overall maximum) and misses only objects with a tail, so queries add those and recheck the summaries.

The minimum and maximum ignore NaN. Of points with the same step, the last to commit is the last value.
"""

from __future__ import annotations

import asyncio
import math
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

import msgspec

from replica.client import Delete, KeyValue, Put
from synod.metadata.metrics.columns import by_step
from synod.metadata.metrics.rows import Row, TailReader, points_in
from synod.metadata.metrics.tail_summaries import TailSummaryStore
from synod.metadata.model import MetricSummary, Point, Ref
from synod.metadata.model.arguments import as_tuple, id_of
from synod.metadata.model.results import Summaries
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.id_scan import read_groups
from synod.metadata.storage.keys import MERGED_WRITER, Keys, trailing_id
from synod.metadata.storage.transaction import Write

INDEXED_STATISTICS: Final = ("last", "min", "max")

TAILS_AT_ONCE: Final = 32
NEAR_TAILS_AT_ONCE: Final = 256
"""Of tails that have few rows to read. A search waits for each round trip, and other searches for that one."""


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


decode_summary: Final = msgspec.msgpack.Decoder(WriterSummary).decode


def summarize(name: str, points: Sequence[Point]) -> WriterSummary:
    """Summarize points that are sorted by step."""
    last = points[-1]
    return WriterSummary(name, last.step, last.value, 0, *_extremes(points), last.time_ms)


def _extremes(points: Sequence[Point]) -> tuple[float | None, int, float | None, int]:
    """Return the minimum and the maximum of points that are sorted by step, each with its first step."""
    values = [point.value for point in points]
    if math.isnan(sum(values)):
        points = [point for point in points if not math.isnan(point.value)]
        values = [point.value for point in points]
    if not values:
        return None, 0, None, 0
    low, high = min(values), max(values)
    return low, points[values.index(low)].step, high, points[values.index(high)].step


def merge_summaries(first: WriterSummary, second: WriterSummary) -> WriterSummary:
    """Merge two summaries of a metric. If their last steps are equal, the later commit wins."""
    is_later = (second.step, second.revision or math.inf) >= (first.step, first.revision or math.inf)
    last = second if is_later else first
    low = high = first
    if first.min is None or (second.min is not None and (second.min, second.min_step) < (first.min, first.min_step)):
        low = second
    if first.max is None or (second.max is not None and (second.max, first.max_step) > (first.max, second.max_step)):
        high = second
    return WriterSummary(
        first.name, last.step, last.last, last.revision, low.min, low.min_step, high.max, high.max_step, last.time_ms
    )


def point_order(point: Point) -> tuple[int, int, float, bool]:
    """Return a point's identity and sort key in MLflow's API. The greatest point is the latest; NaN counts as 0."""
    nan = math.isnan(point.value)
    return point.step, point.time_ms, 0.0 if nan else point.value, nan


def latest_point(summary: WriterSummary) -> Point:
    """Return the point that MLflow's API shows as the latest."""
    return summary.latest or Point(summary.step, summary.last, summary.time_ms)


def latest_points(summaries: Iterable[WriterSummary]) -> dict[str, Point]:
    """Return the latest point of each metric, given the summaries of all writers."""
    found: dict[str, Point] = {}
    for summary in summaries:
        point = latest_point(summary)
        if summary.name not in found or point_order(point) > point_order(found[summary.name]):
            found[summary.name] = point
    return found


def add_points(
    before: WriterSummary | None, name: str, points: Sequence[Point], revision: int, *, from_mlflow: bool = False
) -> WriterSummary:
    """Extend a summary by later points, which are in commit order and were committed by ``revision``."""
    points = sorted(points, key=by_step)
    last, latest, time_max_ms = points[-1], None, 0
    if from_mlflow:
        latest = max(points[bisect_left(points, last.step, key=by_step) :], key=point_order)
        time_max_ms = max([point.time_ms for point in points])
    new = WriterSummary(name, last.step, last.value, revision, *_extremes(points), last.time_ms, latest, time_max_ms)
    return new if before is None else _join(before, new)


def _join(before: WriterSummary, new: WriterSummary) -> WriterSummary:
    """Like `merge_summaries`, with the fields of MLflow's API."""
    merged = merge_summaries(before, new)
    if before.latest is None and new.latest is None:
        return merged
    earlier, later = latest_point(before), latest_point(new)
    # Among native points of one step and time the last wins, as it does when `add_points` gets them together.
    is_repeated = new.latest is None and (earlier.step, earlier.time_ms) == (later.step, later.time_ms)
    latest = later if is_repeated else max(earlier, later, key=point_order)
    return msgspec.structs.replace(merged, latest=latest, time_max_ms=max(before.time_max_ms, new.time_max_ms))


def add_rows(summary: WriterSummary | None, name: str, rows: Sequence[Row]) -> WriterSummary | None:
    """Extend a summary by a metric's points in later rows."""
    return collect_rows(summary, name, rows)[0]


def collect_rows(
    summary: WriterSummary | None, name: str, rows: Sequence[Row]
) -> tuple[WriterSummary | None, list[Point]]:
    """Like `add_rows`, and also return the points in commit order."""
    collected: list[Point] = []
    for from_mlflow, group in groupby(rows, key=attrgetter("from_mlflow")):
        points = points_in(group, name)
        summary = add_points(summary, name, points, rows[-1].revision, from_mlflow=from_mlflow)
        collected += points
    return summary, collected


def watermark_of(merged: KeyValue | None) -> int:
    """Return the revision of a metric's last merged row, which follows the fields of the merger's summary."""
    return 0 if merged is None else int(msgspec.msgpack.decode(merged.value)[-1])


def statistic_index(statistic: str, name: str) -> str:
    return f"{statistic}:{name}"


def index_entries(keys: Keys, owner: int, writer: int, of: WriterSummary | None) -> dict[bytes, None]:
    """Return the index keys of one writer's summary."""
    if of is None:
        return {}
    values = [("last", of.last), ("min", of.min), ("max", of.max)]
    if of.latest is not None:
        values.append(("last", of.latest.value))
    numbers = [
        (statistic_index(each, of.name), value) for each, value in values if value is not None and not math.isnan(value)
    ]
    return dict.fromkeys(keys.number_entries(numbers, owner, writer))


def stored_entries(keys: Keys, owner: int, item: KeyValue) -> dict[bytes, None]:
    """Return the index keys of a stored summary."""
    return index_entries(keys, owner, trailing_id(item.key), decode_summary(item.value))


def replacement_writes(
    keys: Keys,
    owner: int,
    stored: KeyValue | None,
    summary: WriterSummary | None,
    *,
    writer: int = MERGED_WRITER,
    watermark: int = 0,
) -> list[Write]:
    """Return the writes that replace a writer's summary and its index entries, or with None delete any."""
    old = {} if stored is None else stored_entries(keys, owner, stored)
    new = index_entries(keys, owner, writer, summary)
    writes: list[Write] = [Delete(key) for key in old if key not in new]
    writes += [Put(key, b"") for key in new if key not in old]
    if summary is not None:
        content = (*msgspec.structs.astuple(summary), watermark) if writer == MERGED_WRITER else summary
        writes.append(Put(keys.summary(owner, summary.name, writer), encode(content)))
    elif stored is not None:
        writes.append(Delete(stored.key))
    return writes


class SummaryStore:
    """Reads metric summaries."""

    def __init__(self, db: Database, summarized_revision: Callable[[int, int | None], Awaitable[int]]) -> None:
        self._db, self._keys = db, db.keys
        self.tails = TailReader(db)
        self.tail_summaries = TailSummaryStore(db, self.tails, WriterSummary, add_rows)
        self._summarized_revision = summarized_revision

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
        return Summaries(zip(ids, map(combine, await self.read(ids, names, revision)), strict=True))

    async def read(self, ids: Sequence[int], names: Iterable[str] | None, revision: int) -> list[list[WriterSummary]]:
        """Return the summaries of all writers for each object, including its tail."""
        only = None if names is None else list(dict.fromkeys(names))
        chosen: Sequence[str | None] = [None] if only is None else only
        prefixes = self._keys.summaries_of_all(ids, chosen)
        stored, counters = await asyncio.gather(
            read_groups(self._db, prefixes, revision), self.tails.counters(ids if chosen else (), revision)
        )
        groups = iter(stored)
        if len(chosen) > 1:
            stored = [[item for _ in chosen for item in next(groups)] for _ in ids]
        items = dict(zip(ids, stored if chosen else [[]] * len(ids), strict=True))
        is_near = all(map(self.tail_summaries.is_near, counters.values()))
        tails = await map_concurrently(
            lambda owner: self._unmerged(counters[owner], items[owner], only, revision),
            list(counters),
            NEAR_TAILS_AT_ONCE if is_near else TAILS_AT_ONCE,
        )
        unmerged = dict(zip(counters, tails, strict=True))
        return [with_tail(items[owner], unmerged.get(owner, ())) for owner in ids]

    async def _unmerged(
        self, counter: KeyValue, stored: Sequence[KeyValue], only: Sequence[str] | None, revision: int
    ) -> list[WriterSummary]:
        """Summarize the points of a tail that the stored summaries lack: of these metrics, or of all."""
        whole = await self.tail_summaries.read(counter, revision, only)
        summaries = {name: whole.metrics.get(name) for name in (whole.metrics if only is None else only)}
        merged = [item for item in stored if trailing_id(item.key) == MERGED_WRITER]
        oldest = whole.extent.oldest_revision
        if overlapping := [item for item in merged if watermark_of(item) >= oldest]:  # in mid-merge
            tail = await self.tails.load(counter, revision)
            for item in overlapping:
                name = decode_summary(item.value).name
                summaries[name] = add_rows(None, name, tail.rows_of(name, watermark_of(item)))
        return [summary for summary in summaries.values() if summary is not None]

    async def with_summaries(self, revision: int, at: int | None) -> int:
        """Return a revision at which all points are summarized: ``revision``, or a newer one if ``at`` is None.

        The first such call migrates a store of layout 1. Raises `StaleRevision` if ``at`` precedes that.
        """
        return await self._summarized_revision(revision, at)


def with_tail(items: Sequence[KeyValue], unmerged: Sequence[WriterSummary]) -> list[WriterSummary]:
    """Decode an object's stored summaries, and extend the merger's by those of unmerged points."""
    summaries = list(map(dated_summary, items))
    if not unmerged:
        return summaries
    merged = {summaries[at].name: at for at, item in enumerate(items) if trailing_id(item.key) == MERGED_WRITER}
    for summary in unmerged:
        if (at := merged.get(summary.name)) is None:
            summaries.append(summary)
        else:
            summaries[at] = _join(summaries[at], summary)
    return sorted(summaries, key=attrgetter("name"))


def combine_writers(items: Iterable[KeyValue]) -> dict[str, MetricSummary]:
    """Merge the stored summaries of all writers, by metric name."""
    return combine(with_tail(list(items), ()))


def combine(summaries: Iterable[WriterSummary]) -> dict[str, MetricSummary]:
    """Merge the summaries of all writers, by metric name."""
    found: dict[str, WriterSummary] = {}
    for new in summaries:
        found[new.name] = merge_summaries(found[new.name], new) if new.name in found else new
    return {
        name: MetricSummary(
            last=each.last, step=each.step, min=each.min, min_step=each.min_step, max=each.max, max_step=each.max_step
        )
        for name, each in sorted(found.items())
    }


def dated_summary(item: KeyValue) -> WriterSummary:
    """Decode a summary, and fill in the revision of its last point."""
    summary = decode_summary(item.value)
    return summary if summary.revision else msgspec.structs.replace(summary, revision=item.mod_revision)


def merge_by_name(summaries: Sequence[WriterSummary]) -> dict[str, WriterSummary]:
    """Return one summary for each metric."""
    merged: dict[str, WriterSummary] = {}
    for summary in summaries:
        merged[summary.name] = merge_summaries(merged.get(summary.name, summary), summary)
    return merged
