"""Requeued jobs whose store has been moved by a backup or an export."""

import time

import pytest

import synod
from tests.formats.releases.__main__ import run_command
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, Job, job, local_store, log  # noqa: F401 - fixtures
from tests.unit.metadata.tracking.conftest import home
from tests.unit.metadata.transfer.backup.restore_support import add, curve, move, records_of

__all__ = ["home"]

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]


def move_twice(source, path):
    """Return the job in a third store, which it has reached by a backup and then by a Parquet export."""
    second, third = Job(source.store), Job(source.store)
    move(source.md, second.md, path / "backup")
    for command, each in (("export", second), ("import", third)):
        run_command("md", command, path / "export.parquet", "--endpoints", each.store.url, "--prefix", each.prefix)
    return third


@pytest.fixture
def renamed(job, tmp_path):  # noqa: F811
    log(job.start(experiment="first", step=0), [1, 1, 1]).finish(PREEMPTED)
    job.md.update(job.md.contexts_of(job.run)[0], name="second")
    return move_twice(job, tmp_path)


def test_a_key_follows_its_renamed_experiment_into_another_store(renamed):
    log(renamed.start(experiment="second", step=1), [2]).finish()
    assert renamed.values() == [1, 2]


def test_a_new_experiment_with_the_old_name_truncates_no_moved_run(renamed):
    old = renamed.run
    renamed.start(experiment="first", key=None).finish()
    log(renamed.start(experiment="first", step=1), [2]).finish()
    assert curve(renamed.md, old) == [1, 1, 1]


@pytest.mark.parametrize("logged", ["points", "media"])
@pytest.mark.parametrize("steps_again", [0, 2])
def test_a_repeated_move_notices_a_resume_on_a_host_whose_clock_is_behind(job, monkeypatch, logged, steps_again):  # noqa: F811
    def train(value, first, last):
        run = job.start(step=first)
        for step in range(first, last):
            run.log({"loss": value} if logged == "points" else {"sample": synod.Table([[value]], ["x"])}, step=step)
        run.finish(PREEMPTED)

    def contents(each):
        return curve(each.md, each.run), sorted(each.md.files(each.run))

    copy = Job(job.store)
    train(1, 0, 3)
    add(copy.md, records_of(job.md))
    monkeypatch.setattr(time, "time_ns", lambda real=time.time_ns: real() - 3600 * 10**9)
    train(2, 1, 1 + steps_again)
    assert not add(copy.md, records_of(job.md)).conflicts
    assert contents(copy) == contents(job)


@pytest.mark.parametrize("logged", ["points", "media"])
def test_a_copy_that_was_evaluated_under_another_name_gets_the_rest_of_its_run(job, logged):  # noqa: F811
    def train(step):
        run = job.start(step=step)
        run.log({"loss": step, "sample": synod.Table([[step]], ["x"])}, step=step)
        run.finish(PREEMPTED)

    copy = Job(job.store)
    train(0)
    add(copy.md, records_of(job.md))
    train(1)
    with copy.md.resume(copy.run.id) as run:
        run.log({"evaluation": 1 if logged == "points" else synod.Table([[1]], ["x"])}, step=1)
    assert not [each for each in add(copy.md, records_of(job.md)).conflicts if "was resumed" in each]
    assert copy.values() == [0, 1]
