"""Conversion between traces and MLflow's messages."""

from __future__ import annotations

import json
import math
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Final, Literal, TypeAlias

import msgspec

from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.traces.assessments import derive_id
from synod.metadata.mlflow.api.validation import require, validate_length
from synod.metadata.model import now_ms
from synod.metadata.model.identifiers import PROXY
from synod.metadata.storage.trace_keys import TIME_MS_MAX
from synod.metadata.traces.files import TraceFiles
from synod.metadata.traces.model import (
    DEPTH_MAX,
    FINALIZED,
    LOCATION_TAG,
    SPANS_LOCATION_TAG,
    Assessment,
    Span,
    TraceInfo,
    TraceRecord,
    TraceState,
    is_deeper,
    parse_json,
)

Timestamp: TypeAlias = Annotated[datetime, msgspec.Meta(tz=True)]
Duration: TypeAlias = Annotated[str, msgspec.Meta(pattern=r"^-?[0-9]{1,12}(\.[0-9]{1,9})?s\Z")]

PREVIEW_CHARACTERS_MAX: Final = 10_000

VALUE_DEPTH_MAX: Final = 24
"""Protocol Buffers parse 100 nested messages, and an object takes three. A deeper value is sent as JSON text."""

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


class _Source(msgspec.Struct, frozen=True):
    source_type: Literal["SOURCE_TYPE_UNSPECIFIED", "HUMAN", "LLM_JUDGE", "CODE"] = "SOURCE_TYPE_UNSPECIFIED"
    source_id: str | None = None


class _Serialized(msgspec.Struct):
    serialization_format: Literal["JSON_FORMAT"]
    value: str


class _Value(msgspec.Struct):
    value: Any = None
    serialized_value: _Serialized | None = None
    error: dict[str, str | None] | None = None


class AssessmentMessage(msgspec.Struct):
    """An assessment in a request."""

    assessment_id: str = ""
    assessment_name: str = ""
    span_id: str | None = None
    source: _Source = _Source()
    create_time: Timestamp | None = None
    last_update_time: Timestamp | None = None
    feedback: _Value | None = None
    expectation: _Value | None = None
    issue: dict[str, str] | None = None
    rationale: str | None = None
    metadata: dict[str, str] = {}
    overrides: str | None = None
    valid: bool = True


class _Experiment(msgspec.Struct):
    experiment_id: str


class Location(msgspec.Struct):
    """Where a trace is. Only experiments hold traces."""

    mlflow_experiment: _Experiment


class InfoMessage(msgspec.Struct):
    """The summary of a trace in a request."""

    trace_id: str
    trace_location: Location
    request_time: Timestamp = _EPOCH
    execution_duration: Duration | None = None
    state: TraceState = "STATE_UNSPECIFIED"
    client_request_id: str | None = None
    request_preview: str | None = None
    response_preview: str | None = None
    trace_metadata: dict[str, str] = {}
    tags: dict[str, str] = {}
    assessments: list[AssessmentMessage] = []


def parse_info(message: InfoMessage) -> TraceInfo:
    """Return the final summary that a client has sent. Raises `MlflowError`."""
    duration, request, response = message.execution_duration, message.request_preview, message.response_preview
    if "/" in message.trace_id:
        raise invalid("A trace id cannot contain a slash.")
    return TraceInfo(
        trace_id=message.trace_id,
        time_ms=_to_ms(message.request_time),
        duration_ms=None if duration is None else int(1000 * Decimal(duration[:-1])),
        state=message.state,
        client_request_id=message.client_request_id,
        request_preview=request and request[:PREVIEW_CHARACTERS_MAX],
        response_preview=response and response[:PREVIEW_CHARACTERS_MAX],
        metadata=message.trace_metadata | {FINALIZED: "true"},
        tags=message.tags,
        assessments=[parse_new_assessment(message.trace_id, each) for each in message.assessments],
    )


def parse_new_assessment(trace_id: str, message: AssessmentMessage) -> Assessment:
    """Return a complete assessment, with an id. Raises `MlflowError`."""
    require("assessment_name", message.assessment_name)
    if [message.feedback, message.expectation, message.issue].count(None) != 2:
        raise invalid("An assessment needs exactly one of feedback, expectation and issue.")
    assessment = parse_assessment(message)
    assessment.assessment_id = message.assessment_id or derive_id(trace_id, assessment)
    return assessment


def parse_assessment(message: AssessmentMessage) -> Assessment:
    """Return an assessment, with defaults for the fields that are absent. Raises `MlflowError`."""
    given = message.feedback or message.expectation or _Value(message.issue)
    try:
        value = json.loads(given.serialized_value.value) if given.serialized_value else given.value
        json.dumps(value, allow_nan=False, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        raise invalid(f"The value of an assessment must be valid JSON: {error}.") from None
    if is_deeper(value, levels := VALUE_DEPTH_MAX if message.feedback else DEPTH_MAX):
        raise invalid(f"The value of the assessment is nested more than {levels} levels deep.")
    created_ms = _to_ms(message.create_time) if message.create_time else now_ms()
    return Assessment(
        assessment_id=message.assessment_id,
        name=validate_length("The name of an assessment", message.assessment_name, 250),
        kind="feedback" if message.feedback else "expectation" if message.expectation else "issue",
        value=value,
        error=given.error,
        source_type=message.source.source_type,
        source_id=message.source.source_id,
        span_id=message.span_id or None,
        create_time_ms=created_ms,
        update_time_ms=_to_ms(message.last_update_time) if message.last_update_time else created_ms,
        rationale=message.rationale or None,
        metadata=message.metadata,
        overrides=message.overrides or None,
        valid=message.valid,
    )


def format_info(files: TraceFiles, experiment_id: str, record: TraceRecord) -> dict[str, Any]:
    """Return the message of a summary."""
    info, duration_ms = record.info, record.info.duration_ms
    return present(
        trace_id=info.trace_id,
        client_request_id=info.client_request_id,
        trace_location={"type": "MLFLOW_EXPERIMENT", "mlflow_experiment": {"experiment_id": experiment_id}},
        request_preview=info.request_preview,
        response_preview=info.response_preview,
        request_time=_timestamp(info.time_ms),
        execution_duration=None if duration_ms is None else f"{duration_ms / 1000:.3f}".removesuffix(".000") + "s",
        state=info.state,
        trace_metadata=info.metadata or None,
        assessments=[format_assessment(info.trace_id, each) for each in info.assessments] or None,
        tags=_tags(files, record),
    )


def format_info_v2(files: TraceFiles, experiment_id: str, record: TraceRecord) -> dict[str, Any]:
    """Return the message of a summary for the clients of MLflow 2."""
    info = record.info
    return present(
        request_id=info.trace_id,
        experiment_id=experiment_id,
        timestamp_ms=info.time_ms,
        execution_time_ms=info.duration_ms or 0,
        status=info.state.replace("STATE", "TRACE_STATUS"),
        request_metadata=[{"key": key, "value": value} for key, value in info.metadata.items()] or None,
        tags=[{"key": key, "value": value} for key, value in _tags(files, record).items()],
    )


def format_assessment(trace_id: str, assessment: Assessment) -> dict[str, Any]:
    """Return the message of an assessment."""
    value, kind = assessment.value, assessment.kind
    body = value if kind == "issue" else {"value": value}
    # A message's numbers are all floats, so the text is what keeps an integer one.
    serialized = {"serialized_value": {"serialization_format": "JSON_FORMAT", "value": json.dumps(value)}}
    if kind == "expectation" and isinstance(value, dict | list):
        body = serialized
    elif kind == "feedback":
        body |= serialized if type(value) in {int, dict, list} else {}
        body |= {"error": present(**assessment.error)} if assessment.error else {}
    return present(
        assessment_id=assessment.assessment_id,
        assessment_name=assessment.name,
        trace_id=trace_id,
        span_id=assessment.span_id,
        source=present(source_type=assessment.source_type, source_id=assessment.source_id),
        create_time=_timestamp(assessment.create_time_ms),
        last_update_time=_timestamp(assessment.update_time_ms),
        rationale=assessment.rationale,
        metadata=assessment.metadata or None,
        overrides=assessment.overrides,
        valid=assessment.valid,
    ) | {kind: body}


def format_span(span: Span) -> dict[str, Any]:
    """Return OpenTelemetry's message of a span."""
    links = []
    for link in span.links:
        with suppress(ValueError):  # an imported link may have an id that this message cannot hold
            trace_id, span_id = bytes.fromhex(link.trace_id[-32:]), bytes.fromhex(link.span_id)
            links.append(present(trace_id=trace_id, span_id=span_id, attributes=_pairs(link.attributes)))
    events = [
        present(time_unix_nano=event.time_unix_nano, name=event.name, attributes=_pairs(event.attributes))
        for event in span.events
    ]
    return present(
        trace_id=span.trace_id,
        span_id=span.span_id,
        parent_span_id=span.parent_span_id or None,
        name=span.name,
        kind=span.kind,
        start_time_unix_nano=span.start_time_unix_nano,
        end_time_unix_nano=span.end_time_unix_nano or None,
        attributes=_pairs({key: _attribute_value(text) for key, text in span.attributes.items()}),
        events=events or None,
        links=links or None,
        status=present(
            code=None if span.status.code == "STATUS_CODE_UNSET" else span.status.code,
            message=span.status.message or None,
        ),
    )


def present(**fields: Any) -> dict[str, Any]:
    """Return a message with those fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}


def _attribute_value(text: Any) -> Any:
    if (value := parse_json(text)) is text and isinstance(text, str) and ("NaN" in text or "Infinity" in text):
        with suppress(ValueError, RecursionError):  # Python's JSON has these, and the standard's does not
            json.dumps(lenient := json.loads(text), ensure_ascii=False).encode()
            return lenient
    return value


def _pairs(values: dict[str, Any] | None, depth: int = VALUE_DEPTH_MAX) -> list[dict[str, Any]] | None:
    return [{"key": key, "value": _any_value(value, depth)} for key, value in values.items()] if values else None


def _any_value(value: Any, depth: int) -> dict[str, Any]:
    match value:
        case str():
            return {"string_value": value}
        case bool():
            return {"bool_value": value}
        case int() if -(1 << 63) <= value < 1 << 63:
            return {"int_value": value}
        case float():
            return {"double_value": value if math.isfinite(value) else json.dumps(value)}
        case dict() if depth:
            return {"kvlist_value": present(values=_pairs(value, depth - 1))}
        case list() if depth:
            return {"array_value": present(values=[_any_value(item, depth - 1) for item in value] or None)}
    return {} if value is None else {"string_value": json.dumps(value)}


def _tags(files: TraceFiles, record: TraceRecord) -> dict[str, str]:
    tags = {**record.info.tags, LOCATION_TAG: PROXY + files.upload_directory(record)}
    if record.batches:  # without it, MLflow's client uploads the spans as a file, and reads them from there
        tags[SPANS_LOCATION_TAG] = "TRACKING_STORE"
    return tags


def _to_ms(time: datetime) -> int:
    if not 0 <= (time_ms := (time - _EPOCH) // _MILLISECOND) <= TIME_MS_MAX:
        raise invalid(f"The time {time} is not in the years 1970 to 9999.")
    return time_ms


def _timestamp(time_ms: int) -> str:
    return (_EPOCH + time_ms * _MILLISECOND).isoformat(timespec="milliseconds")[:-6].removesuffix(".000") + "Z"
