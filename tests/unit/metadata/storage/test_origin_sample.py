"""The origins of objects and the logging times of models keep their effect, as layout 3 first stored them."""

import contextlib
import json
import tarfile
from pathlib import Path
from types import SimpleNamespace

import fsspec
import pytest

import synod
from synod.metadata.runs.lifecycle.trash import cause_of
from synod.metadata.storage.codec import decode_object, encode
from tests.formats.origins.__main__ import ARCHIVE, ARTIFACTS
from tests.formats.outputs.__main__ import ARCHIVE as OUTPUTS
from tests.formats.releases.__main__ import run_command

pytestmark = pytest.mark.heavy

STORE = "file:sample/store"


@pytest.fixture
def sample(request, tmp_path, monkeypatch):
    with tarfile.open(getattr(request, "param", ARCHIVE)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ENDPOINTS", STORE)
    monkeypatch.setenv("SYNOD_ARTIFACTS", ARTIFACTS)
    yield
    with contextlib.suppress(FileNotFoundError):
        fsspec.filesystem("memory").rm(ARTIFACTS, recursive=True)


def runs_and_served_job():
    with synod.connect(STORE) as store:
        md = synod.Metadata(store)
        return sorted(run.name for run in md.find("synod.run")), md.resolve("net@prod").custom["job"]


@pytest.mark.usefixtures("sample")
def test_the_sample_recognises_what_it_has_received_and_orders_late_models():
    run_command("md", "import", "sample/export.jsonl")
    run_command("md", "sync", "sample/deleted", "sample/synced")
    assert runs_and_served_job() == (["imported", "synced"], "synced")
    run_command("md", "sync", "sample/earlier")
    assert runs_and_served_job() == (["earlier", "imported", "synced"], "synced")
    run_command("md", "sync", "sample/later")  # logged after `synced`, whose stamp has no clock reading to prove that
    assert runs_and_served_job() == (["earlier", "imported", "later", "synced"], "synced")
    run_command("md", "alias", "net@prod", "net@latest")
    assert runs_and_served_job() == (["earlier", "imported", "later", "synced"], "later")
    with synod.connect(STORE) as store:
        assert sorted(synod.Metadata(store).aliases()) == ["net@prod", "new@prod"]
    with synod.start_run(experiment="second", key="job", reopen=True) as run:
        assert run.name == "imported"


@pytest.mark.usefixtures("sample")
@pytest.mark.parametrize("sample", [OUTPUTS], indirect=True, ids=["outputs"])
@pytest.mark.parametrize("url", [STORE, "file:new"])
def test_the_sample_keeps_the_fields_of_outputs_the_stamps_and_the_causes_of_purges(url):
    with synod.connect(url) as store:
        md = synod.Metadata(store)
        revived = md.restore("sample/backup", models=["net", "kept"]).imported.revived
        assert revived == (["net@1", "net@3"] if url == STORE else [])
        kept = md.resolve("kept")
        assert (kept.step, kept.metrics, kept.position.is_late) == (7, {"loss": 1.0}, False)
        assert md.resolve("net@1").is_best
    run_command("md", "sync", "sample/spool", "--endpoints", url)
    with synod.connect(url) as store:
        md = synod.Metadata(store)
        assert (md.resolve("net").version, md.aliases()) == ("4", {"net@prod": md.resolve("net@3").id})


def test_the_origins_of_values_and_the_causes_of_deletions_read_as_first_stored():
    records = json.loads((Path(__file__).parents[3] / "formats/metadata/origins-3.json").read_bytes())
    items = [SimpleNamespace(value=encode(each), create_revision=1, mod_revision=1) for each in records]
    old, new, taken, marked_again = map(decode_object, items)
    assert (old.metrics, old.metric_origins) == (new.metrics, {})
    assert (new.metric_origins, new.metric_datasets) == ({"val": "passed"}, {"val": "test (d)"})
    assert (cause_of(taken), cause_of(marked_again)) == ("default", None)
