"""The console's JSON endpoints for metric curves: of single runs, and the means of groups."""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from synod.console.pages.grouping import find_groups
from synod.console.pages.query_params import id_list_param, integer_param
from synod.console.pages.table_query import TableQuery
from synod.console.pages.tables import GROUPED_MAX, PLOTTED_GROUPS_MAX
from synod.console.plots.curves import CurveCache
from synod.console.plots.history_curves import PlotOptions, draw_attempts, draw_shared
from synod.console.plots.x_metric import values_at
from synod.console.tables.groups import MeanCurve, RunGroup
from synod.console.tables.labels import read_labels
from synod.console.tables.related import read_summaries
from synod.metadata import AsyncMetadata
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.runs.attempts.history import RunHistory

COMPARED_MAX: Final = 50
"""Runs on one plot, or in one mean curve."""

METRICS_MAX: Final = 50
"""Metrics in one request."""


async def curves(request: Request) -> Response:
    """Return, for each requested metric, the curve of every run that logged it; with ``x``, against that metric.

    With ``attempt``, the curves are those of one run's attempts. With ``shared``, they are the beginnings that the runs
    in ``forks`` share with their sources, which a page asks for only once.
    """
    metadata: AsyncMetadata = request.state.visitor.metadata
    cache: CurveCache = request.app.state.curves
    runs = id_list_param(request, "runs", COMPARED_MAX)
    names, smoothing, zoom = _metrics(request), _smoothing(request), _zoom(request)
    revision = await metadata.backend.db.at(integer_param(request, "at", 0) or None)
    options = PlotOptions(names, smoothing, zoom, request.query_params.get("x", ""))
    if "attempt" in request.query_params:
        history = await RunHistory.read(metadata.backend, _only_run(request), revision)
        numbers = attempt_numbers(request, len(history.attempts))
        return _response(revision, await draw_attempts(metadata.backend, history, numbers, options))
    found = await metadata.backend.reader.objects_at(runs, revision)
    labels = await read_labels(metadata, [each for each in found if each is not None], revision)
    if "shared" in request.query_params:
        return _response(revision, await _shared_plots(request, runs, labels, revision, options))

    async def line(run: int, name: str) -> dict[str, Any]:
        series = await cache.draw(metadata, run, name, revision=revision, smoothing=smoothing, zoom=zoom)
        if not (series.points and options.x):
            return msgspec.structs.asdict(series)
        async with cache.read(metadata, run, options.x, revision) as curve:
            steps = series.positions if series.positions and curve.is_stepless else series.steps
            return msgspec.structs.asdict(series) | {"x": await asyncio.to_thread(values_at, curve, steps)}

    async def drawn(name: str) -> dict[str, Any]:
        lines = [
            {"run": str(each.id), "label": labels[each.id], "colour": index} | await line(each.id, name)
            for index, each in enumerate(found)
            if each is not None
        ]
        return {"metric": name, "curves": [each for each in lines if each["points"]]}

    return _response(revision, await asyncio.gather(*map(drawn, names)))


async def _shared_plots(
    request: Request, runs: Sequence[int], labels: Mapping[int, str], revision: int, options: PlotOptions
) -> list[dict[str, Any]]:
    lines: dict[str, list[dict[str, Any]]] = {name: [] for name in options.names}
    for fork in id_list_param(request, "forks", COMPARED_MAX):
        if fork not in labels:
            continue
        identity = {"run": str(fork), "label": labels[fork], "colour": runs.index(fork), "shared": True}
        shared = await draw_shared(request.state.visitor.metadata.backend, fork, revision, options)
        for name, series in shared.items():
            lines[name].append(identity | series)
    return [{"metric": name, "curves": lines[name]} for name in options.names]


def attempt_numbers(request: Request, total: int) -> range:
    """Return the attempts that the parameter ``attempt`` names: one, or for ``all`` the last `COMPARED_MAX`."""
    if request.query_params["attempt"] == "all":
        return range(1, total + 1)[-COMPARED_MAX:]
    number = integer_param(request, "attempt", total, least=1, most=total)
    return range(number, number + 1)


async def attempt_metric_names(metadata: AsyncMetadata, run: int, revision: int) -> list[str]:
    """Return the names of the metrics of all attempts of a run."""
    history = await RunHistory.read(metadata.backend, run, revision)
    return [name for name in await history.names() if not is_system_metric(name)]


def _only_run(request: Request) -> int:
    runs = id_list_param(request, "runs", COMPARED_MAX)
    if len(runs) != 1:
        raise HTTPException(400, f"attempt takes one run, not {len(runs)}")
    return runs[0]


async def metric_names(request: Request) -> Response:
    """Return the names of all metrics of some runs."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    revision = await metadata.backend.db.at(integer_param(request, "at", 0) or None)
    if "attempt" in request.query_params:
        names = await attempt_metric_names(metadata, _only_run(request), revision)
    else:
        summaries = await read_summaries(metadata, id_list_param(request, "runs", COMPARED_MAX), revision)
        names = sorted({name for each in summaries.values() for name in each})
    return Response(msgspec.json.encode(names), media_type="application/json")


async def mean_curves(request: Request) -> Response:
    """Return, for each requested metric, the mean curve of every group of a table of runs."""
    metadata: AsyncMetadata = request.state.visitor.metadata
    cache: CurveCache = request.app.state.curves
    query = TableQuery.parse(request, "execution")
    names, smoothing = _metrics(request), _smoothing(request)
    revision = await metadata.backend.db.at(query.at or None)
    groups = (await find_groups(metadata, query, revision, GROUPED_MAX)).groups

    async def line(name: str, index: int, group: RunGroup) -> dict[str, Any]:
        summaries = await read_summaries(metadata, [run.id for run in group.runs], revision, [name])
        logged = [identity for identity, each in summaries.items() if name in each]
        last_step = max((summaries[each][name].step for each in logged), default=0)
        mean = MeanCurve(last_step)
        stepless: list[tuple[Sequence[int], Sequence[float]]] = []
        for identity in logged[:COMPARED_MAX]:
            async with cache.read(metadata, identity, name, revision) as curve:
                if last_step:
                    await asyncio.to_thread(mean.add, curve.steps, curve.values)
                elif curve.steps:  # only the curves themselves tell how long the axis is
                    stepless.append((curve.x_values()[:], curve.values[:]))
        if stepless:
            mean = MeanCurve(max(positions[-1] for positions, _ in stepless))
            for positions, values in stepless:
                await asyncio.to_thread(mean.add, positions, values)
        series = mean.series(smoothing)
        count = series["runs"] if series["runs"] == len(group.runs) else f"{series['runs']} of {len(group.runs)}"
        return series | {"label": f"{group.label} ({count})", "group": group.label, "colour": index}

    async def drawn(name: str) -> dict[str, Any]:
        lines = [await line(name, index, group) for index, group in enumerate(groups[:PLOTTED_GROUPS_MAX])]
        return {"metric": name, "curves": [each for each in lines if each["points"]]}

    return _response(revision, await asyncio.gather(*map(drawn, names)))


def _response(revision: int, plots: list[dict[str, Any]]) -> Response:
    return Response(msgspec.json.encode({"revision": revision, "plots": plots}), media_type="application/json")


def _metrics(request: Request) -> list[str]:
    names = request.query_params.getlist("metric")
    if len(names) > METRICS_MAX:
        raise HTTPException(400, f"a request takes at most {METRICS_MAX} metrics, not {len(names)}")
    return names


def _zoom(request: Request) -> range | None:
    if (text := request.query_params.get("zoom")) is None:
        return None
    bounds = re.fullmatch(r"(-?[0-9]{1,18}),(-?[0-9]{1,18})", text)
    if bounds is None or int(bounds[1]) > int(bounds[2]):
        raise HTTPException(400, f"zoom must be a first and a last step, such as 100,200, not {text[:40]!r}")
    return range(int(bounds[1]), int(bounds[2]) + 1)


def _smoothing(request: Request) -> float:
    text = request.query_params.get("smoothing", "0")
    try:
        weight = float(text)
    except ValueError:
        weight = math.nan
    if not 0 <= weight < 1:
        raise HTTPException(400, f"smoothing must be at least 0 and less than 1, not {text[:40]!r}")
    return weight
