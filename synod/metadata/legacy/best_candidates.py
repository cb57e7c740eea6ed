"""The versions that may be a run's best, among those whose scores releases up to 0.11.0 have inferred. No I/O.

Those releases recorded what the training's calls left open, and spared every candidate. Retention must go on doing so.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from synod.metadata.legacy.intervals import best_neighbours, find_foreign_copies, intervals_of
from synod.metadata.legacy.readings import possible_values
from synod.metadata.legacy.stray_values import StrayValues, is_unaligned
from synod.metadata.model import RESERVED, Artifact, Best

VALIDATED_PROPERTY: Final = RESERVED + "validated"
"""The custom property in which release 0.7.0 recorded the ``keep_best`` values right before a save at another step."""


def guess_best(versions: Sequence[Artifact], name: str, direction: Best, strays: StrayValues) -> set[int]:
    """Return the ids of the versions that are the best by some reading of their training's calls."""
    metrics, properties = [each.metrics for each in versions], [each.custom for each in versions]
    shown, copies = [own.get(name) for own in metrics], find_foreign_copies(metrics, properties, name)
    columns = [
        shown,
        [each.custom.get(VALIDATED_PROPERTY, {}).get(name, each.metrics.get(name)) for each in versions],
        # A value that was measured on other weights must not displace the best of those that were not.
        [None if each.id in strays.waiting or at in copies else shown[at] for at, each in enumerate(versions)],
        [
            each.metrics.get(name) if each.metric_origins.get(name) in {"passed", "logged"} else None
            for each in versions
        ],
        *possible_values(metrics, properties, name),
    ]
    indexes = {_best_index(column, direction) for column in columns}
    best = _best_index(shown, direction)
    if best > 0 and is_unaligned(versions[best], name):
        indexes.add(best - 1)
    indexes |= best_neighbours(metrics, properties, name, direction)
    return {versions[index].id for index in indexes} | _find_unranked(versions, name) | {*filter(None, [strays.best])}


def _best_index(values: Sequence[float | None], direction: Best) -> int:
    """Return the index of the first best value; the last index if there is no number."""
    sign = 1 if direction == "min" else -1
    numbers = {index: sign * each for index, each in enumerate(values) if each is not None and not math.isnan(each)}
    return min(numbers, key=numbers.__getitem__, default=len(values) - 1)


def _find_unranked(versions: Sequence[Artifact], name: str) -> set[int]:
    """Return each process's last version if a metric is unaligned. No next version has its value, so it may be best."""
    return {
        version.id
        for version, following in pairwise(versions)
        if (is_unaligned(version, name) or _follows_stray_value(version, name))
        and (version.position and version.position.spool) != (following.position and following.position.spool)
    }


def _follows_stray_value(version: Artifact, name: str) -> bool:
    interval = intervals_of(version.custom).get(name)
    return interval is not None and interval.owner == "unknown"
