"""MLflow's view of a metadata store on an in-process replica."""

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api import MlflowStore


@pytest.fixture
async def mlflow(tmp_path):
    """An `MlflowStore`, which the consistency checker verifies after the test."""
    async with connect_async("memory:") as store:
        yield MlflowStore(AsyncMetadata(store), f"{tmp_path.as_uri()}/")
        report = await check(store)
        assert not report.count, report.faults


@pytest.fixture
def other(mlflow):
    """A second server on the same store, which shares no memory with the first."""
    return MlflowStore(AsyncMetadata(mlflow.metadata.store), mlflow.artifacts)


@pytest.fixture
async def run_id(mlflow):
    """A running run in the default experiment."""
    return (await mlflow.runs.create("0", name="first", start_time=1000)).info.run_id
