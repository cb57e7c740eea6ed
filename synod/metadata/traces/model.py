"""Traces, spans and assessments. All are stored as JSON, and may only gain fields with defaults."""

from __future__ import annotations

from typing import Any, Final, Literal, TypeAlias

import msgspec

TraceState: TypeAlias = Literal["STATE_UNSPECIFIED", "OK", "ERROR", "IN_PROGRESS"]
AssessmentKind: TypeAlias = Literal["feedback", "expectation", "issue"]

NAME_TAG: Final = "mlflow.traceName"
LOCATION_TAG: Final = "mlflow.artifactLocation"
SPANS_LOCATION_TAG: Final = "mlflow.trace.spansLocation"
DERIVED_TAGS: Final = frozenset({LOCATION_TAG, SPANS_LOCATION_TAG, "mlflow.trace.archiveLocation"})
"""Tags that say where the files are. They are never stored, so they cannot be forged or become outdated."""

SOURCE_RUN: Final = "mlflow.sourceRun"
SESSION: Final = "mlflow.trace.session"
USER: Final = "mlflow.trace.user"
MODEL_ID: Final = "mlflow.modelId"
TOKEN_USAGE: Final = "mlflow.trace.tokenUsage"  # noqa: S105 - tokens of a language model
COST: Final = "mlflow.trace.cost"
SIZE_STATS: Final = "mlflow.trace.sizeStats"
FINALIZED: Final = "mlflow.trace.infoFinalized"
"""Keys of a trace's metadata."""

DEPTH_MAX: Final = 100
"""Nesting levels of a JSON value in a span or an assessment."""

ITEMS_MAX: Final = 1_000_000
"""Commas and opening brackets of JSON text that is decoded. Each item takes far more memory than text."""


class Assessment(msgspec.Struct, kw_only=True, omit_defaults=True):
    """Feedback on a trace, its expected result, or its reference to an issue."""

    assessment_id: str
    name: str
    kind: AssessmentKind
    value: Any = None
    """Any JSON value; for an issue, ``{"issue_name": ...}``."""
    error: dict[str, str | None] | None = None
    """``error_code``, ``error_message`` and ``stack_trace``."""
    source_type: str = "CODE"
    source_id: str | None = None
    span_id: str | None = None
    create_time_ms: int = 0
    update_time_ms: int = 0
    rationale: str | None = None
    metadata: dict[str, str] = {}
    overrides: str | None = None
    valid: bool = True


class TraceInfo(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The summary of a trace."""

    trace_id: str
    time_ms: int
    duration_ms: int | None = None
    state: TraceState = "IN_PROGRESS"
    client_request_id: str | None = None
    request_preview: str | None = None
    response_preview: str | None = None
    metadata: dict[str, str] = {}
    tags: dict[str, str] = {}
    assessments: list[Assessment] = []
    runs: list[str] = []
    """MLflow's ids of the linked runs."""
    prompts: list[str] = []
    """The linked prompts, as ``NAME/VERSION``."""


class SpanStatus(msgspec.Struct, frozen=True):
    """The outcome of a span."""

    code: str = "STATUS_CODE_UNSET"
    message: str | None = ""


class SpanEvent(msgspec.Struct):
    """Something that happened during a span."""

    name: str = ""
    time_unix_nano: int = 0
    attributes: dict[str, Any] | None = None


class SpanLink(msgspec.Struct):
    """A reference to another span, by MLflow's trace id and a hexadecimal span id."""

    trace_id: str
    span_id: str
    attributes: dict[str, Any] | None = None


class Span(msgspec.Struct, kw_only=True):
    """One operation of a trace. Its JSON is that of MLflow's ``traces.json``, with ids in Base64."""

    trace_id: bytes
    span_id: bytes
    parent_span_id: bytes | None = None
    name: str = ""
    kind: str = "SPAN_KIND_INTERNAL"
    start_time_unix_nano: int = 0
    end_time_unix_nano: int | None = None
    events: list[SpanEvent] = []
    status: SpanStatus = SpanStatus()
    attributes: dict[str, Any] = {}
    """Each value is JSON text."""
    links: list[SpanLink] = []

    def attribute(self, key: str) -> Any:
        """Return the decoded value of an attribute, or None."""
        return parse_json(self.attributes.get(key))


class Trace(msgspec.Struct, omit_defaults=True):
    """A whole trace, independent of any store."""

    info: TraceInfo
    spans: list[Span] = []
    files: dict[str, bytes] = {}
    """What MLflow's client uploaded, by name: ``traces.json`` and ``attachments/ID``."""


class SpanBatch(msgspec.Struct, frozen=True, array_like=True):
    """A file of spans."""

    store: str
    name: str
    digest: str
    """Of the uncompressed content, so that a resent batch is recognized."""
    size: int
    """Uncompressed."""
    stored_size: int


class TraceRecord(msgspec.Struct, omit_defaults=True):
    """What the store holds of a trace."""

    experiment: int
    store: str
    """The id of the store in whose directory clients upload the trace's files."""
    info: TraceInfo
    batches: list[SpanBatch] = []
    has_root: bool = False
    has_usage: bool = False
    """Whether a span without a parent has arrived, and one that counts tokens or costs."""
    external_root: str = ""
    """Where files of it were written, if that was not the cluster's recorded root."""
    replacements: int = 0
    """How often its uploaded spans were overwritten, which tells a search index to read them again.

    It holds none of the trace's data.
    """
    logged_to: int = 0
    """The experiment to which its client sends it, if it has since moved with its run."""


def parse_json(text: Any) -> Any:
    """Decode JSON text. Anything else, and what exceeds `DEPTH_MAX` or `ITEMS_MAX`, is returned as it is."""
    if not isinstance(text, str):
        return text
    if len(text) > ITEMS_MAX and not text.startswith('"') and sum(map(text.count, ",[{")) > ITEMS_MAX:
        return text
    try:
        value = msgspec.json.decode(text)
    except (ValueError, RecursionError):
        return text
    return text if text.count("[") + text.count("{") > DEPTH_MAX and is_deeper(value, DEPTH_MAX) else value


def is_deeper(value: Any, levels: int) -> bool:
    """Return True if a JSON value nests more arrays and objects than ``levels``."""
    level = [value]
    for _ in range(levels + 1):
        if not (containers := [each for each in level if isinstance(each, dict | list)]):
            return False
        level = [item for each in containers for item in (each.values() if isinstance(each, dict) else each)]
    return True
