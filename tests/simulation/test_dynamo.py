"""Dynamo in the deterministic world: replicas agree in the end, and no later write is lost."""

import pytest

from replica.consensus.dynamo import PROTOCOL
from replica.simulation import PROFILES, run
from replica.simulation.survey import Survey, expected


@pytest.mark.parametrize(
    ("replicas", "options", "counted"),
    [
        (3, {}, ("differences", "hints_sent")),
        (3, {"r": 2, "w": 2}, ("read_repairs",)),
        (5, {"n": 3, "w": 2}, ("kept_for_others", "handed_over")),
    ],
    ids=str,
)
def test_replicas_agree_whoever_holds_and_is_asked(replicas, options, counted):
    survey = Survey()
    for seed in range(5):
        # A lost disk may be the only one with a write, and too few homes may be left to answer.
        survey.add(run(seed, PROTOCOL, replicas, "recoverable", options=options))
    assert {"convergence", "no acknowledged write is lost"} <= set(survey.checks)
    assert "linearizability" not in survey.checks
    assert not survey.missing(f"dynamo: {name}" for name in counted)
    assert not survey.skipped


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
def test_a_thousand_seeds_are_clean_and_cover_every_fault(replicas):
    survey = Survey()
    for seed in range(1000):
        survey.add(run(seed, PROTOCOL, replicas))
    assert not survey.shortcomings(PROFILES["all"], 500)
    assert not survey.missing(expected(PROFILES["all"], PROTOCOL.capabilities, replicas, "dynamo"))


@pytest.mark.parametrize("seed", [691, 778])
def test_writes_that_came_together_at_a_replica_that_nobody_hears_count_as_durable(seed):
    run(seed, PROTOCOL, 3)
