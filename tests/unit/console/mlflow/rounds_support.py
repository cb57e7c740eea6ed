"""The helpers that `test_rounds` shares with other tests."""

from types import SimpleNamespace

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api import MlflowStore
from tests.support.mlflow_routes import (
    api_client,
)
from tests.support.rounds import Meter


def twin(store):
    """Return a second handle of an open in-process store. `copy.copy` would open another store."""
    handle = object.__new__(type(store))
    vars(handle).update(vars(store))
    return handle


@pytest.fixture
async def site(tmp_path):
    """Two consoles on one store. The nearest replica of ``near`` lags as far as it may, and ``meter`` counts for it."""
    async with connect_async("memory:") as store:
        await store.get("opens the store")
        meter, root = Meter(stale=True), tmp_path / "root"
        async with (
            api_client(root, lambda *_, **__: meter.attach(twin(store))) as near,
            api_client(root, lambda *_, **__: store) as other,
        ):
            metadata = AsyncMetadata(store)
            yield SimpleNamespace(
                near=near, other=other, meter=meter, md=metadata, mlflow=MlflowStore(metadata, str(root)), root=root
            )
            assert not (await check(store)).faults
