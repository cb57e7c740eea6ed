"""Which versions ``keep_best`` spares. No I/O."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

from synod.metadata.legacy.best_candidates import guess_best
from synod.metadata.legacy.stray_values import NO_STRAYS, StrayValues
from synod.metadata.model import KEEP_BEST_PROPERTY, SCORING_PROPERTY, Artifact, Best, has_stated_scores


def saved_keep_best(version: Artifact) -> Mapping[str, Best]:
    """Return the ``keep_best`` that a version was saved with."""
    saved = version.custom.get(KEEP_BEST_PROPERTY)
    return saved if isinstance(saved, dict) else {}


def awaits_score(version: Artifact, name: str) -> bool:
    """Return True if a version was saved without ``metrics=`` and still lacks a metric, so that it may be the best."""
    return version.custom.get(SCORING_PROPERTY) == "open" and name not in version.metrics


def best_index(metrics: Sequence[Mapping[str, float]], name: str, direction: Best) -> int | None:
    """Return the index of the first checkpoint with the best value of a metric, or None if none has a number."""
    sign = 1 if direction == "min" else -1
    values = {index: sign * own[name] for index, own in enumerate(metrics) if not math.isnan(own.get(name, math.nan))}
    return min(values, key=values.__getitem__, default=None)


def find_best(versions: Sequence[Artifact], name: str, direction: Best, strays: StrayValues = NO_STRAYS) -> set[int]:
    """Return the id of the best of a run's versions, and those of the candidates that an earlier release has left.

    An inferred value may describe other weights, so it never displaces a stated one.
    """
    is_stated = [has_stated_scores(each) or each.metric_origins.get(name) == "passed" for each in versions]
    metrics = [each.metrics if stated else {} for each, stated in zip(versions, is_stated, strict=True)]
    best = best_index(metrics, name, direction)
    guessed = set() if all(is_stated) else guess_best(versions, name, direction, strays)
    return guessed if best is None else guessed | {versions[best].id}
