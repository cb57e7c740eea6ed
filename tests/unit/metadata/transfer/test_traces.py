"""Traces and prompts in imports from MLflow, and in exports."""

import asyncio
import shutil

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.traces.store import open_traces
from synod.metadata.transfer import export, import_records, read_lines, write_lines
from synod.metadata.transfer.parquet import read_parquet, write_parquet
from tests.unit.metadata.mlflow.importer.mlflow_sources import (
    FIRST,
    MORE,
    SPAN,
    TRACES,
    WRITTEN,
    as_dict,
    bring,
    census,
    checked_store,
    database,
    directory,
    read_traces,
)

pytestmark = pytest.mark.heavy

store = pytest.fixture(checked_store)

MEDIA_ID = "00000000-0000-4000-8000-000000000000"


async def test_traces_and_prompts_are_imported_from_a_database(store, tmp_path):
    await store.registry.models.create("ask")
    assert not (await bring(store, database(tmp_path / "db", MORE + TRACES))).left_out
    trace = (await read_traces(store.metadata))["tr-1"]
    assert trace.info.tags == {"topic": "cats", "mlflow.traceName": "answer"}
    assert trace.info.metadata == {"mlflow.trace.tokenUsage": '{"input_tokens": 3}'}
    assert [(each.value, each.valid) for each in trace.info.assessments] == [(4, False)]
    assert ([span.name for span in trace.spans], trace.info.runs) == (["answer"], [FIRST])
    renamed = await store.registry.reader.version(*trace.info.prompts[0].split("/"))
    assert as_dict(renamed.tags)["mlflow.prompt.text"] == "0" * 40_000


async def test_malformed_rows_of_traces_are_counted(store, tmp_path):
    script = """UPDATE spans SET content = '{' WHERE trace_id = 'tr-1'; UPDATE assessments SET value = '{';
        INSERT INTO trace_tags VALUES ('huge', hex(zeroblob(1000000)), 'tr-2');"""
    report = await bring(store, database(tmp_path / "db", MORE + TRACES + script))
    left = {name: each.left for name, each in report.tables.items() if each.left}
    assert left == {"spans": 2, "assessments": 1, "trace_info": 1, "trace_tags": 1}


@pytest.mark.parametrize(
    "info", ["request_time: '1970-01-01T00:00:01.001Z'\nstate: OK\n", "timestamp_ms: 1001\nstatus: OK\n"]
)
async def test_the_files_of_a_trace_in_a_directory_are_imported_when_they_appear(store, tmp_path, info):
    place = directory(tmp_path) / "0/traces/tr-1"
    files = {
        "traces.json": f'{{"spans": [{SPAN}]}}'.replace("answer", f"mlflow-attachment://{MEDIA_ID}").encode(),
        f"attachments/{MEDIA_ID}": b"\xff",
    }
    for each in ("tags", "artifacts/attachments/"):
        (place / each).mkdir(parents=True)
    (place / "trace_info.yaml").write_text(info)
    (place / "tags/mlflow.artifactLocation").write_text("/old/mlruns/0/traces/tr-1/artifacts")
    for name, content in files.items():
        assert f"lacks {name}" in (await bring(store, str(tmp_path / "mlruns"))).conflicts[0]
        (place / "artifacts" / name).write_bytes(content)
    assert not (await bring(store, str(tmp_path / "mlruns"))).left_out
    trace = (await read_traces(store.metadata))["tr-1"]
    assert (trace.info.time_ms, trace.info.state, trace.files) == (1001, "OK", files)


@pytest.mark.parametrize("parquet", [False, True])
async def test_an_export_carries_whole_traces_and_repairs_lost_spans(store, tmp_path, monkeypatch, parquet):
    monkeypatch.setattr("synod.metadata.transfer.traces.PART_CHARACTERS", 3)
    await bring(store, database(tmp_path / "db", MORE + TRACES))
    before, path = await read_traces(store.metadata), tmp_path / "export"
    if parquet:
        await write_parquet(export(store.metadata), path)
    else:
        with path.open("wb") as file:
            await write_lines(export(store.metadata), file)
    records = list(read_parquet(path) if parquet else read_lines(path))
    assert records[0].version == 3
    shutil.rmtree(tmp_path / "root")
    problems = []
    assert [each async for each in export(store.metadata, on_problem=problems.append)]
    assert len(problems) == 2
    other = AsyncMetadata(store.metadata.store, prefix="other/")
    assert (await import_records(other, records)).added["traces"] == 2
    assert not (await import_records(other, records)).added
    assert (await import_records(store.metadata, records)).added == {"spans": 2}
    assert await read_traces(other) == await read_traces(store.metadata) == before
    assert await census(other) == await census(store.metadata)


@pytest.mark.parametrize(("name", "size"), [("video", 2000), ("a::b", 1)])
async def test_one_unfit_upload_stops_neither_an_export_nor_its_import(store, tmp_path, monkeypatch, name, size):
    await bring(store, database(tmp_path / "db", MORE + TRACES))
    before, traces = await read_traces(store.metadata), await open_traces(store.metadata.backend)
    (record,), _ = await traces.table.read(["tr-1"])
    uploads = tmp_path / "root" / traces.files.upload_directory(record)
    uploads.mkdir(parents=True, exist_ok=True)
    (uploads / name).write_bytes(bytes(size))
    (uploads / "notes").write_bytes(b"kept")
    before["tr-1"].files["notes"] = b"kept"
    monkeypatch.setattr("synod.metadata.traces.files.TRACE_BYTES_MAX", 1000)
    problems, other = [], AsyncMetadata(store.metadata.store, prefix="other/")
    await import_records(other, [each async for each in export(store.metadata, on_problem=problems.append)])
    assert [name in str(each) for each in problems] == [True]
    assert await read_traces(other) == before


async def test_an_export_of_format_3_is_read(store):
    await import_records(store.metadata, read_lines(WRITTEN / "export-3.jsonl"))
    trace = (await read_traces(store.metadata))["tr-1"]
    assert ([span.name for span in trace.spans], trace.files) == (["answer"], {"attachments/a": b"\xff"})
    assert (await store.runs.info(trace.info.runs[0])).run_name == "native"


def test_an_export_that_is_unfinished_when_its_loop_ends_is_closed_without_an_error():
    errors, unfinished = [], []

    async def begin():
        asyncio.get_running_loop().set_exception_handler(lambda _loop, context: errors.append(context))
        unfinished.append(export(AsyncMetadata(connect_async("memory:"))))
        await anext(unfinished[0])

    asyncio.run(begin())
    assert errors == []
