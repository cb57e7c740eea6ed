"""Tests of the performance estimates and assumptions of `synod advise`."""

import pytest

from bench.model import ModelError
from bench.model.advice import Advice, advise
from bench.model.advice_estimates import GROUPS, Requirements, estimate_advice

MOVING = {"consensus": True, "wan": True, "locality": True, "dynamic": True}


def estimates(answers, **requirements):
    result = advise(answers)
    assert isinstance(result, Advice)
    return estimate_advice(result, Requirements(**requirements), answers)


def by_protocol(found, lost=""):
    return {entry.protocol: entry.regions_ms for entry in found.protocols if entry.lost == lost}


@pytest.mark.parametrize("protocol", ["vpaxos", "wpaxos"])
def test_surviving_a_region_failure_costs_a_cross_region_round_trip(protocol):
    outliving = by_protocol(estimates({**MOVING, "region-failure": True}))[protocol]
    local = by_protocol(estimates({**MOVING, "region-failure": False}))
    assert "vpaxos" in local
    for region, latency in outliving.items():
        # The nearest other region is ten milliseconds away, and the others farther.
        assert latency > local["vpaxos"][region] + 10, region


def test_losing_the_nearest_region_raises_latency():
    result = estimates({**MOVING, "region-failure": True})
    before, after = by_protocol(result)["wpaxos"], by_protocol(result, "ohio")["wpaxos"]
    assert set(after) == set(before) - {"ohio"}
    assert after["virginia"] > before["virginia"] + 40
    assert any("once ohio is lost" in each for each in result.assumptions)


def test_no_failure_estimate_is_made_unless_required():
    assert {entry.lost for entry in estimates({**MOVING, "region-failure": False}).protocols} == {""}


def test_a_requirement_applies_even_if_the_tree_skips_its_question():
    result = estimates({"consensus": True, "wan": True, "locality": True, "dynamic": False, "region-failure": True})
    assert GROUPS in by_protocol(result, "ohio")


def test_given_parameters_are_not_listed_as_assumptions():
    answers = {**MOVING, "region-failure": True}
    assumed = " ".join(estimates(answers).assumptions)
    for option in ("--topology", "--replicas", "--leader", "--local", "--writes"):
        assert option in assumed
    message = estimates(answers, topology="wan5", replicas=5, leader="virginia", local=0.9, write_share=1.0)
    assert not [each for each in message.assumptions if "(--" in each]
    conflicts = estimates({"consensus": True, "wan": True, "locality": False}, conflict=0.5)
    assert not [each for each in conflicts.assumptions if "--conflict" in each]


def test_higher_locality_lowers_latency():
    answers = {**MOVING, "region-failure": True}
    near, far = (by_protocol(estimates(answers, local=share))["wpaxos"]["japan"] for share in (0.95, 0.5))
    assert near < far


def test_an_unknown_region_is_rejected():
    with pytest.raises(ModelError, match=r"leader: the topology has no region 'mars'"):
        estimates({**MOVING, "region-failure": True}, leader="mars")


def test_a_leader_without_regions_is_said_to_have_no_effect():
    answers = {"consensus": True, "wan": False, "read-heavy": False}
    assert "no effect" not in " ".join(estimates(answers).assumptions)
    assert "--leader and --local have no effect" in " ".join(estimates(answers, leader="ohio").assumptions)
