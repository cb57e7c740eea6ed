"""Decodes OTLP requests to spans, and encodes their responses. Needs ``opentelemetry-proto``."""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Iterable, Sized
from typing import Any, Final

import msgspec
from google.protobuf import json_format
from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.trace.v1 import trace_pb2

from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.mlflow.api.traces.conventions import to_text, translate
from synod.metadata.mlflow.api.traces.logger import SpanGroup
from synod.metadata.traces.model import Span, SpanEvent, SpanLink, SpanStatus, parse_json

SPANS_MAX: Final = 10_000

MESSAGE_DEPTH_MAX: Final = 100
"""The limit of the parsers of Protocol Buffers."""

VALUES_MAX: Final = 500_000
"""Attributes, their items, events and links of one request. Each may take two bytes in it, and a hundred in memory."""

UNCOUNTED_BYTES_MAX: Final = 1 << 19
"""The fields of a larger request are counted before it is parsed, because the parser has no limit on its memory."""

TAG_CHARACTERS_MAX: Final = 32 << 20
"""Of the resource attributes of one request, counted once for each trace that gets them as tags."""

_KINDS: Final = {number: name for name, number in trace_pb2.Span.SpanKind.items() if number}
_STATUSES: Final = {number: name for name, number in trace_pb2.Status.StatusCode.items()}
_ID_FIELDS: Final = ("traceId", "spanId", "parentSpanId", "trace_id", "span_id", "parent_span_id")
_to_json: Final = json.JSONEncoder(ensure_ascii=False).encode


def decode_request(body: bytes, *, is_json: bool) -> list[SpanGroup]:
    """Return the spans of a request, by trace. Raises `MlflowError`."""
    request = trace_service_pb2.ExportTraceServiceRequest()
    if is_json and body.count(b"{") + body.count(b"[") > 2 * VALUES_MAX:
        raise _too_many("values", VALUES_MAX)
    try:
        if is_json:
            json_format.ParseDict(_with_base64_ids(msgspec.json.decode(body)), request, ignore_unknown_fields=True)
        else:
            if len(body) > UNCOUNTED_BYTES_MAX:
                _count_fields(body, request.DESCRIPTOR)
            request.ParseFromString(body)
    except (DecodeError, json_format.Error, ValueError, TypeError, AttributeError, OverflowError, RecursionError):
        raise invalid("The body is not valid OTLP, or nests more than 100 messages. Nothing was stored.") from None
    return _Decoder().groups(request)


def encode_response(rejected_spans: int, reason: str, *, is_json: bool) -> bytes:
    """Return the body of a full or partial success."""
    response = trace_service_pb2.ExportTraceServiceResponse()
    if rejected_spans:
        response.partial_success.rejected_spans, response.partial_success.error_message = rejected_spans, reason
    return json_format.MessageToJson(response).encode() if is_json else response.SerializeToString()


def _count_fields(body: bytes, descriptor: Any) -> None:
    """Walk the wire format without building anything. Raises `MlflowError` beyond a limit, and `ValueError`."""
    enclosing, offset, items = [(len(body), descriptor)], 0, 0
    for _ in range(6 * VALUES_MAX):
        while enclosing and offset == enclosing[-1][0]:
            enclosing.pop()
        if not enclosing:
            return
        tag, offset = _read_varint(body, offset)
        match tag & 7:
            case 0:
                _, offset = _read_varint(body, offset)
            case 1 | 5 as wire_type:
                offset += 8 if wire_type == 1 else 4
            case 2:
                size, offset = _read_varint(body, offset)
                field = enclosing[-1][1].fields_by_number.get(tag >> 3)
                if field is None or field.message_type is None:
                    offset += size
                elif (items := items + (not field.name.endswith("value"))) > VALUES_MAX + 2 * SPANS_MAX:
                    break
                else:
                    enclosing.append((offset + size, field.message_type))
            case _:
                raise ValueError("OTLP has no groups")
        if offset > enclosing[-1][0] or len(enclosing) > MESSAGE_DEPTH_MAX + 1:
            raise ValueError("a field is too long or too deep")
    raise _too_many("values", VALUES_MAX)


def _read_varint(body: bytes, offset: int) -> tuple[int, int]:
    number = 0
    for index, byte in enumerate(body[offset : offset + 10]):
        number |= (byte & 127) << 7 * index
        if byte < 128:
            return number, offset + index + 1
    raise ValueError("an integer does not end")


def _with_base64_ids(request: Any) -> Any:
    """OTLP's JSON has ids in hexadecimal, where that of Protocol Buffers has Base64."""
    resources = request.get("resourceSpans") or request.get("resource_spans") or ()
    scopes = [scope for each in resources for scope in each.get("scopeSpans") or each.get("scope_spans") or ()]
    spans = [span for scope in scopes for span in scope.get("spans") or ()]
    if len(spans) > SPANS_MAX:
        raise _too_many("spans", SPANS_MAX)
    for holder in spans + [link for span in spans for link in span.get("links") or ()]:
        for field in _ID_FIELDS:
            if len(holder.get(field) or "") in {16, 32}:
                holder[field] = base64.urlsafe_b64encode(bytes.fromhex(holder[field])).decode()
    return request


class _Decoder:
    """Converts one request, and counts its values before it converts them."""

    def __init__(self) -> None:
        self._values = 0

    def groups(self, request: trace_service_pb2.ExportTraceServiceRequest) -> list[SpanGroup]:
        self._count(request.resource_spans)
        groups: dict[bytes, SpanGroup] = {}
        spans = tag_characters = 0
        for resource in request.resource_spans:
            self._count(resource.scope_spans, resource.resource.attributes)
            if (spans := spans + sum(len(scope.spans) for scope in resource.scope_spans)) > SPANS_MAX:
                raise _too_many("spans", SPANS_MAX)
            pairs = self._pairs(resource.resource.attributes).items()
            tags = {key: to_text(value) for key, value in pairs if not key.startswith(("telemetry.sdk.", "mlflow."))}
            size = sum(len(key) + len(value) for key, value in tags.items())
            for message in (span for scope in resource.scope_spans for span in scope.spans):
                span = self._span(message)
                group = groups.get(span.trace_id)
                if group is None or (not span.parent_span_id and group.tags is not tags):  # the root's resource wins
                    if (tag_characters := tag_characters + size) > TAG_CHARACTERS_MAX:
                        raise _too_many("characters of resource attributes for its traces", TAG_CHARACTERS_MAX)
                    earlier = group.spans if group else []
                    group = groups[span.trace_id] = SpanGroup(f"tr-{span.trace_id.hex()}", earlier, tags)
                group.spans.append(span)
        return list(groups.values())

    def _span(self, message: trace_pb2.Span) -> Span:
        if len(message.trace_id) != 16 or len(message.span_id) != 8 or len(message.parent_span_id) not in {0, 8}:
            raise invalid("A trace id must have 16 bytes, and a span id 8. Nothing was stored.")
        self._count(message.attributes, message.events, message.links)
        attributes = {key: _attribute_json(value) for key, value in self._pairs(message.attributes).items()}
        attributes["mlflow.traceRequestId"] = f'"tr-{message.trace_id.hex()}"'
        span = Span(
            trace_id=message.trace_id,
            span_id=message.span_id,
            parent_span_id=message.parent_span_id if any(message.parent_span_id) else None,
            name=message.name,
            kind=_KINDS.get(message.kind, "SPAN_KIND_INTERNAL"),
            start_time_unix_nano=message.start_time_unix_nano,
            end_time_unix_nano=message.end_time_unix_nano or None,
            events=[SpanEvent(each.name, each.time_unix_nano, self._plain(each)) for each in message.events],
            status=SpanStatus(_STATUSES.get(message.status.code, "STATUS_CODE_UNSET"), message.status.message),
            attributes=attributes,
            links=[
                SpanLink(f"tr-{each.trace_id.hex()}", each.span_id.hex(), self._plain(each) or None)
                for each in message.links
            ],
        )
        translate(span)
        return span

    def _plain(self, holder: trace_pb2.Span.Event | trace_pb2.Span.Link) -> dict[str, Any]:
        """Return attributes that are stored as standard JSON, where a float that is not finite must be text."""
        self._count(holder.attributes)
        return self._pairs(holder.attributes, finite=True)

    def _pairs(self, pairs: Iterable[KeyValue], *, finite: bool = False) -> dict[str, Any]:
        return {pair.key: self._value(pair.value, finite) for pair in pairs}

    def _value(self, value: AnyValue, finite: bool) -> Any:
        match value.WhichOneof("value"):
            case None:
                return None
            case "array_value":
                self._count(value.array_value.values)
                return [self._value(item, finite) for item in value.array_value.values]
            case "kvlist_value":
                self._count(value.kvlist_value.values)
                return self._pairs(value.kvlist_value.values, finite=finite)
            case "bytes_value":
                return base64.b64encode(value.bytes_value).decode()
            case "double_value" if finite and not math.isfinite(value.double_value):
                return _to_json(value.double_value)
            case field:
                return getattr(value, field)

    def _count(self, *collections: Sized) -> None:
        self._values += sum(map(len, collections))
        if self._values > VALUES_MAX:
            raise _too_many("values", VALUES_MAX)


def _attribute_json(value: Any) -> str:
    """Return an attribute as JSON. Exporters send structured values as JSON text, and MLflow's sends strings so too."""
    if isinstance(value, str) and value.lstrip().startswith(('"', "{", "[")) and parse_json(value) is not value:
        return value
    return _to_json(value)


def _too_many(what: str, most: int) -> MlflowError:
    return invalid(f"A request has at most {most:,} {what}. Nothing was stored: send smaller batches.")
