"""`synod.start_run`, `synod.set_alias` and `synod.download`, on a store of their own."""

import pickle
import shutil
import threading
from collections.abc import Mapping

import pytest

import synod
from synod.metadata.objects.params import flatten
from synod.metadata.tracking import recorder
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import stop_local_replica


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory):
    directory = tmp_path_factory.mktemp("store")
    yield f"local:{directory}"
    stop_local_replica(directory)


@pytest.fixture(autouse=True)
def environment(endpoints, tmp_path, monkeypatch):
    monkeypatch.setenv("SYNOD_ENDPOINTS", endpoints)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "checkpoint.pt").write_text("first")


def sync():
    (run,) = spooled_runs()
    with synod.connect() as store:
        store.call(lambda inner: upload_run(synod.AsyncMetadata(inner).backend, run))
    return run


def test_one_call_sets_and_moves_an_alias(tmp_path):
    with synod.start_run("mnist") as run:
        run.log_model("checkpoint.pt", name="classifier")
        (tmp_path / "checkpoint.pt").write_text("second")
        second = run.log_model("checkpoint.pt", name="classifier")
        other = run.log_model("checkpoint.pt", name="other")
    for version, content in [("classifier@1", "first"), (second, "second"), (1, "first"), ("classifier", "second")]:
        assert synod.set_alias("classifier@production", version).name.startswith("classifier@")
        assert synod.download("classifier@production").read_text() == content
    with pytest.raises(synod.NotFound, match="classifier@3"):
        synod.set_alias("classifier@production", 3)
    for alias, version in [("production", 1), ("classifier@2", 1), ("classifier@production", other)]:
        with pytest.raises(synod.InvalidValue):
            synod.set_alias(alias, version)


def test_a_download_that_finds_no_files_says_why():
    with synod.start_run() as run:
        for _ in range(2):
            run.log_model("checkpoint.pt", name="pruned", keep=1)
    with pytest.raises(synod.ContentError, match="pruned@1 has no files: it was purged"):
        synod.download("pruned@1")
    with pytest.raises(synod.NotFound, match=r"Download its models .*: 'pruned@2'(?!,)"):
        synod.download(run, "pruned")


def test_a_download_says_which_logged_model_has_which_id(endpoints):
    with synod.connect(endpoints) as store:
        md = synod.Metadata(store)
        store.call(lambda inner: md._inner(inner).backend.types.define_built_in("synod.logged_model"))
        md.define_type("Tune", kind="execution")
        with md.execution("Tune") as run:
            md.put_output(run.id, logged := md.put_artifact("synod.logged_model", name="checkpoint-4"))
    with pytest.raises(synod.NotFound, match=rf"Download its models .*: {logged.id} \(checkpoint-4\)"):
        synod.download(run.id, "checkpoint-4")


def test_a_run_is_downloaded_from_its_own_store(endpoints, monkeypatch):
    monkeypatch.setenv("SYNOD_ENDPOINTS", "memory:")
    with synod.start_run(endpoints=endpoints, prefix="team/") as run:
        run.log_artifact("checkpoint.pt")
    assert synod.download(run, "checkpoint.pt").read_text() == "first"


def test_flush_after_the_end_does_nothing():
    with synod.start_run() as run:
        pass
    run.flush()
    assert run.execution.state == "COMPLETE"


def test_a_run_that_never_had_a_lease_is_not_fenced(caplog):
    with synod.start_run(offline=True, reclaim=False) as run:
        run.log_metrics({"loss": 1.0})
    assert "paused" not in caplog.text
    assert sync().state == "COMPLETE"


def test_a_parameter_that_raises_when_it_is_read_is_reported():
    class Lazy(Mapping):
        def __iter__(self):
            return iter(["missing", "lr"])

        def __len__(self):
            return 2

        def __getitem__(self, name):
            if name == "missing":
                raise RuntimeError("no value")
            return 0.1

    params, problems = flatten({"opt": Lazy(), "stages": [Lazy()]})
    assert (params["opt.lr"], list(params)) == (0.1, ["opt.lr", "stages"])
    assert [each.split("'")[1] for each in problems] == ["opt.missing", "stages"]


def test_an_empty_directory_is_not_mistaken_for_unwritable_storage(tmp_path, caplog):
    (tmp_path / "empty").mkdir()
    with synod.start_run() as run:
        assert run.log_artifact("empty") is None
    (message,) = caplog.messages
    assert message.startswith("empty cannot be logged: there is no file")


@pytest.mark.parametrize("writable", [True, False])
def test_a_checkpoint_whose_upload_outlasts_the_run_is_left_for_sync(tmp_path, monkeypatch, caplog, writable):
    began, ended, store_files = threading.Event(), threading.Event(), recorder.store_files

    def slowly(*arguments):
        began.set()
        ended.wait()
        return store_files(*arguments)

    monkeypatch.setattr(recorder, "store_files", slowly)
    if not writable:
        shutil.copy("checkpoint.pt", "storage")
    name, results = f"late-{writable}", []
    with synod.start_run(artifacts="storage") as run:
        thread = threading.Thread(target=lambda: results.append(run.log_model("checkpoint.pt", name)))
        thread.start()
        began.wait()
    ended.set()
    thread.join()
    assert (results, "synod md sync" in caplog.text) == ([None], True)
    if not writable:
        (tmp_path / "storage").unlink()
    assert sync().status == "uploaded"
    assert synod.download(name).read_text() == "first"


def test_a_worker_uploads_in_the_background():
    with synod.start_run() as run:
        worker = pickle.loads(pickle.dumps(run))
        try:
            assert worker.log_artifact("checkpoint.pt", "shard", background=True) is None
            worker.flush()
            assert synod.download(run, "shard").read_text() == "first"
        finally:
            worker._started._role.worker().release()
            worker._metadata.store.close()


def test_an_offline_run_is_safe_in_its_spool_even_if_its_store_is_in_memory(caplog):
    with synod.start_run("offline", endpoints="memory:", offline=True) as run:
        run.log({"loss": 1.0})
    assert "may be lost" not in caplog.text
    assert "--endpoints STORE" in caplog.text
