"""A console that outlives a restore of its cluster."""

import re
from functools import partial
from types import SimpleNamespace

import httpx
import pytest
from anyio.from_thread import start_blocking_portal

from synod.console import Settings, create_app
from synod.metadata.maintenance.check import check
from tests.support.restores import restorable_store

pytestmark = pytest.mark.heavy

API = "/api/2.0/mlflow"


@pytest.fixture
def store(tmp_path):
    with restorable_store(tmp_path) as store:
        yield store


@pytest.fixture
def browser(store, tmp_path):
    app = create_app(Settings(endpoints=store.url, artifacts=str(tmp_path / "artifacts"), timeout_s=60))
    client = httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1:8400")
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(app.router.lifespan_context(app)):

        def request(method, path, **options):
            return portal.call(partial(client.request, method, path, **options))

        yield SimpleNamespace(get=partial(request, "GET"), post=partial(request, "POST"))


def train(md, name, loss):
    with md.execution("synod.run", name=name, context="default") as run:
        run.log_metrics({"loss": loss})
    return run.id


def form_key(page):
    return re.search(r'name="form_key" value="(\w+)"', page.text)[1]


def test_it_reconnects_and_neither_shows_nor_changes_the_wrong_run(store, browser, caplog):
    train(store.metadata(), "earlier", 1.0)
    backup = store.back_up()
    lost = train(store.metadata(), "lost", 0.125)
    page = browser.get(f"/runs/{lost}")
    experiment = browser.get(f"{API}/experiments/get-by-name", params={"experiment_name": "default"}).json()
    search = {"experiment_ids": [experiment["experiment"]["experiment_id"]]}
    assert "lost" in browser.post(f"{API}/runs/search", json=search).text

    store.restore(backup)
    md = store.metadata()
    assert train(md, "other", 800.0) == lost

    deletion = {"form_key": form_key(page), "runs": lost, "confirmed": 1}
    assert [browser.post("/change/runs/delete", data=deletion).status_code for _ in range(2)] == [503, 403]
    assert "synod.deleted" not in md.get(lost).custom
    assert "other" in browser.get(f"/runs/{lost}").text
    first, second = (browser.post(f"{API}/runs/search", json=search) for _ in range(2))
    assert (first.status_code, first.json()["error_code"]) == (503, "TEMPORARILY_UNAVAILABLE")
    assert [run["info"]["run_name"] for run in second.json()["runs"]] == ["other", "earlier"]
    created = browser.post(f"{API}/runs/create", json={"experiment_id": search["experiment_ids"][0], "run_name": "new"})
    assert created.status_code == 200
    assert not md.store.call(check).faults
    assert "connecting again" in caplog.text


def test_credentials_are_checked_again(store, browser):
    auth = store.connect().auth
    auth.add_user("root", "a long password")
    auth.grant_role("root", "root")
    auth.enable()
    admin = {"user": "root", "password": "a long password"}
    auth = store.connect(**admin).auth
    kept = auth.create_token("kept", user="root")
    backup = store.back_up(**admin)
    lost = auth.create_token("lost", user="root")

    def status(token):
        return browser.post(f"{API}/experiments/search", json={"max_results": 1}, auth=("", token)).status_code

    assert [status(kept), status(lost)] == [200, 200]
    browser.post("/sign-in", data={"form_key": form_key(browser.get("/sign-in")), "token": lost})
    assert browser.get("/runs").status_code == 200

    store.restore(backup)
    assert [status(kept), status(kept)] == [503, 200]
    assert [status(lost), status(lost)] == [503, 401]
    assert browser.get("/runs").status_code == 401
