"""The table of model versions on a run's page, from which a checkpoint is chosen. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from synod.metadata.metrics.ranking import METRICS_SHOWN, rank_metrics
from synod.metadata.model import Artifact
from synod.metadata.runs.scores.ordering import (
    describe_doubt,
    ordered_metric,
    sort_versions,
)

NEWEST: Final = "-version"


class RunModels(msgspec.Struct, frozen=True):
    """Versions in an order, and the metrics to show."""

    versions: Sequence[Artifact]
    order: str
    metrics: Sequence[str]
    doubt: str
    """A warning about that order, if it needs one."""


def tabulate_models(completed: Iterable[Artifact], order: str, limit: int) -> RunModels:
    """Return the first of the versions that have metrics. Raises `InvalidValue` for a wrong order."""
    every = list(completed)
    order, versions = order or NEWEST, [each for each in every if each.metrics]
    metrics = rank_metrics({name for each in versions for name in each.metrics}, ordered_metric(order))
    doubt = describe_doubt(every, ordered_metric(order))
    return RunModels(
        sort_versions(sort_versions(versions, "version"), order)[:limit], order, metrics[:METRICS_SHOWN], doubt
    )
