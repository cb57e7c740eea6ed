"""The ranked list of runs that stands beside their curves, on the pages of an experiment and of a comparison."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
from starlette.requests import Request

from synod.console.pages.curve_data import COMPARED_MAX
from synod.console.pages.query_params import choice_param
from synod.console.pages.table_query import NEWEST, TableQuery
from synod.console.tables.columns import quote_metric
from synod.console.tables.labels import label_runs, number_namesakes, split_labels
from synod.console.tables.related import for_display
from synod.metadata import AsyncMetadata, Page
from synod.metadata.metrics.ranking import find_direction, rank_metrics
from synod.metadata.model import LATER_FAILURE_TAG, AnyObject, TypeDef
from synod.metadata.query.plan import RelatedData
from synod.metadata.runs.attempts.forks import SOURCE_TAG

CHOICES_MAX: Final = 50
"""Metrics in the menu that ranks the list."""


class ListedRun(msgspec.Struct, frozen=True):
    """A run, the number of its curves' colour, and its last value of the list's metric."""

    run: AnyObject
    label: str
    colour: int
    value: float | None
    later_failure: str
    parts: list[tuple[str, bool]]
    """The label, as `split_labels` gives it."""


class RunList(msgspec.Struct, frozen=True, kw_only=True):
    """Runs, the best first."""

    rows: list[ListedRun]
    metric: str
    is_descending: bool
    has_direction: bool
    """The visitor, a declaration or the name says which end is better. Otherwise no run is marked as the best."""
    names: list[str]
    """All metrics of these runs, ranked."""
    curves: dict[str, str]
    """The parameters that ask for their curves."""
    has_more: bool = False

    @property
    def choices(self) -> list[str]:
        """The metrics that the menu offers."""
        return self.names[:CHOICES_MAX]

    @property
    def order(self) -> str:
        """The same order for `find`, and for the table of runs."""
        return f"{'-' * self.is_descending}metrics.{quote_metric(self.metric)}" if self.metric else NEWEST


def list_runs(
    request: Request,
    runs: Sequence[AnyObject],
    related: Mapping[int, RelatedData],
    types: Sequence[TypeDef],
    metric: str = "",
) -> RunList:
    """Rank runs by ``metric``, or the one in the parameter ``rank``, or else the most telling one."""
    metric = metric or request.query_params.get("rank", "")
    names = rank_metrics(name for run in runs for name in related[run.id].metrics)
    metric = metric if metric in names else next(iter(names), "")
    direction = choice_param(request, "best", ("", "min", "max")) or find_direction(metric, runs, types)
    best = direction or "max"
    labels, rows = number_namesakes(label_runs(runs, related)), []
    parts = split_labels(labels)
    for colour, run in enumerate(runs):
        summary = related[run.id].metrics.get(metric)
        failure = related[run.id].tags.get(LATER_FAILURE_TAG, "")
        rows.append(
            ListedRun(run, labels[run.id], colour, None if summary is None else summary.last, failure, parts[run.id])
        )

    def key(row: ListedRun) -> tuple[bool, float]:
        if row.value is None or math.isnan(row.value):
            return True, 0.0
        return False, -row.value if best == "max" else row.value

    forks = [run for run in runs if SOURCE_TAG in related[run.id].tags]
    curves = {name: ",".join(str(run.id) for run in some) for name, some in (("runs", runs), ("forks", forks))}
    return RunList(
        rows=sorted(rows, key=key),
        metric=metric,
        is_descending=best == "max",
        has_direction=bool(direction),
        names=names,
        curves=curves,
    )


async def read_best_runs(request: Request, experiment: int, types: Sequence[TypeDef], revision: int) -> RunList:
    """Return an experiment's best `COMPARED_MAX` runs. Its newest ones decide by which metric."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    source = TableQuery(kind="execution", experiment=experiment).full_filter()

    async def read(order: str, metric: str) -> tuple[Page, RunList]:
        found, related = await metadata.find_beside(
            None, source, kind="execution", order_by=order, limit=COMPARED_MAX, at=revision
        )
        runs = sorted(found, key=lambda run: run.created)  # so that a run keeps its colour when its rank changes
        return found, list_runs(request, runs, for_display(runs, related), types, metric)

    newest, listed = await read(NEWEST, "")
    if newest.next and listed.metric:
        _, listed = await read(listed.order, listed.metric)
    return msgspec.structs.replace(listed, has_more=bool(newest.next))
