"""Tests of the analytic Synod model and its calibration."""

import os

import msgspec
import pytest

from bench.calibration.components import background_cores
from bench.calibration.protocol_steps import measure_steps
from bench.model import ModelError, Saturated
from bench.model.calibration import Calibration, RoundCosts
from bench.model.calibration_files import BUSY_SHARE, combine, load, reliability_warnings, store
from bench.model.synod_model import Deployment, capacity, closed_loop, open_loop
from deploy.emulation.topology import load_topology
from tests.unit.bench.model.synod_model_support import MACHINE, STEPS

PAXOS = Deployment(protocol="multipaxos")
CONTENTION = 1.2
FOLLOWING_US = CONTENTION * (STEPS.following_turn_us + 2 * MACHINE.loop_us)
"""A follower's step, plus the two main loop iterations on the critical path of a vote."""


def test_throughput_grows_with_load_up_to_capacity():
    points = [closed_loop(MACHINE, PAXOS, count) for count in (1, 16, 64, 256, 512)]
    rates = [point.throughput for point in points]
    assert rates == sorted(rates)
    assert all(rate <= capacity(MACHINE, PAXOS) * (1 + 1e-6) for rate in rates)
    assert [point.latency_ms for point in points] == sorted(point.latency_ms for point in points)


def test_littles_law_holds_at_every_point():
    for count in (1, 7, 64, 2_000):
        point = closed_loop(MACHINE, msgspec.structs.replace(PAXOS, topology=load_topology("wan3")), count)
        assert point.latency_ms == pytest.approx(sum(region.latency_ms for region in point.regions) / 3)
        shares = [count / 3 / region.latency_ms * 1e3 for region in point.regions]
        assert sum(shares) == pytest.approx(point.throughput, rel=1e-3)


def test_the_latency_breakdown_sums_to_the_latency():
    point = closed_loop(MACHINE, PAXOS, 1)
    assert point.limit == "path"
    assert sum(point.parts_ms.values()) == pytest.approx(point.latency_ms)


def test_the_quorum_wait_excludes_the_leaders_own_fsync():
    synced = closed_loop(MACHINE, PAXOS, 1)
    assert synced.parts_ms["the quorum"] == pytest.approx((1200 + FOLLOWING_US - 700) / 1e3)
    many = closed_loop(MACHINE, PAXOS, 101)
    more = 100 * (1.5 - 0.2 + CONTENTION * STEPS.following_operation_us)
    assert many.parts_ms["the quorum"] - synced.parts_ms["the quorum"] == pytest.approx(more / 1e3)


def test_without_fsync_an_operation_waits_only_for_the_round():
    unsynced = closed_loop(MACHINE, msgspec.structs.replace(PAXOS, durability="none"), 1)
    assert unsynced.parts_ms["the quorum"] == pytest.approx((200 + FOLLOWING_US) / 1e3)
    assert unsynced.latency_ms < closed_loop(MACHINE, PAXOS, 1).latency_ms


@pytest.mark.parametrize(("durability", "kind"), [("none", "served"), ("sync", "synced")])
def test_single_replica_work_is_not_counted_twice(durability, kind):
    alone = msgspec.structs.replace(PAXOS, protocol="null", replicas=1, durability=durability)
    for count in (1, 64, 512):
        took_us = getattr(MACHINE, f"{kind}_frame_us") + count * getattr(MACHINE, f"{kind}_operation_us")
        assert closed_loop(MACHINE, alone, count).latency_ms == pytest.approx(took_us / 1e3)


def test_unbatched_commands_cost_cpu_but_share_iterations_and_fsyncs():
    single = msgspec.structs.replace(PAXOS, batch_max=1)
    assert closed_loop(MACHINE, single, 1) == closed_loop(MACHINE, PAXOS, 1)
    together, apart = closed_loop(MACHINE, PAXOS, 256), closed_loop(MACHINE, single, 256)
    more = {name: apart.parts_ms[name] - part for name, part in together.parts_ms.items()}
    in_company_us = (CONTENTION - 1) * MACHINE.node_command_us
    assert more["client and one replica"] == pytest.approx(255 * (MACHINE.served_command_us + in_company_us) / 1e3)
    assert more["protocol"] < 0.1
    assert more["the quorum"] < 0.1
    assert capacity(MACHINE, single) < capacity(MACHINE, PAXOS)


def test_work_costs_more_where_there_are_more_processes_than_cores():
    roomy = msgspec.structs.replace(MACHINE, cores=4)
    assert MACHINE.contention(2, 64) == 1
    assert MACHINE.contention(3, 64) == pytest.approx(CONTENTION)
    served = [closed_loop(machine, PAXOS, 64).parts_ms["client and one replica"] for machine in (MACHINE, roomy)]
    work_us = 380 + 64 * 4.5
    assert served[0] - served[1] == pytest.approx((CONTENTION - 1) * work_us / 1e3)
    unmeasured = msgspec.structs.replace(MACHINE, busy_frame_us=0.0, busy_operation_us=0.0)
    assert unmeasured.contention(4, 64) == 1


def test_two_phases_wait_for_two_rounds():
    writes = closed_loop(MACHINE, msgspec.structs.replace(PAXOS, protocol="abd"), 1)
    one = closed_loop(MACHINE, PAXOS, 1)
    another_round_ms = (1200 + FOLLOWING_US) / 1e3
    assert writes.latency_ms - one.latency_ms == pytest.approx(another_round_ms)


def test_reads_wait_for_read_frames_but_not_for_fsync():
    read, write = (msgspec.structs.replace(PAXOS, write_share=share) for share in (0.0, 1.0))
    assert closed_loop(MACHINE, read, 1).latency_ms < closed_loop(MACHINE, write, 1).latency_ms - 0.4
    roomy = msgspec.structs.replace(MACHINE, cores=16)
    mixed = closed_loop(roomy, msgspec.structs.replace(PAXOS, write_share=0.5), 64)
    assert mixed.limit == "path"
    assert mixed.parts_ms["gathering"] > 0
    assert sum(mixed.parts_ms.values()) == pytest.approx(mixed.latency_ms)
    # A single caller never waits for another's frame.
    assert closed_loop(MACHINE, msgspec.structs.replace(PAXOS, write_share=0.5), 1).parts_ms["gathering"] == 0


def test_unmeasured_cluster_sizes_use_the_nearest_measured_one():
    seven = msgspec.structs.replace(PAXOS, replicas=7)
    five = msgspec.structs.replace(PAXOS, replicas=5)
    assert closed_loop(MACHINE, seven, 16).latency_ms > closed_loop(MACHINE, five, 16).latency_ms


def test_remote_regions_pay_the_round_trip_to_the_leader():
    point = closed_loop(MACHINE, msgspec.structs.replace(PAXOS, topology=load_topology("wan5"), replicas=5), 5)
    by_region = {entry.region: entry for entry in point.regions}
    assert by_region["japan"].latency_ms - by_region["ohio"].latency_ms == pytest.approx(155.5, abs=0.2)


@pytest.mark.parametrize(("round_trip_ms", "added_ms"), [(50, 2.0), (1, 0.2)])
def test_each_message_over_slow_links_wakes_its_receiver(tmp_path, round_trip_ms, added_ms):
    (pings := tmp_path / "pings.txt").write_text(f"a b {round_trip_ms}\na c {round_trip_ms}\nb c {round_trip_ms}\n")
    deployment = msgspec.structs.replace(PAXOS, topology=load_topology(str(pings)))
    awake, asleep = (closed_loop(msgspec.structs.replace(MACHINE, wake_us=us), deployment, 3) for us in (0, 500))
    assert asleep.latency_ms - awake.latency_ms == pytest.approx(added_ms)  # to the leader, to a follower, and back


def test_an_open_loop_beyond_capacity_is_saturated_and_below_it_finite():
    limit = capacity(MACHINE, PAXOS)
    with pytest.raises(Saturated) as refused:
        open_loop(MACHINE, PAXOS, limit * 1.01)
    assert refused.value.capacity == pytest.approx(limit)
    calm, busy = (open_loop(MACHINE, PAXOS, limit * share) for share in (0.05, 0.9))
    assert 0 < calm.latency_ms < busy.latency_ms < float("inf")
    assert busy.batch > calm.batch


@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"protocol": "raft"}, "protocol"),
        ({"durability": "maybe"}, "durability"),
        ({"batch_max": 0}, "batch_max"),
        ({"value_bytes": 0}, "value_bytes"),
    ],
)
def test_an_invalid_deployment_is_rejected_by_field(change, field):
    with pytest.raises(ModelError, match=rf"^{field}: "):
        closed_loop(MACHINE, msgspec.structs.replace(PAXOS, **change), 1)


def test_a_calibration_round_trips_through_its_file(tmp_path):
    path = tmp_path / "deep" / "calibration.json"
    store(path, MACHINE)
    assert load(path) == MACHINE


def test_a_missing_or_corrupt_calibration_gives_advice(tmp_path):
    with pytest.raises(ModelError, match="synod model calibrate"):
        load(tmp_path / "none.json")
    broken = tmp_path / "broken.json"
    broken.write_text("{")
    with pytest.raises(ModelError, match="cannot be read"):
        load(broken)
    store(broken, msgspec.structs.replace(MACHINE, format=99))
    with pytest.raises(ModelError, match="calibrate again"):
        load(broken)


def a_pass(**changes: object) -> Calibration:
    return msgspec.structs.replace(MACHINE, **changes)


def test_a_constant_is_the_median_of_its_passes_with_their_spread():
    result = combine([a_pass(hop_us=80.0), a_pass(hop_us=90.0), a_pass(hop_us=400.0)])
    assert result.hop_us == 90
    assert result.spread["hop_us"] == pytest.approx(320 / 90, abs=1e-3)
    assert result.passes == 3
    slower = RoundCosts(answered_us=(240, 300), leading_us=200, following_us=130)
    result = combine([a_pass(), a_pass(rounds={"3": slower}), a_pass(rounds={"3": slower})])
    assert result.rounds == {"3": slower}
    assert result.steps == MACHINE.steps


def test_combining_no_passes_is_an_error():
    with pytest.raises(ModelError, match="no pass"):
        combine([])


def test_background_load_or_high_spread_makes_a_calibration_unreliable():
    assert reliability_warnings(MACHINE) == []
    (busy,) = reliability_warnings(a_pass(others_cores=MACHINE.cores * BUSY_SHARE * 1.5))
    assert "idle machine" in busy
    (moving,) = reliability_warnings(combine([a_pass(sync_us=500.0), a_pass(sync_us=800.0), a_pass(sync_us=2_000.0)]))
    assert moving.startswith("sync_us varied by")
    assert moving.endswith("it is the time to sync one record to disk")


def test_background_load_is_at_most_the_core_count():
    assert 0 <= background_cores(0.05) <= (os.cpu_count() or 1)


def test_a_stored_calibration_has_a_line_for_each_list_of_numbers(tmp_path):
    path = tmp_path / "calibration.json"
    store(path, MACHINE)
    assert "[300, 380, 450, 520]" in path.read_text()


# Messages per write and peer, as in docs/reference/comparison.md.
MESSAGES_A_PEER = {"multipaxos": 2, "fpaxos": 2, "raft": 2, "epaxos": 3, "abd": 4, "wpaxos": 3, "null": 0}


@pytest.mark.parametrize(
    ("protocol", "replicas", "messages"),
    [
        (protocol, replicas, each * (replicas - 1))
        for protocol, each in MESSAGES_A_PEER.items()
        for replicas in ((1,) if protocol == "null" else (3, 5))
    ],
)
def test_messages_per_step_match_the_protocol_table(protocol, replicas, messages):
    cost = measure_steps(protocol, replicas, iterations=40)
    assert cost.messages == pytest.approx(messages, abs=0.5)
    assert cost.writes >= replicas
    assert cost.leading_us > 0


@pytest.mark.parametrize("protocol", ["vpaxos", "wankeeper"])
def test_protocols_with_a_master_can_be_calibrated(protocol):
    assert measure_steps(protocol, 3, iterations=20).writes >= 3


def test_commands_proposed_in_one_step_share_messages():
    alone = measure_steps("multipaxos", 3, iterations=40)
    together = measure_steps("multipaxos", 3, commands_per_step=16, iterations=40)
    assert together.messages == pytest.approx(alone.messages, abs=0.5)


def test_a_cold_step_is_not_much_cheaper_than_a_warm_one():
    busy = measure_steps("multipaxos", 3, iterations=30)
    cold = measure_steps("multipaxos", 3, iterations=30, cold=True)
    assert cold.messages == pytest.approx(busy.messages, abs=0.5)
    assert cold.leading_us > busy.leading_us / 4
