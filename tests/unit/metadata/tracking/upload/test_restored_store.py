"""Trainings and spools that outlive a restore of their store."""

import json
import pickle
import shutil

import numpy as np
import pytest
from anyio.from_thread import start_blocking_portal
from click.testing import CliRunner

import synod
from replica.client.errors import WrongCluster
from synod.cli import main
from synod.cli.exit_status import NOT_DONE
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.runs.attempts.rollback import PREVIOUS_ID_TAG
from synod.metadata.storage import artifact_root
from synod.metadata.tracking.spooling import spool
from synod.metadata.tracking.spooling.records import Input
from synod.metadata.tracking.upload.losses import GAP_TAG
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run
from tests.integration.console.support import served
from tests.support.host_clocks import HostClocks
from tests.support.releases import released_sources, run_cli
from tests.support.restores import hide_restored_revision, restorable_store
from tests.support.trainings import TIMEOUT_S, wait_until

pytestmark = pytest.mark.heavy


@pytest.fixture
def store(tmp_path, monkeypatch):
    with restorable_store(tmp_path) as store:
        monkeypatch.setenv("SYNOD_ENDPOINTS", store.url)
        monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "artifacts"))
        synod.start_run("earlier").finish()
        yield store


def losses(md, run):
    return [(point.step, point.value) for point in md.metric(run, "loss")]


def weights(tmp_path, text):
    (tmp_path / "weights").write_text(text)
    return tmp_path / "weights"


def flush(run):
    """Flush until a worker has reached the restored store too."""

    def succeeds():
        try:
            run.flush()
        except synod.SynodError:
            return False
        return True

    wait_until(succeeds, "a flush")


def sync(md):
    runs = spooled_runs()
    for run in runs:
        md.store.call(lambda inner, run=run: upload_run(AsyncMetadata(inner).backend, run))
    return runs


def test_a_training_continues_whether_or_not_the_backup_has_its_run(store, tmp_path, caplog):
    old = store.metadata()
    old.revision()
    known = synod.start_run("known")
    known.log_metrics({"loss": 3.0})
    known.flush()
    backup = store.back_up()
    known.log_metrics({"loss": 2.0})
    known.flush()
    lost = synod.start_run("lost", experiment="new", params={"lr": 0.1})
    child = synod.start_run("child", parent=lost)
    lost.log_metrics({"loss": 0.9})
    lost.log_model(weights(tmp_path, "first"), "net")
    lost.log_model(weights(tmp_path, "second"), "net", background=True)
    lost.flush()
    lost.log_model(weights(tmp_path, "third"), "net", aliases="production")
    ids = known.id, lost.id

    store.restore(backup)
    md = store.metadata()
    for run, loss in ((known, 1.0), (lost, 0.1), (child, 0.5)):
        run.log_metrics({"loss": loss})
        run.flush()
        wait_until(lambda run=run: run.held and md.get(run.id).state == "RUNNING", "the run's new lease")
        run.finish()

    assert known.id == ids[0]
    assert losses(md, known.id) == [(0, 3.0), (1, 2.0), (2, 1.0)]
    assert losses(md, lost.id) == [(0, 0.9), (1, 0.1)]
    assert {run.name: run.state for run in md.find_all("synod.run")} == dict.fromkeys(
        ["earlier", "known", "lost", "child"], "COMPLETE"
    )
    assert (md.params(lost.id), md.tags(lost.id)[PREVIOUS_ID_TAG]) == ({"lr": 0.1}, str(ids[1]))
    assert [each.name for each in md.contexts_of(lost.id)] == ["new"]
    assert md.parent_run(child.id).id == lost.id
    served = [synod.download(f"net@{ref}").read_text() for ref in (1, 2, 3, "production")]
    assert served == ["first", "second", "third", "third"]
    assert f"restored without run {ids[1]}, which continues as run {lost.id}" in caplog.text
    assert not spooled_runs()
    assert not md.store.call(check).faults
    with pytest.raises(WrongCluster):
        old.revision()


def test_a_spool_never_writes_to_the_object_that_now_has_its_id(store, tmp_path):
    store.metadata().define_type("Data")
    backup = store.back_up()
    old = store.metadata()
    data = old.put_artifact("Data", name="data", uri="s3://lost")
    with old.execution("synod.run", name="lost", inputs=[data], exit_timeout_s=0.1) as lost:
        lost.log_input(data, role="again")
        lost.log_metrics({"loss": 0.9})
        lost.flush()
        store.stop()
        lost.log_metrics({"loss": 0.1})
    assert lost.pending
    kept = shutil.copytree(tmp_path / "home" / "spool", tmp_path / "kept")

    store.restore(backup)
    md = store.metadata()
    other_data = md.put_artifact("Data", name="other", uri="s3://other")
    with md.execution("synod.run", name="other") as other:
        other.log_metrics({"loss": 800.0})
    assert (other_data.id, other.id) == (data.id, lost.id)

    (synced,) = sync(md)
    assert (synced.status, synced.state) == ("uploaded", "COMPLETE")
    assert losses(md, synced.id) == [(0, 0.9), (1, 0.1)]
    assert losses(md, other.id) == [(0, 800.0)]
    assert md.edges(other_data.id) == []
    assert sum(f"input {data.id} was lost" in problem for problem in synced.problems) == 2

    shutil.copytree(kept, tmp_path / "home" / "spool", dirs_exist_ok=True)
    assert [(each.status, each.id) for each in sync(md)] == [("uploaded", synced.id)]
    assert losses(md, synced.id) == [(0, 0.9), (1, 0.1)]


def test_resumes_that_the_backup_lacks_are_repeated_and_their_ranks_and_workers_follow(store):
    def fail(run):
        for loss in (3.0, 2.0, 800.0):
            run.log_metrics({"loss": loss})
        run.finish(RuntimeError("preempted"))
        return run.id

    old = store.metadata()
    fail(synod.start_run(key="job", attempt=1, rank=0))
    plain, early = fail(synod.start_run("plain")), fail(synod.start_run("early"))
    with old.resume(early, step=2) as before_backup:
        backup = store.back_up()
        keyed = synod.start_run(key="job", step=2, attempt=2, rank=0)
        rank = synod.start_run(key="job", step=2, attempt=2, rank=1)
        late = synod.start_run(resume=fail(synod.start_run("late")))
        with old.resume(plain, step=2) as resumed:
            worker = pickle.loads(pickle.dumps(resumed._started))
            store.restore(backup)
            rank.log(2, {"accuracy": 0.5})
            worker.record_points(2, {"accuracy": 0.6})
            wait_until(lambda: worker._role.worker().flush() is None, "the worker's upload, before its owner's")
            for run in (keyed, late, resumed, before_backup):
                run.log_metrics({"loss": 1.0})
                run.flush()
            flush(rank)
            worker._role.worker().release()
    for run in (rank, keyed, late):
        run.finish()

    md = store.metadata()
    for run in (keyed, resumed, before_backup):
        assert (md.get(run.id).state, losses(md, run.id)) == ("COMPLETE", [(0, 3.0), (1, 2.0), (2, 1.0)])
    assert [[point.value for point in md.metric(run.id, "accuracy")] for run in (keyed, resumed)] == [[0.5], [0.6]]
    assert (md.get(late.id).name, md.get(late.id).state, losses(md, late.id)) == ("late", "COMPLETE", [(3, 1.0)])
    assert [each.name for each in md.contexts_of(late.id)] == ["default"]


def test_what_the_spool_cannot_bring_back_is_reported(store, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(spool, "SEGMENT_BYTES", 1000)
    backup = store.back_up()
    with synod.start_run("long", params={"lr": 0.1}) as run:
        for _ in range(100):
            run.log_metrics({"loss": 0.9})
        monkeypatch.setattr(spool, "SEGMENT_BYTES", 1 << 20)
        run.log_model(weights(tmp_path, "gone"), "net", aliases="production")
        shutil.rmtree(tmp_path / "artifacts")
        store.restore(backup)
        run.log_model(weights(tmp_path, "final"), "net")

    md = store.metadata()
    assert (md.get(run.id).state, md.params(run.id), md.tags(run.id)[GAP_TAG]) == ("COMPLETE", {"lr": 0.1}, "true")
    assert 0 < len(losses(md, run.id)) < 100
    assert synod.download("net@1").read_text() == "final"
    with pytest.raises(synod.NotFound):
        md.resolve("net@production")
    assert "no longer in the spool" in caplog.text
    assert "they were lost in the restore" in caplog.text


def test_a_spool_is_still_refused_by_an_unrelated_store(store):
    with synod.start_run("stranger", exit_timeout_s=0.1):
        store.stop()
    with synod.connect("memory:") as other:
        md = synod.Metadata(other)
        (synced,) = sync(md)
        assert synced.status == "failed"
        assert "belongs to another store" in synced.problems[0]


def test_trainings_find_their_runs_when_a_newer_backup_follows_an_older_one(store):
    old = store.metadata()
    with pytest.raises(RuntimeError), old.execution("synod.run", name="resumed") as failed:
        raise RuntimeError("preempted")
    older = store.back_up()
    with old.resume(failed.id, step=0) as resumed, old.execution("synod.run", name="late") as late:
        newer, ids = store.back_up(), (resumed.id, late.id)
        for backup in (older, older, newer):
            store.restore(backup)
            store.metadata().put_context("synod.experiment", "takes an id")
            for run in (resumed, late):
                run.log_metrics({"loss": 1.0})
                run.flush()

    md = store.metadata()
    assert (resumed.id, late.id) == ids
    assert sorted(run.name for run in md.find_all("synod.run")) == ["earlier", "late", "resumed"]
    assert [(md.get(each).state, len(losses(md, each))) for each in ids] == [("COMPLETE", 3)] * 2


def test_an_older_object_of_another_backup_does_not_pass_for_an_input(store):
    def put(md, name):
        return md.put_artifact("Data", name=name), md.put_context("synod.experiment", name)

    store.metadata().define_type("Data")
    older = store.back_up()
    others = put(store.metadata(), "other")
    newer = store.back_up()
    store.restore(older)
    md = store.metadata()
    data, experiment = put(md, "own")
    assert [data.id, experiment.id] == [each.id for each in others]
    with md.execution("synod.run", inputs=[data], context=experiment) as run:
        run.log_input(data, role="again")
        store.restore(newer)
    assert [store.metadata().edges(each.id) for each in others] == [[], []]


def test_no_id_counts_in_a_store_that_is_no_copy_of_the_runs_own(store):
    def put(prefix):
        md = synod.Metadata(store.connect(), prefix=prefix)
        md.define_type("Data")
        return md, md.put_artifact("Data", name=prefix).id

    (other, identity), (own, same) = put("other/"), put("own/")
    assert identity == same
    with own.execution("synod.run", inputs=[identity], exit_timeout_s=0.1) as run:
        run.log_input(identity, role="again")
        (spooled,) = spooled_runs()
        spooled.status = "waiting"
        other.store.call(lambda inner: upload_run(AsyncMetadata(inner, prefix="other/").backend, spooled))
    assert other.edges(identity) == []
    assert sum(f"input {identity} was lost" in problem for problem in spooled.problems) == 2


def test_an_input_that_0_4_0_has_spooled_is_not_taken_for_a_newer_object(store):
    store.metadata().define_type("Data")
    backup = store.back_up()
    with store.metadata().execution("synod.run", exit_timeout_s=0.1) as run:
        lost = store.metadata().put_artifact("Data", name="lost")
        run._started._role.recorder.log.append(Input(lost.id, ""))
        store.stop()
    store.restore(backup)
    store.metadata().put_artifact("Data", name="takes the run's id")
    md = store.metadata()
    assert md.put_artifact("Data", name="other").id == lost.id
    (synced,) = sync(md)
    assert (synced.status, md.edges(lost.id)) == ("uploaded", [])


def test_a_newer_object_of_a_host_whose_clock_is_behind_does_not_pass_for_an_input(store, tmp_path, monkeypatch):
    store.metadata().define_type("Data")
    old = store.metadata().put_artifact("Data", name="old")
    backup = store.back_up()
    lost = store.metadata().put_artifact("Data", name="lost")
    with store.metadata().execution("synod.run", inputs=[old.id, lost.id], exit_timeout_s=0.1) as run:
        run.log_input(lost.id, role="again")
        store.stop()
    store.restore(backup)
    md = store.metadata()
    with monkeypatch.context() as patch:
        HostClocks(patch, tmp_path).switch("behind", ahead_ms=-3_600_000)
        assert md.put_artifact("Data", name="other").id == lost.id
    (synced,) = sync(md)
    assert (synced.status, len(md.edges(old.id)), md.edges(lost.id)) == ("uploaded", 1, [])


@pytest.mark.parametrize("is_logged_later", [False, True])
def test_replicas_that_cannot_date_an_input_stop_only_its_own_spool(store, monkeypatch, is_logged_later):
    store.metadata().define_type("Data")
    data = store.metadata().put_artifact("Data", name="old")
    backup = store.back_up()
    with store.metadata().execution(
        "synod.run", inputs=[] if is_logged_later else [data.id], exit_timeout_s=0.1
    ) as run:
        run.log_input(data.id)
        store.stop()
    synod.start_run("later", offline=True).finish()
    store.restore(backup)
    with monkeypatch.context() as patch:
        hide_restored_revision(patch)
        result = CliRunner().invoke(main, ["md", "sync", "--json"])
    refused, other = json.loads(result.stdout)
    assert (result.exit_code, refused["status"], other["status"]) == (NOT_DONE, "failed", "uploaded")
    assert "Upgrade the replicas" in refused["problems"][-1]
    (synced,) = sync(md := store.metadata())
    assert (synced.status, synced.state, len(md.edges(data.id))) == ("uploaded", "COMPLETE", 1)


def test_a_training_does_not_wait_at_its_end_for_an_upgrade_of_the_replicas(store, monkeypatch, caplog):
    store.metadata().define_type("Data")
    data = store.metadata().put_artifact("Data", name="old")
    backup = store.back_up()
    with monkeypatch.context() as patch:
        hide_restored_revision(patch)
        with store.metadata().execution("synod.run", inputs=[data.id], exit_timeout_s=TIMEOUT_S):
            store.restore(backup)
    assert "Upgrade the replicas" in caplog.text
    (synced,) = sync(store.metadata())
    assert (synced.status, synced.state) == ("uploaded", "COMPLETE")


def test_a_spool_describes_its_run_as_the_store_has_it(store):
    md = store.metadata()
    md.define_type("Train", kind="execution", properties={"lr": "float"})
    with md.execution("Train", properties={"lr": np.float32(0.5)}) as run:
        (spooled,) = spooled_runs()
        begin = spooled.header.begin
        assert (begin.properties, begin.time_ms) == ({"lr": 0.5}, md.get(run.id).create_time_ms)  # spools sort by it


@pytest.mark.peers
def test_the_last_release_uploads_a_spool_without_registering_its_files_again(store, tmp_path):
    sources = released_sources(tmp_path / "sources")
    with synod.start_run("new") as run:
        for number in range(3):
            run.log_artifact(weights(tmp_path, str(number)), "last.pt", keep=1, background=True)
            run.flush()
        kept = shutil.copytree(tmp_path / "home" / "spool", tmp_path / "kept")
        for writer in kept.rglob("writer.json"):  # as if this process had been killed
            writer.unlink()
        before = store.metadata().edges(run.id)
        assert "uploaded" in run_cli(sources, "md", "sync", kept, "--assume-dead", "--endpoints", store.url)
        assert store.metadata().edges(run.id) == before
        assert [path.read_text() for path in (tmp_path / "artifacts").rglob("last.pt")] == ["2"]


def test_files_that_go_through_a_console_outlive_a_restore(store, tmp_path, monkeypatch, caplog):
    monkeypatch.delenv("SYNOD_ARTIFACTS")
    monkeypatch.setattr(artifact_root, "_has_directory", lambda _route: False)
    root = tmp_path / "root"
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(served(store.url, artifacts=str(root))) as url,
    ):
        assert CliRunner().invoke(main, ["md", "root", str(root), "--console", url]).exit_code == 0
        backup = store.back_up()
        with synod.start_run("lost") as run:
            run.log_model(weights(tmp_path, "gone"), "net")
            shutil.rmtree(root / "stores")
            run.log_model(weights(tmp_path, "before"), "net", background=True)
            run.flush()
            store.restore(backup)
            run.log_model(weights(tmp_path, "after"), "net")
        assert [synod.download(f"net@{version}").read_text() for version in (1, 2)] == ["before", "after"]
    assert caplog.text.count("they were lost in the restore") == 1
