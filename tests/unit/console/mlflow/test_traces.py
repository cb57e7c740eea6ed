"""Traces through two consoles of one store: logging, search, bad input, and their place in the store's upkeep."""

import asyncio
import gzip
import itertools
import json
import os
import random
import zlib
from contextlib import suppress

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from synod.console.mlflow.traces import otlp, otlp_codec
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api.errors import MlflowError
from synod.metadata.mlflow.api.traces import conventions
from synod.metadata.model import now_ms
from synod.metadata.model.errors import Referenced
from synod.metadata.traces.model import Span, TraceInfo, TraceRecord
from synod.metadata.traces.records import TERMS_MAX, TraceTable, decode_record
from synod.metadata.traces.store import BATCHES_MAX, TraceStore, open_traces
from synod.metadata.transfer.backup.api import backup, restore
from tests.support.mlflow_routes import FILES
from tests.support.traces import (
    V2,
    V3,
    TraceClient,
    count_file_reads,
    export_request,
    feedback,
    location,
    pairs,
    read_traces,
    span,
    summary,
    trace_id,
)
from tests.unit.console.mlflow.traces_support import ONE, TWO, site

__all__ = ["site"]

pytestmark = pytest.mark.heavy


def files(root):
    return sorted(path for path in root.rglob("*") if path.is_file())


async def log_with_image(client, identity, time_ms=1000):
    (await client.export(span(identity, 1, time_ms))).raise_for_status()
    info = await client.start(identity, time_ms, tags={"k": "v"}, assessments=[feedback()])
    directory = info["tags"]["mlflow.artifactLocation"].removeprefix("mlflow-artifacts:")
    (await client.http.put(FILES + directory + "/attachments/image", content=b"pixels")).raise_for_status()


async def test_the_parts_of_a_trace_may_come_in_any_order_at_any_console_and_twice(site):
    for number, order in enumerate(itertools.permutations([(1,), (2, 3, 4), "summary"]), start=1):
        identity = trace_id(number)
        for part, client in zip(order * 2, itertools.cycle([site.near, site.other])):
            if part == "summary":
                await client.start(identity, 900, tags={"camelCase": "v"}, assessments=[feedback(value={"aB": None})])
            else:
                usage = {"gen_ai.usage.input_tokens": 5} if len(part) > 1 else {}
                (await client.export(*(span(identity, each, 1000, usage) for each in part))).raise_for_status()
        trace = await site.near.get(identity)
        info = trace["trace_info"]
        assert [each["name"] for each in trace["spans"]] == ["span1", "span2", "span3", "span4"]
        assert (info["request_time"], info["tags"]["camelCase"]) == ("1970-01-01T00:00:00.900Z", "v")
        assert json.loads(info["trace_metadata"]["mlflow.trace.tokenUsage"])["total_tokens"] == 10  # 2 includes 4
        assert [each["feedback"]["value"] for each in info["assessments"]] == [{"aB": None}]
    assert (len(await site.near.search()), len(files(site.root))) == (6, 12)


async def read_info(client, identity):
    return (await client.get(identity))["trace_info"]


async def test_tokens_add_up_while_the_root_span_is_missing(site, monkeypatch):
    async def add(client, number, attributes):
        (await client.export(span(ONE, number, attributes=attributes))).raise_for_status()
        (item,) = await site.md.store.range(site.md.keys.traces).all()
        return json.loads(decode_record(item).info.metadata["mlflow.trace.tokenUsage"])["total_tokens"]

    call, reads = {"gen_ai.usage.input_tokens": 10, "gen_ai.usage.output_tokens": "5"}, count_file_reads(monkeypatch)
    assert ([await add(site.near, number, call) for number in (8, 9, 12)], reads) == ([15, 30, 45], [])
    assert await add(site.other, 9, call | {"resent": True}) == 45
    assert await add(site.near, 2, {"mlflow.chat.tokenUsage": '{"input_tokens": 31}'}) == 76
    assert await add(site.near, 4, {}) == 46  # it shows that 2 includes 8 and 9


def flattened(prefix, *messages):
    return {f"{prefix}.{at}.{key}": value for at, message in enumerate(messages) for key, value in message.items()}


@pytest.mark.parametrize(
    "fields",
    [
        {
            "attributes": flattened(
                "gen_ai.prompt",
                *[{"role": "user", "content": "earlier"}] * 10,
                {"role": "user", "content": "ping"},
                {"role": "system", "content": "be brief"},
            )
            | flattened("gen_ai.completion", {"content": "pong", "tool_calls.0.name": "f"})
        },
        {
            "attributes": flattened(
                "llm.input_messages", {"message.role": "user", "message.contents.0.message_content.text": "ping"}
            )
            | flattened("llm.output_messages", {"message.role": "assistant", "message.content": "pong"})
        },
        {
            "attributes": {"gen_ai.completion": '[{"role": "assistant", "content": "pong"}]'},
            "events": [{"attributes": pairs({"gen_ai.prompt": '[{"role": "user", "content": "ping"}]'})}],
        },
    ],
    ids=["OpenLLMetry", "OpenInference", "events"],
)
async def test_messages_in_other_conventions_give_previews(site, fields):
    (await site.other.export(span(ONE, **fields))).raise_for_status()
    info = await read_info(site.other, ONE)
    assert (info["request_preview"], info["response_preview"]) == ("ping", "pong")


def test_any_flattened_attributes_are_translated():
    rng, parts, translated = random.Random(1), ["0", "1", "10", "message", "content", "role", "", "²"], 0
    for _ in range(500):
        keys = [".".join(["gen_ai.prompt", *rng.choices(parts, k=rng.choice([0, 1, 2, 3, 2000]))]) for _ in range(4)]
        attributes = {key: rng.choice(['"a"', "{}", "[1]", "null"]) for key in keys}
        conventions.translate(Span(trace_id=b"t", span_id=b"s", attributes=attributes))
        translated += conventions.INPUTS in attributes
    assert translated > 100


async def test_concurrent_batches_of_one_trace_are_merged_into_few_files(site):
    async def send(client, first):
        for number in range(first, BATCHES_MAX + 9, 2):
            (await client.export(span(ONE, number))).raise_for_status()

    await asyncio.gather(send(site.near, 1), send(site.other, 2))
    assert len((await site.other.get(ONE))["spans"]) == BATCHES_MAX + 8
    assert len(files(site.root)) < BATCHES_MAX


async def test_a_batch_of_traces_takes_one_round_and_its_payloads_stay_out_of_the_store(site):
    await site.near.export(span(ONE))
    with site.meter.measure() as cost:
        await site.near.export(*(span(trace_id(n), attributes={"text": "payload"}) for n in range(2, 22)))
    assert cost.rounds == 1, cost.log
    assert len(await site.other.search("span.attributes.text = 'payload'")) == 20
    assert not [item for item in await site.md.store.range(b"md/").all() if b"payload" in item.value]


async def test_spans_that_the_client_uploads_as_a_file_complete_a_trace(site):
    await site.other.export(span(TWO), span(TWO, 2))
    content = (await site.http.get(V3 + "get-trace-artifact", params={"request_id": TWO})).content
    info = await site.other.start(ONE, trace_metadata={"mlflow.trace.sizeStats": '{"num_spans": 2}'})
    assert "mlflow.trace.spansLocation" not in info["tags"]
    await site.other.export(span(ONE, 2))
    assert (await site.http.get(V3 + "traces/batchGet", params={"trace_ids": ONE})).json() == {}
    directory = info["tags"]["mlflow.artifactLocation"].removeprefix("mlflow-artifacts:")
    await site.http.put(f"{FILES}{directory}/traces.json", content=content)
    assert len((await site.other.get(ONE))["spans"]) == 2


async def test_an_assessment_is_created_once_and_counts_until_it_is_overridden(site):
    session, path = {"mlflow.trace.session": "s"}, f"traces/{ONE}/assessments"
    for identity in (ONE, TWO):
        await site.other.start(identity, trace_metadata=session)
    request = {"assessment": feedback("stars", 2, metadata=session)}
    first = await site.other.post(path, request)
    assert first == await site.near.post(path, request)
    assert await site.other.search("feedback.stars = 2") == [ONE, TWO]
    override = feedback("stars", 5, overrides=first["assessment"]["assessment_id"], assessment_id="a-2")
    await site.other.post(path, {"assessment": override})
    assert [await site.other.search(f"feedback.stars {test}") for test in ("< 3", "= '5.0'")] == [[], [ONE]]
    await site.http.delete(f"{V3}{path}/a-2")
    assert await site.other.search("feedback.stars < 3") == [ONE, TWO]


async def test_metrics_are_grouped_by_time_and_dimension(site):
    for number, time_ms in enumerate((1000, 1500, 2000), start=1):
        await site.other.export(span(trace_id(number), 1, time_ms))
        await site.other.start(trace_id(number), time_ms, execution_duration=f"{number}s", assessments=[feedback()])
    request = {"experiment_ids": [site.experiment], "time_interval_seconds": 1}
    request["aggregations"] = [{"aggregation_type": "PERCENTILE", "percentile_value": 25}]
    for view, metric, dimension, expected in [
        ("TRACES", "latency", "trace_status", [1250, 3000]),
        ("SPANS", "latency", "span_name", [4, 4]),
        ("ASSESSMENTS", "assessment_value", "assessment_name", [1, 1]),
    ]:
        request |= {"view_type": view, "metric_name": metric, "dimensions": [dimension]}
        points = (await site.other.post("traces/metrics", request))["data_points"]
        assert [point["values"]["P25.0"] for point in points] == expected


async def fill(site, infos):
    table = TraceTable(site.md.backend.db)
    store = await site.md.backend.files.identity.ensure()
    entries = (pair for info in infos for pair in table.entries(TraceRecord(int(site.experiment), store, info)).items())
    while batch := list(itertools.islice(entries, 1000)):
        await asyncio.gather(*itertools.starmap(site.md.store.put, batch))


async def test_the_pages_of_a_search_are_the_sorted_matches(site):
    rng = random.Random(1)
    infos = [
        TraceInfo(
            trace_id=trace_id(n), time_ms=rng.randrange(6), duration_ms=n % 7 or None, tags={"k": rng.choice("aab")}
        )
        for n in range(120)
    ]
    infos[5].tags = {"k": "a"} | {f"t{number}": "" for number in range(TERMS_MAX)}
    await fill(site, infos)
    filters = {
        "": lambda _: True,
        "tag.k = 'a'": lambda info: info.tags["k"] == "a",
        "timestamp > 1 AND timestamp <= 4.5 AND tag.k RLIKE '^b'": lambda info: (
            1 < info.time_ms < 5 and info.tags["k"] == "b"
        ),
    }
    orders = {
        (): lambda info: -info.time_ms,
        ("timestamp",): lambda info: info.time_ms,
        ("timestamp DESC", "execution_time"): lambda info: (-info.time_ms, info.duration_ms or 9),
        ("execution_time",): lambda info: (info.duration_ms is None, info.duration_ms, -info.time_ms),
        ("execution_time DESC",): lambda info: (-(info.duration_ms or 0), -info.time_ms),
    }
    for (source, test), (order_by, key) in itertools.product(filters.items(), orders.items()):
        expected = [info.trace_id for info in sorted(filter(test, infos), key=key)]
        assert await site.other.search(source, order_by=order_by, max_results=13) == expected, (source, order_by)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("count", [100, pytest.param(10_000, marks=pytest.mark.slow)])
async def test_finding_the_newest_reads_no_more_among_ten_times_the_traces(site, count):
    records = []
    for numbers in (range(count), range(count, 10 * count)):
        await fill(
            site, (TraceInfo(trace_id=trace_id(n), time_ms=n, duration_ms=n, runs=["old"] * (n < 5)) for n in numbers)
        )
        request = {"locations": [location(site.experiment)], "max_results": 10}
        with site.meter.measure() as cost:
            pages = [
                await site.near.post("traces/search", request | each)
                for each in ({}, {"filter": "run_id = 'old'"}, {"order_by": ["execution_time DESC"]})
            ]
        assert [page["traces"][0]["trace_id"] for page in pages] == [
            trace_id(numbers[-1]),
            trace_id(4),
            trace_id(numbers[-1]),
        ]
        records.append(cost.records)
    assert records[1] <= records[0] < 70


def protobuf_request(depth=1, items=0):
    request = ExportTraceServiceRequest()
    message = request.resource_spans.add().scope_spans.add().spans.add(trace_id=b"t" * 16, span_id=b"s" * 8)
    message.kind, message.flags, message.start_time_unix_nano = 2, 1, 1  # one of each wire type
    value = message.attributes.add(key="k").value
    for _ in range(depth):
        value = value.array_value.values.add()
    value.array_value.MergeFromString(b"\n\0" * items)
    return request.SerializeToString()


async def test_otlp_is_accepted_in_each_encoding_and_refused_beyond_its_limits(site, monkeypatch):
    async def send(body, encoding="", media_type="x-protobuf"):
        headers = {"content-type": f"application/{media_type}", "content-encoding": encoding}
        return await site.http.post("/v1/traces", content=body, headers=headers | {"x-mlflow-experiment-id": "0"})

    monkeypatch.setattr(otlp, "BODY_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(otlp_codec, "VALUES_MAX", 100_000)
    body = protobuf_request()
    for arguments, message in [
        ((bytes(2 << 20),), "at most 1 MiB"),
        ((gzip.compress(bytes(2 << 20)), "gzip"), "at most 1 MiB"),
        ((gzip.compress(body)[:-3], "gzip"), "not valid gzip"),
        ((body, "br"), "gzip or deflate"),
        ((body, "", "x-www-form-urlencoded"), "Content-Type"),
        ((body * (otlp_codec.SPANS_MAX + 1),), "at most 10,000 spans"),
        ((protobuf_request(items=100_001),), "at most 100,000 values"),
        ((protobuf_request(depth=60),), "nests more than 100"),
        ((b"[" * 50_000, "", "json"), "nests more than 100"),
        ((json.dumps(export_request(span(ONE, spanId=""))), "", "json"), "a span id 8"),
    ]:
        response = await send(*arguments)
        assert (response.status_code, message in response.text) == (400, True), response.text
    assert not files(site.root)
    members = gzip.compress(body[:9]) + gzip.compress(body[9:])
    for arguments in [(members, "gzip"), (zlib.compress(body), "deflate"), (zlib.compress(body, wbits=-15), "deflate")]:
        assert (await send(*arguments)).status_code == 200
    assert len(files(site.root)) == 1


def test_a_flood_of_empty_messages_is_refused_before_it_is_parsed(monkeypatch):
    monkeypatch.setattr(otlp_codec, "VALUES_MAX", 10_000)
    with pytest.raises(MlflowError, match="at most 10,000 values"):
        otlp_codec.decode_request(b"\n\0" * 1_000_000 + b"which the parser would reject", is_json=False)


def test_a_damaged_otlp_request_is_decoded_or_rejected(monkeypatch):
    monkeypatch.setattr(otlp_codec, "UNCOUNTED_BYTES_MAX", 0)
    assert otlp_codec.decode_request(protobuf_request(3, 200), is_json=False)
    rng, decoded = random.Random(1), 0
    text = json.dumps(export_request(span(ONE, attributes={"a": "[1]", "b": 2}), resource={"c": 1.5})).encode()
    for original, is_json in [(protobuf_request(3, 2), False), (text, True)] * 500:
        body = bytearray(original)
        body[rng.randrange(len(body))] = rng.choice([*original, 0, 255])
        with suppress(MlflowError):
            decoded += bool(otlp_codec.decode_request(bytes(body), is_json=is_json))
    assert 100 < decoded < 900


async def test_a_rejected_trace_leaves_nothing_and_does_not_stop_the_others(site):
    await TraceClient(site.http).start(ONE)
    response = await site.other.export(span(ONE), span(ONE, 2), span(TWO, attributes={"deep": "[" * 5000 + "]" * 5000}))
    assert response.json()["partialSuccess"]["rejectedSpans"] == "2"
    assert (len((await site.other.get(TWO))["spans"]), len(files(site.root))) == (1, 1)
    deep = json.loads("[" * 30 + "]" * 30)
    for fields in ({"tags": {"k": "v" * (1 << 20)}}, {"assessments": [feedback(value=deep)]}, {"trace_id": "x" * 201}):
        response = await site.http.post(V3 + "traces", json=summary(trace_id(3), site.experiment, **fields))
        assert response.status_code == 400
    assert await site.other.search() == [TWO]


async def test_a_trace_cannot_name_files_outside_its_directory(site):
    info = await site.other.start(ONE, tags={"mlflow.artifactLocation": "mlflow-artifacts:/other"})
    assert "/traces/files/" in info["tags"]["mlflow.artifactLocation"]
    assert (
        await site.http.get(V3 + "get-trace-artifact", params={"request_id": ONE, "path": "../x"})
    ).status_code == 400
    (item,) = await site.md.store.range(site.md.keys.traces).all()
    await site.md.store.put(item.key, json.dumps(json.loads(item.value) | {"store": "0" * 16 + "-" + "0" * 16}))
    assert "another store" in (await site.http.get(V3 + "get-trace-artifact", params={"request_id": ONE})).text


async def test_a_deletion_follows_no_link_out_of_the_stores_directory(site, tmp_path):
    await log_with_image(site.other, ONE)
    (uploads,) = site.root.glob("stores/*/traces/files")
    uploads.symlink_to(elsewhere := uploads.rename(tmp_path / "elsewhere"))
    report = await site.md.delete(int(site.experiment), cascade=True)
    assert [file.read_bytes() for file in elsewhere.rglob("image")] == [b"pixels"]
    assert "symbolic link" in report.errors[0]


async def test_retention_deletes_old_traces_with_their_files(site):
    await log_with_image(site.other, TWO, now_ms())
    kept = files(site.root)
    await log_with_image(site.other, ONE)
    usage = await site.md.usage()
    assert (usage.files["spans of traces"].count, usage.garbage.traces) == (2, 0)
    assert usage.experiments[0].file_bytes == sum(path.stat().st_size for path in site.root.rglob("*.gz"))
    for dry_run in (True, False):
        report = await site.md.gc(keep_traces_s=86_400, dry_run=dry_run)
        assert (report.traces, report.files.count, report.errors) == (1, 2, [])
    assert (await site.other.search(), files(site.root)) == ([TWO], kept)


async def test_gc_removes_only_old_files_that_no_trace_and_no_backup_needs(site):
    await log_with_image(site.other, TWO)
    kept = files(site.root)
    await log_with_image(site.other, ONE)
    async with site.md.backend.files.pin():
        await site.other.post("traces/delete-traces", {"experiment_id": site.experiment, "request_ids": [ONE]})
        assert (await site.md.gc(grace_s=0)).files_left["recent"].count == 2
        for path in files(site.root):
            os.utime(path, (0, 0))
        assert (await site.md.gc()).files_left["pinned"].count == 2
    await site.md.gc()
    assert files(site.root) == kept


async def test_gc_removes_old_links_to_traces_that_never_arrived(site, monkeypatch):
    run = (await site.http.post(V2 + "runs/create", json={"experiment_id": site.experiment})).json()["run"]["info"]
    await site.http.post(V2 + "traces/link-to-run", json={"trace_ids": [ONE, TWO], "run_id": run["run_id"]})
    await site.md.gc(grace_s=0)
    monkeypatch.setattr("synod.metadata.maintenance.space.traces.now_ms", lambda: now_ms() + 2 * 86_400_000)
    await site.md.gc(dry_run=True)
    await site.other.start(ONE)
    await site.md.gc()
    assert await site.md.store.range(site.md.keys.trace_links).all() == []
    assert await site.other.search(f"run_id = '{run['run_id']}'") == [ONE]


async def test_a_resent_summary_keeps_later_changes_to_its_assessments(site):
    first = [feedback("stars", 2, assessment_id="a-1")]
    await site.other.start(ONE, assessments=first)
    await site.other.post(f"traces/{ONE}/assessments", {"assessment": feedback("stars", 5, overrides="a-1")})
    info = await site.other.start(ONE, assessments=first)
    assert [each["valid"] for each in info["assessments"]] == [False, True]


@pytest.mark.parametrize("by_gc", [False, True])
async def test_traces_are_deleted_with_their_experiment(site, by_gc):
    await log_with_image(site.other, ONE)
    with pytest.raises(Referenced, match="its traces"):
        await site.md.delete(int(site.experiment))
    await site.http.post(V2 + "experiments/delete", json={"experiment_id": site.experiment})
    assert (await site.other.export(span(TWO))).status_code == 400
    assert (await site.md.gc()).traces == 0
    report = await (site.md.gc(grace_s=0) if by_gc else site.md.delete(int(site.experiment), cascade=True))
    assert (report.traces, files(site.root), await site.md.store.range(site.md.keys.traces).all()) == (1, [], [])


async def test_spans_survive_a_gc_during_a_long_pause_of_their_console(site, monkeypatch):
    update = TraceStore.update

    async def pause(*arguments):
        monkeypatch.setattr(TraceStore, "update", update)
        os.utime(*files(site.root), (0, 0))
        monkeypatch.setattr("synod.metadata.traces.store.now_ms", lambda: now_ms() + 7_200_000)
        await site.md.gc(grace_s=0, artifacts=site.root)
        assert not files(site.root)
        return await update(*arguments)

    monkeypatch.setattr(TraceStore, "update", pause)
    (await site.other.export(span(ONE, 1, 1000))).raise_for_status()
    assert [each["name"] for each in (await site.other.get(ONE))["spans"]] == ["span1"]


async def test_checks_find_moved_and_damaged_files_and_missing_index_entries(site, tmp_path):
    await log_with_image(site.other, ONE)
    moved = site.root.rename(tmp_path / "moved")
    assert (await site.md.check_files()).count == 1
    await site.md.relocate(site.root, moved)
    assert (await site.md.check_files()).count == 0
    next(moved.rglob("*.gz")).write_bytes(gzip.compress(b"[]"))
    assert "is damaged" in (await site.md.check_files()).faults[0]
    entry, _ = await site.md.store.range(site.md.keys.trace_terms).all()
    await site.md.store.delete(entry.key)
    assert (await check(site.md.store)).faults == [f"{entry.key!r} is missing"]
    await site.md.store.put(entry.key, entry.value)


async def test_a_backup_restores_whole_traces_into_another_root(site, tmp_path):
    async def read_all(md):
        return [trace async for _, trace in read_traces(await open_traces(md.backend), await md.revision())]

    await log_with_image(site.other, ONE)
    (original,) = await read_all(site.md)
    await backup(site.md, tmp_path / "backup", artifacts=site.root)
    site.root.rename(tmp_path / "lost")
    restored = AsyncMetadata(site.md.store, prefix="restored/")
    await restore(restored, tmp_path / "backup", artifacts=tmp_path / "new")
    assert await read_all(restored) == [original]
    assert (original.files, len(files(tmp_path / "new"))) == ({"attachments/image": b"pixels"}, 2)
