"""Simulation tests of MultiPaxos under faults. Its planted bugs are in the zoo.

To run a thousand seeds with coverage: `make seeds PROTOCOL=multipaxos`.
"""

import os
import subprocess
import sys

import pytest
from msgspec.structs import replace

from replica.consensus.multipaxos import FPAXOS, PROTOCOL
from replica.simulation import PROFILES, Controls, Fault, Plan, SimulationFailure, plan_of, run
from replica.simulation.survey import Survey, expected
from replica.verification import Header, Recorder, Verdict, check
from tests.simulation.observation import DEFERRALS
from tests.support.nightly import within_budget

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize("replicas", [3, 5])
def test_all_faults_leave_it_sound(sweep, replicas):
    survey = Survey()
    for seed in sweep(100):
        survey.add(run(seed, PROTOCOL, replicas))
    assert not survey.shortcomings(PROFILES["all"], 500)
    assert not survey.skipped


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
def test_a_thousand_seeds_are_clean_and_cover_every_fault(replicas):
    survey = Survey()
    for seed in within_budget(range(1000)):
        survey.add(run(seed, PROTOCOL, replicas))
    assert not survey.shortcomings(PROFILES["all"], 500)
    assert not survey.missing(expected(PROFILES["all"], PROTOCOL.capabilities, replicas))
    assert not survey.missing(DEFERRALS)


@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_the_independent_checker_agrees(sweep, replicas):
    for seed in sweep(8):
        recorder = Recorder(Header(model="kv"))
        run(seed, PROTOCOL, replicas, recorder=recorder)
        result = check(recorder.history())
        assert result.verdict is Verdict.OK, f"seed {seed}: {result.explanation}"


def test_the_same_seed_is_the_same_run_whatever_the_hash_seed():
    program = (
        "from replica.consensus.multipaxos import PROTOCOL\n"
        "from replica.simulation import run\n"
        "print(run(17, PROTOCOL, 5, operations=50).digest, run(18, PROTOCOL, 3, operations=50).digest)"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", program],
            capture_output=True,
            text=True,
            check=True,
            env={**os.environ, "PYTHONHASHSEED": seed},
        ).stdout
        for seed in ("0", "4711")
    }
    assert digests == {f"{run(17, PROTOCOL, 5, operations=50).digest} {run(18, PROTOCOL, 3, operations=50).digest}\n"}


@pytest.mark.parametrize("options", [{"q1": 4, "q2": 2}, {"q1": 2, "q2": 4}], ids=str)
def test_flexible_quorums_are_sound(sweep, options):
    for seed in sweep(10):
        run(seed, FPAXOS, 5, options=options)


@pytest.mark.parametrize("replicas", [1, 2, 4])
def test_unusual_sizes_are_sound(sweep, replicas):
    for seed in sweep(6):
        run(seed, PROTOCOL, replicas)


def plan_with_a_wiped_disk(seed: int) -> Plan:
    """One replica misses what the others decide, another loses its disk, and the third is gone for a while."""
    plan = plan_of(seed, PROTOCOL, 3, operations=150)
    unit = plan.unit_s
    faults = (
        Fault(at=3.0 * unit, kind="partition", detail="isolate", seconds=1.5 * unit),
        Fault(at=4.3 * unit, kind="wipe", target="other"),
        Fault(at=4.4 * unit, kind="crash", target="leader", detail="process/", number=1.0, seconds=2 * unit),
    )
    return replace(plan, faults=faults, chaos_s=8 * unit, endurance="")


def test_a_wiped_disk_is_rejected_and_accepting_it_is_detected(pinned):
    for seed in pinned.seeds(20):
        plan = plan_with_a_wiped_disk(seed)
        try:
            run(seed, PROTOCOL, 3, plan=plan, controls=Controls(same_disk=False))
        except SimulationFailure:
            break
    assert run(seed, PROTOCOL, 3, plan=plan).counters["replicas stopped after a disk replacement"]
