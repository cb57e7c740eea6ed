"""Training loops as lists of calls, and a player that the last release can run too."""

from typing import NamedTuple

import synod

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


def loop(body, epochs=range(6)):
    """Repeat calls such as ``val e, save e+1`` for each epoch ``e``. A step of ``None`` is the default one."""
    words = [call.split() for call in body.split(",")]
    return [Call(action, eval(step, {"e": epoch}), epoch) for epoch in epochs for action, step in words]


def requeued(body, stop=4, step=4, first=4):
    return [*loop(body, range(stop)), Call("resume", step), *loop(body, range(first, 6))]


def without(calls, action, epochs):
    return [call for call in calls if call.action != action or call.epoch not in epochs]


def play(calls, weights, address, **retention):
    """Make a job's calls. ``address`` has options of `start_run`."""
    options, error = {"key": 1, "ttl_s": 600, **address}, None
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


def epochs(md, order_by=None):
    return [version.custom.get("epoch") for version in md.model_versions("net", order_by=order_by)]
