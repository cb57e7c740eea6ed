"""The tables of MLflow 1 to 3 that an import reads, and the types of their columns."""

from __future__ import annotations

import re
from typing import Final

from synod.metadata.transfer.databases import ColumnType

REQUIRED_TABLES: Final = frozenset({"experiments", "runs", "params", "metrics", "tags"})

LOOKUP_COLUMNS: Final = {
    **dict.fromkeys(("experiments", "experiment_tags", "datasets"), ("experiment_id",)),
    **dict.fromkeys(("runs", "params", "tags", "metrics"), ("run_uuid",)),
    "inputs": ("source_id", "destination_id"),
    "input_tags": ("input_uuid",),
    **dict.fromkeys(
        ("logged_models", "logged_model_params", "logged_model_tags", "logged_model_metrics"), ("model_id",)
    ),
    **dict.fromkeys(("registered_models", "registered_model_tags", "registered_model_aliases"), ("name",)),
    **dict.fromkeys(("model_versions", "model_version_tags"), ("name",)),
    **dict.fromkeys(("trace_info", "trace_tags", "trace_request_metadata"), ("request_id",)),
    **dict.fromkeys(("spans", "assessments"), ("trace_id",)),
    "entity_associations": ("source_id",),
}
"""The columns by which each table's rows are looked up. The first names their owner."""

BULK_TABLES: Final = {
    "metrics": ("timestamp % 1000000007", "key, step", 10_000),
    "logged_model_metrics": ("metric_timestamp_ms % 1000000007", "metric_name, metric_step", 10_000),
    "spans": ("octet_length(content)", "span_id", 100),
}
"""Tables that are read only for owners that changed: a term whose sum changes with the rows, their order, and the rows
in one batch."""

DERIVED_TABLES: Final = frozenset(
    {"alembic_version", "latest_metrics", "workspaces", "trace_metrics", "span_metrics"}
    | {f"sql_{name}_daily_rollups" for name in ("assessment", "span_cost", "trace_metric")}
    | {"sql_trace_rollup_rebuild_queue"}
)
"""Tables that hold nothing of their own: their rows count as imported."""

_INTEGER: Final = re.compile(
    r"(.*_)?(time|timestamp|ms|ns|nano|step|generation|tokens(_above_1hr)?)|version|experiment_id"
)


def column_type(table: str, column: str) -> ColumnType:
    """Return the type that MLflow declares for a column."""
    if column in {"is_nan", "valid", "is_numeric_value"}:
        return "boolean"
    if (
        (table, column) == ("metrics", "value")
        or column in {"metric_value", "aggregate_value"}
        or column.endswith("_cost")
    ):
        return "number"
    return "integer" if _INTEGER.fullmatch(column) or (table, column) == ("logged_models", "status") else "text"
