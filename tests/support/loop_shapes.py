"""The table of training loops that specifies which values a version gets, and a player that any release can run.

``python loop_shapes.py FILE`` writes how the release that it imports ranks and prunes each loop.
With ``--numbers`` after that, it writes the versions themselves.
"""

import json
import os
import sys
import uuid
from pathlib import Path
from typing import NamedTuple

from click.testing import CliRunner

import synod
from synod.cli.md.group import md as md_command

LOSSES = (0.9, 0.7, 0.2, 0.5, 0.6, 0.8)
RETENTION = {"keep": 1, "keep_best": {"val": "min"}}


class Call(NamedTuple):
    """``save``; ``given``, a save with ``metrics=``; ``resume``; ``kill``; or the name of a metric to log."""

    action: str
    step: int | None = None
    epoch: int | None = None
    """Whose weights it saves or validates. The product never sees that; None for weights that are not compared."""

    @property
    def value(self):
        return 5.0 if self.epoch is None else LOSSES[self.epoch]


class Shape(NamedTuple):
    calls: list[Call]
    twin: str = ""
    """A loop that makes the same calls, means something else, and decides the order. Only without one is it right."""
    warns: bool = False
    """The calls have two readings, so ordering by the metric warns."""
    keep: int = 1


def loop(body, epochs=range(6)):
    """Repeat calls such as ``val e, save e+1`` for each epoch ``e``. A step of ``None`` is the default one."""
    words = [call.split() for call in body.split(",")]
    return [Call(action, eval(step, {"e": epoch}), epoch) for epoch in epochs for action, step in words]


BASELINE, KILL = [Call("val", 0)], [Call("kill")]
AHEAD = loop("val e, save e+1")
BATCHES = "train 10*e+8, train 10*e+9"
IMPROVING = loop("val e, save e+1", range(3)) + loop("val e", range(3, 6))
LAGGING = sorted(loop("train e, save e, val e"), key=lambda call: call.epoch + 1.5 * (call.action == "val"))
INITIAL = [Call("save", 0)]
WITH_RATE = [Call("lr", 0), *loop("val e, lr e+1, save e+1")]
IN_BATCHES = "batch 10*e+8, batch 10*e+9"
NO_STEP = "no value has the step of a save, so no release ranks it rightly"
SAVES_FIRST = "saves first after a baseline"


def requeued(body, stop=4, step=4, first=4):
    return [*loop(body, range(stop)), Call("resume", step), *loop(body, range(first, 6))]


def without(calls, action, epochs):
    return [call for call in calls if call.action != action or call.epoch not in epochs]


SPARSE_WITH_RATE = without(loop("train e, val e, lr e+1, save e+1", range(5)), "val", (1, 3))

SHAPES = {
    "validates first": Shape(loop("train e, val e, save e")),
    "default steps": Shape(loop("train None, val None, save None")),
    "saves first": Shape(loop("train e, save e, val e")),
    "saves first and logs no training": Shape(loop("save e, val e"), warns=True),
    "saves first, with two validation metrics": Shape(loop("train e, save e, acc e, val e")),
    "saves first, by epoch behind the batches": Shape(loop(f"{BATCHES}, save e, acc e, val e")),
    "saves first, with a final save one step ahead": Shape(loop("train e, save e, val e") + loop("save 6", [5])),
    "passes its metrics": Shape(loop("val e, given e+1")),
    "saves by batch": Shape(loop(f"{BATCHES}, val e, save 10*e+9")),
    "saves one step ahead": Shape(AHEAD, warns=True),
    "saves two steps ahead": Shape(loop("val e, save e+2"), warns=True),
    "one step ahead, with training": Shape(loop("train e, val e, save e+1"), warns=True),
    "one step ahead, after another log": Shape(loop("val e, lr None, save None"), warns=True),
    "one step ahead, behind the batches": Shape(loop(f"{BATCHES}, val e, lr 10*e+9, save e+1"), warns=True),
    "one step ahead, from the initial weights": Shape(INITIAL + loop("train e, val e, save e+1"), warns=True),
    "one step ahead, from the initial weights, in one call": Shape(INITIAL + AHEAD, warns=True),
    "one step ahead, from the initial weights and their size": Shape([Call("size", 0), *INITIAL, *AHEAD], warns=True),
    "one step ahead, from the initial weights, stopped early": Shape(
        INITIAL + AHEAD[:-1], "saves first and logs no training", warns=True
    ),
    "one step ahead, after two learning rates": Shape(loop("val e, lr e, lr e, save e+1"), warns=True),
    "one step ahead, after two rates at default steps": Shape(loop("val e, lr None, lr None, save e+1"), warns=True),
    "one step ahead, with the next learning rate": Shape(WITH_RATE, warns=True),
    "one step ahead, with the next learning rate, best at first": Shape(
        loop("val e, lr e+1, save e+1", range(2, 6)), warns=True
    ),
    "one step ahead, from the initial weights, with the next rate": Shape(INITIAL + WITH_RATE, warns=True),
    "saves by batch, from the initial weights": Shape(INITIAL + loop("val e-2, save 100*e", range(2, 6)), warns=True),
    "one step ahead, requeued for its last epoch": Shape(requeued("val e, save e+1", 5, 5, 5), warns=True),
    "one step ahead, validating every other epoch": Shape(
        without(loop("train e+1, val e+1, save e+2", range(-1, 6)), "val", (-1, 1, 3, 5)), warns=True
    ),
    "one step ahead, with the next learning rate, saving every other epoch": Shape(
        without(loop("train e, val e, lr e+1, save e+1", range(5)), "save", (1, 3)), warns=True
    ),
    "one step ahead, with the next learning rate, validating every other epoch": Shape(
        SPARSE_WITH_RATE, "saves first after the learning rate, validating every other epoch", warns=True
    ),
    "saves first after the learning rate, validating every other epoch": Shape(
        [call._replace(epoch=call.step) for call in SPARSE_WITH_RATE], warns=True
    ),
    "one step ahead, after the learning rate, best at its first rare validation": Shape(
        without(loop("val e-1, lr e-1, save e", range(1, 5)), "val", (1, 3)), warns=True
    ),
    "one step ahead, saving every other epoch": Shape(without(AHEAD[:-2], "save", (1, 3)), warns=True),
    "one step ahead, from the initial weights and their baseline, best at first": Shape(
        BASELINE + INITIAL + loop("val e-2, save e-1", range(2, 6)), warns=True
    ),
    "saves first by batch, validating every other save": Shape(
        without(loop(f"{BATCHES}, save 10*e+9, val 10*e+9"), "val", (1, 3, 5))
    ),
    "saves first, every other epoch": Shape(without(loop("train e, save e, val e"), "save", (1, 3, 5)), warns=True),
    "saves first, validating every other epoch": Shape(
        without(loop("train e, save e, val e"), "val", (1, 3, 5)), warns=True
    ),
    "one step ahead, twice": Shape(loop("val e, save e+1, save e+1"), warns=True),
    "one step ahead, requeued": Shape(requeued("val e, save e+1"), warns=True),
    "one step ahead, with a final test": Shape([*AHEAD, Call("test", 6)], warns=True),
    "one step ahead, with a final validation": Shape([*AHEAD, Call("val", 6, 5)], SAVES_FIRST, warns=True),
    "one step ahead, stopped early": Shape(AHEAD[:-1], f"{SAVES_FIRST}, stopped early", warns=True),
    "one step ahead, killed": Shape(AHEAD + KILL, f"{SAVES_FIRST}, killed", warns=True),
    "one step ahead, killed, with batches": Shape(loop(f"{BATCHES}, val e, save e+1") + KILL, warns=True),
    "one step ahead, on improvement": Shape(IMPROVING, "saves first in its first epochs", warns=True),
    "saves on improvement": Shape(without(loop("train e, val e, save e"), "save", (3, 4, 5))),
    SAVES_FIRST: Shape(BASELINE + loop("save e+1, val e+1"), warns=True),
    f"{SAVES_FIRST}, stopped early": Shape(BASELINE + loop("save e+1, val e+1", range(5)), warns=True),
    f"{SAVES_FIRST}, killed": Shape(BASELINE + loop("save e+1, val e+1")[:-1] + KILL, warns=True),
    f"{SAVES_FIRST}, with batches": Shape(BASELINE + loop(f"{BATCHES}, save 10*e+9, val 10*e+9")),
    f"{SAVES_FIRST}, with a final save": Shape(
        BASELINE + loop("train e+1, save e+1, val e+1") + loop("save None", [5]), warns=True
    ),
    f"{SAVES_FIRST}, saving its last step again": Shape(
        BASELINE + loop("save e+1, val e+1") + loop("save 6", [5]), warns=True
    ),
    f"{SAVES_FIRST}, with a final test and save": Shape(
        BASELINE + loop("train e+1, save e+1, val e+1") + loop("test None, save None", [5]), warns=True
    ),
    f"{SAVES_FIRST}, validating in batches": Shape(
        BASELINE + loop("train e+1, save e+1, batch None, batch None, batch None, val e+1"), warns=True
    ),
    f"{SAVES_FIRST}, logging only validation batches": Shape(
        BASELINE + loop(f"save e+1, {IN_BATCHES}, val e+1"), warns=True
    ),
    f"{SAVES_FIRST} in batches": Shape(
        loop(IN_BATCHES, [0]) + BASELINE + loop(f"train e+1, save e+1, {IN_BATCHES}, val e+1"), warns=True
    ),
    f"{SAVES_FIRST}, with a last partial epoch": Shape(
        [*BASELINE, *loop("train 10*e+10, save 10*e+10, val 10*e+10"), Call("train", 65), Call("save", 65)], warns=True
    ),
    f"{SAVES_FIRST}, never validating the last": Shape(
        BASELINE + loop("save e+1, val e+1")[:-1], "saves one step ahead", warns=True
    ),
    "saves first in its first epochs": Shape(
        BASELINE + without(loop("save e, val e", range(1, 6)), "save", (4, 5)), warns=True
    ),
    "saves first, at default steps": Shape(loop("train None, save None, val None"), NO_STEP, warns=True),
    "saves first by batch, validates by epoch": Shape(
        loop(f"{BATCHES}, save 10*e+9, lr e, val e"), NO_STEP, warns=True
    ),
    "saves first by batch, validates by epoch after a baseline": Shape(
        BASELINE + loop("save 10*e+9, val e"), NO_STEP, warns=True
    ),
    "saves by epoch, validates by batch": Shape(BASELINE + loop("val 10*e+9, save e+1"), NO_STEP, warns=True),
    "validates one epoch late": Shape(LAGGING, keep=2),
    "validates one epoch late, after a baseline": Shape([Call("val", -1), *LAGGING], keep=2),
    "trials at one step": Shape(loop("val 0, save 0"), warns=True),
    "trials at one step, saving first": Shape(loop("train 0, save 0, val 0")),
    "evaluates the last weights again": Shape([*loop("val e, save e"), Call("val", 5)], warns=True),
    "requeued by epoch, saves by batch": Shape(requeued("val e, given 100*e+100")),
    "requeued by epoch, before a validation": Shape(without(requeued("given 100*e+100, val e"), "val", [3])),
    "requeued by batch, validates by epoch": Shape(requeued("val e, save 100*e+100", step=400)),
    "rolled back by epoch, saves by batch": Shape(requeued("val e, save 100*e+100", stop=5, step=3, first=3)),
}


def best_epoch(calls):
    """Return the best of the epochs that were both saved and validated, or None."""
    saved, validated = ({call.epoch for call in calls if call.action in {each, "given"}} for each in ("save", "val"))
    return min((saved & validated) - {None}, key=LOSSES.__getitem__, default=None)


def play(store, calls, weights, *, offline=False, **retention):
    """Make a job's calls in a metadata store of its own, and return that."""
    prefix, error = f"{uuid.uuid4().hex}/", None
    options = {"key": 1, "endpoints": store.url, "prefix": prefix, "offline": offline, "ttl_s": 600}
    weights.write_text("weights")
    run = synod.start_run(step=0, **options)
    for call in calls:
        if call.action == "resume":
            run.finish(InterruptedError())
            run = synod.start_run(step=call.step, **options)
        elif call.action == "kill":
            error = InterruptedError()
        elif call.action in {"save", "given"}:
            given = {"val": call.value} if call.action == "given" else None
            run.log_model(weights, "net", step=call.step, metrics=given, properties={"epoch": call.epoch}, **retention)
        else:
            run.log_metrics({call.action: call.value}, step=call.step)
    run.finish(error)
    if offline:
        result = CliRunner().invoke(md_command, ["sync", "--endpoints", store.url])
        assert result.exit_code == 0, result.output
    return synod.Metadata(store, prefix=prefix)


def epochs(md, order_by=None):
    return [version.custom.get("epoch") for version in md.model_versions("net", order_by=order_by)]


def outcome(store, shape, weights, *, offline):
    """Return whether the best version ranks first, survives ``prune``, and survives ``keep_best``."""
    best, md = best_epoch(shape.calls), play(store, shape.calls, weights, offline=offline)
    is_first = epochs(md, "metrics.val")[0] == best
    md.prune(md.find("synod.run").items[0], pattern="net", **RETENTION)
    retained = play(store, shape.calls, weights, offline=offline, **RETENTION | {"keep": shape.keep})
    return {"ranks": is_first, "prunes": best in epochs(md), "keeps": best in epochs(retained)}


def orders_and_kept(store, shape, weights):
    """Return the numbers of the versions: by rank, after ``prune``, and after ``keep_best``."""

    def numbers(md, order_by=None):
        return [version.version for version in md.model_versions("net", order_by=order_by)]

    md = play(store, shape.calls, weights)
    order = numbers(md, "metrics.val")
    md.prune(md.find("synod.run").items[0], pattern="net", **RETENTION)
    return [order, numbers(md), numbers(play(store, shape.calls, weights, **RETENTION | {"keep": shape.keep}))]


if __name__ == "__main__":
    os.environ["PATH"] = ""  # without git, runs record no commit
    with synod.connect(timeout_s=60) as connection:
        outcomes = {
            name: orders_and_kept(connection, each, Path("weights"))
            if "--numbers" in sys.argv
            else [outcome(connection, each, Path("weights"), offline=offline) for offline in (False, True)]
            for name, each in SHAPES.items()
        }
    Path(sys.argv[1]).write_text(json.dumps(outcomes))
