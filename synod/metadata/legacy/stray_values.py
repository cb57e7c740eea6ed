"""The values of a ``keep_best`` metric that no version of a release up to 0.11.0 has received, from the run's curve.

Such a *stray* value may belong to any version that was saved with an earlier, *borrowed* value instead of its own.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from synod.metadata.metrics.series import SeriesReader
from synod.metadata.model import RESERVED, Artifact, Best, Point

BORROWED_PROPERTY: Final = RESERVED + "borrowed"
"""The custom property of a version with the ``keep_best`` metrics for which it was saved without its own value, each
with the earlier value that it started with, or None."""

UNALIGNED_PROPERTY: Final = RESERVED + "unaligned"
"""The custom property of a version with the names of those of its metrics that may describe the version before it."""


class StrayValues(NamedTuple):
    """What a metric's curve says about a run's versions of one model, by their ids."""

    waiting: set[int]
    """Those that do not have their own value."""
    best: int | None
    """The one of those that the best value of the curve is most likely to describe."""


NO_STRAYS: Final = StrayValues(set(), None)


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
    series: SeriesReader, run: int, versions: Sequence[Artifact], name: str, direction: Best, *, revision: int
) -> StrayValues:
    """Compare versions, oldest first, with the run's curve. Pass those that store no metrics as stored."""
    unsure = [each for each in versions if each.position and is_borrowed(each.metrics, each.custom, name)]
    if not unsure:
        return NO_STRAYS
    points = [point async for batch in series.batches(run, name, revision) for point in batch]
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
    return StrayValues(waiting_ids, likely if likely in doubtful else None)


def _find_likely_owner(point: Point, versions: Sequence[Artifact], name: str) -> int | None:
    """Return the id of the last version that was saved before a point, preferring one with its step."""
    earlier = [each for each in versions if _saved_ms(each) < point.time_ms]
    if any(is_unaligned(each, name) for each in versions[len(earlier) :][:1]):
        return None  # the process that logged the point has seen the order, and has marked the candidates
    likely = [each for each in earlier if each.step == point.step] or earlier
    return likely[-1].id if likely else None


def _saved_ms(version: Artifact) -> int:
    return version.position.time_ms if version.position else version.create_time_ms
