"""The simulator's released module paths, class names, plan files and counter keys keep working."""

from importlib import import_module

import msgspec
import pytest

from replica.consensus.multipaxos import PROTOCOL
from replica.simulation import InvariantChecker, Plan, Witness, _compat, plan_of, run
from replica.simulation.survey import Survey
from replica.verification import _compat as checker_compat


@pytest.mark.parametrize(("old", "new"), {**_compat.MOVED, **checker_compat.MOVED}.items())
def test_a_released_module_path_is_the_moved_module(old, new):
    assert import_module(old) is import_module(new)
    for name in _compat.RENAMED.get(old, ()):
        assert hasattr(import_module(old), name)


def test_the_released_name_of_the_invariant_checker_is_the_same_class():
    assert Witness is InvariantChecker


def test_plan_files_keep_their_released_keys():
    plan = plan_of(1, PROTOCOL, 3)
    saved = msgspec.to_builtins(plan)
    assert {"turn_s", "turn_tail", "turn_tail_s", "greeting_s"} <= saved["hosts"][0].keys()
    assert {"run_operations", "believe"} <= saved["clients"][0].keys()
    assert msgspec.convert(saved, Plan) == plan


def test_a_renamed_counter_is_reported_under_both_keys_and_printed_once(pinned):
    reports = (run(seed, PROTOCOL, 3, operations=50) for seed in pinned.seeds())
    report = next(report for report in reports if "disks rolled back" in report.counters)
    released = _compat.COUNTER_ALIASES["disks rolled back"]
    assert report.counters[released] == report.counters["disks rolled back"] == 1
    survey = Survey()
    survey.add(report)
    assert not any(released in line for line in survey.lines())
