"""The console's run comparison page: overlaid curves, differing parameters, scatter and parallel coordinates."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from synod.console.pages.curve_data import COMPARED_MAX
from synod.console.pages.metric_search import search_metrics
from synod.console.pages.query_params import id_list_param
from synod.console.pages.run_list import list_runs
from synod.console.plots.axes import axes_of
from synod.console.rendering import render_page
from synod.console.tables.columns import is_internal
from synod.console.tables.groups import value_key
from synod.console.tables.hyperparameters import is_output_name, varying_names
from synod.console.tables.related import for_display, read_related
from synod.metadata import AsyncMetadata, NotFound
from synod.metadata.model import RUN_TYPE, AnyObject


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """One parameter or final metric value, across all runs."""

    name: str
    values: list[Any]

    @property
    def differs(self) -> bool:
        """Whether the runs have different values."""
        return any(each != self.values[0] for each in self.values)


async def compare(request: Request) -> Response:
    """Render the comparison of the runs that the URL names."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    chosen = id_list_param(request, "runs", COMPARED_MAX)
    revision = await metadata.revision()
    found, types = await asyncio.gather(
        metadata.backend.reader.objects_at(chosen, revision), metadata.backend.types.types_at(revision)
    )
    missing = [identity for identity, each in zip(chosen, found, strict=True) if each is None]
    if missing:
        raise NotFound(f"there is no object {', '.join(map(str, missing))}")
    runs = [each for each in found if each is not None]
    related = for_display(runs, await read_related(metadata, runs, revision))
    summaries = [related[each.id].metrics for each in runs]
    listed = list_runs(request, runs, related, types)
    metrics = search_metrics(request, listed.names, listed.metric)
    rows = rows_of(runs, {identity: each.params for identity, each in related.items()})
    settings = {run.id: _settings_of(run, related[run.id].params) for run in runs}
    labels = {row.run.id: row.label for row in listed.rows}
    results = [
        Row(name=name, values=[some[name].last if name in some else None for some in summaries])
        for name in metrics.names
    ]
    return render_page(
        request,
        "compare.html",
        title="Compare runs",
        runs=runs,
        labels=labels,
        listed=listed,
        rows=rows,
        settings=settings,
        differing=_find_differing(list(settings.values())),
        metrics=metrics,
        results=results,
        axes={"runs": [labels[each.id] for each in runs], **axes_of(runs, related, metrics.names)},
        revision=revision,
    )


def _settings_of(run: AnyObject, params: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a run's parameters, and its properties unless they are the provenance of `start_run`."""
    return params if run.type == RUN_TYPE or run.kind != "execution" else {**run.properties, **params}


def _find_differing(settings: list[Mapping[str, Any]]) -> list[Row]:
    """Return the parameters that differ, each with its distinct values. The names of outputs come last."""
    rows = []
    for name in sorted(varying_names(settings), key=is_output_name):
        distinct = {value_key(each.get(name)): each.get(name) for each in settings}
        rows.append(Row(name=name, values=[distinct[key] for key in sorted(distinct)]))
    return rows


def rows_of(runs: list[AnyObject], params: Mapping[int, Mapping[str, Any]]) -> list[Row]:
    """Return a row for every parameter and property of any run, those that differ first."""
    names = dict.fromkeys(name for some in params.values() for name in some)
    rows = [Row(name=name, values=[params[each.id].get(name) for each in runs]) for name in names]
    for group in ("properties", "custom"):
        names = dict.fromkeys(
            name for each in runs for name in getattr(each, group) if not is_internal(f"{group}.{name}")
        )
        rows += [Row(name=name, values=[getattr(each, group).get(name) for each in runs]) for name in names]
    return sorted(rows, key=lambda row: not row.differs)
