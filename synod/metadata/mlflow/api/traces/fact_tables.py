"""The tables in the derived index from which charts are drawn: a row for each trace, span and assessment."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from synod.metadata.index.definitions import Entry
from synod.metadata.index.sql import insert_rows, scalar, to_json
from synod.metadata.mlflow.api.traces.conventions import MODEL, PROVIDER, SPAN_COST, TOKEN_COUNTS, is_number, span_field
from synod.metadata.mlflow.api.traces.projections import Selection
from synod.metadata.storage.trace_keys import TIME_MS_MAX
from synod.metadata.traces.model import NAME_TAG, SESSION, TOKEN_USAGE, Assessment, Span, TraceInfo, parse_json


class FactTable(NamedTuple):
    """The columns of a table, as functions of a trace, a span or an assessment. Each holds JSON, or NULL for None."""

    name: str
    metrics: Mapping[str, Callable[[Any], Any]]
    dimensions: Mapping[str, Callable[[Any], Any]]
    filters: Mapping[str, Callable[[Any], Any]] = {}
    """Further labels, by which a chart can filter but not group."""

    @property
    def schema(self) -> tuple[str, ...]:
        """The statements that create it."""
        columns = [*(f"metric_{name}" for name in self.metrics), *self.dimensions, *self.filters]
        return (
            (
                f"CREATE TABLE IF NOT EXISTS {self.name} (id INTEGER PRIMARY KEY,"
                f" entry INTEGER REFERENCES entries ON DELETE CASCADE, time_ms INTEGER, {', '.join(columns)})"
            ),
            f"CREATE INDEX IF NOT EXISTS {self.name}_by_entry ON {self.name} (entry)",
        )

    def row(self, time_ms: int, item: Any) -> list[Any]:
        """Return the columns after ``entry``."""
        labels = (read(item) for read in (*self.dimensions.values(), *self.filters.values()))
        cells = [
            *(read(item) for read in self.metrics.values()),
            *(each if each is None else str(each) for each in labels),
        ]
        return [max(0, min(time_ms, TIME_MS_MAX)), *(None if each is None else json.dumps(each) for each in cells)]

    def group(
        self,
        connection: sqlite3.Connection,
        *,
        traces: Selection,
        rows: Iterable[int] | None,
        metric: str,
        labels: Sequence[str],
        interval_ms: int,
    ) -> list[tuple[list[Any], list[Any]]]:
        """Return the labels and the values of each group. A row that lacks one of them is left out.

        Args:
            rows: the ids of the rows that count, if not all of the traces'.
            interval_ms: unless it is 0, the first label is the start of the row's interval.
        """
        assert metric in self.metrics
        assert set(labels) <= {*self.dimensions, *self.filters}
        step = min(interval_ms, TIME_MS_MAX + 1)
        keys = [f"(time_ms / {step:d} * {step:d})", *labels] if step else labels
        tests = [f"{column} IS NOT NULL" for column in (f"metric_{metric}", *labels)]
        if rows is not None:
            tests.append("+facts.id IN (SELECT value FROM json_each(?))")
        joined = " || ',' || ".join(keys) or "''"
        groups = (
            f"SELECT '[[' || {joined} || '],[' || group_concat(metric_{metric}) || ']]' AS text"
            f" FROM ({traces.query}) AS chosen CROSS JOIN {self.name} AS facts ON entry = chosen.id"
            f" WHERE {' AND '.join(tests)} {'GROUP BY' if keys else ''} {', '.join(keys)}"
        )
        arguments = [traces.argument] if rows is None else [traces.argument, to_json(rows)]
        text = scalar(connection, f"SELECT group_concat(text) FROM ({groups})", arguments)
        return [(own, values) for own, values in json.loads(f"[{text or ''}]")]


def _number_in(read: Callable[[Any], Any], key: str) -> Callable[[Any], float | None]:
    return lambda row: found[key] if isinstance(found := read(row), dict) and is_number(found.get(key)) else None


def _span_latency_ms(span: Span) -> int | None:
    return (span.end_time_unix_nano - span.start_time_unix_nano) // 1_000_000 if span.end_time_unix_nano else None


def _score(assessment: Assessment) -> float | None:
    if isinstance(value := assessment.value, str):
        return {"yes": 1.0, "no": 0.0}.get(value.lower())
    return float(value) if isinstance(value, bool) or is_number(value) else None


TRACES: Final = FactTable(
    "trace_facts",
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
)
SPANS: Final = FactTable(
    "span_facts",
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
)
ASSESSMENTS: Final = FactTable(
    "assessment_facts",
    {"assessment_count": lambda _: 1, "assessment_value": _score},
    {"assessment_name": lambda each: each.name, "assessment_value": lambda each: json.dumps(each.value)},
    {"assessment_type": lambda each: each.kind},
)
"""Only valid ones. The time of an assessment is its trace's."""


def write_summaries(connection: sqlite3.Connection, entries: Sequence[Entry], infos: Sequence[TraceInfo]) -> None:
    """Replace the rows of traces in `TRACES` and `ASSESSMENTS`."""
    pairs = list(zip(entries, infos, strict=True))
    assessed = [(entry, info, each) for entry, info in pairs for each in info.assessments if each.valid]
    for table, items in ((TRACES, [(entry, info, info) for entry, info in pairs]), (ASSESSMENTS, assessed)):
        replaced = Selection.of(entries)
        connection.execute(f"DELETE FROM {table.name} WHERE entry IN ({replaced.query})", [replaced.argument])
        rows = [[None, entry.id, *table.row(info.time_ms, item)] for entry, info, item in items]
        insert_rows(connection, f"INSERT INTO {table.name}", rows)
