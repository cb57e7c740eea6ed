"""Reads what a table of runs is grouped by, and forms its groups."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from synod.console.pages.table_query import ALL_BUT_SEED, NEWEST, TableQuery
from synod.console.tables.columns import Column, cells, quote_metric
from synod.console.tables.groups import RunGroup, group_runs, rank_groups, splitting_names
from synod.console.tables.hyperparameters import is_hyperparameter, varying_names
from synod.console.tables.related import for_display, read_columns, read_summaries
from synod.metadata import AsyncMetadata, InvalidValue, Page
from synod.metadata.metrics.ranking import find_direction, rank_metrics
from synod.metadata.model import RUN_TYPE, AnyObject
from synod.metadata.objects.params import PREVIEW_PARAMS, read_params
from synod.metadata.query.plan import RelatedData, field_getter, parse_order, parse_orders

SAMPLED_RUNS: Final = 20
"""The newest runs, whose metrics decide by which one groups are ranked."""

WIDE_RUNS_MAX: Final = 100
"""Runs with `PREVIEW_PARAMS` parameters or more that are read whole to group them by all."""


class Grouping(msgspec.Struct, frozen=True):
    """The groups of a table's first matches."""

    found: Page
    groups: Sequence[RunGroup] = ()
    fields: Sequence[str] = ()
    """With `ALL_BUT_SEED` replaced by parameters."""
    ignored: Sequence[str] = ()
    """The varying parameters that `ALL_BUT_SEED` leaves out."""
    ranked_by: str = ""
    """The metric that has put the best groups first, in a table that the visitor has not sorted."""


async def find_groups(metadata: AsyncMetadata, query: TableQuery, revision: int, limit: int) -> Grouping:
    """Group the first matches. If the table is sorted by a metric, so are the groups' means. Raises as `find` does."""
    if not query.group:
        raise InvalidValue("group= must name a column, such as params.optimizer")
    names, ignored = [each for each in query.group if each != ALL_BUT_SEED], []
    order = parse_order(query.order)
    if order.field.part.startswith("best"):
        types = await metadata.backend.types.types_at(revision, query.kind)
        (order,) = parse_orders(query.order, [each for each in types if query.type in {"", each.name}])
    if ALL_BUT_SEED in query.group:
        found, related = await _read_whole(metadata, query, revision, limit)
        rows = [_configuration(run, related[run.id]) for run in found]
        varying = varying_names(rows)
        ignored = [Column.of(field).name for field in varying if not _is_swept(field) and field not in names]
        swept = splitting_names(rows, filter(_is_swept, varying))
        names = list(dict.fromkeys(swept + names))
    else:
        found = await query.find(metadata, limit, at=revision)
        fields = [order.field, *(parse_order(name).field for name in names)]
        related = await read_columns(metadata, query.experiment, found.items, revision, fields)
        related = for_display(found.items, related)
    columns = [Column.of(name) for name in names]
    values = zip(*cells(found.items, columns, related), strict=True)
    groups = group_runs(found.items, *values, names=[each.name for each in columns] if len(columns) > 1 else ())
    if order.field.entity == "metrics":
        results = {run.id: field_getter(run, related[run.id])(order.field) for run in found}
        groups = rank_groups(groups, results, descending=order.descending)
    elif query.order == NEWEST and len(groups) > 1:
        return await _put_best_first(metadata, query, Grouping(found, groups, names, ignored), revision)
    return Grouping(found, groups, names, ignored)


async def _put_best_first(metadata: AsyncMetadata, query: TableQuery, grouping: Grouping, revision: int) -> Grouping:
    """Rank groups by the most telling metric of the newest runs whose better end is known."""
    runs = grouping.found.items
    summaries, types = await asyncio.gather(
        read_summaries(metadata, [run.id for run in runs[:SAMPLED_RUNS]], revision),
        metadata.backend.types.types_at(revision, query.kind),
    )
    for metric in rank_metrics(name for own in summaries.values() for name in own):
        if direction := find_direction(metric, runs[:SAMPLED_RUNS], types):
            field = parse_order(f"metrics.{quote_metric(metric)}").field
            related = await read_columns(metadata, query.experiment, runs, revision, [field])
            results = {run.id: field_getter(run, related[run.id])(field) for run in runs}
            groups = rank_groups(grouping.groups, results, descending=direction == "max")
            return msgspec.structs.replace(grouping, groups=groups, ranked_by=metric)
    return grouping


async def _read_whole(
    metadata: AsyncMetadata, query: TableQuery, revision: int, limit: int
) -> tuple[Page, dict[int, RelatedData]]:
    found, related = await metadata.find_beside(
        query.type or None, query.full_filter(), kind=query.kind, order_by=query.order, limit=limit, at=revision
    )
    wide = [identity for identity, each in related.items() if len(each.params) == PREVIEW_PARAMS]
    if len(wide) > WIDE_RUNS_MAX:
        raise InvalidValue(
            f"at most {WIDE_RUNS_MAX} runs with {PREVIEW_PARAMS} parameters or more can be grouped by all of them, "
            f"not {len(wide)}: narrow the filter, or choose the fields"
        )
    for identity, params in (await read_params(metadata.backend.db, wide, revision)).items():
        related[identity] = msgspec.structs.replace(related[identity], params=params)
    return found, for_display(found.items, related)


def mixed_hyperparameters(groups: Sequence[RunGroup], related: Mapping[int, RelatedData]) -> list[str]:
    """Return the hyperparameters that differ within a group, among the runs in ``related``."""
    mixed: set[str] = set()
    for group in groups:
        rows = [_configuration(run, related[run.id]) for run in group.runs if run.id in related]
        mixed.update(splitting_names(rows, filter(_is_swept, varying_names(rows))))
    return sorted(Column.of(field).name for field in mixed)


def _configuration(run: AnyObject, related: RelatedData) -> dict[str, Any]:
    """Return a run's parameters by field, and its properties unless they are the provenance of `start_run`."""
    fields = {f"params.{name}": value for name, value in related.params.items()}
    if run.type != RUN_TYPE:
        fields |= {f"properties.{name}": value for name, value in run.properties.items()}
    return fields


def _is_swept(field: str) -> bool:
    return is_hyperparameter(Column.of(field).name)
