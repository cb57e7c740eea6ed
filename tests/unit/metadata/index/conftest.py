"""A store in this process, and connections to it that share an index as a console's do."""

from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.index.engine import DerivedIndex
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric, Pair
from tests.support.rounds import stop_timers


@pytest.fixture
async def site(tmp_path, monkeypatch):
    """``writer`` has no index. ``console()`` returns an `MlflowStore` with a new one, in ``directory``."""
    stop_timers(monkeypatch)
    async with connect_async("memory:") as store, AsyncExitStack() as stack:
        writer = MlflowStore(AsyncMetadata(store), "")

        def console(connection=store, index=None):
            metadata = AsyncMetadata(connection)
            metadata.backend.index = index or DerivedIndex(tmp_path / "index" / "store", follow=True)
            stack.push_async_callback(metadata.backend.index.close)
            return MlflowStore(metadata, "")

        async def add_run(experiment, name, loss=1.0):
            run_id = (await writer.runs.create(experiment, name=name, start_time=1)).info.run_id
            await writer.logger.log_batch(run_id, [Metric("loss", loss, 1, 0)], [Pair("name", name)])
            return await writer.runs.identify(run_id)

        ours = await writer.experiments.create("ours")
        yield SimpleNamespace(
            store=store, writer=writer, console=console, add_run=add_run, ours=ours, directory=tmp_path / "index"
        )
