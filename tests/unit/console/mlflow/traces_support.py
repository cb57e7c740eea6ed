"""The helpers that `test_traces` shares with other tests."""

from types import SimpleNamespace

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from tests.support.mlflow_routes import api_client
from tests.support.rounds import Meter
from tests.support.traces import V2, TraceClient, trace_id
from tests.unit.console.mlflow.rounds_support import twin

ONE, TWO = trace_id(1), trace_id(2)


@pytest.fixture
async def site(tmp_path):
    """The nearest replica of ``near`` lags as far as it may, and ``meter`` counts for it."""
    async with connect_async("memory:") as store:
        await store.get("opens the store")
        meter, root = Meter(stale=True), tmp_path / "root"
        async with (
            api_client(root, lambda *_, **__: meter.attach(twin(store))) as near,
            api_client(root, lambda *_, **__: store) as http,
        ):
            experiment = (await http.post(V2 + "experiments/create", json={"name": "e"})).json()["experiment_id"]
            clients = {"near": TraceClient(near, experiment), "other": TraceClient(http, experiment), "http": http}
            yield SimpleNamespace(**clients, experiment=experiment, meter=meter, md=AsyncMetadata(store), root=root)
            assert not (await check(store)).faults
