"""The run behind a framework's logger, driven as the frameworks drive it."""

import asyncio
import gc
import inspect
import itertools
import weakref
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import synod
from synod.integrations import folds, trainer_run
from synod.integrations.trainer_run import RunOptions, TrainerRun
from synod.metadata import RunLost, WrongState
from synod.metadata.api import fluent
from synod.metadata.model import now_ms
from synod.metadata.tracking import recorder
from synod.metadata.tracking.processes import owner
from synod.metadata.tracking.upload import flusher
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store  # noqa: F401 - fixtures

pytestmark = pytest.mark.heavy

# ruff: noqa: F811


@pytest.fixture
def new_tracker(job):
    def create(fork=False, **options):
        trackers.append(
            TrainerRun(None, None, {"key": 17, "endpoints": job.store.url, "prefix": job.prefix} | options, fork=fork)
        )
        return trackers[-1]

    trackers = []
    yield create
    for tracker in trackers:
        tracker.finish()


def train(tracker, error=None, first=0):
    tracker.select(None, resumes=first > 0)
    tracker.begin_training(first)
    for step in range(first, 3):
        tracker.log_metrics({"loss": 1.0}, step)
    if error is None:
        tracker.end_training()
    tracker.finish(error)
    return tracker


def evaluate(tracker):
    tracker.log_metrics({"accuracy": 0.5}, 0)
    tracker.end_evaluation()


@pytest.mark.parametrize("situation", ["first", "offline", "requeued"])
def test_what_was_logged_before_the_first_step_stays(job, new_tracker, situation):
    if situation == "requeued":
        train(new_tracker(), PREEMPTED)
    tracker = new_tracker(offline=situation == "offline")
    tracker.run.log({"rows": 5.0, "sample": np.zeros((2, 2))}, step=0)
    tracker.run.log({"rows": 6.0})
    evaluate(tracker)
    train(tracker)
    assert not job.sync()
    assert (job.values("rows"), job.values("accuracy"), job.values()) == ([5, 6], [0.5], [1, 1, 1])
    assert len(job.md.files(job.run)) == 1


def test_too_much_before_the_first_step_is_reported(new_tracker, monkeypatch, caplog):
    monkeypatch.setattr(recorder, "REPLAY_BYTES_MAX", 0)
    tracker = new_tracker(offline=True)
    tracker.run.log({"rows": 5.0})
    train(tracker)
    assert "before the training" in caplog.text


def test_logging_after_the_training_reopens_the_run(job, new_tracker, tmp_path):
    tracker = new_tracker()
    run = tracker.run
    train(tracker)
    (path := tmp_path / "weights").write_text("1")
    for log in (
        lambda: run.log({"test": 1.0}),
        lambda: run.log(4, {"test": 2.0}),
        lambda: run.log_metrics({"test": 3.0}),
        lambda: run.log_params({"threshold": 0.5}),
        lambda: run.set_tags({"reviewed": "yes"}),
        lambda: run.log_artifact(b"report", "report.txt"),
        lambda: run.log_model(path, "net"),
        lambda: run.log_input("net"),
    ):
        assert (tracker.run.id, job.run.state) == (job.run.id, "COMPLETE")
        log()
        assert job.run.state == "RUNNING"
        run.finish()
    assert [(point.step, point.value) for point in job.md.metric(job.run, "test")] == [(3, 1), (4, 2), (5, 3)]
    assert (job.values(), job.md.params(job.run)) == ([1, 1, 1], {"threshold": 0.5})
    assert synod.download(run, "report.txt").read_text() == "report"


@pytest.mark.parametrize("first_job", ["failed", "lost"])
def test_logging_after_the_training_does_not_take_the_run_from_a_requeued_job(job, new_tracker, first_job):
    (first := new_tracker()).begin_training(0)
    if first_job == "failed":
        first.finish(PREEMPTED)
    (second := new_tracker()).begin_training(1)
    if first_job == "lost":
        first.end_training()
        with pytest.raises(RunLost):
            first.finish()
    with pytest.raises(WrongState):
        first.run.log({"late": 1.0})
    second.end_training()
    second.finish()
    assert job.run.state == "COMPLETE"


def test_a_run_that_was_read_before_a_resumed_training_follows_the_checkpoint(job, new_tracker, caplog):
    saved = train(new_tracker(key=None), PREEMPTED).identity
    resumed = job.run.id
    early = (tracker := new_tracker(key=None)).run
    tracker.select(saved, resumes=True)
    assert "pass key=" in caplog.text
    train(tracker, first=2)
    early.log({"test": 1.0})
    early.finish()
    assert (early.id, [point.value for point in job.md.metric(resumed, "test")]) == (resumed, [1])


def test_the_run_of_an_earlier_fold_takes_nothing_more(new_tracker):
    first = (tracker := train(new_tracker())).run
    assert train(tracker).run.id != first.id
    with pytest.raises(WrongState):
        first.log({"test": 1.0})


def test_only_a_training_completes_a_run_whose_training_has_failed(job, new_tracker):
    class OutOfMemory(Exception):
        pass

    error = weakref.ref(raised := OutOfMemory("no memory"))
    tracker = train(new_tracker(), raised)
    del raised
    gc.collect()
    assert error() is None  # its frames would hold the model's tensors
    evaluate(tracker)
    assert (job.run.state, job.run.error) == ("FAILED", "OutOfMemory: no memory")
    assert "OutOfMemory" in job.md.tags(job.run)["synod.traceback"]
    train(tracker, first=2)
    assert job.run.state == "COMPLETE"


def test_a_training_that_never_reports_its_end_has_failed(job, new_tracker):
    (tracker := new_tracker()).begin_training(0)
    tracker.run.finish()  # as the end of the process does
    assert job.run.state == "FAILED"


def test_an_evaluation_by_another_job_leaves_the_run_resumable(job, new_tracker):
    train(new_tracker(), PREEMPTED)
    evaluate(new_tracker())
    assert job.run.state == "CANCELED"
    train(new_tracker(), first=2)
    evaluate(new_tracker(reopen=True))
    assert (job.run.state, job.values()) == ("COMPLETE", [1, 1, 1])


def test_an_evaluation_that_is_repeated_after_its_failure_completes_the_run(job, new_tracker):
    (failed := new_tracker()).log_metrics({"accuracy": 0.5}, 0)
    failed.fail(PREEMPTED)
    evaluate(new_tracker())
    assert job.run.state == "COMPLETE"


def test_the_typed_options_are_those_of_start_run():
    assert inspect.signature(synod.start_run).parameters.keys() - RunOptions.__optional_keys__ == {
        "name",
        "resume",
        "rank",
    }


def test_folds_are_numbered_within_a_process_and_a_requeued_job_continues_its_fold(job, new_tracker, monkeypatch):
    first, second, retry, third = (new_tracker() for _ in range(4))
    trained = [train(first), train(second, PREEMPTED), train(retry), train(third, PREEMPTED)]
    assert [job.md.tags(each.run.id)["synod.key"] for each in trained] == ["17", "17-2", "17-2", "17-3"]
    assert train(new_tracker(experiment="other")).identity["key"] == "17"
    monkeypatch.setattr(folds, "_FINISHED", {})  # another process
    with pytest.raises(WrongState, match="another key"):
        train(new_tracker())
    (requeued := new_tracker()).select(third.identity, resumes=True)
    assert train(requeued, first=2).run.id == third.run.id
    assert train(new_tracker()).identity["key"] == "17-4"


@pytest.mark.parametrize("key", [None, 17])
def test_an_evaluation_of_a_checkpoint_neither_takes_the_run_nor_is_fenced_by_a_resume(job, new_tracker, key):
    (training := new_tracker(key=key, params={"batch": 1, "lr": 0.5})).begin_training(0)
    guest = new_tracker(key=key, params={"batch": 8, "lr": 0.5})
    assert guest.select_evaluation(training.identity, 1)
    guest.run.flush()
    train(training, first=2)
    guest.run.log({"test": 1.0, "sample": np.zeros((2, 2))})
    guest.fail(MemoryError())
    assert (job.run.state, [point.step for point in job.md.metric(job.run, "test")]) == ("COMPLETE", [1])
    assert (job.md.params(job.run), len(job.md.files(job.run))) == ({"batch": 1, "lr": 0.5, "evaluation.batch": 8}, 1)
    for other in ({"name": "other"}, {"experiment": "other"}, {"key": "other"}, {"offline": True}):
        assert not new_tracker(**{"key": key} | other).select_evaluation(training.identity, 1)


def branch(tracker, saved):
    tracker.select(saved, resumes=True)
    tracker.begin_training(1)
    tracker.log_metrics({"loss": 2.0}, 1)
    return tracker


def losses(job, run):
    return [point.value for point in job.md.metric(run.id, "loss")]


@pytest.mark.parametrize("offline", [False, True])
def test_a_checkpoint_forks_a_live_training(job, new_tracker, offline):
    (source := new_tracker(ttl_s=600)).begin_training(0)
    for step in range(3):
        source.log_metrics({"loss": 1.0}, step)
    cooldown = branch(new_tracker(key=None, ttl_s=1, offline=offline), source.identity)
    cooldown.end_training()
    cooldown.finish()
    if offline:
        assert not job.sync(cooldown.run._started._owner.recorder.directory)
    evaluate(cooldown)
    if offline:
        assert not job.sync(cooldown.run._started._owner.recorder.directory)
    source.end_training()
    source.finish()
    (fork,) = job.md.forks(source.run.id)
    assert (losses(job, source.run), losses(job, fork), job.md.fork_source(fork).step) == ([1, 1, 1], [2], 1)
    assert (fork.state, job.md.metric_names(fork)) == ("COMPLETE", ["accuracy", "loss"])
    assert job.md.tags(fork)["synod.key"] != "17"


def test_a_checkpoint_continues_a_training_that_has_just_been_killed(job, new_tracker):
    (killed := new_tracker(key=None, ttl_s=2)).begin_training(0)
    killed.log_metrics({"loss": 1.0}, 0)
    killed.run.flush()
    killed.run._started._owner.close(uploaded=True)  # as on another host: no spool proves that it is dead
    killed.run._on_end()
    branch(new_tracker(key=None, ttl_s=2), killed.identity).run.flush()
    assert job.values() == [1, 2]


def test_one_of_several_simultaneous_jobs_continues_a_failed_run(job, new_tracker, monkeypatch):
    monkeypatch.setattr(trainer_run, "TTL_S", 0.1)  # shortens the wait, and not the leases
    source = train(new_tracker(), PREEMPTED)
    with ThreadPoolExecutor() as pool:
        trackers = [*pool.map(lambda _: branch(new_tracker(key=None), source.identity), range(3))]
    for tracker in trackers:
        tracker.end_training()
        tracker.finish()
    assert sorted(losses(job, tracker.run) for tracker in trackers) == [[1, 2], [2], [2]]


@pytest.mark.parametrize("is_used_early", [False, True])
@pytest.mark.parametrize("options", [{"fork": True}, {"fork": True, "key": 18}, {"experiment": "other"}])
def test_a_fork_leaves_a_failed_run_alone_and_can_be_requeued(job, new_tracker, options, is_used_early):
    source, options = train(new_tracker(), PREEMPTED), {"key": None} | options
    before, fork = job.run, new_tracker(**options)
    if is_used_early:
        fork.run.set_tags({"team": "a"})
    branch(fork, source.identity).finish(PREEMPTED)
    assert branch(new_tracker(**options | {"fork": bool(options["key"])}), fork.identity).run.id == fork.run.id
    link = job.md.fork_source(fork.run.id)
    assert (link.run, link.step, losses(job, before)) == (before, 1, [1, 1, 1])


def test_a_retry_does_not_take_its_run_back_from_a_live_job(job, new_tracker):
    first = train(new_tracker(key=None, ttl_s=1), PREEMPTED)
    second = branch(new_tracker(key=None, ttl_s=600), first.identity)
    assert job.md.fork_source(branch(first, first.identity).run.id).run.id == second.run.id


def spool_of(tracker):
    return tracker.run._started._owner.recorder.directory


def branch_offline(new_tracker, saved):
    """Return the spools of a training from a checkpoint, and of its evaluation."""
    cooldown = branch(new_tracker(key=None, offline=True), saved)
    cooldown.end_training()
    cooldown.finish()
    training = spool_of(cooldown)
    evaluate(cooldown)
    return [training, spool_of(cooldown)]


@pytest.mark.parametrize("is_evaluated", [False, True])
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_an_offline_branch_forks_a_training_that_completes_before_the_sync(job, new_tracker, order, is_evaluated):
    (source := new_tracker(key=None)).begin_training(0)
    spools = branch_offline(new_tracker, source.identity)
    for step in range(3):
        source.log_metrics({"loss": 1.0}, step)
    source.end_training()
    source.finish()
    if is_evaluated:
        evaluate(source)
    for index in order:
        assert not job.sync(spools[index])
    assert losses(job, source.run) == [1, 1, 1]
    (fork,) = job.md.forks(source.run.id)
    assert (fork.state, losses(job, fork), job.md.metric_names(fork)) == ("COMPLETE", [2], ["accuracy", "loss"])


@pytest.mark.parametrize("order", [*itertools.permutations(range(3))])
def test_an_offline_branch_forks_a_complete_offline_training_in_any_order(job, new_tracker, order):
    source = train(new_tracker(key=None, offline=True))
    spools = [spool_of(source), *branch_offline(new_tracker, source.identity)]
    for index in order:
        assert not job.sync(spools[index])
    run = job.md.get(source.run.mlflow_id)
    (fork,) = job.md.forks(run)
    assert (losses(job, run), job.md.metric_names(run)) == ([1, 1, 1], ["loss"])
    assert (fork.state, losses(job, fork), job.md.metric_names(fork)) == ("COMPLETE", [2], ["accuracy", "loss"])


@pytest.mark.parametrize("is_complete", [False, True])
@pytest.mark.usefixtures("late_launches")
def test_the_spool_of_a_rank_goes_where_that_of_its_rank_0_went(job, new_tracker, monkeypatch, is_complete):
    monkeypatch.setenv("TORCHELASTIC_RUN_ID", "job")
    source = train(new_tracker(key=None), None if is_complete else PREEMPTED)
    first, second = branch(new_tracker(key=None, offline=True), source.identity), new_tracker(key=None, offline=True)
    second.rank, second.identity = 1, first.identity
    second.run.log({"memory": 1.0}, step=1)
    second.finish()
    first.end_training()
    first.finish()
    assert not job.sync()
    names = [job.md.metric_names(run) for run in (source.run.id, *job.md.forks(source.run.id))]
    assert names == [["loss"]] * is_complete + [["loss", "memory"]]


@pytest.fixture
def late_launches(job, monkeypatch):
    """Every launch is later than every point."""
    monkeypatch.setattr(fluent, "now_ms", itertools.count(now_ms() + 3_600_000).__next__)


@pytest.mark.usefixtures("late_launches")
def test_an_offline_job_continues_an_offline_training_that_had_failed(job, new_tracker):
    branch_offline(new_tracker, train(new_tracker(key=None, offline=True), PREEMPTED).identity)
    assert not job.sync()
    assert (job.run.state, job.values(), job.values("accuracy")) == ("COMPLETE", [1, 2], [0.5])


def test_an_offline_branch_forks_a_training_that_went_on_and_failed(job, new_tracker):
    (source := new_tracker(key=None)).begin_training(0)
    spools = branch_offline(new_tracker, source.identity)
    for step in range(3):
        source.log_metrics({"loss": 1.0}, step)
    source.finish(PREEMPTED)
    for spool in spools:
        assert not job.sync(spool)
    (fork,) = job.md.forks(source.run.id)
    assert (losses(job, source.run), losses(job, fork)) == ([1, 1, 1], [2])


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.usefixtures("late_launches")
def test_two_offline_branches_hide_no_steps_of_each_other(job, new_tracker, order):
    source = train(new_tracker(key=None), PREEMPTED)
    spools = [branch_offline(new_tracker, source.identity)[0] for _ in order]
    for index in order:
        assert not job.sync(spools[index])
    (fork,) = job.md.forks(source.run.id)
    assert (losses(job, source.run), losses(job, fork)) == ([1, 2], [2])


def test_the_options_of_a_fork_also_evaluate_its_checkpoint(new_tracker):
    fork = branch(new_tracker(key=None, fork=True), train(new_tracker()).identity)
    (guest := new_tracker(key=None, fork=True)).select_evaluation(fork.identity, 1)
    assert guest.run.id == fork.run.id


def test_a_job_does_not_start_the_attempt_of_a_simultaneous_one_from_its_spool(job, new_tracker, monkeypatch):
    async def let_the_second_overtake(*_, **__):
        monkeypatch.setattr(flusher, "recover_attempts", recover_attempts)
        await asyncio.to_thread(branch, second, source.identity)

    source, first, second = train(new_tracker(), PREEMPTED), new_tracker(key=None), new_tracker(key=None)
    recover_attempts = flusher.recover_attempts
    monkeypatch.setattr(trainer_run, "TTL_S", 0.1)
    monkeypatch.setattr(owner, "ANSWER_TIMEOUT_S", 600)
    monkeypatch.setattr(flusher, "recover_attempts", let_the_second_overtake)
    for tracker in (branch(first, source.identity), second):
        tracker.end_training()
        tracker.finish()
    assert (losses(job, first.run), losses(job, second.run)) == ([2], [1, 2])
