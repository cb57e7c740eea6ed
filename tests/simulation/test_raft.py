"""Simulation tests of Raft under faults. Its planted bugs are in the zoo.

To run a thousand seeds with coverage: `synod simulate --protocol raft --replicas 3 --seeds 0:1000 --jobs 2`.
"""

import pytest

from replica.consensus.raft import PROTOCOL
from replica.simulation import PROFILES, FaultProfile, run
from replica.simulation.survey import Survey, expected
from replica.verification import Header, Recorder, Verdict, check
from tests.simulation.observation import DEFERRALS
from tests.support.nightly import within_budget

pytestmark = pytest.mark.heavy

NO_CLOCK_FAULTS = FaultProfile(clocks=False)
"""Leases assume bounded clock drift, which clock faults exceed."""


@pytest.mark.parametrize("replicas", [3, 5])
def test_all_faults_leave_it_sound(sweep, replicas):
    survey = Survey()
    for seed in sweep(24):
        survey.add(run(seed, PROTOCOL, replicas))
    assert survey.fewest_operations >= 500
    assert survey.least_success > 0.5
    assert not survey.skipped


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
def test_a_thousand_seeds_are_clean_and_cover_every_fault(replicas):
    survey = Survey()
    for seed in within_budget(range(1000)):
        survey.add(run(seed, PROTOCOL, replicas))
    assert survey.fewest_operations >= 500
    assert not survey.missing(expected(PROFILES["all"], PROTOCOL.capabilities, replicas))
    assert not survey.missing(DEFERRALS)


@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_leases_are_safe_within_the_declared_clock_drift(sweep, replicas):
    for seed in sweep(8):
        run(seed, PROTOCOL, replicas, NO_CLOCK_FAULTS, options={"lease_s": 0.3})


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_leases_are_sound_for_many_seeds():
    for seed in within_budget(range(500)):
        run(seed, PROTOCOL, 3, NO_CLOCK_FAULTS, options={"lease_s": 0.3})


@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_the_independent_checker_agrees(sweep, replicas):
    for seed in sweep(4):
        recorder = Recorder(Header(model="kv"))
        run(seed, PROTOCOL, replicas, recorder=recorder)
        result = check(recorder.history())
        assert result.verdict is Verdict.OK, f"seed {seed}: {result.explanation}"


@pytest.mark.parametrize("replicas", [1, 2, 4])
def test_unusual_sizes_are_sound(sweep, replicas):
    for seed in sweep(4):
        run(seed, PROTOCOL, replicas)
