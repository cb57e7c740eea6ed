"""Several clients of one embedded store: in an application, in a console, and at the end of an event loop."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import httpx
import pytest

import synod
from replica.client import AsyncLease
from synod.console import Settings, create_app
from synod.metadata.transfer import export


@pytest.fixture
def url(tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    return f"file:{tmp_path}/store"


@pytest.mark.parametrize("kind", ["keys", "objects", "election"])
def test_closing_a_client_ends_its_waits_and_not_the_run_beside_it(url, kind):
    with ThreadPoolExecutor() as pool, synod.start_run(endpoints=url) as run:
        store, has_begun = synod.connect(url), threading.Event()
        events = {
            "keys": lambda: store.watch("stop"),
            "objects": synod.Metadata(store).watch,
            "election": store.election("leader").observe,
        }[kind]()
        waiting = pool.submit(lambda: [has_begun.set() for _ in events])
        store.put("stop", "")
        synod.Metadata(store).update(run.id, custom={"seen": 1})
        assert has_begun.wait(60)
        store.close()
        assert isinstance(waiting.exception(60), synod.Closed)
    assert synod.get_run(run.id, endpoints=url).state == "COMPLETE"


@pytest.mark.heavy
def test_threads_open_and_close_their_clients_at_any_time(url):
    def write(number):
        with synod.connect(url, timeout_s=60) as store:
            return store.put(str(number), "").revision

    with ThreadPoolExecutor(3) as pool:
        assert len(set(pool.map(write, range(30)))) == 30


@pytest.mark.parametrize("is_in_memory", [False, True])
async def test_the_pages_of_a_console_and_its_mlflow_api_have_the_same_store(url, is_in_memory):
    app = create_app(Settings(endpoints="memory:" if is_in_memory else url))
    client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")
    async with app.router.lifespan_context(app), client:
        (await client.get("/experiments")).raise_for_status()
        (await client.post("/api/2.0/mlflow/experiments/create", json={"name": "shared-one"})).raise_for_status()
        assert "shared-one" in (await client.get("/experiments")).text
    async with synod.connect_async(url) as store:  # the console has released the directory
        await store.put("key", "value")


def test_an_unfinished_export_waits_for_no_revocation_once_its_loop_is_ending():
    async def begin():
        records = export(synod.AsyncMetadata(synod.connect_async("memory:")))
        await anext(records)
        return records

    with mock.patch.object(AsyncLease, "revoke") as revoke:
        assert asyncio.run(begin()).ag_frame is None
    revoke.assert_not_called()
