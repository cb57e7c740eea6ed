"""The console's tables of runs, artifacts and experiments, with filters, sorting, grouping and column selection."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from replica.text.output import natural_key
from synod.console.editing.saved_views import list_views
from synod.console.pages.grouping import Grouping, find_groups, mixed_hyperparameters
from synod.console.pages.metric_search import has_curve
from synod.console.pages.table_query import ALL_BUT_SEED, NEWEST, TableQuery
from synod.console.rendering import render_page
from synod.console.tables.columns import (
    SELECTED_MAX,
    Column,
    available_columns,
    cells,
    default_columns,
    field_of,
    offered_columns,
)
from synod.console.tables.groups import RunGroup, is_finite_number, mean_and_deviation
from synod.console.tables.hyperparameters import is_hyperparameter
from synod.console.tables.labels import label_runs
from synod.console.tables.nesting import NestedRow, nest_runs
from synod.console.tables.related import for_display, read_columns, read_experiments
from synod.metadata import AsyncMetadata, FilterError, Page, UnknownProperty, UnknownType
from synod.metadata.model import ACTIVE_FILTER, EXPERIMENT, AnyObject, Kind
from synod.metadata.objects.params import PREVIEW_PARAMS, read_params
from synod.metadata.query.plan import RelatedData
from synod.metadata.query.syntax import Field

GROUPED_MAX: Final = 1000
"""Runs that are grouped: the first in the table's order."""

SAMPLED_RUNS: Final = 4
"""Of the runs with more than `PREVIEW_PARAMS` parameters, this many are read whole to find the other columns."""

PLOTTED_GROUPS_MAX: Final = 10
PLOTTED_METRICS_MAX: Final = 6

EXPERIMENTS_MAX: Final = 500
"""Experiments in a menu: the newest."""


class QueryResult(msgspec.Struct, frozen=True):
    """A page of results, or an error and its position in the filter."""

    found: Page | None
    related: Mapping[int, RelatedData] = {}
    problem: str = ""
    place: int = -1


class GroupCell(msgspec.Struct, frozen=True):
    """A column's finite values in a group: their mean, standard deviation and number."""

    mean: float
    deviation: float
    count: int


async def runs(request: Request) -> Response:
    """Render the table of executions."""
    return await _table(request, "execution", "Runs")


async def artifacts(request: Request) -> Response:
    """Render the table of artifacts."""
    return await _table(request, "artifact", "Artifacts")


async def experiments(request: Request) -> Response:
    """Render the table of contexts."""
    return await _table(request, "context", "Experiments")


async def _table(request: Request, kind: Kind, title: str) -> Response:
    metadata: AsyncMetadata = request.state.visitor.metadata
    query = TableQuery.parse(request, kind)
    token = "" if query.group else request.query_params.get("page", "")

    async def menus() -> tuple[int, list[Any], list[AnyObject]]:
        revision = await metadata.backend.db.at(query.at or None)
        types, choices = await asyncio.gather(
            metadata.backend.types.types_at(revision, kind), list_experiments(metadata, revision, query.experiment)
        )
        return revision, types, choices

    answer, (revision, types, choices) = await asyncio.gather(_run_query(metadata, query, token), menus())
    found = Page(items=(), revision=revision) if answer.found is None else answer.found
    revision = found.revision
    related, is_complete = await _complete_params(metadata, found, answer.related)
    labels = label_runs(found.items, related if is_complete else for_display(found.items, answer.related))
    available = available_columns([each for each in types if query.type in {"", each.name}], found.items, related)
    grouping = Grouping(found, fields=query.group)
    if query.group and not answer.problem:
        grouping = await find_groups(metadata, query, revision, GROUPED_MAX)
    mixed = mixed_hyperparameters(grouping.groups, answer.related)
    found, groups = grouping.found, grouping.groups
    shown = [each for each in _shown_columns(query, available) if each.field not in grouping.fields]
    fields = _fields_of(shown)
    if groups or not is_complete:
        related = for_display(
            found.items, await read_columns(metadata, query.experiment, found.items, revision, fields)
        )
    values = dict(zip((each.id for each in found), cells(found.items, shown, related), strict=True))
    curves = _metrics_with_curves(fields, related) if groups else []
    offered = offered_columns(available, shown)
    by_experiment = kind == "execution" and choices and not query.experiment
    return render_page(
        request,
        "table.html",
        status=400 if answer.problem else 200,
        title=title,
        kind=kind,
        query=query,
        types=sorted(each.name for each in types),
        choices=choices,
        found=found,
        rows=await _rows(metadata, query, found),
        labels=labels,
        columns=shown,
        values=values,
        experiments=await read_experiments(metadata, found.items, revision) if by_experiment else {},
        groups=[(group, _means(group, shown, values)) for group in groups],
        grouping=grouping,
        mixed=mixed,
        plotted_fields=grouping.fields if 0 < len(grouping.fields) <= SELECTED_MAX else query.group,
        views=await list_views(metadata) if kind == "execution" else [],
        curves=curves[:PLOTTED_METRICS_MAX],
        unplotted=len(curves) > PLOTTED_METRICS_MAX,
        plotted_groups=PLOTTED_GROUPS_MAX,
        offered=offered,
        unlisted=len({each.field for each in available} - {each.field for each in offered}),
        problem=answer.problem,
        place=answer.place,
        revision=revision,
        first_page=not token,
    )


async def _complete_params(
    metadata: AsyncMetadata, found: Page, previews: Mapping[int, RelatedData]
) -> tuple[dict[int, RelatedData], bool]:
    """Read all parameters of the first runs with a truncated preview. Also returns whether none stays truncated."""
    cut = [identity for identity, each in previews.items() if len(each.params) == PREVIEW_PARAMS]
    whole = await read_params(metadata.backend.db, cut[:SAMPLED_RUNS], found.revision) if cut else {}
    sampled = {identity: msgspec.structs.replace(previews[identity], params=whole[identity]) for identity in whole}
    return for_display(found.items, {**previews, **sampled}), len(cut) <= SAMPLED_RUNS


def _fields_of(columns: Sequence[Column]) -> list[Field]:
    return list(filter(None, (field_of(each.field) for each in columns)))


def _metrics_with_curves(fields: Sequence[Field], related: Mapping[int, RelatedData]) -> list[str]:
    names = dict.fromkeys(each.key for each in fields if each.entity == "metrics")
    runs = [each.metrics for each in related.values()]
    return [name for name in names if any(name in metrics and has_curve(metrics[name]) for metrics in runs)]


async def _rows(metadata: AsyncMetadata, query: TableQuery, found: Page) -> list[NestedRow]:
    """Fold nested runs, unless that would hide the results of a search or a ranking."""
    if query.kind != "execution" or query.filter or query.group or query.deleted or query.order != NEWEST:
        return [NestedRow(each) for each in found.items]
    return await nest_runs(metadata, found.items, found.revision)


async def _run_query(metadata: AsyncMetadata, query: TableQuery, token: str) -> QueryResult:
    for name in query.columns:
        if name.startswith("metrics.") and field_of(name) is None:
            return QueryResult(None, problem=f"cannot show {name!r}: name a metric, or its .min or .max")
    for name in query.group:
        if name != ALL_BUT_SEED and field_of(name) is None:
            return QueryResult(None, problem=f"cannot group by {name!r}: name a column, such as params.optimizer")
    try:
        return QueryResult(
            *await metadata.find_beside(
                query.type or None,
                query.full_filter(),
                kind=query.kind,
                order_by=query.order,
                limit=query.rows,
                page=token or None,
                at=None if token else query.at or None,
            )
        )
    except FilterError as error:
        return QueryResult(None, problem=error.reason, place=query.position_of(error))
    except (UnknownProperty, UnknownType) as error:
        return QueryResult(None, problem=error.reason)


def _shown_columns(query: TableQuery, available: Sequence[Column]) -> list[Column]:
    """Return the chosen columns, or else the default ones, with the one that the table is sorted by."""
    known = {each.field: each for each in available}
    shown = [known.get(each) or Column.of(each) for each in query.columns] or default_columns(available)
    name = query.order.removeprefix("-")
    field = field_of(name)
    has_fixed_column = "." not in name or name == "properties.duration_s"
    if field is None or has_fixed_column or field in _fields_of(shown):
        return shown
    sorted_by = known.get(name) or Column.of(name)
    for at, column in enumerate(() if query.columns else shown):
        if (column.namespace, column.name) == (field.entity, field.key):  # `loss.min` takes the place of `loss`
            return [*shown[:at], sorted_by, *shown[at + 1 :]]
    return [sorted_by, *shown]


def _means(group: RunGroup, columns: Sequence[Column], values: Mapping[int, Sequence[Any]]) -> list[GroupCell | None]:
    means: list[GroupCell | None] = []
    for at, column in enumerate(columns):
        numbers = [value for run in group.runs if is_finite_number(value := values[run.id][at])]
        is_seed = column.namespace in {"params", "properties"} and not is_hyperparameter(column.name)
        found = None if is_seed else mean_and_deviation(numbers)
        means.append(found and GroupCell(*found, len(numbers)))
    return means


async def list_experiments(metadata: AsyncMetadata, revision: int, chosen: int = 0) -> list[AnyObject]:
    """Return the experiments for a menu, by name, with the chosen context among them."""
    try:
        found = list(await metadata.find(EXPERIMENT, ACTIVE_FILTER, order_by="-id", limit=EXPERIMENTS_MAX, at=revision))
    except UnknownType:
        found = []
    if chosen and all(each.id != chosen for each in found):
        found.append(await metadata.get(chosen, at=revision))
    return sorted(found, key=lambda each: natural_key(each.name or ""))
