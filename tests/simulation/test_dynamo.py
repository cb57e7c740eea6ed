"""Simulation tests of Dynamo: replicas converge, and the latest write is not lost."""

import pytest

from replica.consensus.dynamo import PROTOCOL
from replica.simulation import PROFILES, SimulationFailure, run
from replica.simulation.invariants.dynamo import DynamoChecker
from replica.simulation.survey import Survey, expected
from tests.simulation.observation import survey_until
from tests.support.nightly import within_budget

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize(
    ("replicas", "options", "counted"),
    [
        (3, {}, ("differences", "hints_sent")),
        (3, {"r": 2, "w": 2}, ("read_repairs",)),
        (5, {"n": 3, "w": 2}, ("kept_for_others", "handed_over")),
    ],
    ids=str,
)
def test_replicas_converge_for_any_replication_factor_and_quorums(replicas, options, counted):
    # A lost disk may hold the only copy of a write, or leave too few replicas of a key to answer.
    counters = [f"dynamo: {name}" for name in counted]
    survey = survey_until(counters, range(5), PROTOCOL, replicas, "recoverable", options=options)
    assert {"convergence", "no acknowledged write is lost"} <= set(survey.checks)
    assert "linearizability" not in survey.checks
    assert not survey.missing(counters)
    assert not survey.skipped


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
def test_a_thousand_seeds_are_clean_and_cover_every_fault(replicas):
    survey = Survey()
    for seed in within_budget(range(1000)):
        survey.add(run(seed, PROTOCOL, replicas))
    assert not survey.shortcomings(PROFILES["all"], 500)
    assert not survey.missing(expected(PROFILES["all"], PROTOCOL.capabilities, replicas, PROTOCOL))


class IgnoresRolledBackReplicas(DynamoChecker):
    def unheard(self, replica, send):
        pass


def test_a_write_superseded_in_the_same_step_on_a_rolled_back_replica_counts_as_durable(pinned):
    # The scenario occurs if a checker that ignores that replica's timestamps reports a lost write.
    for plan in pinned.plans("dynamo-superseded-write"):
        try:
            run(plan.seed, PROTOCOL, plan=plan, witness=IgnoresRolledBackReplicas())
        except SimulationFailure as failure:
            check = failure.check
            break
    assert check == "acknowledged implies durable"
    assert run(plan.seed, PROTOCOL, plan=plan).counters["disks rolled back"] == 1
