"""Conversion of MLflow's traces: from the YAML of its file store to rows, and from rows to summaries. No I/O."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, get_args

import msgspec

from synod.metadata.mlflow.importer.source import Row
from synod.metadata.traces.model import (
    COST,
    DERIVED_TAGS,
    NAME_TAG,
    SESSION,
    TOKEN_USAGE,
    Assessment,
    AssessmentKind,
    TraceInfo,
    TraceState,
)

_METADATA_COLUMNS: Final = {
    TOKEN_USAGE: "input_tokens output_tokens total_tokens cache_read_input_tokens cache_creation_input_tokens "
    "cache_creation_input_tokens_above_1hr",
    COST: "input_cost output_cost total_cost",
}
"""Metadata that recent schemas keep as columns."""


def to_trace_info(row: Row, tags: Mapping[str, str], metadata: Mapping[str, str]) -> TraceInfo:
    """Return the summary of a trace, without assessments and links. Raises `ValueError`."""
    columns = {} if row["session_id"] is None else {SESSION: row["session_id"]}
    for key, names in _METADATA_COLUMNS.items():
        if values := {name: row[name] for name in names.split() if row[name] is not None}:
            columns[key] = json.dumps(values)
    named = {} if row["trace_name"] is None else {NAME_TAG: row["trace_name"]}
    fields = {
        "trace_id": row["request_id"],
        "time_ms": row["timestamp_ms"],
        "duration_ms": row["execution_time_ms"],
        "state": row["status"] if row["status"] in get_args(TraceState) else "STATE_UNSPECIFIED",
        "tags": {key: value for key, value in tags.items() if key not in DERIVED_TAGS} | named,
        "metadata": {**metadata, **columns},
    }
    texts = {name: row[name] for name in ("client_request_id", "request_preview", "response_preview")}
    return msgspec.convert(fields | texts, TraceInfo)


def to_assessment(row: Row) -> Assessment:
    """Return the assessment in a row. Raises `ValueError`."""
    value, error, metadata = (json.loads(row[name] or "null") for name in ("value", "error", "assessment_metadata"))
    fields = {
        "kind": row["assessment_type"],
        "value": value,
        "error": error,
        "create_time_ms": row["created_timestamp"],
        "update_time_ms": row["last_updated_timestamp"],
        "metadata": {key: str(each) for key, each in msgspec.convert(metadata or {}, dict[str, Any]).items()},
        "valid": row["valid"] != 0,
    }
    names = ("assessment_id", "name", "source_type", "source_id", "span_id", "rationale", "overrides")
    return msgspec.convert(fields | {name: row[name] for name in names if row[name] is not None}, Assessment)


def trace_row(document: Mapping[str, Any]) -> Row:
    """Return the row for a ``trace_info.yaml``. That of MLflow 2 has the names of the columns already."""
    if "timestamp_ms" in document:
        return dict(document)
    return {
        **document,
        "timestamp_ms": _to_ms(document["request_time"]),
        "execution_time_ms": document.get("execution_duration_ms"),
        "status": document["state"],
    }


def assessment_row(document: Mapping[str, Any]) -> Row:
    """Return the row for an assessment in the file store."""
    (kind,) = (each for each in get_args(AssessmentKind) if each in document)
    content = document[kind]
    exact = content.get("serialized_value", {}).get("value")
    return {
        **document,
        **document["source"],
        "name": document["assessment_name"],
        "assessment_type": kind,
        "value": exact or json.dumps(content if kind == "issue" else content.get("value")),
        "error": json.dumps(content.get("error")),
        "created_timestamp": _to_ms(document["create_time"]),
        "last_updated_timestamp": _to_ms(document["last_update_time"]),
        "assessment_metadata": json.dumps(document.get("metadata")),
    }


def _to_ms(timestamp: object) -> int:
    return round(datetime.fromisoformat(str(timestamp)).timestamp() * 1000)
