"""Simulation tests of ABD under faults. Its planted bugs are in the zoo.

ABD has no order of decisions to compare. Each key's client history is checked for linearizability, which also shows
that reads never go backwards, and at the end every key is read through every replica. The search must not run out of
budget here, because an undecided history is unchecked.

To run a thousand seeds with coverage: `synod simulate --protocol abd --replicas 3 --seeds 0:1000 --jobs 2`.
"""

from collections.abc import Iterable
from typing import Any

import pytest

from replica.consensus.abd import PROTOCOL
from replica.kv import operations as kv
from replica.simulation import PROFILES, Simulation, plan_of, run
from replica.simulation.oracles import registers
from replica.simulation.oracles.registers import RegisterOracle
from replica.simulation.runner import LIVENESS_UNITS
from replica.simulation.survey import Survey, declared_counters, expected
from replica.verification import Header, Recorder, Verdict, check
from tests.simulation.observation import survey_until
from tests.support.nightly import within_budget

pytestmark = pytest.mark.heavy


def surveyed(seeds: Iterable[int], replicas: int, **how: Any) -> Survey:
    survey = Survey()
    for seed in seeds:
        survey.add(run(seed, PROTOCOL, replicas, **how))
    return survey


@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_it_is_safe_under_all_faults_and_every_history_is_decided(sweep, replicas):
    survey = surveyed(sweep(16), replicas)
    assert not survey.shortcomings(PROFILES["all"], 500)
    assert survey.undecided == 0
    assert survey.checked == survey.operations - survey.failed
    assert not survey.skipped
    assert "linearizability" in survey.checks


@pytest.mark.parametrize(
    ("replicas", "options"),
    [
        (3, {"q1": 1}),
        (3, {"q2": 3}),
        (5, {"q1": 2, "q2": 4}),
        pytest.param(5, {"q1": 4, "q2": 2}, marks=pytest.mark.slow),
        (3, {"repeat_max": 1}),
        (3, {"repeat_s": 0.02}),
        (3, {"queue_max": 2}),
    ],
    ids=str,
)
def test_other_quorums_and_bounds_leave_it_sound(sweep, replicas, options):
    # Large quorums cannot tolerate permanently lost replicas, so use recoverable faults only.
    survey = surveyed(sweep(3), replicas, profile="recoverable", options=options)
    assert survey.undecided == 0
    assert survey.checked == survey.operations - survey.failed


@pytest.mark.parametrize("replicas", [1, 2, 4, pytest.param(7, marks=pytest.mark.slow)])
def test_unusual_sizes_are_sound(sweep, replicas):
    assert surveyed(sweep(3), replicas, operations=300).undecided == 0


@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.slow)])
def test_healed_clusters_recover_quickly(sweep, replicas):
    survey = surveyed(sweep(6), replicas, profile="crashes", operations=200)
    assert survey.slowest_recovery < LIVENESS_UNITS / 2
    assert survey.undecided == 0


def test_a_few_seeds_go_through_every_path_of_the_protocol():
    survey = survey_until(declared_counters(PROTOCOL), range(4), PROTOCOL)
    assert not survey.missing(declared_counters(PROTOCOL))
    assert set(declared_counters(PROTOCOL)) <= set(expected(PROFILES["all"], PROTOCOL.capabilities, 3, PROTOCOL))
    assert not set(declared_counters(PROTOCOL)) & set(expected(PROFILES["none"], PROTOCOL.capabilities, 3, PROTOCOL))


def test_every_key_is_read_through_every_replica_at_the_end(monkeypatch):
    seen = []
    original = RegisterOracle.check_linearizable

    def recording(self, history):
        seen.extend(history)
        return original(self, history)

    monkeypatch.setattr(RegisterOracle, "check_linearizable", recording)
    Simulation(plan_of(3, PROTOCOL, 3, "recoverable", operations=60), PROTOCOL, 3).run()
    keys = {entry.operation.key for entry in seen}
    last = seen[-3 * len(keys) :]
    assert all(isinstance(entry.operation, kv.Get) for entry in last)
    assert sorted(entry.operation.key for entry in last) == sorted([*keys] * 3)


def test_the_independent_checker_agrees(sweep):
    for seed in sweep(3):
        recorder = Recorder(Header(model="register"))
        run(seed, PROTOCOL, 3, recorder=recorder)
        result = check(recorder.history())
        assert result.verdict is Verdict.OK, f"seed {seed}: {result.explanation}"


def test_an_exhausted_search_is_reported_as_undecided(monkeypatch):
    monkeypatch.setattr(registers, "STATES_MAX", 1)
    monkeypatch.setattr("replica.verification.checker.is_surely_linearizable", lambda _part: False)
    survey = surveyed(range(2), 3, operations=100)
    assert survey.undecided == 2
    assert survey.checked == 0
    assert "2 of 2 histories undecided" in "\n".join(survey.lines())
    assert survey.undecided_problems()


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
def test_a_thousand_seeds_are_clean_and_cover_every_fault(replicas):
    survey = surveyed(within_budget(range(1000)), replicas)
    assert not survey.shortcomings(PROFILES["all"], 500)
    assert not survey.missing(expected(PROFILES["all"], PROTOCOL.capabilities, replicas, PROTOCOL))
    assert not survey.undecided_problems()
