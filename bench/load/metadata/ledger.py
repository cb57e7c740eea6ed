"""A user's record of what it wrote to a run, and of which writes the store acknowledged."""

from __future__ import annotations

import msgspec


def metric_name(index: int) -> str:
    return f"metric{index}" if index else "loss"


def metric_value(step: int, index: int) -> float:
    return index + 1 / (step + 1)


def metric_values(step: int, metrics: int) -> dict[str, float]:
    """Return the points of one step. They depend only on the step, so a ledger need not hold them."""
    return {metric_name(index): metric_value(step, index) for index in range(metrics)}


class RunLedger(msgspec.Struct, kw_only=True):
    """The writes to one run, whose name is unique in the benchmark."""

    name: str
    metrics: int
    created: bool = False
    ended: bool = False
    steps: int = 0
    """The steps from 0 up to this one were sent."""
    unacknowledged: set[int] = set()
    """Those of them that may or may not be stored."""
    models: list[int] = []
    """The ids of the acknowledged model versions."""
    preloaded: bool = False
    shift: int = 0
    """Each step has the values of the step that is this much later, so that preloaded runs differ."""

    def send_steps(self, count: int) -> range:
        """Return the next steps, and record them as unacknowledged."""
        steps = range(self.steps, self.steps + count)
        self.steps = steps.stop
        self.unacknowledged.update(steps)
        return steps
