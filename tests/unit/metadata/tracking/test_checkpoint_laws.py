"""Laws of retention and deletion, over trainings and families of runs that are generated from seeds."""

import random
from ast import literal_eval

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
    # "Save 0, validate 0, save 1" also begins a loop that saves its initial weights, and then validates first.
    has_twin = saves_first > 0 and not logs_training
    candidates = [training.best, training.best + 1] if has_twin else [training.best]
    assert sorted(contents(job)) == [*candidates, *range(EPOCHS - training.keep, EPOCHS)]
    assert ("log_model" in caplog.text) == has_twin  # no other warning asks for another call


STEPS = {
    "the save counts batches": lambda epoch: (10 * epoch + 10, epoch),
    "the save is one step ahead": lambda epoch: (epoch + 1, epoch),
    "the validation is one step ahead": lambda epoch: (2 * epoch, 2 * epoch + 1),
}
"""The steps of an epoch's save and of its validation."""


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("steps", STEPS)
def test_at_other_steps_the_best_is_never_purged_without_a_warning(job, save, caplog, steps, seed):
    training = Training(job, f"{steps} {seed}")
    saves_first, logs_training = seed % 2 == 0, training.rng.random() < 0.7
    with job.start(step=0, offline=training.rng.random() < 0.5) as run:
        for epoch, loss in enumerate(training.losses):
            saved_at, validated_at = STEPS[steps](epoch)
            if logs_training:
                run.log({"train": epoch}, step=saved_at if saves_first else validated_at)
            if not saves_first:
                run.log({"val": loss}, step=validated_at)
            save(run, epoch, step=saved_at, **training.options)
            if saves_first:
                run.log({"val": loss}, step=validated_at)
    assert not job.sync()
    assert training.best in contents(job) or "metrics= to log_model" in caplog.text


def play(job, save, caplog, calls, *, keep=1, offline=()):
    """Make the calls of a job, and assert that its best checkpoint is kept, or that a warning came in time.

    A call is ``(METRIC, step)``, ``("save", step)``, ``("resume",)``, or ``("val", step, loss, checkpoint)``, which
    ends with the number of the checkpoint that it has measured, or None. In time is before the purge. Nothing can tell
    that a checkpoint will be validated after its purge, so then a warning by the end will do. Returns the warnings.
    """
    options = {"keep": keep, "keep_best": {"val": "min"}}
    measured = [call for call in calls if call[0] == "val" and call[3] is not None]
    best = min(measured, key=lambda call: call[2])
    saves, attempts, is_validated = 0, 0, False

    def warnings():
        return [each for each in caplog.messages if "to log_model" in each]

    def is_safe():
        return warnings() or saves <= best[3] or best[3] in contents(job)

    run, is_due = job.start(offline=0 in offline), True
    for call in calls:
        match call:
            case ("resume",):
                run.finish(PREEMPTED)
                assert not job.sync()
                attempts += 1
                run = job.start(offline=attempts in offline)
            case ("save", step):
                save(run, saves, step=step, **options)
                saves += 1
                if attempts not in offline and is_due and not is_safe():
                    assert not is_validated, calls
                    is_due = False
            case ("val", step, loss, _):
                run.log({"val": loss}, step=step)
                is_validated |= call is best
            case (metric, step):
                run.log({metric: 1.0}, step=step)
    run.finish()
    assert not job.sync()
    assert is_safe(), calls
    return warnings()


def generate_calls(rng):
    """Return the calls of a job that saves, validates, logs and is resumed in any order, and at any steps.

    Some jobs make the very calls of a correct loop, but mean something else by them, which nothing could detect. So
    that there is none here, training is logged first in each epoch, a validation has no other checkpoint's step, and
    those that lag arrive in order.
    """
    losses = iter(rng.sample(range(1, 100), 40))
    lags = rng.choice([[None], [0], [1], [2], [None, 0], [None, 0, 1, 2]])
    elsewhere, extra, noise, resumes = (rng.choice([0, 0, 0.3, 1]) for _ in range(4))
    calls, due = [], []

    def any_step():
        return 2 * rng.randrange(40) + 1  # saves have even steps

    def add(*call):
        calls.append(call)
        if rng.random() < noise / 2:
            calls.append(("lr", any_step()))

    def validate(epoch):
        add("val", any_step() if rng.random() < elsewhere else 10 * epoch + 10, next(losses), epoch)

    if rng.random() < 0.5:
        calls.append(("val", 0, next(losses), None))
    for epoch in range(EPOCHS):
        step, lag = 10 * epoch + 10, rng.choice(lags)
        if rng.random() < extra:
            calls += [("train", step - 5), ("val", step - 5, next(losses), None)]
        add("train", step)
        if lag is None:
            validate(epoch)
        elif epoch == 0 or rng.random() < 0.9:
            due.append((epoch + lag, epoch))
        add("save", step)
        if is_resumed := rng.random() < resumes * 0.7:
            calls.append(("resume",))
        while due and due[0][0] <= epoch:
            validate(due.pop(0)[1])
        if not is_resumed and rng.random() < resumes * 0.3:
            calls.append(("resume",))
    for _, epoch in due:
        validate(epoch)
    return [*calls, ("train", 100), ("save", 100), ("train", 110), ("save", 110)]


@pytest.mark.parametrize("seed", range(12))
def test_in_any_order_the_best_is_kept_or_a_warning_comes_before_its_purge(job, save, caplog, seed):
    rng = random.Random(seed)
    offline = [attempt for attempt in range(EPOCHS) if rng.random() < 0.2]
    play(job, save, caplog, generate_calls(rng), keep=rng.choice([1, 1, 2]), offline=offline)


def parse_calls(text):
    """Read calls such as ``train 1, save 1, val 1 0.5 0``."""
    words = [call.split() for call in text.split(",")]
    return [(name, *map(literal_eval, arguments)) for name, *arguments in words]


ORDERS = {
    "a later process validates at another step": (
        "train 0, save 0, resume, val 1 5 0, train 2, save 2, resume, val 3 1 1, train 4, save 4, resume, "
        "val 5 7 2, train 6, save 6"
    ),
    "a later process validates at the same step": (
        "train 0, save 0, val 0 5 0, train 1, save 1, resume, val 1 1 1, train 2, save 2, val 2 7 2"
    ),
    "a metric that lags is also logged between saves": (
        "train 2, val 1 9 None, save 2, train 4, val 3 5 None, save 4, train 6, val 5 8 None, save 6, "
        "train 8, val 2 6 0, val 7 9 None, save 8, train 10, val 4 7 1, val 9 9 None, save 10, val 6 1 2"
    ),
    "a save at an earlier step follows another log": (
        "val 0 5 0, save 0, val 10 1 1, lr 11, save 1, val 12 7 2, save 12"
    ),
    "a version starts with a better value than its own": (
        "train 2, save 2, val 2 5 0, train 3, val 3 1 None, train 4, save 4, val 4 7 1"
    ),
    "a save without a copy is one step ahead": (
        "train 10, val 0 5 0, lr 10, save 1, train 20, val 1 1 1, lr 20, save 2, train 30, val 2 7 2, lr 30, save 3"
    ),
}


@pytest.mark.parametrize("order", ORDERS)
def test_in_rare_orders_the_best_is_kept_or_a_warning_comes_before_its_purge(job, save, caplog, order):
    play(job, save, caplog, parse_calls(ORDERS[order]))


LOOPS = {
    "validation by epoch, training by batch": "train {batch}, val {epoch} {loss} {epoch}, save {batch}",
    "with a log before the save": "train {batch}, val {epoch} {loss} {epoch}, lr {batch}, save {batch}",
    "with a validation between saves": (
        "train {half}, val {half} 99 None, train {batch}, val {batch} {loss} {epoch}, save {batch}"
    ),
    "saves by epoch, training by batch": "train {batch}, save {epoch}, val {epoch} {loss} {epoch}",
    # Only one step before the save, that validation would give it two readings: see the table of loop shapes.
    "saves first, with a validation between saves": (
        "train {half}0, val {half}0 99 None, train {batch}0, save {batch}0, val {batch}0 {loss} {epoch}"
    ),
}


@pytest.mark.parametrize("loop", LOOPS)
def test_a_correct_loop_gets_no_warning_and_keeps_only_the_best_and_the_last(job, save, caplog, loop):
    training = Training(job, loop, keep=1)
    losses = [0 if epoch == training.best else loss for epoch, loss in enumerate(training.losses)]
    epochs = [
        LOOPS[loop].format(epoch=epoch, half=2 * epoch + 1, batch=2 * epoch + 2, loss=loss)
        for epoch, loss in enumerate(losses)
    ]
    epochs.insert(training.rng.randrange(1, EPOCHS), "resume")
    assert not play(job, save, caplog, parse_calls(",".join(epochs)), offline=[training.rng.randrange(3)])
    assert contents(job) == [training.best, EPOCHS - 1]


@pytest.mark.parametrize("seed", range(4))
def test_a_validation_that_lags_keeps_the_best_or_warns_once_as_it_arrives(job, save, caplog, seed):
    lag, batches = [(1, 1), (2, 10)][seed % 2]
    training = Training(job, seed, keep=lag + seed // 2 % 2)
    with job.start(step=0, offline=training.rng.random() < 0.5) as run:
        for epoch in range(EPOCHS + lag):
            if epoch < EPOCHS:
                run.log({"train": epoch}, step=batches * epoch)
                save(run, epoch, step=epoch, **training.options)
            if epoch >= lag:
                run.log({"val": training.losses[epoch - lag]}, step=epoch - lag)
            assert caplog.text.count(f"pass keep={lag + 1} or more") == (epoch >= lag >= training.keep)
    assert not job.sync()
    assert training.best in contents(job) or lag >= training.keep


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
