"""A resume cuts off the versions above its step, also if the curves count in another unit."""

import pytest

from synod.metadata.runs.scores.later_values import MOVED_MAX
from tests.support import loop_shapes
from tests.support.loop_shapes import Call, requeued
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, Job, job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.runs.scores.best_checkpoint_support import save, where  # noqa: F401 - a fixture

# ruff: noqa: F811

pytestmark = pytest.mark.usefixtures("local_store")


def play(store, calls, weights, *, offline=False):
    """Make a job's calls in a metadata store of its own, and return that."""
    own = Job(store)
    loop_shapes.play(calls, weights, where(own) | {"offline": offline})
    assert not own.sync()
    return own.md


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("body", "step", "cut_off"),
    [
        *((body, step, []) for body in ("val e, save 100*e+100", "given 100*e+100, val e") for step in (4, 100)),
        ("val e, save 100*e+100", 1, [1, 2, 3]),
        ("given 100*e+100, val e", 1, [2, 3]),  # the save of epoch 1 is at step 1, and not above it
    ],
)
def test_a_resume_cuts_off_in_the_unit_of_the_curves_also_in_a_copy(job, tmp_path, body, step, cut_off):
    md = play(job.store, requeued(body, step=step, first=6), tmp_path / "weights")
    md.backup(tmp_path / "backup")
    job.md.restore(tmp_path / "backup")
    for store in (md, job.md):
        assert [each.custom["epoch"] for each in store.model_versions("net") if each.is_cut_off] == cut_off


@pytest.mark.parametrize(
    ("first", "offline"), [(100, False), (0, False), pytest.param(0, True, marks=pytest.mark.heavy)]
)
def test_a_rollback_between_two_rare_points_cuts_off_the_later_versions(job, tmp_path, first, offline):
    calls = [Call("train", first), *(Call("save", first + step) for step in (20, 40, 60)), Call("train", first + 100)]
    md = play(job.store, [*calls, Call("resume", first + 20)], tmp_path / "weights", offline=offline)
    assert [each.step - first for each in md.model_versions("net") if each.is_cut_off] == [40, 60]


def test_a_resume_far_beyond_rare_epochs_neither_demotes_nor_purges_their_best_version(job, save):
    run = job.start(step=0)
    for epoch in range(9):
        if epoch % 5 == 0:
            run.log({"val": epoch}, step=epoch)
        save(run, epoch, step=100 * epoch + 100, metrics={"loss": abs(epoch - 7)})
    run.finish(PREEMPTED)
    with job.start(step=9) as run:
        save(run, 9, step=1000, metrics={"loss": 2})
    job.md.prune(job.run, 99, pattern="net", purge_cut_off=True)
    versions = job.md.model_versions("net", order_by="metrics.loss")
    assert (versions[0].step, len(versions)) == (800, 10)


@pytest.mark.heavy
def test_prune_knows_what_is_cut_off_before_the_notes_have_reached_their_versions(job, tmp_path):
    calls = [Call("train", 0), *(Call("save", step) for step in range(2, 4 + MOVED_MAX)), Call("train", 100)]
    md = play(job.store, [*calls, Call("resume", 2)], tmp_path / "weights")
    md.prune(md.find("synod.run").items[0], 99, pattern="net", purge_cut_off=True)
    assert [each.step for each in md.model_versions("net")] == [2]


@pytest.mark.heavy
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("step", [2, 200])
def test_a_rollback_cuts_off_the_same_versions_in_any_order_of_syncs(job, save, step, is_late):
    run = job.start(step=0, offline=is_late)
    for epoch in range(4):
        run.log({"val": epoch}, step=epoch)
        save(run, epoch, step=100 * epoch + 100)
    run.finish(PREEMPTED)
    job.start(step=step).finish()
    assert not job.sync()
    assert [each.is_cut_off for each in job.md.model_versions("net")] == [False, False, step == 2, step == 2]
    job.md.prune(job.run, 1, pattern="net")
    assert [each.step for each in job.md.model_versions("net")] == [200, 400]
