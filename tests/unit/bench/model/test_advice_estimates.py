"""An advice is priced as it was asked for, and says what it assumes."""

import pytest

from bench.model import ModelError
from bench.model.advice import Advice, advise
from bench.model.advice_estimates import GROUPS, Requirements, estimate_advice

MOVING = {"consensus": True, "wan": True, "locality": True, "dynamic": True}


def priced(answers, **demands):
    result = advise(answers)
    assert isinstance(result, Advice)
    return estimate_advice(result, Requirements(**demands), answers)


def by_protocol(found, lost=""):
    return {entry.protocol: entry.regions_ms for entry in found.protocols if entry.lost == lost}


@pytest.mark.parametrize("protocol", ["vpaxos", "wpaxos"])
def test_to_outlive_a_region_costs_a_zone_local_protocol_a_round_trip_between_regions(protocol):
    outliving = by_protocol(priced({**MOVING, "region-failure": True}))[protocol]
    local = by_protocol(priced({**MOVING, "region-failure": False}))
    assert "vpaxos" in local
    for region, latency in outliving.items():
        # The nearest other region is ten milliseconds away, and the others farther.
        assert latency > local["vpaxos"][region] + 10, region


def test_once_a_region_is_lost_the_survivors_pay_more_where_it_was_the_nearest():
    result = priced({**MOVING, "region-failure": True})
    before, after = by_protocol(result)["wpaxos"], by_protocol(result, "ohio")["wpaxos"]
    assert set(after) == set(before) - {"ohio"}
    assert after["virginia"] > before["virginia"] + 40
    assert any("once ohio is lost" in each for each in result.assumptions)


def test_nothing_is_priced_after_a_loss_that_nobody_minds():
    assert {entry.lost for entry in priced({**MOVING, "region-failure": False}).protocols} == {""}


def test_a_demand_counts_although_the_chart_did_not_ask_for_it():
    result = priced({"consensus": True, "wan": True, "locality": True, "dynamic": False, "region-failure": True})
    assert GROUPS in by_protocol(result, "ohio")


def test_what_is_said_is_not_assumed():
    answers = {**MOVING, "region-failure": True}
    assumed = " ".join(priced(answers).assumptions)
    for option in ("--topology", "--replicas", "--leader", "--local", "--writes"):
        assert option in assumed
    message = priced(answers, topology="wan5", replicas=5, leader="virginia", local=0.9, write_share=1.0)
    assert not [each for each in message.assumptions if "(--" in each]
    conflicts = priced({"consensus": True, "wan": True, "locality": False}, conflict=0.5)
    assert not [each for each in conflicts.assumptions if "--conflict" in each]


def test_more_operations_nearby_cost_less():
    answers = {**MOVING, "region-failure": True}
    near, far = (by_protocol(priced(answers, local=share))["wpaxos"]["japan"] for share in (0.95, 0.5))
    assert near < far


def test_a_region_that_there_is_not_is_refused():
    with pytest.raises(ModelError, match=r"leader: the topology has no region 'mars'"):
        priced({**MOVING, "region-failure": True}, leader="mars")
