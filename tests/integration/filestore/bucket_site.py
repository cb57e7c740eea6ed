"""A console with one run, whose artifact root is an object store."""

from types import SimpleNamespace

import httpx
import pytest

from replica.client import connect_async
from synod.console import Settings, create_app
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check

PROXY = "/api/2.0/mlflow-artifacts/artifacts"
API = "/api/2.0/mlflow"


@pytest.fixture
async def site(storage):
    store = connect_async("memory:")
    app = create_app(Settings(endpoints="memory:", artifacts=storage.url), connect=lambda *_, **__: store)
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1") as http,
    ):
        info = (await http.post(f"{API}/runs/create", json={"experiment_id": "0"})).json()["run"]["info"]
        md = AsyncMetadata(store)
        run, url = await md.by_external_id(info["run_id"]), to_url(info["artifact_uri"])
        yield SimpleNamespace(http=http, md=md, run=run, url=url, server=storage.server)
        assert not (await check(store)).faults


def to_url(uri):
    return f"{PROXY}/{uri.removeprefix('mlflow-artifacts:/')}"
