"""Requeued jobs meet earlier deletions, late spools and MLflow's loggers."""

import asyncio
import itertools
import time
from functools import partial

import msgspec
import pytest

import synod
from synod.metadata import AsyncMetadata, RunLost, WrongState
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.model import DELETED_PROPERTY, is_deleted, now_ms
from synod.metadata.runs.lifecycle import trash
from synod.metadata.runs.lifecycle.states import reclaim_run
from synod.metadata.storage.keys import Keys
from tests.support.host_clocks import HOUR_MS
from tests.unit.metadata.maintenance.space.interleavings_support import Interleaved
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.tracking.conftest import home

__all__ = ["home"]

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]


@pytest.fixture
def lab(job):  # noqa: F811
    """The job, with MLflow's API on its store."""

    def mlflow(call):
        return job.store.call(lambda inner: call(MlflowStore(AsyncMetadata(inner, prefix=job.prefix), "")))

    job.mlflow = mlflow
    job.experiment = lambda: job.md.by_name("synod.experiment", "default")
    return job


def delete(lab, what):
    if what == "run":
        run_id = lab.run.mlflow_id
        lab.mlflow(lambda api: api.runs.set_deleted(run_id, deleted=True))
    else:
        identity = str(lab.experiment().id)
        lab.mlflow(lambda api: api.runs.set_experiment_deleted(identity, deleted=True))


def expire_lease(lab, run):
    lab.store.delete(Keys(lab.prefix).run_markers(run.id)[1])


def assert_survives(lab, identity):
    lab.md.gc(grace_s=0)
    assert not is_deleted(lab.md.get(identity))
    assert not is_deleted(lab.experiment())
    assert "final.pt" in lab.md.files(identity)


@pytest.mark.parametrize("what", ["run", "experiment"])
@pytest.mark.parametrize("how", ["key", "id", "md.resume", "offline"])
def test_resuming_restores_a_deleted_run_and_its_experiment(lab, caplog, what, how):
    (failed := lab.start()).finish(PREEMPTED)
    delete(lab, what)
    options = {"id": {"key": None, "resume": failed.id}, "offline": {"offline": True}}.get(how, {})
    with lab.md.resume(failed.id) if how == "md.resume" else lab.start(**options) as run:
        run.log_artifact(b"a week of training", "final.pt")
    assert not lab.sync()
    assert_survives(lab, failed.id)
    assert "was marked as deleted" in caplog.text


@pytest.mark.parametrize("by_id", [False, True])
def test_a_new_run_restores_its_experiment_but_not_the_other_runs(lab, by_id):
    (old := lab.start()).finish()
    delete(lab, "experiment")
    with lab.md.execution("synod.run", context=lab.experiment().id) if by_id else lab.start(key=None) as run:
        run.log_artifact(b"weights", "final.pt")
    assert is_deleted(lab.md.get(old.id))
    assert_survives(lab, run.id)
    assert lab.run.id == run.id


@pytest.mark.parametrize("what", ["run", "experiment"])
@pytest.mark.parametrize("reclaims", [False, True])
def test_a_run_that_was_deleted_while_it_looked_dead_returns(lab, what, reclaims):
    with lab.start() as run:
        run.log_artifact(b"weights", "final.pt")
        expire_lease(lab, run)
        delete(lab, what)
        if reclaims:
            header, lease = run._run.recorder().header, lab.store.lease(600, keep_alive=False)
            lab.mlflow(lambda api: reclaim_run(api.metadata.backend, header, lease.id))
            assert not is_deleted(lab.run)
    assert_survives(lab, run.id)


@pytest.mark.parametrize("ahead_ms", [0, HOUR_MS])
def test_a_run_that_was_deleted_while_it_looked_dead_returns_when_it_is_preempted_later(lab, monkeypatch, ahead_ms):
    run = lab.start()
    expire_lease(lab, run)
    monkeypatch.setattr(trash, "now_ms", lambda: now_ms() + ahead_ms)
    delete(lab, "run")
    run.log_artifact(b"a week of training", "final.pt")
    run.finish(PREEMPTED)
    assert_survives(lab, run.id)


def test_the_deletion_of_a_live_run_stands(lab):
    with lab.start() as run:
        delete(lab, "run")
        assert not lab.md.gc(grace_s=0).deleted
    assert run.id in lab.md.gc(grace_s=0).deleted


def test_a_deleted_run_that_is_complete_says_so(lab):
    lab.start().finish()
    delete(lab, "run")
    with pytest.raises(WrongState, match="marked as deleted"):
        lab.start()


@pytest.mark.parametrize("key", [17, None])
def test_gc_spares_a_run_that_an_earlier_release_resumed_after_its_deletion(lab, key):
    lab.start(key=key).finish(PREEMPTED)
    lab.start(key=None, resume=lab.run.id).finish()
    lab.md.update(lab.run, custom={DELETED_PROPERTY: 1})
    assert (
        lab.run.id in lab.md.gc(grace_s=0, dry_run=True).deleted
    )  # today's clients remove the mark, whatever the clocks
    for item in list(lab.store.range(prefix=f"{lab.prefix}K/{lab.run.id:016x}/a")):
        lab.store.put(item.key, msgspec.msgpack.encode(msgspec.msgpack.decode(item.value) | {"hides": False}))
    assert "resumed after" in lab.md.gc(grace_s=0).kept[lab.run.id]


@pytest.mark.parametrize("is_deleted_first", [True, False])
def test_gc_spares_a_run_that_was_resumed_without_a_record_of_the_attempt(lab, monkeypatch, is_deleted_first):
    """As by ``md.resume`` of 0.4.0, which also leaves the mark."""
    (failed := lab.start(key=None)).finish(PREEMPTED)
    monkeypatch.setattr("synod.metadata.runs.attempts.starter.AttemptStarter._put", lambda *_: None)
    monkeypatch.setattr("synod.metadata.runs.attempts.resume.revive", lambda _, __, run, ___: asyncio.sleep(0, run))
    if is_deleted_first:
        delete(lab, "run")
    with lab.md.resume(failed.id, step=0):
        delete(lab, "run")
    assert (failed.id in lab.md.gc(grace_s=0).kept) == is_deleted_first
    for identity in [failed.id] * is_deleted_first:  # a new deletion counts
        lab.mlflow(lambda api: api.runs.set_deleted(failed.mlflow_id, deleted=False))
        delete(lab, "run")
        assert identity in lab.md.gc(grace_s=0).deleted


@pytest.mark.parametrize("key", [17, None])
def test_a_start_during_the_deletion_of_its_experiment_is_wholly_before_or_after_it(lab, key):
    async def race(store, number, failed, experiment):
        md, started = AsyncMetadata(store, prefix=lab.prefix), []

        async def start():
            async with md.resume(failed) if key else md.execution("synod.run", context="default") as run:
                started.append(run.id)
                await run.abort("FAILED", "preempted")

        deleter = AsyncMetadata(Interleaved(store, number, start), prefix=lab.prefix)
        await deleter.revision()
        await trash.set_experiment_deleted(deleter.backend, experiment, deleted=True)
        return started

    for number in itertools.count():
        (failed := lab.start()).finish(PREEMPTED)
        if not (
            started := lab.store.call(partial(race, number=number, failed=failed.id, experiment=lab.experiment().id))
        ):
            break
        assert is_deleted(lab.md.get(started[0])) == is_deleted(lab.experiment())
    assert number >= 2


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))), ids=str)
@pytest.mark.parametrize("silent", [None, 2])
def test_the_last_checkpoint_follows_attempts_in_any_order_of_arrival(lab, tmp_path, monkeypatch, order, silent):
    for attempt in range(3):
        monkeypatch.setenv("SYNOD_SPOOL", str(tmp_path / f"node-{attempt}"))
        run = lab.start(offline=True, step=attempt)
        for epoch in () if attempt == silent else (2 * attempt, 2 * attempt + 1):
            run.log_artifact(b"%d" % epoch, f"epoch-{epoch}.pt")
            run.log_artifact(b"%d" % epoch, "last.ckpt")
        run.finish(PREEMPTED)
    for attempt in order:
        assert not lab.sync(tmp_path / f"node-{attempt}")
    last = 3 if silent else 5
    for keep in (3, 1):
        lab.md.prune(lab.run, keep, pattern="epoch-*.pt")
        epochs = [name for name in lab.md.files(lab.run) if name.startswith("epoch")]
        assert epochs == [f"epoch-{epoch}.pt" for epoch in range(last - keep + 1, last + 1)]
    lab.md.gc(keep_checkpoints=1)
    assert synod.download(lab.run, "last.ckpt", endpoints=lab.store.url, prefix=lab.prefix).read_bytes() == b"%d" % last


def test_an_older_spool_does_not_take_a_run_from_md_resume(lab, tmp_path, monkeypatch):
    (failed := lab.start()).finish(PREEMPTED)
    with monkeypatch.context() as patch:
        patch.setenv("SYNOD_SPOOL", str(tmp_path / "node"))
        early = lab.start(offline=True, step=0)
        early.log_artifact(b"early", "epoch-1.pt", keep=1, pattern="epoch-*.pt")
        early.finish(PREEMPTED)
    with lab.md.resume(failed.id, step=0, ttl_s=600) as run:
        run.log_metrics({"loss": 0.5})
        run.log_artifact(b"final", "epoch-9.pt")
        assert not lab.sync(tmp_path / "node")
    lab.md.prune(run.id, 1, pattern="epoch-*.pt")
    assert (lab.run.state, lab.values()) == ("COMPLETE", [0.5])
    assert list(lab.md.files(run.id)) == ["epoch-1.pt", "epoch-9.pt"], "each attempt keeps its last checkpoint"


def finish_in_mlflow(lab, status):
    run_id = lab.run.mlflow_id
    return lab.mlflow(lambda api: api.runs.update(run_id, status, int(time.time() * 1000) - 60_000, "renamed"))


@pytest.mark.parametrize(("error", "state"), [(None, "COMPLETE"), (PREEMPTED, "FAILED")])
@pytest.mark.parametrize("status", ["FINISHED", None])
def test_the_owner_of_a_run_decides_its_end_after_mlflow_has_finished_it(lab, status, error, state):
    run = lab.start()
    assert finish_in_mlflow(lab, status).status == "RUNNING"
    run.finish(error)
    info = lab.mlflow(lambda api: api.runs.info(run.execution.mlflow_id))
    assert (lab.run.state, lab.run.name) == (state, "renamed")
    assert info.end_time >= info.start_time - 1000


@pytest.mark.parametrize(("status", "state"), [("FAILED", "FAILED"), ("KILLED", "CANCELED")])
def test_mlflow_can_fail_or_kill_a_live_run(lab, status, state):
    run = lab.start()
    finish_in_mlflow(lab, status)
    with pytest.raises(RunLost):
        run.finish()
    assert lab.run.state == state


def test_mlflow_can_finish_a_run_whose_process_is_dead(lab):
    expire_lease(lab, lab.start())
    assert finish_in_mlflow(lab, "FINISHED").status == "FINISHED"
