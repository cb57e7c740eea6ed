"""The tables of MLflow 1 to 3 that an import reads, and the types of their columns."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from synod.metadata.transfer.databases import ColumnType

REQUIRED_TABLES: Final = frozenset({"experiments", "runs", "params", "metrics", "tags"})

DELETED_STAGE: Final = "Deleted_Internal"
"""The stage in the row of a deleted version."""

LOOKUP_COLUMNS: Final = {
    "experiments": ("experiment_id",),
    "experiment_tags": ("experiment_id",),
    "datasets": ("experiment_id",),
    "runs": ("run_uuid",),
    "params": ("run_uuid",),
    "tags": ("run_uuid",),
    "metrics": ("run_uuid",),
    "inputs": ("source_id", "destination_id"),
    "input_tags": ("input_uuid",),
    "logged_models": ("model_id",),
    "logged_model_params": ("model_id",),
    "logged_model_tags": ("model_id",),
    "logged_model_metrics": ("model_id",),
    "registered_models": ("name",),
    "registered_model_tags": ("name",),
    "registered_model_aliases": ("name",),
    "model_versions": ("name",),
    "model_version_tags": ("name",),
    "trace_info": ("request_id",),
    "trace_tags": ("request_id",),
    "trace_request_metadata": ("request_id",),
    "spans": ("trace_id",),
    "assessments": ("trace_id",),
    "entity_associations": ("source_id",),
}
"""The columns by which each table's rows are looked up. The first names their owner."""


class BulkTable(NamedTuple):
    """A table with many rows for each owner. A repeated import reads them only if their count or checksum has changed.

    Suppose that a run had 1,000 points at the last import, and that one was replaced since. The count is the same, but
    the sum of the timestamps is not, so the run's points are read again.
    """

    checksum_term: str
    """The SQL expression that is summed over an owner's rows. A remainder keeps the sum of timestamps small."""
    order: str
    batch_rows: int


BULK_TABLES: Final = {
    "metrics": BulkTable("timestamp % 1000000007", "key, step", 10_000),
    "logged_model_metrics": BulkTable("metric_timestamp_ms % 1000000007", "metric_name, metric_step", 10_000),
    "spans": BulkTable("octet_length(content)", "span_id", 100),
}

DERIVED_TABLES: Final = frozenset(
    {"alembic_version", "latest_metrics", "workspaces", "trace_metrics", "span_metrics"}
    | {f"sql_{name}_daily_rollups" for name in ("assessment", "span_cost", "trace_metric")}
    | {"sql_trace_rollup_rebuild_queue"}
)
"""Tables that hold nothing of their own: their rows count as imported."""

_BOOLEAN_COLUMNS: Final = frozenset({"is_nan", "valid", "is_numeric_value"})
_NUMBER_COLUMNS: Final = re.compile(r"metric_value|aggregate_value|.*_cost")
_INTEGER_COLUMNS: Final = re.compile(
    r"(.*_)?(time|timestamp|ms|ns|nano|step|generation|tokens|tokens_above_1hr)|version|experiment_id"
)
_EXCEPTIONS: Final[dict[tuple[str, str], ColumnType]] = {
    ("metrics", "value"): "number",
    ("logged_models", "status"): "integer",
}
"""Columns whose names mean text in all other tables."""


def column_type(table: str, column: str) -> ColumnType:
    """Return the type that MLflow declares for a column, such as an integer for ``runs.start_time``.

    It follows from the name, so that it also covers the columns that later releases of MLflow add.
    """
    if (table, column) in _EXCEPTIONS:
        return _EXCEPTIONS[table, column]
    if column in _BOOLEAN_COLUMNS:
        return "boolean"
    if _NUMBER_COLUMNS.fullmatch(column):
        return "number"
    return "integer" if _INTEGER_COLUMNS.fullmatch(column) else "text"
