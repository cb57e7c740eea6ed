"""The values of a ``keep_best`` metric that no version has received, as retention finds them in the run's curve.

`scores.keep_best_check` states the rule: a stray value may belong to any version that is waiting for its own. A
process can apply that only to what it has logged itself. A later attempt, another rank or an evaluation job may
validate a version too, so each version records that it was saved without its own value, and the curve has the rest.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from synod.metadata.backend import Backend
from synod.metadata.model import BORROWED_PROPERTY, UNALIGNED_PROPERTY, Artifact, Best, Point


class StrayValues(NamedTuple):
    """What a metric's curve says about a run's versions of one model, by their ids."""

    waiting: set[int]
    """Those that do not have their own value."""
    doubtful: set[int]
    """Those of them after which a stray value was logged."""
    best: int | None
    """The one of those that the best value of the curve is most likely to describe."""


def is_borrowed(metrics: Mapping[str, float], properties: Mapping[str, Any], name: str) -> bool:
    """Return True if a version was saved without its own value of a metric, and is not known to have got it since."""
    borrowed = properties.get(BORROWED_PROPERTY)
    if not isinstance(borrowed, dict) or name not in borrowed:
        return False
    return name not in metrics or metrics[name] == borrowed[name]


def is_unaligned(version: Artifact, name: str) -> bool:
    """Return True if a version's process has warned that its value of a metric may be another version's."""
    return name in version.custom.get(UNALIGNED_PROPERTY, ())


async def read_stray_values(
    backend: Backend, run: int, versions: Sequence[Artifact], name: str, direction: Best, *, revision: int
) -> StrayValues:
    """Compare versions, oldest first, with the run's curve. Pass those that store no metrics as stored."""
    unsure = [each for each in versions if each.position and is_borrowed(each.metrics, each.custom, name)]
    if not unsure:
        return StrayValues(set(), set(), None)
    points = [point async for batch in backend.series.batches(run, name, revision) for point in batch]
    # Its own value may equal the borrowed one. A version without a copy has whatever the curve has at its step.
    logged, steps = {(point.step, point.value) for point in points}, {point.step for point in points}
    waiting = [
        each
        for each in unsure
        if ((each.step, each.metrics.get(name)) not in logged if each.metrics else each.step not in steps)
    ]
    waiting_ids = {each.id for each in waiting}
    taken = {each.step for each in versions if each.id not in waiting_ids}
    # A value after the newest version may be that of one which is still being uploaded.
    strays = [point for point in points if point.step not in taken and point.time_ms <= _saved_ms(versions[-1])]
    last_ms = max((point.time_ms for point in strays), default=0)
    doubtful = {each.id for each in waiting if _saved_ms(each) < last_ms}
    sign = 1 if direction == "min" else -1
    numbers = [point for point in points if not math.isnan(point.value)]
    best = min(numbers, key=lambda point: sign * point.value, default=None)
    likely = _find_likely_owner(best, versions, name) if best is not None and best in strays else None
    return StrayValues(waiting_ids, doubtful, likely if likely in doubtful else None)


def _find_likely_owner(point: Point, versions: Sequence[Artifact], name: str) -> int | None:
    """Return the id of the last version that was saved before a point, preferring one with its step."""
    earlier = [each for each in versions if _saved_ms(each) < point.time_ms]
    if any(is_unaligned(each, name) for each in versions[len(earlier) :][:1]):
        return None  # the process that logged the point has seen the order, and has marked the candidates
    likely = [each for each in earlier if each.step == point.step] or earlier
    return likely[-1].id if likely else None


def _saved_ms(version: Artifact) -> int:
    return version.position.time_ms if version.position else version.create_time_ms
