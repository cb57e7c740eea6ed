"""MLflow's REST calls for traces and assessments. Those of MLflow 2 name a trace's id ``request_id``."""

from __future__ import annotations

import asyncio
import secrets
from typing import Annotated, Any, Final, Literal

import msgspec
from starlette.responses import Response

from synod.console.artifacts.responses import DOWNLOAD, HEADERS, file_response
from synod.console.artifacts.root import ArtifactRoot, check_path
from synod.console.mlflow.endpoint import Endpoint
from synod.console.mlflow.traces import messages
from synod.console.mlflow.traces.messages import format_assessment, format_info, format_info_v2, format_span
from synod.metadata.maintenance.space.reports import Deletion
from synod.metadata.maintenance.space.traces import TraceDeleter
from synod.metadata.mlflow.api.entities import Pair
from synod.metadata.mlflow.api.errors import invalid, not_found
from synod.metadata.mlflow.api.store import MlflowStore
from synod.metadata.mlflow.api.traces import assessments
from synod.metadata.mlflow.api.traces.conventions import expected_spans
from synod.metadata.mlflow.api.traces.logger import missing_trace, storable_tags
from synod.metadata.mlflow.api.traces.metrics import MetricQuery, correlate, query_metrics
from synod.metadata.storage.trace_keys import TIME_MS_MAX
from synod.metadata.traces.files import TRACE_BYTES_MAX, UPLOADED_SPANS
from synod.metadata.traces.model import Span, TraceInfo, TraceRecord

IDS_MAX: Final = 10_000

RESPONSE_BYTES_MAX: Final = 2 * TRACE_BYTES_MAX
"""Of the spans of all traces in one response."""

INCOMPLETE_PAUSES_S: Final = (0.05, 0.2, 0.75, 2.0)
"""MLflow's client sends spans in the background, and relies on the server to wait for them when it reads the trace."""

_Ids = Annotated[list[str], msgspec.Meta(max_length=IDS_MAX)]
_Time = Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]


class _Summary(msgspec.Struct):
    trace_info: messages.InfoMessage


class _Start(msgspec.Struct):
    trace: _Summary


class _StartV2(msgspec.Struct):
    experiment_id: str
    timestamp_ms: _Time = 0
    request_metadata: list[Pair] = []
    tags: list[Pair] = []


class _EndV2(msgspec.Struct):
    trace_id: str
    timestamp_ms: _Time
    status: Literal["OK", "ERROR", "IN_PROGRESS"] = "OK"
    request_metadata: list[Pair] = []
    tags: list[Pair] = []


class _Get(msgspec.Struct):
    trace_id: str
    assessment_id: str = ""
    allow_partial: bool = False


class _Batch(msgspec.Struct):
    trace_ids: _Ids
    experiment_ids: list[str] = []


class _Search(msgspec.Struct):
    locations: list[messages.Location] = []
    experiment_ids: list[str] = []
    filter: str = ""
    order_by: list[str] = []
    max_results: int = 100
    page_token: str = ""


class _Tag(msgspec.Struct):
    trace_id: str
    key: str
    value: str = ""


class _LinkRun(msgspec.Struct):
    trace_ids: list[str]
    run_id: str


class _Prompt(msgspec.Struct):
    name: str
    version: str | int


class _LinkPrompts(msgspec.Struct):
    trace_id: str
    prompt_versions: list[_Prompt] = []


class _Delete(msgspec.Struct):
    experiment_id: Annotated[str, msgspec.Meta(min_length=1)]
    max_timestamp_millis: int | None = None
    max_traces: Annotated[int, msgspec.Meta(gt=0)] | None = None
    request_ids: _Ids = []


class _Assess(msgspec.Struct):
    trace_id: str
    assessment: messages.AssessmentMessage


class _Reassess(msgspec.Struct):
    trace_id: str
    assessment_id: str
    assessment: messages.AssessmentMessage
    update_mask: str


class _Correlate(msgspec.Struct):
    experiment_ids: list[str]
    filter_string1: str
    filter_string2: str
    base_filter: str = ""


class _File(msgspec.Struct):
    request_id: str
    path: str = ""


def _reply(**fields: Any) -> Response:
    """Encode a response. Unlike in other messages, a null inside it is a value."""
    return Response(msgspec.json.encode(messages.present(**fields)), media_type="application/json")


def _to_dict(pairs: list[Pair]) -> dict[str, str]:
    return {pair.key: pair.value or "" for pair in pairs}


async def _read(store: MlflowStore, trace_id: str) -> tuple[str, TraceRecord]:
    if not (found := await store.trace_search.read([trace_id])):
        raise missing_trace(trace_id)
    return found[0]


async def _encode_trace(store: MlflowStore, experiment_id: str, record: TraceRecord, spans: list[Span]) -> msgspec.Raw:
    def encode() -> msgspec.Raw:
        encoded = [msgspec.Raw(msgspec.json.encode(format_span(span))) for span in spans]
        info = format_info(store.traces.files, experiment_id, record)
        return msgspec.Raw(msgspec.json.encode(messages.present(trace_info=info, spans=encoded or None)))

    is_small = 0 < sum(batch.size for batch in record.batches) < 1 << 16
    return encode() if is_small else await asyncio.to_thread(encode)


async def _start(store: MlflowStore, request: _Start) -> Response:
    message = request.trace.trace_info
    experiment_id = message.trace_location.mlflow_experiment.experiment_id
    record = await store.trace_logger.log_summary(experiment_id, messages.parse_info(message))
    return _reply(trace={"trace_info": format_info(store.traces.files, experiment_id, record)})


async def _start_v2(store: MlflowStore, request: _StartV2) -> Response:
    metadata, tags = _to_dict(request.request_metadata), _to_dict(request.tags)
    info = TraceInfo(trace_id=secrets.token_hex(16), time_ms=request.timestamp_ms, metadata=metadata, tags=tags)
    record = await store.trace_logger.log_summary(request.experiment_id, info)
    return _reply(trace_info=format_info_v2(store.traces.files, request.experiment_id, record))


async def _end_v2(store: MlflowStore, request: _EndV2) -> Response:
    def end(info: TraceInfo) -> None:
        info.duration_ms, info.state = request.timestamp_ms - info.time_ms, request.status
        info.metadata |= _to_dict(request.request_metadata)
        info.tags |= storable_tags(_to_dict(request.tags))

    await store.trace_logger.edit(request.trace_id, end)
    return await _info_v2(store, _Get(request.trace_id))


async def _info(store: MlflowStore, request: _Get) -> Response:
    return _reply(trace={"trace_info": format_info(store.traces.files, *await _read(store, request.trace_id))})


async def _info_v2(store: MlflowStore, request: _Get) -> Response:
    return _reply(trace_info=format_info_v2(store.traces.files, *await _read(store, request.trace_id)))


async def _get(store: MlflowStore, request: _Get) -> Response:
    for pause_s in (0, *INCOMPLETE_PAUSES_S):
        await asyncio.sleep(pause_s)
        experiment_id, record = await _read(store, request.trace_id)
        spans = await store.trace_search.spans(record)
        if request.allow_partial or len(spans) >= expected_spans(record):
            return _reply(trace=await _encode_trace(store, experiment_id, record, spans))
    raise not_found(f"Trace with ID {request.trace_id} is not fully exported yet: try again later.")


async def _read_batch(store: MlflowStore, request: _Batch) -> list[tuple[str, TraceRecord]]:
    wanted = set(request.experiment_ids)
    return [pair for pair in await store.trace_search.read(request.trace_ids) if not wanted or pair[0] in wanted]


async def _batch_get(store: MlflowStore, request: _Batch) -> Response:
    found, traces, size = await _read_batch(store, request), [], 0
    experiment_ids = {record.experiment: experiment_id for experiment_id, record in found}
    async for record, spans in store.trace_search.with_spans([record for _, record in found]):
        if size > RESPONSE_BYTES_MAX:
            raise invalid(f"These traces have more than {RESPONSE_BYTES_MAX >> 20} MiB: request fewer at a time.")
        if len(spans) >= expected_spans(record):
            traces.append(await _encode_trace(store, experiment_ids[record.experiment], record, spans))
            size += len(traces[-1])
    return _reply(traces=traces or None)


async def _batch_get_infos(store: MlflowStore, request: _Batch) -> Response:
    found = await _read_batch(store, request)
    return _reply(trace_infos=[format_info(store.traces.files, *pair) for pair in found] or None)


async def _search(store: MlflowStore, request: _Search) -> Response:
    experiment_ids = [each.mlflow_experiment.experiment_id for each in request.locations] or request.experiment_ids
    if not experiment_ids:
        raise invalid("Missing value for required parameter 'locations' or 'experiment_ids'.")
    found, token = await store.trace_search.search(
        experiment_ids, request.filter, request.order_by, request.max_results, request.page_token
    )
    to_message = format_info if request.locations else format_info_v2
    return _reply(traces=[to_message(store.traces.files, *pair) for pair in found] or None, next_page_token=token)


async def _set_tag(store: MlflowStore, request: _Tag) -> None:
    await store.trace_logger.set_tag(request.trace_id, request.key, request.value)


async def _delete_tag(store: MlflowStore, request: _Tag) -> None:
    await store.trace_logger.delete_tag(request.trace_id, request.key)


async def _link_run(store: MlflowStore, request: _LinkRun) -> None:
    await store.trace_logger.link_run(request.trace_ids, request.run_id)


async def _link_prompts(store: MlflowStore, request: _LinkPrompts) -> None:
    if prompts := [f"{prompt.name}/{prompt.version}" for prompt in request.prompt_versions]:
        await store.trace_logger.link_prompts(request.trace_id, prompts)


async def _delete(store: MlflowStore, request: _Delete) -> Response:
    until_ms, trace_ids = request.max_timestamp_millis, request.request_ids
    if (until_ms is not None) == bool(trace_ids) or (trace_ids and request.max_traces):
        raise invalid("Give either request_ids, or max_timestamp_millis with an optional max_traces.")
    experiments, revision = await store.trace_search.locate([request.experiment_id])
    deleter = TraceDeleter(store.traces, report := Deletion())
    for experiment in experiments:
        if until_ms is not None:
            await deleter.delete_until(experiment, until_ms, request.max_traces)
        else:
            records, _ = await store.traces.table.read(trace_ids, revision)
            await deleter.delete([record for record in records if record.experiment == experiment])
    return _reply(traces_deleted=report.traces)


def _assessment_reply(record: TraceRecord, assessment_id: str) -> Response:
    return _reply(assessment=format_assessment(record.info.trace_id, assessments.get(record.info, assessment_id)))


async def _create_assessment(store: MlflowStore, request: _Assess) -> Response:
    new = messages.parse_new_assessment(request.trace_id, request.assessment)
    record = await store.trace_logger.edit(request.trace_id, lambda info: assessments.add(info, new))
    return _assessment_reply(record, new.assessment_id)


async def _get_assessment(store: MlflowStore, request: _Get) -> Response:
    return _assessment_reply((await _read(store, request.trace_id))[1], request.assessment_id)


async def _update_assessment(store: MlflowStore, request: _Reassess) -> Response:
    new = msgspec.structs.replace(messages.parse_assessment(request.assessment), assessment_id=request.assessment_id)
    fields = request.update_mask.replace("assessmentName", "assessment_name").split(",")
    record = await store.trace_logger.edit(request.trace_id, lambda info: assessments.update(info, new, fields))
    return _assessment_reply(record, new.assessment_id)


async def _delete_assessment(store: MlflowStore, request: _Get) -> None:
    await store.trace_logger.edit(request.trace_id, lambda info: assessments.delete(info, request.assessment_id))


async def _metrics(store: MlflowStore, request: MetricQuery) -> Response:
    points, token = await query_metrics(store.trace_search, request)
    return _reply(data_points=points or None, next_page_token=token)


async def _correlate(store: MlflowStore, request: _Correlate) -> object:
    filters = request.filter_string1, request.filter_string2, request.base_filter
    return await correlate(store.trace_search, request.experiment_ids, *filters)


async def _file(store: MlflowStore, request: _File) -> Response:
    """Serve an attached file, or all spans as one file."""
    _, record = await _read(store, request.request_id)
    if request.path or not record.batches:
        name = "attachments/" + check_path(request.path) if request.path else UPLOADED_SPANS
        path = f"{store.traces.files.upload_directory(record)}/{name}"
        return await file_response(ArtifactRoot(store.artifacts), path)
    content = msgspec.json.encode({"spans": await store.trace_search.spans(record)})
    headers = {**HEADERS, "content-disposition": f"{DOWNLOAD}; filename={UPLOADED_SPANS}"}
    return Response(content, headers=headers, media_type="application/json")


_ASSESSMENT: Final = "traces/{trace_id}/assessments/{assessment_id}"

_BOTH_VERSIONS: Final = (
    Endpoint("PATCH", "traces/{trace_id}/tags", _Tag, _set_tag),
    Endpoint("DELETE", "traces/{trace_id}/tags", _Tag, _delete_tag),
    Endpoint("POST", "traces/delete-traces", _Delete, _delete),
    Endpoint("GET", "get-trace-artifact", _File, _file),
)
_VERSION_3: Final = (
    Endpoint("POST", "traces", _Start, _start),
    Endpoint("GET", "traces/get", _Get, _get),
    Endpoint("GET", "traces/batchGet", _Batch, _batch_get),
    Endpoint("POST", "traces/batchGetInfos", _Batch, _batch_get_infos),
    Endpoint("GET", "traces/{trace_id}", _Get, _info),
    Endpoint("POST", "traces/search", _Search, _search),
    Endpoint("POST", "traces/metrics", MetricQuery, _metrics),
    Endpoint("POST", "traces/calculate-filter-correlation", _Correlate, _correlate),
    Endpoint("POST", "traces/{trace_id}/assessments", _Assess, _create_assessment),
    Endpoint("GET", _ASSESSMENT, _Get, _get_assessment),
    Endpoint("PATCH", _ASSESSMENT, _Reassess, _update_assessment),
    Endpoint("DELETE", _ASSESSMENT, _Get, _delete_assessment),
)
ENDPOINTS: Final = (
    Endpoint("POST", "traces", _StartV2, _start_v2),
    Endpoint("PATCH", "traces/{trace_id}", _EndV2, _end_v2),
    Endpoint("GET", "traces/{trace_id}/info", _Get, _info_v2),
    Endpoint("GET", "traces", _Search, _search),
    Endpoint("POST", "traces/link-to-run", _LinkRun, _link_run),
    Endpoint("POST", "traces/link-prompts", _LinkPrompts, _link_prompts),
    *_BOTH_VERSIONS,
    *(endpoint._replace(version="3.0") for endpoint in _BOTH_VERSIONS + _VERSION_3),
)
