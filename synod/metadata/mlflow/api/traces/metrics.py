"""Aggregates over traces, spans and assessments, for the charts of MLflow's UI."""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Annotated, Any, Final, Literal, get_args

import msgspec

from synod.metadata.index.definitions import Aspect, Projection
from synod.metadata.index.view import View
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.filters import TEXT, parse_filter
from synod.metadata.mlflow.api.paging import SortKey, paginate, validate_max_results
from synod.metadata.mlflow.api.traces.fact_tables import ASSESSMENTS, SPANS, TRACES, write_summaries
from synod.metadata.mlflow.api.traces.query import GRAMMAR, SPAN_LABELS, TIME, TraceFilter
from synod.metadata.mlflow.api.traces.search import TraceSearch
from synod.metadata.query.evaluator import compile_condition
from synod.metadata.query.syntax import Condition
from synod.metadata.storage.trace_keys import TIME_MS_MAX

ViewType = Literal["TRACES", "SPANS", "ASSESSMENTS"]
AggregationType = Literal["COUNT", "SUM", "AVG", "PERCENTILE", "MIN", "MAX"]

_GRAMMAR: Final = GRAMMAR._replace(
    operators={**GRAMMAR.operators, "assessment.name": TEXT, "assessment.type": TEXT},
    entities={**GRAMMAR.entities, "assessment": "assessment"},
)
_TABLES: Final = {"TRACES": TRACES, "SPANS": SPANS, "ASSESSMENTS": ASSESSMENTS}
_EPOCH: Final = datetime.fromtimestamp(0, UTC)


class Aggregation(msgspec.Struct):
    """A function of a group's values. Enumerations are given by name or by number."""

    aggregation_type: AggregationType | Literal[1, 2, 3, 4, 5, 6]
    percentile_value: Annotated[float, msgspec.Meta(ge=0, le=100)] | None = None


class MetricQuery(msgspec.Struct):
    """A metric, grouped by dimensions and optionally by time."""

    experiment_ids: list[str]
    view_type: ViewType | Literal[1, 2, 3]
    metric_name: str
    aggregations: Annotated[list[Aggregation], msgspec.Meta(min_length=1, max_length=100)]
    dimensions: Annotated[list[str], msgspec.Meta(max_length=10)] = []
    filters: list[str] = []
    time_interval_seconds: Annotated[int, msgspec.Meta(ge=0)] = 0
    start_time_ms: int = 0
    end_time_ms: int = TIME_MS_MAX
    max_results: int = 1000
    page_token: str = ""


async def query_metrics(search: TraceSearch, query: MetricQuery) -> tuple[list[dict[str, Any]], str | None]:
    """Return a page of data points, and the token of the next. Raises `MlflowError`."""
    validate_max_results(query.max_results)
    kind = _enum_name(query.view_type, ViewType)
    table, interval_ms = _TABLES[kind], 1000 * query.time_interval_seconds
    if query.metric_name not in table.metrics or not set(query.dimensions) <= set(table.dimensions):
        raise invalid(f"{kind} has the metrics {sorted(table.metrics)} and the dimensions {sorted(table.dimensions)}.")
    functions = dict(map(_aggregator, query.aggregations))
    if is_count := query.metric_name.endswith("_count"):
        if set(functions) != {"COUNT"}:
            raise invalid(f"The only aggregation of {query.metric_name} is COUNT.")
        if query.metric_name == "session_count":
            functions["COUNT"] = lambda sessions: len(set(sessions))
    groups: dict[tuple[str, ...], list[Any]] = defaultdict(list)
    if is_count and not query.dimensions and not interval_ms:
        groups[()] = []
    for labels, values in await _read_groups(search, query, kind):
        if interval_ms:
            labels[0] = (_EPOCH + timedelta(milliseconds=labels[0])).isoformat()
        groups[tuple(labels)] += values
    names = ["time_bucket", *query.dimensions] if interval_ms else query.dimensions
    order: SortKey[tuple[str, ...]] = ("\0".join, False)
    page, token = paginate(list(groups), [order], query.max_results, query.page_token)
    return [
        {
            "metric_name": query.metric_name,
            **({"dimensions": dict(zip(names, group, strict=True))} if names else {}),
            "values": {label: float(function(groups[group])) for label, function in functions.items()},
        }
        for group in page
    ], token


async def correlate(
    search: TraceSearch, experiment_ids: Sequence[str], first: str, second: str, base: str
) -> dict[str, float]:
    """Return the counts of two filters among the matches of ``base``, and their normalized mutual information."""
    filters = [TraceFilter(parse_filter(each, GRAMMAR)) for each in (base, first, second)]
    experiments, revision = await search.locate(experiment_ids)
    for each in filters:
        await search.add_sessions(each, experiments, revision)

    async def read(view: View) -> list[set[int]]:
        return [await _matching(search, view, experiments, each) for each in filters]

    with_spans = any(each.span_checks for each in filters)
    total, left, right = await search.read_index(experiments, revision, read, with_spans=with_spans)
    left, right = left & total, right & total
    both = len(left & right)
    counts = {"filter1_count": len(left), "filter2_count": len(right), "joint_count": both, "total_count": len(total)}
    if not left or not right:
        return dict(counts)
    smoothed = _npmi(both + 0.5, len(left) + 1, len(right) + 1, len(total) + 2)  # Jeffreys' prior: 0.5 for each cell
    return {"npmi": _npmi(both, len(left), len(right), len(total)), "npmi_smoothed": smoothed, **counts}


async def _matching(search: TraceSearch, view: View, experiments: Mapping[int, str], wanted: TraceFilter) -> set[int]:
    traces = await search.select(view, experiments, wanted)
    if wanted.span_checks:
        return set((await search.matching_spans(view, traces, wanted.span_checks)).values())
    return {entry.id for entry in await traces.entries(view)}


def _npmi(both: float, left: float, right: float, total: float) -> float:
    if both in {0, total}:
        return 1.0 if both else -1.0
    return math.log(both * total / (left * right)) / math.log(total / both)


async def _read_groups(search: TraceSearch, query: MetricQuery, kind: str) -> list[tuple[list[Any], list[Any]]]:
    """Return groups as `FactTable.group` does. Several may have the same labels."""
    source = " AND ".join(re.sub(r"^\s*trace\.(?=(tag|metadata)\.)", "", each) for each in query.filters)
    conditions = parse_filter(source, _GRAMMAR)
    own_entity = kind.lower().removesuffix("s")
    if any(each.field.entity in {"span", "assessment"} - {own_entity} for each in conditions):
        raise invalid("A filter of spans or assessments needs the view type of that name.")
    own = [each for each in conditions if each.field.entity == own_entity]
    period = [Condition(TIME, ">=", query.start_time_ms), Condition(TIME, "<=", query.end_time_ms)]
    wanted = TraceFilter([each for each in conditions if each not in own] + period)
    span_checks = TraceFilter(own).span_checks if kind == "SPANS" else []
    on_content = [each for each in span_checks if each.field.key not in SPAN_LABELS]
    # The rows are also grouped by the labels that the filter tests, so that each value is tested once.
    tests = [(f"span_{each.field.key}", each.test) for each in span_checks if each.field.key in SPAN_LABELS]
    tests += [(f"assessment_{each.field.key}", compile_condition(each)) for each in own if kind == "ASSESSMENTS"]
    experiments, revision = await search.locate(query.experiment_ids)
    await search.add_sessions(wanted, experiments, revision)

    async def read(view: View) -> list[tuple[list[Any], list[Any]]]:
        traces, rows = await search.select(view, experiments, wanted), None
        if on_content:
            rows = await search.matching_spans(view, traces, on_content)
        elif kind == "SPANS":
            await search.span_index.load(view, traces)
        else:
            load, schema = (
                partial(search.projections.load, lambda record: record.info),
                TRACES.schema + ASSESSMENTS.schema,
            )
            await traces.load(
                view, Projection("trace facts", (Aspect.OBJECT,), load, write=write_summaries, schema=schema)
            )
        labels, interval_ms = [*query.dimensions, *(column for column, _ in tests)], 1000 * query.time_interval_seconds
        group = _TABLES[kind].group
        return await view.run(
            partial(group, traces=traces, rows=rows, metric=query.metric_name, labels=labels, interval_ms=interval_ms)
        )

    width = len(query.dimensions) + bool(query.time_interval_seconds)
    return [
        (labels[:width], values)
        for labels, values in await search.read_index(experiments, revision, read, with_spans=kind == "SPANS")
        if all(test(label) for (_, test), label in zip(tests, labels[width:], strict=True))
    ]


def _aggregator(aggregation: Aggregation) -> tuple[str, Callable[[list[Any]], float]]:
    name, percent = _enum_name(aggregation.aggregation_type, AggregationType), aggregation.percentile_value
    if name != "PERCENTILE":
        functions: dict[str, Callable[[list[Any]], float]] = {"COUNT": len, "SUM": math.fsum, "MIN": min, "MAX": max}
        return name, functions.get(name, lambda values: math.fsum(values) / len(values))
    if percent is None:
        raise invalid("The aggregation PERCENTILE needs a percentile_value.")

    def percentile(values: list[float]) -> float:
        values.sort()
        rank = percent / 100 * (len(values) - 1)
        below = values[math.floor(rank)]
        return below + (values[math.ceil(rank)] - below) * (rank % 1)

    return f"P{percent}", percentile


def _enum_name(value: str | int, names: object) -> str:
    return value if isinstance(value, str) else get_args(names)[value - 1]
