"""Derives MLflow's span attributes and trace summaries from spans. No I/O.

It knows the attribute names of OpenTelemetry's GenAI conventions, of OpenInference and of OpenLLMetry.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeGuard

from synod.metadata.traces.model import (
    COST,
    FINALIZED,
    SESSION,
    SIZE_STATS,
    TOKEN_USAGE,
    USER,
    Span,
    TraceInfo,
    TraceRecord,
    parse_json,
)

PREVIEW_CHARACTERS_MAX: Final = 1000

TYPE: Final = "mlflow.spanType"
INPUTS: Final = "mlflow.spanInputs"
OUTPUTS: Final = "mlflow.spanOutputs"
USAGE: Final = "mlflow.chat.tokenUsage"
SPAN_COST: Final = "mlflow.llm.cost"
MODEL: Final = "mlflow.llm.model"
PROVIDER: Final = "mlflow.llm.provider"
TAG_PREFIX: Final = "mlflow.traceTag."

_SYNONYMS: Final = {
    INPUTS: ("input.value", "gen_ai.input.messages", "gen_ai.tool.call.arguments", "traceloop.entity.input"),
    OUTPUTS: ("output.value", "gen_ai.output.messages", "gen_ai.tool.call.result", "traceloop.entity.output"),
    MODEL: (
        "llm.response.model_name",
        "llm.model_name",
        "llm.request.model_name",
        "embedding.model_name",
        "gen_ai.response.model",
        "gen_ai.request.model",
    ),
    PROVIDER: ("llm.provider", "gen_ai.provider.name", "gen_ai.system"),
    "mlflow.chat.tools": ("gen_ai.tool.definitions",),
}
_FLATTENED: Final = {
    INPUTS: ("gen_ai.prompt", "llm.input_messages"),
    OUTPUTS: ("gen_ai.completion", "llm.output_messages"),
}
"""Lists of messages that arrive as one attribute for each field, such as ``gen_ai.prompt.0.content``."""

_ROLES: Final = {INPUTS: "user", OUTPUTS: "assistant"}
_INDEX: Final = re.compile(r"[0-9]{1,9}")
_WRAPPERS: Final = frozenset({"message", "message_content", "tool_call"})
"""Parts of OpenInference's attribute names that only say what a list holds."""

NAME_PARTS_MAX: Final = 12
"""Of an attribute that is taken for a field of a message."""

TOKEN_COUNTS: Final = {
    "input_tokens": ("llm.token_count.prompt", "gen_ai.usage.input_tokens", "gen_ai.usage.prompt_tokens"),
    "output_tokens": ("llm.token_count.completion", "gen_ai.usage.output_tokens", "gen_ai.usage.completion_tokens"),
    "total_tokens": ("llm.token_count.total", "llm.usage.total_tokens"),
    "cache_read_input_tokens": ("llm.token_count.prompt_details.cache_read", "gen_ai.usage.cache_read.input_tokens"),
    "cache_creation_input_tokens": (
        "llm.token_count.prompt_details.cache_write",
        "gen_ai.usage.cache_write.input_tokens",
        "gen_ai.usage.cache_creation.input_tokens",
    ),
}
_OPERATION_TYPES: Final = {
    "chat": "CHAT_MODEL",
    "text_completion": "LLM",
    "generate_content": "LLM",
    "response": "LLM",
    "embeddings": "EMBEDDING",
    "retrieval": "RETRIEVER",
    "execute_tool": "TOOL",
    "create_agent": "AGENT",
    "invoke_agent": "AGENT",
    "invoke_workflow": "WORKFLOW",
}


def is_number(value: object) -> TypeGuard[float]:
    """Return True for a number that can be summed without overflow, and is not a boolean."""
    return isinstance(value, int | float) and not isinstance(value, bool) and abs(value) < 1e200


def to_text(value: Any) -> str:
    """Return a string as it is, and anything else as JSON."""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def span_field(span: Span, key: str) -> str:
    """Return the ``name``, ``type`` or ``status`` of a span."""
    if key == "type":
        return to_text(span.attribute(TYPE) or "UNKNOWN")
    return span.name if key == "name" else span.status.code.removeprefix("STATUS_CODE_")


def expected_spans(record: TraceRecord) -> int:
    """Return the number of spans that a complete trace has at least."""
    match parse_json(record.info.metadata.get(SIZE_STATS)):
        case {"num_spans": int(count)}:
            return max(count, 1)
    return 1


def translate(span: Span) -> None:
    """Add those of MLflow's attributes that a span has only under other names."""
    attributes = span.attributes
    for key, synonyms in _SYNONYMS.items():
        for synonym in synonyms:
            if synonym in attributes:
                attributes.setdefault(key, attributes[synonym])
    for key, prefixes in _FLATTENED.items():
        for prefix in prefixes:
            if key not in attributes and (payload := _messages(span, prefix, _ROLES[key]) or _whole(span, prefix)):
                attributes[key] = json.dumps(payload, ensure_ascii=False)
    if span_field(span, "type") == "UNKNOWN":
        kind = _first(span, ("openinference.span.kind", "traceloop.span.kind"))
        if kind := kind or _OPERATION_TYPES.get(str(span.attribute("gen_ai.operation.name")).lower()):
            attributes[TYPE] = json.dumps(to_text(kind).upper())
    counts = {
        name: int(count) for name, keys in TOKEN_COUNTS.items() if is_number(count := parse_json(_first(span, keys)))
    }
    if counts and USAGE not in attributes:
        attributes[USAGE] = json.dumps(_with_total(counts))


def summarize(info: TraceInfo, spans: Sequence[Span]) -> None:
    """Extend a summary by new spans. What the trace's client has stated takes precedence."""
    if FINALIZED not in info.metadata:
        ends_ms = [span.end_time_unix_nano // 1_000_000 for span in spans if span.end_time_unix_nano]
        ends_ms += [] if info.duration_ms is None else [info.time_ms + info.duration_ms]
        info.time_ms = min(info.time_ms, *(span.start_time_unix_nano // 1_000_000 for span in spans))
        info.duration_ms = max(ends_ms) - info.time_ms if ends_ms else None
    for span in spans:
        for key, names in ((SESSION, ("session.id", "gen_ai.conversation.id")), (USER, ("user.id",))):
            if key not in info.metadata and (value := _first(span, names)) is not None:
                info.metadata[key] = to_text(value)[:PREVIEW_CHARACTERS_MAX]
        if not span.parent_span_id:
            if info.state not in {"OK", "ERROR"}:
                info.state = "ERROR" if span_field(span, "status") == "ERROR" else "OK"
            if info.request_preview is None:
                info.request_preview = _preview(span, INPUTS)
            if info.response_preview is None:
                info.response_preview = _preview(span, OUTPUTS)


def root_tags(spans: Sequence[Span]) -> dict[str, str]:
    """Return the tags that a root span sets on its trace."""
    return {
        key.removeprefix(TAG_PREFIX): to_text(span.attribute(key))
        for span in spans
        if not span.parent_span_id
        for key in span.attributes
        if key.startswith(TAG_PREFIX)
    }


def usage_only(span: Span) -> Span:
    """Return a span without what `total_usage` ignores."""
    attributes = {key: value for key, value in span.attributes.items() if key in {USAGE, SPAN_COST}}
    return Span(trace_id=b"", span_id=span.span_id, parent_span_id=span.parent_span_id, attributes=attributes)


def total_usage(spans: Sequence[Span]) -> dict[str, str]:
    """Return the metadata with the tokens and cost of distinct spans. A span's count includes its descendants'."""
    ids, children = {span.span_id for span in spans}, defaultdict(list)
    for span in spans:
        children[span.parent_span_id if span.parent_span_id in ids else None].append(span)
    metadata = {}
    for key, attribute in ((TOKEN_USAGE, USAGE), (COST, SPAN_COST)):
        totals: dict[str, float] = {}
        pending = list(children[None])
        while pending:
            span = pending.pop()
            if isinstance(counts := span.attribute(attribute), dict):
                counts = {name: count for name, count in counts.items() if is_number(count)}
                if attribute == USAGE:
                    counts = _with_total(counts)
                totals |= {name: totals.get(name, 0) + count for name, count in counts.items()}
            else:
                pending += children[span.span_id]
        if totals:
            metadata[key] = json.dumps(totals)
    return metadata


def _with_total(counts: Mapping[str, float]) -> dict[str, float]:
    total = counts.get("input_tokens", 0) + counts.get("output_tokens", 0)
    return {"input_tokens": 0, "output_tokens": 0, "total_tokens": total, **counts}


def _messages(span: Span, prefix: str, role: str) -> list[Any]:
    """Return the messages whose fields are the attributes ``PREFIX.INDEX.FIELD``. One without a role gets ``role``."""
    tree: dict[str, Any] = {}
    for key in span.attributes:
        if key.startswith(prefix + "."):
            parts = [part for part in key[len(prefix) + 1 :].split(".") if part not in _WRAPPERS]
            if 1 < len(parts) <= NAME_PARTS_MAX and _INDEX.fullmatch(parts[0]):
                node = tree
                for part in parts[:-1]:
                    if not isinstance(node.get(part), dict):
                        node[part] = {}
                    node = node[part]
                node[parts[-1]] = (span.attribute(key),)  # the tuple tells a value from a branch
    return [{"role": role, **message} for message in _with_lists(tree) if isinstance(message, dict)]


def _with_lists(node: dict[str, Any] | tuple[Any]) -> Any:
    """Turn the branches whose keys are all indexes into lists."""
    if isinstance(node, tuple):
        return node[0]
    if all(map(_INDEX.fullmatch, node)):
        return [_with_lists(node[index]) for index in sorted(node, key=int)]
    return {key: _with_lists(child) for key, child in node.items()}


def _whole(span: Span, key: str) -> Any:
    """Return an attribute of a span or of one of its events, where earlier GenAI conventions put prompts."""
    in_events = (parse_json(each.attributes[key]) for each in span.events if each.attributes and key in each.attributes)
    return span.attribute(key) or next(in_events, None)


def _first(span: Span, keys: Sequence[str]) -> Any:
    for key in keys:
        if key in span.attributes:
            return span.attribute(key)
    return None


def _preview(span: Span, key: str) -> str | None:
    if key not in span.attributes:
        return None
    text = _last_message(span.attribute(key), _ROLES[key]) or to_text(span.attributes[key])
    return text if len(text) <= PREVIEW_CHARACTERS_MAX else text[: PREVIEW_CHARACTERS_MAX - 3] + "..."


def _last_message(payload: Any, role: str) -> str:
    """Return the text of a role's last message, if the payload is a chat request or response."""
    match payload:
        case {"messages": [*messages]} | [*messages]:
            pass
        case {"choices": [{"message": message}, *_]}:
            messages = [message]
        case _:
            return ""
    for message in reversed(messages):
        if isinstance(message, dict) and message.get("role") == role:
            match message.get("content") or message.get("parts") or message.get("contents"):
                case str(text) | [{"text": str(text)} | {"content": str(text)}, *_]:
                    return text
    return ""
