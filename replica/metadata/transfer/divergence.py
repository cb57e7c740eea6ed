"""Finds the runs of which the store has points or media that a resume in an import's source has since discarded.

What was logged before such a resume is suspect by its time. Clocks differ between hosts, so what the source lacks is
suspect too, unless a resume in this store has logged it, or the source's run has no such metric or media key.
"""

from __future__ import annotations

import math
from functools import cached_property
from itertools import filterfalse
from typing import TypeAlias

from replica.metadata.assets.media_names import parse_media_name, step_of
from replica.metadata.lifecycle.media import read_media
from replica.metadata.metrics.names import is_system_metric
from replica.metadata.model import FILE_TYPE, Artifact
from replica.metadata.store import AsyncMetadata
from replica.metadata.transfer.plan import Decision
from replica.metadata.transfer.provenance import inherited
from replica.metadata.transfer.records import ObjectRecord, PointsRecord
from replica.metadata.transfer.staging import StagedRecords

_FirstPoints: TypeAlias = dict[tuple[str, str, int], tuple[int, int] | None]


class DivergenceFinder:
    """Compares the runs of one source with their copies. Create it while the source is not being read."""

    def __init__(self, metadata: AsyncMetadata, source: StagedRecords) -> None:
        self._metadata, self._source = metadata, source
        self._media: set[tuple[str | None, int]] = set()
        """The names and creation times of the source's media, among them those in use that a resume has spared."""
        self._media_keys: set[tuple[str | None, str | None]] = set()
        """The id of each run in the source, with each key of its media."""
        self._resume_steps: dict[str, set[int]] = {}
        for record in source.read(ObjectRecord):
            if record.type == FILE_TYPE and step_of(record.name, record.custom) is not None:
                self._media.add((record.name, record.create_time_ms))
                self._media_keys.add((source.producers.get(record.id), _media_key(record.name)))
            elif steps := {each.step for each in inherited(record.attempts) if each.step is not None}:
                self._resume_steps[record.id] = steps

    async def find(self, run: ObjectRecord, decision: Decision) -> int | None:
        """Return the least step from which the store has points or media that a resume in the source discarded."""
        if decision.action != "keep" or decision.provenance is None:
            return None
        known = {attempt.key for attempt in decision.provenance.attempts}
        resumes = [
            (each.step, each.time_ms)
            for each in inherited(run.attempts)
            if each.key not in known and each.step is not None
        ]
        if not resumes:
            return None
        own_from = math.inf if (own_resume := decision.resumed_at(run)) is None else own_resume
        names = await self._metadata.metric_names(decision.id)
        media = await read_media(self._metadata.backend, decision.id, await self._metadata.revision())
        only_here = [(at, file) for at, file in media if (file.name, file.create_time_ms) not in self._media]
        for step, time_ms in sorted(resumes):
            for at, file in (each for each in only_here if each[0] >= step):
                is_lacking = at < own_from and (run.id, _media_key(file.name)) in self._media_keys
                if is_lacking or _logged_ms(file) <= time_ms:
                    return step
            for name in filterfalse(is_system_metric, names):
                first = None
                async for point in self._metadata.metric(decision.id, name, first=step):
                    if point.time_ms <= time_ms:
                        return step
                    first = min(first or (point.step, point.time_ms), (point.step, point.time_ms))
                # The store may have the resume's own points, from an export without attempts.
                if first and first[0] < own_from and first != self._first_points.get((run.id, name, step), first):
                    return step
        return None

    @cached_property
    def _first_points(self) -> _FirstPoints:
        """The step and time of the source's first point from each resume on, by run, metric and the resume's step."""
        found: _FirstPoints = {}
        for record in self._source.read(PointsRecord):
            for resume in self._resume_steps.get(record.object, ()):
                key = record.object, record.metric, resume
                points = [(step, time_ms) for step, _, time_ms in record.points if step >= resume]
                found[key] = min(filter(None, [found.get(key), *points]), default=None)
        return found


def _media_key(path: str | None) -> str | None:
    return None if (name := parse_media_name(path or "")) is None else name.key


def _logged_ms(file: Artifact) -> int:
    """Return when media were logged. They may have waited in a spool until their creation."""
    name = parse_media_name(file.name or "")
    return file.create_time_ms if name is None else min(name.time_ms, file.create_time_ms)
