"""Aggregates over traces, spans and assessments, for the charts of MLflow's UI. Each reads all traces of its period."""

from __future__ import annotations

import json
import math
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args

import msgspec

from replica.metadata.mlflow.errors import invalid
from replica.metadata.mlflow.filters import TEXT, parse_filter
from replica.metadata.mlflow.paging import SortKey, paginate, validate_max_results
from replica.metadata.mlflow.traces.conventions import MODEL, PROVIDER, SPAN_COST, TOKEN_COUNTS, is_number, span_field
from replica.metadata.mlflow.traces.query import GRAMMAR, TIME, TraceFilter
from replica.metadata.mlflow.traces.search import TraceSearch
from replica.metadata.query.evaluator import compile_condition
from replica.metadata.query.syntax import Condition
from replica.metadata.storage.trace_keys import TIME_MS_MAX
from replica.metadata.traces.model import NAME_TAG, SESSION, TOKEN_USAGE, Assessment, Span, parse_json

ViewType = Literal["TRACES", "SPANS", "ASSESSMENTS"]
AggregationType = Literal["COUNT", "SUM", "AVG", "PERCENTILE", "MIN", "MAX"]

_GRAMMAR: Final = GRAMMAR._replace(
    operators={**GRAMMAR.operators, "assessment.name": TEXT, "assessment.type": TEXT},
    entities={**GRAMMAR.entities, "assessment": "assessment"},
)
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


class _View(NamedTuple):
    """Functions of a trace, a span or an assessment. One that returns None leaves the row out."""

    metrics: Mapping[str, Callable[[Any], Any]]
    dimensions: Mapping[str, Callable[[Any], Any]]


def _number_in(read: Callable[[Any], Any], key: str) -> Callable[[Any], float | None]:
    return lambda row: found[key] if isinstance(found := read(row), dict) and is_number(found.get(key)) else None


def _span_latency_ms(span: Span) -> int | None:
    return (span.end_time_unix_nano - span.start_time_unix_nano) // 1_000_000 if span.end_time_unix_nano else None


def _score(assessment: Assessment) -> float | None:
    if isinstance(value := assessment.value, str):
        return {"yes": 1.0, "no": 0.0}.get(value.lower())
    return float(value) if isinstance(value, bool) or is_number(value) else None


_VIEWS: Final = {
    "TRACES": _View(
        {
            "trace_count": lambda _: 1,
            "session_count": lambda info: info.metadata.get(SESSION),
            "latency": lambda info: info.duration_ms,
            **{key: _number_in(lambda info: parse_json(info.metadata.get(TOKEN_USAGE)), key) for key in TOKEN_COUNTS},
        },
        {
            "trace_name": lambda info: info.tags.get(NAME_TAG),
            "trace_status": lambda info: info.state,
            "gateway_caller": lambda info: info.metadata.get("mlflow.gateway.caller"),
        },
    ),
    "SPANS": _View(
        {
            "span_count": lambda _: 1,
            "latency": _span_latency_ms,
            **{
                key: _number_in(lambda span: span.attribute(SPAN_COST), key)
                for key in ("input_cost", "output_cost", "total_cost")
            },
        },
        {
            "span_name": lambda span: span.name,
            "span_type": lambda span: span_field(span, "type"),
            "span_status": lambda span: span_field(span, "status"),
            "span_model_name": lambda span: span.attribute(MODEL),
            "span_model_provider": lambda span: span.attribute(PROVIDER),
        },
    ),
    "ASSESSMENTS": _View(
        {"assessment_count": lambda _: 1, "assessment_value": _score},
        {"assessment_name": lambda each: each.name, "assessment_value": lambda each: json.dumps(each.value)},
    ),
}


async def query_metrics(search: TraceSearch, query: MetricQuery) -> tuple[list[dict[str, Any]], str | None]:
    """Return a page of data points, and the token of the next. Raises `MlflowError`."""
    validate_max_results(query.max_results)
    kind = _enum_name(query.view_type, ViewType)
    view, interval_ms = _VIEWS[kind], 1000 * query.time_interval_seconds
    if query.metric_name not in view.metrics or not set(query.dimensions) <= set(view.dimensions):
        raise invalid(f"{kind} has the metrics {sorted(view.metrics)} and the dimensions {sorted(view.dimensions)}.")
    functions = dict(map(_aggregator, query.aggregations))
    if is_count := query.metric_name.endswith("_count"):
        if set(functions) != {"COUNT"}:
            raise invalid(f"The only aggregation of {query.metric_name} is COUNT.")
        if query.metric_name == "session_count":
            functions["COUNT"] = lambda sessions: len(set(sessions))
    groups: dict[tuple[str, ...], list[Any]] = defaultdict(list)
    if is_count and not query.dimensions and not interval_ms:
        groups[()] = []
    async for time_ms, row in _rows(search, query, kind):
        labels = [view.dimensions[name](row) for name in query.dimensions]
        if (value := view.metrics[query.metric_name](row)) is not None and None not in labels:
            if interval_ms:
                bucket_ms = max(0, min(time_ms, TIME_MS_MAX)) // interval_ms * interval_ms
                labels.insert(0, (_EPOCH + timedelta(milliseconds=bucket_ms)).isoformat())
            groups[tuple(map(str, labels))].append(value)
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
    total, left, right = [
        {record.info.trace_id async for page in search.matching(experiments, each, revision) for record in page}
        for each in filters
    ]
    left, right = left & total, right & total
    both = len(left & right)
    counts = {"filter1_count": len(left), "filter2_count": len(right), "joint_count": both, "total_count": len(total)}
    if not left or not right:
        return dict(counts)
    smoothed = _npmi(both + 0.5, len(left) + 1, len(right) + 1, len(total) + 2)  # Jeffreys' prior: 0.5 for each cell
    return {"npmi": _npmi(both, len(left), len(right), len(total)), "npmi_smoothed": smoothed, **counts}


def _npmi(both: float, left: float, right: float, total: float) -> float:
    if both in {0, total}:
        return 1.0 if both else -1.0
    return math.log(both * total / (left * right)) / math.log(total / both)


async def _rows(search: TraceSearch, query: MetricQuery, kind: str) -> AsyncIterator[tuple[int, Any]]:
    """Yield each row with its time. That of an assessment is its trace's."""
    source = " AND ".join(re.sub(r"^\s*trace\.(?=(tag|metadata)\.)", "", each) for each in query.filters)
    conditions = parse_filter(source, _GRAMMAR)
    own_entity = kind.lower().removesuffix("s")
    if any(each.field.entity in {"span", "assessment"} - {own_entity} for each in conditions):
        raise invalid("A filter of spans or assessments needs the view type of that name.")
    own = [each for each in conditions if each.field.entity == own_entity]
    period = [Condition(TIME, ">=", query.start_time_ms), Condition(TIME, "<=", query.end_time_ms)]
    wanted = TraceFilter([each for each in conditions if each not in own] + period)
    span_filter = TraceFilter(own if kind == "SPANS" else [])
    tests = [(each.field.key, compile_condition(each)) for each in own if kind == "ASSESSMENTS"]
    experiments, revision = await search.locate(query.experiment_ids)
    async for page in search.matching(experiments, wanted, revision):
        if kind == "TRACES":
            for record in page:
                yield record.info.time_ms, record.info
        elif kind == "SPANS":
            async for _, spans in search.with_spans(page):
                for span in filter(span_filter.matches_span, spans):
                    yield span.start_time_unix_nano // 1_000_000, span
        else:
            for info, each in ((record.info, each) for record in page for each in record.info.assessments):
                if each.valid and all(test(each.name if key == "name" else each.kind) for key, test in tests):
                    yield info.time_ms, each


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
