"""The guides to tracking, promotions, space and data sets print what they show."""

import doctest
import getpass
import socket
from pathlib import Path

import pytest

import synod
from tests.support.docs import DOCS
from tests.support.reader import reader  # noqa: F401 - a fixture

# ruff: noqa: F811 - the tests' argument is that fixture


@pytest.fixture
def guide(reader, tmp_path, monkeypatch):
    """A `Reader` whose commands share a store with the test."""
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/store")
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    reader.also_varying.append(r"\b\d{13}\b")  # the ids of objects
    return reader


@pytest.fixture
def four_versions(guide, request):
    """Log the run ``trial-7``, with four versions of the model that the parameter names. The second is the best."""
    Path("model.pt").write_bytes(bytes(2**20))
    with synod.start_run("trial-7", experiment="sweep") as run:
        for epoch, loss in enumerate([0.9, 0.3, 0.5, 0.6]):
            run.log_metrics({"val_loss": loss}, step=epoch)
            run.log_model("model.pt", name=request.param, step=epoch)


@pytest.mark.manual("how-to/tracking.md")
def test_compare_runs(guide):
    assert doctest.testfile(str(DOCS / "how-to/tracking.md"), module_relative=False, encoding="utf-8") == (0, 13)


@pytest.mark.manual("how-to/promotions.md")
@pytest.mark.parametrize("four_versions", ["classifier"], indirect=True)
async def test_promote_and_roll_back(guide, four_versions):
    guide.names["ada@laptop"] = f"{getpass.getuser()}@{socket.gethostname()}"
    guide.also_varying.append(r"(?m)^\d+(?= )")  # the revisions
    await guide.prepare("synod md alias classifier@production 3")
    await guide.follow()


@pytest.mark.manual("how-to/space.md")
@pytest.mark.parametrize("four_versions", ["net"], indirect=True)
async def test_free_space(guide, four_versions):
    await guide.follow()


@pytest.mark.manual("how-to/datasets.md")
async def test_publish_and_read_a_table(guide, tmp_path):
    (tmp_path / "staff.csv").write_text("id,name,age\n1,Ann,31\n2,Bo,58\n")
    await guide.follow()


@pytest.mark.manual("how-to/pipeline.md")
def test_a_pipeline_skips_its_completed_stages(guide):
    assert doctest.testfile(str(DOCS / "how-to/pipeline.md"), module_relative=False, encoding="utf-8") == (0, 12)


@pytest.mark.manual("how-to/release-a-model.md")
def test_reproduce_a_model_and_promote_a_challenger(guide):
    page = str(DOCS / "how-to/release-a-model.md")
    assert doctest.testfile(page, module_relative=False, encoding="utf-8") == (0, 12)
