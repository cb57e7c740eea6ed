"""Whether an offline job without a key continues the run of its checkpoint, on hosts whose clocks may be wrong."""

import itertools

import pytest

from synod.integrations.trainer_run import TrainerRun
from tests.support.host_clocks import HOUR_MS
from tests.unit.metadata.runs.attempts.clock_support import hosts
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store, losses

__all__ = ["hosts", "job", "local_store"]

pytestmark = pytest.mark.heavy


def begin(job, saved=None, step=0, *, offline=True):
    tracker = TrainerRun(None, None, {"endpoints": job.store.url, "prefix": job.prefix, "offline": offline})
    tracker.select(saved, resumes=saved is not None)
    tracker.begin_training(step)
    return tracker


def train(tracker, value, steps):
    for step in steps:
        tracker.log_metrics({"loss": value}, step)
    return tracker


def whole_curve(job, run):
    return [point.value for point in job.md.shared_metrics(run).get("loss", [])] + losses(job, run)


@pytest.mark.parametrize("host", ["a", "b"])
@pytest.mark.parametrize("is_evaluated", [False, True])
def test_a_clock_that_is_ahead_hides_nothing_of_a_training_that_went_on(job, hosts, host, is_evaluated):
    hosts.switch("a")
    source = train(begin(job, offline=False), 1, [0])
    spool = hosts.switch(host, ahead_ms=HOUR_MS, spool="branch")
    train(begin(job, source.identity, 1), 2, [1]).finish(PREEMPTED)
    hosts.switch("a")
    train(source, 1, [1, 2]).finish(PREEMPTED)
    if is_evaluated:
        source.log_metrics({"accuracy": 0.5}, 0)
        source.finish(PREEMPTED)
    assert job.sync(spool) == []
    (fork,) = job.md.forks(source.run.id)
    assert (losses(job, source.run.id), whole_curve(job, fork)) == ([1, 1, 1], [1, 2])


def test_a_clock_that_was_set_back_hides_nothing_of_a_training_that_went_on(job, hosts):
    hosts.switch("a", ahead_ms=HOUR_MS)
    source = train(begin(job, offline=False), 1, [0])
    spool = hosts.switch("a", spool="branch")
    train(begin(job, source.identity, 1), 2, [1]).finish(PREEMPTED)
    train(source, 1, [1, 2]).finish(PREEMPTED)
    assert job.sync(spool) == []
    assert losses(job, source.run.id) == [1, 1, 1]


@pytest.mark.parametrize("fact", ["boot", "spool", "time service"])
def test_a_job_continues_a_training_that_had_provably_stopped(job, hosts, fact):
    is_synchronized = fact == "time service"
    first = hosts.switch("a", ahead_ms=0 if is_synchronized else HOUR_MS, is_synchronized=is_synchronized)
    source = train(begin(job), 1, range(3))
    source.finish(PREEMPTED)
    host, spool = {"boot": ("a", "b"), "spool": ("b", "a"), "time service": ("b", "b")}[fact]
    second = hosts.switch(host, spool=spool, is_synchronized=is_synchronized)
    train(begin(job, source.identity, 1), 2, [1]).finish(PREEMPTED)
    assert job.sync(first) == job.sync(second) == []
    assert job.values() == [1, 2]


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))), ids=str)
@pytest.mark.parametrize("is_synchronized", [False, True])
def test_a_job_that_splits_has_its_whole_curve_in_any_order_of_syncs(job, hosts, order, is_synchronized):
    spools, saved = [], None
    for number in range(3):
        spools.append(hosts.switch(str(number), is_synchronized=is_synchronized))
        tracker = train(begin(job, saved, 2 * number), number, range(2 * number, 2 * number + 3))
        tracker.log_params({"last": number})
        tracker.finish(PREEMPTED)
        saved = tracker.identity
    true_curves = [[0, 0, 0], [0, 0, 1, 1, 1], [0, 0, 1, 1, 2, 2, 2]]
    for index in order:
        assert job.sync(spools[index]) == []
        for run in job.md.find("synod.run"):  # a curve may lack its beginning so far, but has no point of another
            shared = job.md.shared_metrics(run).get("loss", [])
            assert all(point.value == true_curves[job.md.params(run)["last"]][point.step] for point in shared)
    curves = {job.md.params(run)["last"]: whole_curve(job, run) for run in job.md.find("synod.run")}
    assert curves == {number: true_curves[number] for number in {2, *curves}}
