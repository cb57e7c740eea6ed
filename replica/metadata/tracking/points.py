"""Conversion of the records of points in a spool to series."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from replica.metadata.errors import RunLost
from replica.metadata.lifecycle.records import Header
from replica.metadata.metrics.columns import by_step
from replica.metadata.metrics.rows import Series
from replica.metadata.model import Point
from replica.metadata.tracking.records import Points


def with_absolute_step(record: Points, header: Header) -> Points:
    """Resolve a default step that was logged before the attempt reached the store. Raises `RunLost`."""
    if not record.relative:
        return record
    if header.attempt is None or header.attempt.first_step is None:
        raise RunLost(f"a later attempt of execution {header.id} has taken the default steps of this one")
    return Points(header.attempt.first_step + record.step, record.time_ms, record.values)


def to_series(records: Sequence[Points], skip: int) -> Iterator[Series]:
    """Group points by metric, leaving out the first ``skip``.

    The order, by metric as first logged and then by step, is part of the spool format: a cursor counts points in it.
    """
    metrics: dict[str, list[Point]] = {}
    for record in records:
        for name, value in record.values.items():
            metrics.setdefault(name, []).append(Point(record.step, value, record.time_ms))
    for name, points in metrics.items():
        points.sort(key=by_step)
        yield name, points[skip:]
        skip = max(0, skip - len(points))
