"""Steps and metric names as training loops give them, and default steps after a resume."""

import math
from decimal import Decimal

import numpy as np
import pytest

from synod.metadata import InvalidValue, WrongState
from synod.metadata.tracking.capture import system_metrics
from tests.support.trainings import wait_until

pytestmark = pytest.mark.heavy


def points(md, run, name="loss"):
    return [(point.step, point.value) for point in md.metric(run, name)]


def test_default_steps_continue_after_the_last_one(lab):
    with lab.execution("Train") as run:
        run.log_metrics({"loss": 3, "accuracy": 0})
        run.log_metrics({"loss": 2})
    with pytest.raises(WrongState, match="reopen=True"):
        lab.resume(run).__enter__()
    with lab.resume(f"{run.id}\n", reopen=True) as resumed:
        resumed.log_metrics({"loss": 1})
    assert points(lab, run) == [(0, 3), (1, 2), (2, 1)]


def test_the_seconds_of_system_metrics_are_not_steps(lab, monkeypatch):
    monkeypatch.setattr(system_metrics, "INTERVAL_S", 0.01)
    monkeypatch.setattr(system_metrics, "now_ms", lambda: 2**50)
    with lab.execution("Train", machine=True) as run:
        wait_until(lambda: run.flush() or lab.metric_names(run), "a sample")
        run.log_metrics({"loss": 3})
    for step in (None, 2):
        with lab.resume(run, step=step, reopen=True) as resumed:
            resumed.log_metrics({"loss": 1})
    assert points(lab, run) == [(0, 3), (1, 1), (2, 1)]
    assert points(lab, run, "machine/cpu percent")


def test_a_step_is_a_whole_number_of_any_type(lab):
    steps = [0.0, np.float32(1), np.int8(2), np.array(3.0), np.array([4]), Decimal(5), None]
    with lab.execution("Train") as run:
        for step in steps:
            run.log_metrics({"loss": 1}, step=step)
        for step in (2.5, math.nan, math.inf, 1e300, np.array([1, 2]), "x"):
            with pytest.raises(InvalidValue, match="a step"):
                run.log_metrics({"loss": 1}, step=step)
    lab.log_metrics(run, {"loss": [(7.0, 1)]})
    assert points(lab, run) == [(step, 1) for step in range(8)]


def test_nested_metrics_get_dotted_names(lab, caplog):
    cyclic = {"x": 1}
    cyclic["self"] = cyclic
    with lab.execution("Train") as run:
        run.log_metrics({"val": {"loss": 1, "f1": {0: 0.5}, "note": "text"}, "val.loss": 2.0, "cycle": cyclic})
        run.log(1, {"val": {"loss": 3}})
    lab.log_metrics(run, {"val": {"loss": [(2, 4)]}})
    assert lab.metric_names(run) == ["cycle.x", "val.f1.0", "val.loss"]
    assert points(lab, run, "val.loss") == [(0, 1), (1, 3), (2, 4)]
    assert all(name in caplog.text for name in ("val.note", "val.loss", "cycle.self"))
