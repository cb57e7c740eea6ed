"""MLflow's API enforces the roles of the store's tokens, for metadata and for files."""

import httpx
import pytest

from replica.client import connect_async
from synod.console import Settings, create_app
from tests.support.mlflow_routes import api_client, assert_budgets
from tests.support.rounds import Meter, stop_timers

pytestmark = pytest.mark.heavy

CREATE = "/api/2.0/mlflow/experiments/create"
SEARCH = "/api/2.0/mlflow/experiments/search"
FILES = "/api/2.0/mlflow-artifacts/artifacts"


async def test_each_call_needs_a_token_of_its_role(secured, tmp_path):
    app = create_app(Settings(endpoints=secured, artifacts=str(tmp_path / "root"), timeout_s=60))
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1") as client,
    ):

        async def statuses(name, **credentials):
            return [
                (await client.post(CREATE, json={"name": name}, **credentials)).status_code,
                (await client.put(f"{FILES}/{name}", content=b"", **credentials)).status_code,
                (await client.delete(f"{FILES}/{name}-gone", **credentials)).status_code,
                (await client.post(SEARCH, json={"max_results": 5}, **credentials)).status_code,
                (await client.get(f"{FILES}/bearer", **credentials)).status_code,
                (await client.get(FILES, **credentials)).status_code,
            ]

        assert await statuses("bearer", headers={"authorization": "Bearer write-secret"}) == [200] * 6
        assert await statuses("basic", auth=("any user", "write-secret")) == [200] * 6
        assert await statuses("reader", auth=("any user", "read-secret")) == [403] * 3 + [200] * 3
        assert await statuses("anonymous") == [401] * 6
        for header in ("Bearer wrong", "Basic !!!", "Digest x", b"Bearer \xff"):
            assert await statuses("wrong", headers={"authorization": header}) == [401] * 6
    assert sorted(each.name for each in (tmp_path / "root").iterdir()) == ["basic", "bearer"]


@pytest.mark.slow
async def test_a_token_adds_one_request_and_a_round_only_before_files_are_used(secured, tmp_path, monkeypatch):
    stop_timers(monkeypatch)
    meter = Meter()

    def connect(*arguments, **options):
        return meter.attach(connect_async(*arguments, **options))

    async with api_client(tmp_path / "root", connect, secured) as client:
        client.headers["authorization"] = "Bearer admin-secret"
        await assert_budgets(client, meter, extra_requests=1)
