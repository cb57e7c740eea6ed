"""Tests that the model's formulas reproduce the numbers of the SIGMOD 2019 study."""

import math
from typing import Any

import msgspec
import numpy as np
import pytest

from bench.model import ModelError, Saturated, network_latency, queueing, quorum_latency
from bench.model.figures import FIGURES, distilled_table
from bench.model.formulas import STUDY_TABLE, Strategy, capacity, latency_ms, load
from bench.model.message_costs import STUDY_CODE, STUDY_CODE_EPAXOS, STUDY_FIGURES
from bench.model.rounds import PROTOCOLS, epaxos_capacity, fast_quorum, round_of, service_ms
from bench.model.rounds import capacity as round_capacity
from deploy.emulation.topology import load_topology
from tests.unit.bench.model.simulated_queue import simulate


@pytest.mark.parametrize(("conflict", "printed"), [(0.0, 20_452), (0.2, 17_373), (0.5, 14_172), (1.0, 10_843)])
def test_epaxos_capacity_falls_with_conflicts_as_published(conflict, printed):
    assert epaxos_capacity(5, conflict, STUDY_CODE_EPAXOS) == pytest.approx(printed, rel=1e-3)


def test_paxos_capacity_is_lower_with_the_studys_code_constants_than_in_its_figures():
    nine = round_of("multipaxos", 9)
    assert round_capacity(nine, STUDY_CODE) == pytest.approx(4_140, rel=2e-3)
    assert round_capacity(nine, STUDY_FIGURES) == pytest.approx(9_000, rel=2e-3)


def test_paxos_capacity_without_transmission_time_matches_the_conflict_figure():
    assert round_capacity(round_of("multipaxos", 5), STUDY_CODE, wire=False) == pytest.approx(7_874, rel=1e-4)


def test_leader_service_time_matches_the_studys_formula():
    n = 7
    by_hand = 2 * STUDY_CODE.t_out_ms + n * STUDY_CODE.t_in_ms + 2 * n * STUDY_CODE.wire_ms
    assert service_ms(round_of("multipaxos", n), STUDY_CODE) == pytest.approx(by_hand)


def test_the_distilled_loads_at_nine_replicas_are_four_and_four_thirds():
    assert [load(strategy) for strategy in STUDY_TABLE] == pytest.approx([4, 4 / 3, 4 / 3])
    assert capacity(STUDY_TABLE[2]) / capacity(STUDY_TABLE[0]) == pytest.approx(3)


def test_conflicts_double_the_load_of_a_leaderless_strategy():
    rows = {row["c"]: row["load"] for row in distilled_table() if row["strategy"] == "EPaxos"}
    assert rows[1.0] == pytest.approx(2 * rows[0.0])


def test_the_distilled_latency_goes_from_remote_to_local_with_locality():
    away = Strategy(name="x", replicas=9, quorum=3, leaders=3, locality=0.0)
    home = msgspec.structs.replace(away, locality=1.0)
    assert latency_ms(away, to_leader_ms=50, quorum_ms=1) == pytest.approx(51)
    assert latency_ms(home, to_leader_ms=50, quorum_ms=1) == pytest.approx(1)


@pytest.mark.parametrize(
    ("arrivals", "service", "scv", "formula"),
    [
        ("exponential", "constant", 1.0, queueing.md1),
        ("exponential", "exponential", 1.0, queueing.mm1),
        ("exponential", "gamma", 0.3, lambda rate, s: queueing.mg1(rate, s, s * math.sqrt(0.3))),
        ("exponential", "gamma", 2.0, lambda rate, s: queueing.gg1(rate, s, 1.0, 2.0)),
    ],
)
@pytest.mark.parametrize("load_share", [0.3, 0.7])
def test_waiting_times_match_a_discrete_event_simulation(arrivals, service, scv, formula, load_share):
    service_s = 0.001
    rate = load_share / service_s
    seen = simulate(rate, service_s, arrivals=arrivals, service=service, scv=scv, seed=7, confidence=0.999)
    assert seen.low_s <= formula(rate, service_s) <= seen.high_s


def test_gg1_generalizes_the_other_queues():
    assert queueing.gg1(500, 0.001, 1.0, 1.0) == pytest.approx(queueing.mm1(500, 0.001))
    assert queueing.gg1(500, 0.001, 1.0, 0.0) == pytest.approx(queueing.md1(500, 0.001))
    assert queueing.mg1(500, 0.001, 0.0) == pytest.approx(queueing.md1(500, 0.001))


@pytest.mark.parametrize(
    ("queue", "spread"), [(queueing.md1, ()), (queueing.mm1, ()), (queueing.mg1, (0.0005,)), (queueing.gg1, (1, 1))]
)
def test_a_load_beyond_capacity_raises_saturated(queue, spread):
    with pytest.raises(Saturated, match=r"saturated at 1,000/s") as refused:
        queue(1_000, 0.001, *spread)
    assert refused.value.capacity == pytest.approx(1_000)


def test_the_exact_order_statistic_matches_monte_carlo():
    for replicas, quorum in [(3, 2), (9, 5), (9, 3), (5, 5)]:
        round_trips = np.random.default_rng(1).normal(0.4271, 0.0476, size=(100_000, replicas - 1))
        waited = np.sort(round_trips)[:, quorum - 2]
        drawn, error = waited.mean(), waited.std(ddof=1) / math.sqrt(len(waited))
        assert quorum_latency.lan_ms(replicas, quorum) == pytest.approx(drawn, abs=5 * error)


def test_a_quorum_of_one_has_no_latency():
    assert quorum_latency.lan_ms(9, 1) == 0
    assert quorum_latency.wan_ms([10, 20], 1) == 0


def test_a_wan_quorum_waits_for_the_nearest_peers():
    assert quorum_latency.wan_ms([50, 10, 80, 20], 3) == 20


@pytest.mark.parametrize(
    ("protocol", "options", "printed"),
    [
        ("multipaxos", {}, {"virginia": 22.8, "ohio": 11.8, "california": 61}),
        ("epaxos", {}, {"virginia": 11.7, "ohio": 11.4, "california": 50}),
        ("epaxos", {"conflict": 1.0}, {"virginia": 25.2, "ohio": 25.4, "california": 99}),
        ("wpaxos", {"conflict": 1.0}, {"virginia": 11.6, "ohio": 0.5, "california": 50}),
        ("wpaxos", {"conflict": 0.4}, {"virginia": 5.0, "ohio": 0.5, "california": 20}),
        ("wpaxos", {"zone_failures": 1, "conflict": 1.0}, {"virginia": 22.6, "ohio": 11.4, "california": 61}),
        ("wpaxos", {"zone_failures": 1}, {"virginia": 11.5, "ohio": 11.4, "california": 50}),
        ("vpaxos", {"conflict": 0.6}, {"virginia": 7.3, "ohio": 0.5, "california": 30}),
    ],
)
def test_three_region_latencies_match_the_studys_measurements(protocol, options, printed):
    """Match the study's conflict experiment within 20 % or 2 ms; this model omits CPU time."""
    result = {
        time.region: time.total_ms for time in network_latency.network_ms(protocol, load_topology("wan3"), 3, **options)
    }
    for region, measured in printed.items():
        assert result[region] == pytest.approx(measured, rel=0.2, abs=2.0), region


def test_remote_objects_are_owned_by_the_leader_or_spread_over_regions():
    wan3 = load_topology("wan3")
    own, wide = wan3.round_trip("ohio", "ohio"), wan3.round_trip("ohio", "california")
    near = wan3.round_trip("ohio", "virginia")

    def of(**options: Any) -> dict[str, float]:
        result = network_latency.network_ms("wpaxos", wan3, 3, zone_failures=1, **options)
        return {time.region: time.total_ms for time in result}

    assert of(locality=1.0, spread=True) == of(locality=1.0)
    assert of(locality=0.0)["ohio"] == pytest.approx(own + near), "the first region is the owner: nothing is remote"
    # Virginia's quorum is with Ohio, California's with Ohio as well.
    assert of(locality=0.0, spread=True)["ohio"] == pytest.approx(own + (near + near + wide + wide) / 2)
    assert of(locality=0.5, spread=True)["ohio"] == pytest.approx(own + (near + (near + near + wide + wide) / 2) / 2)


@pytest.mark.parametrize(("replicas", "quorum"), [(3, 2), (5, 3), (7, 5), (9, 6)])
def test_the_fast_quorum_size_is_that_of_corrected_epaxos(replicas, quorum):
    assert fast_quorum(replicas) == quorum


@pytest.mark.parametrize(
    ("call", "field"),
    [
        (lambda: round_of("paxos-but-better", 3), "protocol"),
        (lambda: round_of("fpaxos", 3, q2=4), "q2"),
        (lambda: round_of("epaxos", 5, conflict=1.5), "conflict"),
        (lambda: round_of("wpaxos", 9, zones=10), "zones"),
        (lambda: round_of("multipaxos", 0), "replicas"),
        (lambda: network_latency.network_ms("multipaxos", load_topology("wan3"), 3, leader="mars"), "leader"),
        (lambda: network_latency.network_ms("wpaxos", load_topology("wan3"), 3, owner="mars"), "owner"),
        (lambda: network_latency.network_ms("wpaxos", load_topology("wan3"), 3, locality=-0.1), "locality"),
        (lambda: network_latency.network_ms("wpaxos", load_topology("wan3"), 3, zone_failures=3), "zone_failures"),
        (lambda: quorum_latency.lan_ms(3, 4), "quorum"),
        (lambda: load(Strategy(name="x", replicas=3, quorum=2, leaders=4)), "leaders"),
        (lambda: queueing.md1(-1, 1e-3), "rate"),
    ],
)
def test_invalid_parameters_are_rejected_by_name(call, field):
    with pytest.raises(ModelError, match=rf"^{field}: "):
        call()


def test_every_protocol_has_a_round_and_a_network_latency():
    for protocol in PROTOCOLS:
        replicas = 1 if protocol == "null" else 5
        assert round_capacity(round_of(protocol, replicas), STUDY_FIGURES) > 0
        assert len(network_latency.network_ms(protocol, load_topology("wan5"), replicas)) == 5


def test_latency_rises_along_every_curve_of_the_figures():
    for make in FIGURES.values():
        figure = make()
        for series in figure.series:
            assert len(series.x) == len(series.y) > 1
            if figure.name != "epaxos-conflict":
                assert list(series.y) == sorted(series.y), series.label
