"""Calls that fail halfway and are retried, and stores of earlier layouts."""

import itertools
import tarfile

import pytest

from replica.client import SynodError, connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric, Pair
from tests.formats.metadata.__main__ import RUNS
from tests.unit.metadata.flaky import Flaky
from tests.unit.metadata.query.metrics_support import ARCHIVES

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize("once", [True, False], ids=["a response is lost", "the server dies"])
@pytest.mark.parametrize("whole", [True, False], ids=["one transaction", "several"])
async def test_a_batch_that_fails_at_any_request_is_stored_once_by_its_retry(mlflow, monkeypatch, once, whole):
    if not whole:
        monkeypatch.setattr("synod.metadata.mlflow.api.run_logger.OPERATIONS_MAX", 0)
    monkeypatch.setattr("synod.metadata.storage.database.PAUSE_MAX_S", 0)
    points = [Metric("m", 1.0, 5, step) for step in (0, 1, 5000)]
    batch = points, [Pair("lr", "1e-3")], [Pair("team", "a")]
    for step in itertools.count(1):
        run_id = (await mlflow.runs.create("0")).info.run_id
        flaky = Flaky(mlflow.metadata.store, step, before=False, once=once)
        try:
            await MlflowStore(AsyncMetadata(flaky), "").logger.log_batch(run_id, *batch)
        except SynodError:
            await mlflow.logger.log_batch(run_id, *batch)
        assert await mlflow.history.page(run_id, "m") == (points, None)
        data = (await mlflow.reader.get(run_id)).data
        assert (data.metrics, data.params, data.tags[0]) == (points[-1:], batch[1], batch[2][0])
        if flaky.steps < step:
            break
    assert step > (5 if whole else 10)


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name.removesuffix(".tar.xz"))
async def test_runs_of_every_layout_are_searched_and_continued(tmp_path, archive):
    with tarfile.open(archive) as packed:
        packed.extractall(tmp_path, filter="data")
    async with connect_async(f"file:{tmp_path / 'data'}") as store:
        mlflow = MlflowStore(AsyncMetadata(store), "")
        experiments = [(await mlflow.experiments.get_by_name("first")).experiment_id]
        found, _ = await mlflow.search.search(experiments, order_by=["metrics.loss DESC"])
        assert len(found) == RUNS
        assert [each.info.run_name for each in found[:2]] == ["run 4", "run 3"]
        await mlflow.logger.log_batch(found[-1].info.run_id, [Metric("loss", 99.0, 1, 3)])
        (best,), _ = await mlflow.search.search(experiments, "metrics.loss > 50")
        assert best.info == found[-1].info
        assert not (await check(store)).faults
