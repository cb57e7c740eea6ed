"""The console's use of its derived index: metrics, and searches whose client has left."""

import asyncio

import pytest
from prometheus_client import generate_latest

from synod.metadata.index.engine import DerivedIndex
from synod.metadata.objects.params import put_params
from tests.unit.console.stores.index_support import SEARCH


async def test_its_work_is_reported(console):
    await console.post("/api/2.0/mlflow/runs/create", json={"experiment_id": "0"})
    await console.post(SEARCH, json={"experiment_ids": ["0"]})
    await console.post("/api/2.0/mlflow/runs/create", json={"experiment_id": "0"})
    await console.get("/runs")
    value = console.app.state.metrics.registry.get_sample_value
    assert min(value("synod_console_index_events_total"), value("synod_console_index_changes_total")) > 0
    assert value("synod_console_index_loads_total", {"cause": "search"}) > 0
    assert b"synod_console_index_bytes" in generate_latest(console.app.state.metrics.registry)


@pytest.mark.parametrize(("method", "path"), [("POST", SEARCH), ("GET", "/runs")])
async def test_a_search_stops_when_its_client_has_left(console, monkeypatch, method, path):
    await console.post("/api/2.0/mlflow/runs/create", json={"experiment_id": "0"})
    searching, sent = asyncio.Event(), []
    messages = [{"type": "http.request", "body": b'{"experiment_ids": ["0"]}'}]

    async def never_ends(*_):
        searching.set()
        await asyncio.Future()

    async def receive():
        if messages:
            return messages.pop()
        await searching.wait()
        return {"type": "http.disconnect"}

    async def send(message):
        sent.append(message)

    monkeypatch.setattr(DerivedIndex, "read", never_ends)
    headers = [(b"host", b"127.0.0.1"), (b"content-type", b"application/json")]
    scope = {"type": "http", "method": method, "path": path, "raw_path": path.encode(), "query_string": b""}
    await console.app(scope | {"headers": headers, "scheme": "http", "root_path": ""}, receive, send)
    assert sent[0]["status"] == 499


async def test_a_grouped_table_follows_changes_and_reloads_only_those(console):
    md, statistics = console.md, console.app.state.indexes.statistics
    async with md.execution("synod.run", context="ours") as run:
        pass
    await md.log_params(run.id, {"optimizer": "adam"})
    for _ in range(2):
        loads = statistics.search_loads
        assert "adam" in (await console.get("/runs?group=params.optimizer")).text
    assert statistics.search_loads == loads
    await put_params(md.backend.db, "log parameters", run.id, {"optimizer": "lion"})
    assert "adam" not in (await console.get("/runs?group=params.optimizer")).text
    assert statistics.search_loads == loads + 2  # the preview, and the grouping field
