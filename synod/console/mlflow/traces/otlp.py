"""``POST /v1/traces``: OpenTelemetry's protocol over HTTP."""

from __future__ import annotations

import asyncio
import zlib
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

from synod.filestore.errors import ContentError
from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.mlflow.api.store import MlflowStore

BODY_BYTES_MAX: Final = 32 << 20
"""Before and after decompression."""

INLINE_BYTES_MAX: Final = 16 << 10
"""A larger request is decoded in a thread, so that it does not delay others."""

GZIP_MEMBERS_MAX: Final = 16

_JSON: Final = "application/json"
_PROTOBUF: Final = "application/x-protobuf"


async def export_spans(store: MlflowStore, request: Request, _params: dict[str, str]) -> Response:
    """Store the spans of a request. If only some of its traces are rejected, the response is a partial success."""
    try:
        from synod.console.mlflow.traces import otlp_codec
    except ImportError:  # on this code, MLflow's client uploads its spans as a file
        raise MlflowError("NOT_IMPLEMENTED", "OTLP needs Synod's extra 'traces' on the server.") from None
    headers = request.headers
    media_type = headers.get("content-type", "").partition(";")[0].strip().lower()
    if media_type not in {_JSON, _PROTOBUF}:
        raise invalid(f"The Content-Type must be {_PROTOBUF} or {_JSON}. Nothing was stored.")
    if not (experiment_id := headers.get("x-mlflow-experiment-id", "").strip()):
        raise invalid("The header x-mlflow-experiment-id must name an experiment. Nothing was stored.")
    body, is_json = await _read_body(request), media_type == _JSON
    if (encoding := headers.get("content-encoding", "").strip().lower()) not in {"", "identity"}:
        body = await asyncio.to_thread(decompress, body, encoding)
    if len(body) <= INLINE_BYTES_MAX:
        groups = otlp_codec.decode_request(body, is_json=is_json)
    else:
        groups = await asyncio.to_thread(otlp_codec.decode_request, body, is_json=is_json)
    try:
        rejected = await store.trace_logger.log_spans(experiment_id, groups, headers.get("x-mlflow-run-id", ""))
    except (OSError, ContentError) as error:  # exporters drop their spans on 500, and resend them on 503
        reason = getattr(error, "strerror", None) or error
        raise MlflowError("TEMPORARILY_UNAVAILABLE", f"The artifact storage failed ({reason}). Retry.") from error
    errors = list(rejected.values())
    if errors and len(errors) == len(groups):
        raise errors[0]
    count = sum(len(group.spans) for group in groups if group.trace_id in rejected)
    content = otlp_codec.encode_response(count, errors[0].message if errors else "", is_json=is_json)
    return Response(content, media_type=media_type)


def decompress(body: bytes, encoding: str) -> bytes:
    """Decompress a body, and stop at `BODY_BYTES_MAX`. Raises `MlflowError`."""
    if encoding not in {"gzip", "deflate"}:
        raise invalid(f"The Content-Encoding must be gzip or deflate, not {encoding[:40]!r}. Nothing was stored.")
    has_header = encoding == "gzip" or (body[:1] and body[0] & 15 == 8 and int.from_bytes(body[:2]) % 31 == 0)
    content = b""
    for _ in range(GZIP_MEMBERS_MAX):
        inflater = zlib.decompressobj(32 + zlib.MAX_WBITS if has_header else -zlib.MAX_WBITS)
        try:
            content += inflater.decompress(body, BODY_BYTES_MAX + 1 - len(content))
        except zlib.error:
            break
        _check_size(len(content))
        if not inflater.eof:
            break
        if not (body := inflater.unused_data):
            return content
    raise invalid(f"The body is not valid {encoding}. Nothing was stored.")


async def _read_body(request: Request) -> bytes:
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        _check_size(len(body))
    return bytes(body)


def _check_size(size: int) -> None:
    if size > BODY_BYTES_MAX:
        raise invalid(
            f"A request has at most {BODY_BYTES_MAX >> 20} MiB uncompressed. Nothing was stored: send smaller batches."
        )
