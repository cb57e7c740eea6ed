"""Imports of stores that MLflow and ML Metadata wrote.

``written/`` holds small stores made by MLflow 3.18 and ml-metadata 1.17, databases as SQL.
"""

import math
import sqlite3
import tarfile
from collections import Counter
from pathlib import Path

import pytest

from replica.client import connect_async
from replica.metadata import AsyncMetadata
from replica.metadata.check import check
from replica.metadata.transfer import TransferFileError, import_records
from replica.metadata.transfer.from_mlflow import read_mlflow
from replica.metadata.transfer.from_mlmd import read_mlmd

WRITTEN = Path(__file__).parent / "written"


@pytest.fixture
async def md():
    async with connect_async("memory:") as store:
        yield AsyncMetadata(store)


def database(path, name):
    """Create a database from its SQL dump."""
    base = sqlite3.connect(path)
    base.executescript((WRITTEN / f"{name}.sql").read_text("utf-8"))
    base.close()
    return path


@pytest.fixture(params=["database", "directory"])
def mlflow(request, tmp_path):
    """The location of the MLflow store."""
    if request.param == "database":
        return f"sqlite:///{database(tmp_path / 'mlflow.db', 'mlflow')}"
    with tarfile.open(WRITTEN / "mlruns.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    return str(tmp_path / "mlruns")


async def test_mlflow_runs_are_imported_with_parameters_metrics_and_models(md, mlflow):
    brought = await import_records(md, read_mlflow(mlflow))
    runs = await md.find("MLflowRun", "context = 'iris 🌸'", order_by="custom.lr")
    assert [(await md.tags(run))["mlflow.runName"] for run in runs] == ["same", "same", "first"]
    assert len(await md.find("MLflowRun", "tags.stage = 'baseline' AND metrics.loss.min < 0.4")) == 3
    assert Counter(run.state for run in runs) == {"COMPLETE": 1, "FAILED": 1, "CANCELED": 1}
    first = await md.by_name("MLflowRun", "first")
    assert (first.custom["lr"], first.custom["layers/size"]) == ("0.1", "8")
    assert [(each.step, each.value) async for each in md.metric(first, "loss")] == [
        (0, 1.0), (1, 0.5), (2, 1 / 3), (3, math.inf),
    ]  # fmt: skip
    (accuracy,) = [each async for each in md.metric(first, "val/acc")]
    assert math.isnan(accuracy.value)
    model = await md.resolve("iris-model@champion")
    assert (model.name, model.uri) == ("iris-model/1", "s3://bucket/model")
    assert [each.source for each in await md.edges(model) if each.kind == "output"] == [first.id]
    assert brought.left_out["deleted runs"] == 1
    assert brought.added["executions"] == 3
    assert not (await import_records(md, read_mlflow(mlflow))).added
    assert not (await check(md.store)).faults


@pytest.mark.parametrize("read", [lambda path: read_mlflow(f"sqlite:///{path}"), read_mlmd])
@pytest.mark.parametrize("content", [None, b"", b"no database at all" * 100])
async def test_a_file_that_is_not_their_database_is_rejected_by_name(md, tmp_path, read, content):
    path = tmp_path / "odd.db"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(TransferFileError, match=r"odd\.db"):
        await import_records(md, read(path))


async def test_an_unrelated_directory_is_rejected(md, tmp_path):
    with pytest.raises(TransferFileError, match=r"meta\.yaml"):
        await import_records(md, read_mlflow(str(tmp_path)))
