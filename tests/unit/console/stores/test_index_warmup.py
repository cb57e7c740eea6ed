"""A console fills its index before the first search, without writing and without delaying a request."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from replica.client import connect_async
from replica.client.errors import Unavailable
from synod.console.mlflow import index_warmup
from synod.metadata import AsyncMetadata
from synod.metadata.index.throttle import Throttle
from tests.unit.console.stores.index_support import SEARCH
from tests.unit.console.stores.index_warmup_support import add_runs, warming
from tests.unit.metadata.index.engine_support import until

pytestmark = pytest.mark.heavy


@pytest.fixture
async def store():
    async with connect_async("memory:") as store:
        yield store


async def test_first_searches_load_nothing(store, monkeypatch):
    md = AsyncMetadata(store)
    experiment = await add_runs(md)
    await md.publish(await md.draft("model", "net"))
    revision = await md.revision()
    async with warming(monkeypatch, store) as (client, done):
        await until(lambda: done.warmups)
        assert await md.revision() == revision
        for query in ({}, {"order_by": ["metrics.loss DESC"], "filter": "metrics.loss < 9"}):
            assert len((await client.post(SEARCH, json={"experiment_ids": [experiment]} | query)).json()["runs"]) == 3
        for path in (
            "/runs",
            f"/runs?experiment={experiment}&order=-metrics.loss",
            "/api/2.0/mlflow/model-versions/search",
        ):
            assert (await client.get(path)).status_code == 200
        datasets = "/api/2.0/mlflow/experiments/search-datasets"  # MLflow's web UI calls it beside the search
        assert (await client.post(datasets, json={"experiment_ids": [experiment]})).status_code == 200
        assert done.search_loads == 0


@pytest.mark.parametrize("key", ["md/layout", "no store"])
async def test_it_neither_upgrades_nor_creates_a_store(store, monkeypatch, key):
    revision = (await store.put(key, b"1")).revision
    async with warming(monkeypatch, store) as (_, done):
        await until(lambda: done.warmups)
        assert (await store.put(key, b"1")).revision == revision + 1


async def test_requests_are_served_during_every_pause(store, monkeypatch):
    experiment, pauses = await add_runs(AsyncMetadata(store)), []

    async def pause(throttle):
        pauses.append(resume := asyncio.Event())
        await resume.wait()

    monkeypatch.setattr(Throttle, "pause", pause)
    async with warming(monkeypatch, store) as (client, done):
        while True:
            await until(lambda: pauses or done.warmups)
            if done.warmups:
                break
            assert (await client.post(SEARCH, json={"experiment_ids": [experiment], "max_results": 1})).json()["runs"]
            pauses.pop().set()
        assert done.upkeep_loads


async def test_it_continues_after_an_outage(store, monkeypatch):
    await add_runs(AsyncMetadata(store))
    monkeypatch.setattr(index_warmup, "RETRY_AFTER_S", 0)
    read = store.read

    def fail_once(*_, **__):
        store.read = read
        raise Unavailable("no leader")

    store.read = fail_once
    async with warming(monkeypatch, store) as (_, done):
        await until(lambda: done.warmups)
        assert done.upkeep_loads


async def test_it_can_be_turned_off(store, monkeypatch):
    experiment = await add_runs(AsyncMetadata(store))
    monkeypatch.setattr(index_warmup.IndexWarmer, "run", run := AsyncMock())
    async with warming(monkeypatch, store, warm_up=False) as (client, _):
        assert (await client.post(SEARCH, json={"experiment_ids": [experiment]})).json()["runs"]
    run.assert_not_called()
