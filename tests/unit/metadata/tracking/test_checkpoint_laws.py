"""Laws of retention and deletion, over trainings and families of runs that are generated from seeds."""

import random

import pytest

from tests.unit.metadata.runs.attempts.related_runs_support import shown
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.runs.scores.best_checkpoint_support import contents, save  # noqa: F401 - a fixture

# ruff: noqa: F811

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]

EPOCHS = 6


class Training:
    """A random training whose losses all differ. Its best epoch is too early for ``keep=`` alone to spare it."""

    def __init__(self, job, seed, keep=None):
        self.job, self.rng = job, random.Random(seed)
        self.keep, self.direction = keep or self.rng.choice([1, 1, 2]), self.rng.choice(["min", "max"])
        self.options = {"keep": self.keep, "keep_best": {"val": self.direction}}
        self.best = self.rng.randrange(EPOCHS - self.keep - 1)
        self.losses = self.rng.sample(range(1, 100), EPOCHS)
        self.losses[self.best] = 0 if self.direction == "min" else 100

    def epochs(self, requeues):
        """Yield each epoch with the process that trains it. Each process is online, or leaves a spool."""
        starts = [0, *sorted(self.rng.sample(range(1, EPOCHS), requeues))]
        for first, end in zip(starts, [*starts[1:], EPOCHS], strict=True):
            run = self.job.start(step=first or None, offline=self.rng.random() < 0.5)
            for epoch in range(first, end):
                yield run, epoch
            run.finish(PREEMPTED)
            if self.rng.random() < 0.5:  # otherwise the spool may arrive after the next attempt
                self.job.sync()
        self.job.sync()


@pytest.mark.parametrize("seed", range(9))
def test_at_the_same_step_the_best_of_the_curve_is_spared_and_ranked_first(job, save, caplog, seed):
    training = Training(job, seed)
    rng, losses = training.rng, training.losses
    saves_first, logs_training = rng.choice([0, 0.5, 1, 1]), rng.random() < 0.7
    for run, epoch in training.epochs(requeues=seed % 3):
        if logs_training:
            run.log({"train": epoch}, step=epoch)
        if is_validated := rng.random() >= saves_first:
            run.log({"val": losses[epoch]}, step=epoch)
        save(run, epoch, step=epoch, **training.options)
        if not is_validated:
            run.log({"val": losses[epoch]}, step=epoch)
    assert job.values("val") == losses
    ranked = job.md.model_versions("net", order_by="metrics.val" if training.direction == "min" else "-metrics.val")
    assert ranked[0].custom["content"] == training.best
    assert [each.metrics["val"] for each in ranked] == [losses[each.custom["content"]] for each in ranked]
    job.md.prune(job.run, pattern="net", **training.options)
    assert sorted(contents(job)) == [training.best, *range(EPOCHS - training.keep, EPOCHS)]
    assert "log_model" not in caplog.text  # no warning asks for another call


@pytest.mark.parametrize("seed", range(4))
def test_keep_removes_no_version_that_a_resume_has_cut_off(job, save, seed):
    rng = random.Random(seed)
    current, cut_off, end = [], [], 0
    for attempt in range(3):
        first, keep = rng.randint(0, end), rng.randint(1, 3)
        end = first + rng.randint(1, 3)
        cut_off += [version for version in current if version[1] > first or first == 0]
        current = [version for version in current if version not in cut_off]
        run = job.start(step=first, offline=rng.random() < 0.5)
        for step in range(first, end):
            run.log({"val": rng.random()}, step=step)
            save(run, [attempt, step], keep=keep)
            current = [*current, [attempt, step]][-keep:]
        run.finish(PREEMPTED)
        assert not job.sync()
        versions = job.md.model_versions("net")
        assert [each.custom["content"] for each in versions] == sorted(cut_off + current)
        assert [each.custom["content"] for each in versions if each.is_cut_off] == sorted(cut_off)


@pytest.mark.parametrize("seed", range(3))
def test_deleting_a_run_changes_no_curve_that_is_shown_for_another(job, seed):
    rng = random.Random(seed)
    ids, starts, curves = [], [], []

    def train(index, first, **options):
        run = job.start(key=f"run {index}", step=first, **options)
        values = [rng.random() for _ in range(rng.randint(2, 3))]
        for step, value in enumerate(values, first):
            run.log({"loss": value}, step=step)
        run.finish(PREEMPTED)
        return run.id, values

    for index in range(4):
        source = index - 1 if index < 3 else rng.randrange(index)  # so there is always a fork of a fork
        first = rng.randint(1, len(curves[source])) if index else 0
        identity, values = train(index, first, **({"fork_from": ids[source]} if index else {}))
        ids.append(identity)
        starts.append(first)
        curves.append((curves[source][:first] if index else []) + values)
        if index and rng.random() < 0.5:  # the source goes back, perhaps behind the step of its fork
            first = rng.randint(starts[source], len(curves[source]))
            curves[source] = curves[source][:first] + train(source, first)[1]
    expected = {identity: {"loss": curve} for identity, curve in zip(ids, curves, strict=True)}
    for deleted in rng.sample(ids, 3):
        job.md.delete(deleted)
        del expected[deleted]
        assert {identity: shown(job.md, identity) for identity in expected} == expected
