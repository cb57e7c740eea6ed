"""The helpers that `test_index_warmup` shares with other tests."""

from contextlib import asynccontextmanager

import httpx

from replica.client import connect_async
from synod.console import Settings, create_app
from synod.metadata.index import engine
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric


@asynccontextmanager
async def warming(monkeypatch, store=None, **settings):
    """Yield a client of a console whose timers run fast, and the statistics of its indexes."""
    monkeypatch.setattr(engine, "UPKEEP_INTERVAL_S", 0.01)
    monkeypatch.setattr(engine, "UPKEEP_SHARE", 1.0)
    connect = connect_async if store is None else lambda *_, **__: store
    app = create_app(Settings(**{"endpoints": "memory:"} | settings), connect=connect)
    async with (
        app.router.lifespan_context(app),
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1") as client,
    ):
        yield client, app.state.indexes.statistics


async def add_runs(metadata):
    mlflow = MlflowStore(metadata, "")
    experiment = await mlflow.experiments.create("ours")
    for number in range(3):
        run_id = (await mlflow.runs.create(experiment)).info.run_id
        await mlflow.logger.log_batch(run_id, [Metric("loss", number, 1, 0)], [])
    await metadata.log_metrics(await mlflow.runs.identify(run_id), {"a`b": [(0, 1.0)]})
    return experiment
