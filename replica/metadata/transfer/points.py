"""Imports the metric points that a store lacks, except those that it has discarded or superseded.

The last point of a step corrects the others, so an old point that came back would replace the right one.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final, TypeAlias

from replica.metadata.errors import InvalidValue
from replica.metadata.metrics.columns import by_step
from replica.metadata.metrics.names import is_system_metric
from replica.metadata.metrics.points import validate_points
from replica.metadata.model import Point
from replica.metadata.store import AsyncMetadata
from replica.metadata.transfer.plan import Decision, ImportPlan
from replica.metadata.transfer.records import ObjectRecord, PointsRecord, unescape_floats
from replica.metadata.transfer.report import ImportReport

DISCARDED: Final = "points that were discarded or replaced here"

_PointKey: TypeAlias = tuple[int, str, int]


class PointLoader:
    """Imports points. The records of one metric must be consecutive and in the order of their steps."""

    def __init__(self, metadata: AsyncMetadata, plan: ImportPlan, report: ImportReport) -> None:
        self._metadata, self._decisions, self._report = metadata, plan.decisions, report
        self._resumed_at: dict[str, int] = {}
        """For a run that was resumed in only one of the two stores, the step from which its points are final."""
        self._metric = ("", "")
        self._boundary: Counter[_PointKey] = Counter()
        """The points that the metric's earlier records have at their last step."""
        self._replaced: tuple[int, int] | None = None
        """The first step for which the store has a later point than the source, and its time."""

    def compare_attempts(self, record: ObjectRecord) -> None:
        """Find out where a run's history here and in the source part. Call it for each object before `load`."""
        if (step := self._decisions[record.id].resumed_at(record)) is not None:
            self._resumed_at[record.id] = step

    async def load(self, record: PointsRecord) -> None:
        """Import the points of one record."""
        report = self._report
        if (decision := self._decisions.get(record.object)) is None:
            report.left_out["points of what was not brought along"] += len(record.points)
            return
        given: list[Any] = [(step, unescape_floats(value), time_ms) for step, value, time_ms in record.points]
        try:
            # The points of one step keep their order.
            points = sorted(validate_points(record.metric, given), key=by_step)
        except InvalidValue as error:
            report.left_out[f"points: {error.reason}"] += len(given)
            return
        if points and decision.action != "add":
            points = await self._missing(record, decision, points)
        if points and not report.dry_run:
            await self._metadata.backend.appender.append(decision.id, [(record.metric, points)])
        report.added += Counter(points=len(points))

    async def _missing(self, record: PointsRecord, decision: Decision, points: list[Point]) -> list[Point]:
        if self._metric != (record.object, record.metric):
            self._metric, self._boundary, self._replaced = (record.object, record.metric), Counter(), None
        first, last = points[0].step, points[-1].step
        read = self._metadata.metric(decision.id, record.metric, first=first, last=last + 1)
        only_here = Counter([_key(point) async for point in read]) - self._boundary
        missing = []
        for point in points:
            if only_here[key := _key(point)]:
                only_here[key] -= 1
            else:
                missing.append(point)
        self._boundary = Counter(key for key in (*self._boundary.elements(), *map(_key, points)) if key[0] == last)
        latest = {step: time_ms for step, _, time_ms in sorted(+only_here, key=lambda key: key[2])}
        resumed_at = None if is_system_metric(record.metric) else self._resumed_at.get(record.object)
        wanted = []
        for point in missing:
            # Not every resume is on record, but it shows in a later point for the same step.
            if self._replaced is None and point.step in latest and latest[point.step] >= point.time_ms:
                self._replaced = point.step, latest[point.step]
            is_replaced = self._replaced is not None and point.time_ms <= self._replaced[1]
            if not is_replaced and (resumed_at is None or point.step < resumed_at):
                wanted.append(point)
        self._report.there["points"] += len(points) - len(missing)
        self._report.left_out += Counter({DISCARDED: len(missing) - len(wanted)})
        return wanted


def _key(point: Point) -> _PointKey:
    return point.step, repr(point.value), point.time_ms
