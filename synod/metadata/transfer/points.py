"""Imports the metric points that a store lacks, except those that it has discarded or superseded.

The last point of a step corrects the others, so an old point that came back would replace the right one.
"""

from __future__ import annotations

import math
from collections import Counter
from operator import itemgetter

from synod.metadata.legacy.resumes import UnrecordedResume
from synod.metadata.metrics.archive import PointArchive, PointKey, point_key
from synod.metadata.metrics.columns import by_step
from synod.metadata.metrics.points import validate_points
from synod.metadata.model import Point
from synod.metadata.model.errors import InvalidValue
from synod.metadata.runs.attempts.beginnings import add_points, read_beginning, write_beginning
from synod.metadata.store import AsyncMetadata
from synod.metadata.transfer.attempts import is_resumed, parse_owner
from synod.metadata.transfer.bulk_writer import BulkPointWriter, subtract_points
from synod.metadata.transfer.plan import Decision, ImportPlan
from synod.metadata.transfer.records import ObjectRecord, PointsRecord, unescape_floats
from synod.metadata.transfer.report import ImportReport
from synod.metadata.transfer.resumed_runs import DISCARDED, ResumedRunLoader


class PointLoader:
    """Imports points. The records of one object must be consecutive, and those of a metric in step order."""

    def __init__(self, metadata: AsyncMetadata, plan: ImportPlan, report: ImportReport) -> None:
        self._metadata, self._decisions, self._report = metadata, plan.decisions, report
        self._media = plan.media
        self._resumed: dict[str, ResumedRunLoader] = {}
        self._loaded: set[str] = set()
        self._beginnings: dict[str, PointArchive] = {}
        self._collecting = ""
        """The resumed run whose points have come last."""
        self._metric = ("", "")
        self._boundary: Counter[PointKey] = Counter()
        """The points that the metric's earlier records have at their last step."""
        self._unrecorded = UnrecordedResume()
        self._writer = BulkPointWriter(metadata.backend)
        self._owner, self._stored_metrics = "", set[str]()
        """The object whose points have come last, and the metrics that it had here before."""

    def note_object(self, record: ObjectRecord) -> None:
        """Call it for each object before `load`."""
        decision = self._decisions[record.id]
        if record.kind == "execution" and decision.action != "merge" and is_resumed(record, decision.provenance):
            media = self._media.get(record.id, set())
            self._resumed[record.id] = ResumedRunLoader(self._metadata.backend, record, decision, media)

    async def finish(self) -> None:
        """Import what has been collected, and the attempts of the runs without points."""
        await self._writer.flush()
        for run in self._resumed:
            if run == self._collecting or run not in self._loaded:
                await self._resumed[run].load(self._report)
        for fork, beginning in self._beginnings.items() if not self._report.dry_run else ():
            backend, identity = self._metadata.backend, self._decisions[fork].id
            here = await read_beginning(backend, identity, await backend.db.revision())
            if len(here.to_blocks()) < len(beginning.to_blocks()):  # it has none, or that of an interrupted import
                await write_beginning(backend, identity, beginning)

    async def load(self, record: PointsRecord) -> None:
        """Import the points of one record. Those of a resumed run are collected until the next object's come."""
        report, (owner, kind, attempt) = self._report, parse_owner(record)
        is_beginning = kind == "shared"
        if self._collecting and (is_beginning or self._collecting != owner):
            await self._writer.flush()
            await self._resumed[self._collecting].load(report)
            self._loaded.add(self._collecting)
        self._collecting = owner if owner in self._resumed and not is_beginning else ""
        decision = self._decisions.get(owner)
        is_listed = not kind or is_beginning or (owner in self._resumed and attempt in self._resumed[owner].attempt_ids)
        if decision is None or not is_listed:
            report.left_out["points of what was not brought along"] += len(record.points)
            return
        try:
            # The points of one step keep their order.
            points = sorted(_parse_points(record), key=by_step)
        except InvalidValue as error:
            report.left_out[f"points: {error.reason}"] += len(record.points)
            return
        if is_beginning:
            add_points(self._beginnings.setdefault(owner, PointArchive()), record.metric, points)
        if self._collecting:
            self._resumed[owner].add(kind, attempt, record.metric, points)
        if kind or (self._collecting and decision.action != "add"):
            return
        if points:
            await self._write(record, decision, points)

    async def _write(self, record: PointsRecord, decision: Decision, points: list[Point]) -> None:
        if self._owner != record.object:
            self._owner, self._stored_metrics = record.object, set()
            if decision.action != "add":
                if self._writer.has_buffered(decision.id):  # another object of the source was merged into it
                    await self._writer.flush()
                self._stored_metrics.update(await self._metadata.metric_names(decision.id))
        if record.metric in self._stored_metrics:
            points = await self._missing(record, decision, points)
            if points and not self._report.dry_run:
                await self._metadata.backend.appender.append(decision.id, [(record.metric, points)])
        elif not self._report.dry_run:
            await self._writer.add(decision.id, record.metric, points)
        self._report.added += Counter(points=len(points))

    async def _missing(self, record: PointsRecord, decision: Decision, points: list[Point]) -> list[Point]:
        if self._metric != (record.object, record.metric):
            self._metric, self._boundary, self._unrecorded = (
                (record.object, record.metric),
                Counter(),
                UnrecordedResume(),
            )
        first, last = points[0].step, points[-1].step
        read = self._metadata.metric(decision.id, record.metric, first=first, last=last + 1)
        only_here = Counter([point_key(point) async for point in read]) - self._boundary
        missing = subtract_points(points, only_here)
        self._boundary = Counter(key for key in (*self._boundary.elements(), *map(point_key, points)) if key[0] == last)
        latest = {step: time_ms for step, _, time_ms in sorted(+only_here, key=lambda key: key[2])}
        here = decision.provenance
        if here is not None and here.is_imported and not here.knows_resumes:
            wanted = [point for point in missing if not self._unrecorded.discarded(point, latest.get(point.step))]
        else:
            wanted = [point for point in missing if point.time_ms > latest.get(point.step, -math.inf)]
        self._report.there["points"] += len(points) - len(missing)
        self._report.left_out += Counter({DISCARDED: len(missing) - len(wanted)})
        return wanted


def _parse_points(record: PointsRecord) -> list[Point]:
    """Validate a record's points. Raises `InvalidValue`."""
    given = record.points
    if set(map(type, map(itemgetter(1), given))) != {float}:
        given = [(step, unescape_floats(value), time_ms) for step, value, time_ms in given]
    return validate_points(record.metric, given)
