"""The keys and files of a trace, as layout 3 first stored them, are read whole. Never regenerate the sample."""

import base64
import json
from pathlib import Path

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.traces.check import record_faults
from synod.metadata.traces.model import Assessment, Span, SpanEvent, SpanLink, SpanStatus, Trace, TraceInfo
from synod.metadata.traces.records import PendingLinks, decode_links
from synod.metadata.traces.store import open_traces
from tests.support.traces import read_traces

SAMPLE = Path(__file__).parents[3] / "formats/metadata/traces-3.json"
REPLACED = SAMPLE.with_name("replaced-trace-3.json")
"""The trace's record with the optional fields of later releases."""

ASSESSMENT = Assessment(
    assessment_id="a-2",
    name="stars",
    kind="feedback",
    value={"of": [4, 5.5]},
    error={"error_code": "LATE"},
    source_type="HUMAN",
    source_id="ann",
    span_id="73" * 8,
    create_time_ms=2000,
    update_time_ms=3000,
    rationale="terse",
    metadata={"round": "2"},
    overrides="a-1",
    valid=False,
)
INFO = TraceInfo(
    trace_id="tr-" + "74" * 16,
    time_ms=1000,
    duration_ms=5,
    state="ERROR",
    client_request_id="request",
    request_preview="é?",
    response_preview="no",
    metadata={"mlflow.trace.session": "s"},
    tags={"team": "search"},
    assessments=[ASSESSMENT],
    runs=["ab" * 16],
    prompts=["answer/1"],
)
CHILD = Span(
    trace_id=b"t" * 16,
    span_id=b"s" * 8,
    parent_span_id=b"r" * 8,
    name="child",
    kind="SPAN_KIND_CLIENT",
    start_time_unix_nano=1_000_000_001,
    end_time_unix_nano=1_005_000_000,
    events=[SpanEvent("exception", 1_004_000_000, {"retries": 2})],
    status=SpanStatus("STATUS_CODE_ERROR", "failed"),
    attributes={"mlflow.spanInputs": '{"text": "é"}'},
    links=[SpanLink("tr-" + "75" * 16, "76" * 8, {"why": "retry"})],
)
TRACE = Trace(INFO, [Span(trace_id=b"t" * 16, span_id=b"r" * 8), CHILD], {"attachments/image": b"pixels"})


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_the_sample_is_read_whole_and_matches_its_indexes(tmp_path, is_replaced):
    sample = json.loads(SAMPLE.read_bytes())
    if is_replaced:
        sample["keys"] |= json.loads(REPLACED.read_bytes())
    for name, content in sample["files"].items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(base64.b64decode(content))
    async with connect_async("memory:") as store:
        md = AsyncMetadata(store)
        await md.backend.files.identity.ensure()
        for key, value in sample["keys"].items():
            await store.put(key, value)
        traces, revision = await open_traces(md.backend, tmp_path), await md.revision()
        assert [trace async for _, trace in read_traces(traces, revision)] == [TRACE]
        (record,), _ = await traces.table.read([INFO.trace_id])
        assert (record.external_root, record.replacements) == (("file:///laptop/", 2) if is_replaced else ("", 0))
        assert [fault async for fault in record_faults(md.backend.db, revision)] == []
        (links,) = await store.range(traces.table.keys.links("tr-late")).all()
        assert decode_links(links) == PendingLinks(INFO.runs, 4000)
