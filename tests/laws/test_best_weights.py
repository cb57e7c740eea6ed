"""The best weights are never purged, and an order names them, is refused, or says which versions have no score."""

import random
from typing import NamedTuple

import pytest

import synod
from tests.laws.laws_support import FRESH_EXAMPLES
from tests.support.sweeps import sweep
from tests.unit.metadata.runs.attempts.requeue_support import PREEMPTED, job, local_store  # noqa: F401 - fixtures
from tests.unit.metadata.tracking.conftest import home  # noqa: F401 - a fixture

# ruff: noqa: F811

pytestmark = [pytest.mark.heavy, pytest.mark.usefixtures("local_store")]

EPOCHS, BATCHES = 6, 3

STEPS = {
    "from 0": lambda epoch: (epoch, epoch),
    "from 1": lambda epoch: (epoch + 1, epoch + 1),
    "saves by batch": lambda epoch: (BATCHES * (epoch + 1), epoch + 1),
    "validates by batch": lambda epoch: (epoch + 1, BATCHES * (epoch + 1)),
    "saves without a step": lambda epoch: (None, epoch),
    "validates without a step": lambda epoch: (epoch, None),
    "no steps": lambda _: (None, None),
}
"""The steps of an epoch's save and of its validation."""


class Loop(NamedTuple):
    steps: str
    lag: int | None
    """The saves between an epoch's own and its validation; None if it validates first."""
    has_baseline: bool
    logs_batches: bool
    skipped: set[int]
    """The epochs without a validation."""
    passes_metrics: bool

    @classmethod
    def generate(cls, rng):
        steps, lag = rng.choice([*STEPS, "from 0", "from 1"]), rng.choice([None, None, 0, 0, 1, 2])
        skipped = rng.choice([set(), set(), {1, 3, 5}, {2, 3}])
        return cls(steps, lag, rng.random() < 0.5, rng.random() < 0.5, skipped, lag is None and rng.random() < 0.3)

    def calls(self):
        """Yield each call's action and the epoch of the weights that it concerns."""
        if self.has_baseline:
            yield "baseline", None
        for epoch in range(EPOCHS + (self.lag or 0)):
            if epoch < EPOCHS:
                yield "train", epoch
                if self.lag is None and epoch not in self.skipped:
                    yield "validate", epoch
                yield "save", epoch
            if self.lag is not None and epoch >= self.lag and epoch - self.lag not in self.skipped:
                yield "validate", epoch - self.lag


def train(job, rng, loop, losses, weights, **retention):
    """Play a loop, which is requeued at random. Returns the number of attempts."""
    run, attempts, rate = job.start(offline=rng.random() < 0.3), 1, rng.choice([0, 0, 0.15])
    is_baseline_last = False
    for action, epoch in loop.calls():
        # A baseline at step 0 is the score of version 0 as stated, until the same process logs the real one.
        if not is_baseline_last and rng.random() < rate:
            run.finish(PREEMPTED)
            if rng.random() < 0.5:  # otherwise the spool may arrive after the next attempt
                assert not job.sync()
            run, attempts = job.start(offline=rng.random() < 0.3), attempts + 1
        saved_at, validated_at = STEPS[loop.steps](epoch or 0)
        if action == "baseline":
            run.log({"val": rng.choice([-1, 200])}, step=None if validated_at is None else 0)
            is_baseline_last = loop.steps == "from 0"
        elif action == "train" and loop.logs_batches:
            for batch in range(1, BATCHES + 1):
                run.log({"train": epoch}, step=None if loop.steps == "no steps" else BATCHES * epoch + batch)
        elif action == "validate":
            run.log({"val": losses[epoch]}, step=validated_at)
            is_baseline_last = False
        elif action == "save":
            metrics = {"val": losses[epoch]} if loop.passes_metrics and epoch not in loop.skipped else None
            weights.write_text(str(epoch))
            run.log_model(weights, "net", step=saved_at, metrics=metrics, background=rng.random() < 0.2, **retention)
    run.finish()
    assert not job.sync()
    return attempts


@pytest.mark.parametrize("seed", range(FRESH_EXAMPLES or sweep(150)))
def test_the_best_weights_stay_and_no_order_misleads(job, tmp_path, caplog, seed):
    rng = random.Random(seed)
    loop, losses = Loop.generate(rng), rng.sample(range(100), EPOCHS)
    best = min(set(range(EPOCHS)) - loop.skipped, key=losses.__getitem__)
    keep = rng.choice([1, 2])
    attempts = train(job, rng, loop, losses, tmp_path / "weights", keep=keep, keep_best={"val": "min"})
    assert caplog.text.count("until they have a 'val'") <= attempts
    job.md.gc(keep_checkpoints=1, pattern="net") if seed % 2 else job.md.prune(job.run, pattern="net")

    def epoch_of(artifact):
        return int(synod.download(artifact, endpoints=job.store.url, prefix=job.prefix).read_text())

    versions = {epoch_of(each): each for each in job.md.model_versions("net")}
    aside = [epoch_of(each) for each in job.md.files(job.run).values()]  # those of an attempt that was synced late
    assert best in [*versions, *aside], loop
    caplog.clear()
    if not any("val" in each.metrics for each in versions.values()):
        with pytest.raises(synod.MetadataError, match=r"metrics=\{'val': VALUE\}"):
            job.md.model_versions("net", order_by="metrics.val")
    elif epoch_of(job.md.model_versions("net", order_by="metrics.val")[0]) != best:
        assert "val" not in versions[best].metrics, loop
        assert "have no 'val'" in caplog.text
    is_stated = loop.passes_metrics or (loop.steps == "from 1" and attempts == 1)
    if is_stated and not loop.skipped:  # then the law must not hold merely because nothing is purged
        assert (sorted(versions), "have no" in caplog.text) == (sorted({best, EPOCHS - 1}), False), loop
