"""Crashes, pauses and partitions in virtual time, and the history that is checked around faults."""

import pytest

from bench.simulated.faults import FaultInjector
from bench.simulated.service import ReadService
from bench.suites.faults import parse_faults
from replica.consensus.registry import BUILT_IN
from replica.simulation.environment.world import World
from replica.verification import read_history
from tests.unit.bench.simulated.simulated_faults_support import FOLLOWER_CHOICES, simulate


@pytest.mark.parametrize(("faults", "replicas"), FOLLOWER_CHOICES)
def test_a_follower_is_one_that_the_fault_can_still_affect(faults, replicas):
    world = World(0)
    injector = FaultInjector(world, 0, regions=dict.fromkeys((1, 2, 3), ""), leader=lambda: 2, apply=lambda _: None)
    injector.schedule(parse_faults([f"{at}s {fault}" for at, fault in enumerate(faults)]), 9)
    world.run(9)
    assert [event.peer or event.replica for event in injector.events] == replicas


@pytest.mark.heavy
@pytest.mark.parametrize("fault", ["power-off leader", "pause leader", "partition leader", "partition region ohio"])
async def test_losing_the_leader_costs_an_election_and_no_operation(tmp_path, fault):
    run = await simulate(tmp_path, f"0.5s {fault} for 3s", cluster={"topology": "wan3", "leader": "ohio"})
    assert 300 < run.faults[0].pause_ms < 2000
    assert run.leader == "ohio" != run.leader_at_end
    assert (run.verdict.answer, run.verdict.digests, run.errors) == ("ok", "agree", {})


@pytest.mark.heavy
async def test_a_minority_costs_nothing_and_a_majority_stops_the_cluster(tmp_path):
    run = await simulate(tmp_path, "0.5s kill follower", "2s pause leader", "3s heal")
    assert min(run.series.completed[:4]) > 15
    assert run.series.completed[5] == 0 < run.series.completed[7]


@pytest.mark.heavy
async def test_all_replicas_recover_from_their_logs_deterministically(tmp_path):
    faults = [f"1s kill {replica} for 0.5s" for replica in (1, 2, 3)]
    first, second = [await simulate(tmp_path / name, *faults) for name in "ab"]
    assert (first.verdict.answer, first.verdict.digests) == ("ok", "agree")
    assert first.series == second.series
    assert min(usage.messages_sent for usage in first.resources if usage.replica) > 0


async def test_a_log_that_does_not_survive_the_crash_is_a_violation(tmp_path, monkeypatch):
    monkeypatch.setattr("bench.simulated.replica.SimulatedReplica._recover", lambda *_: None)
    run = await simulate(tmp_path, *(f"1s kill {replica} for 0.5s" for replica in (1, 2, 3)), protocol="abd")
    assert run.verdict.answer == "violation"


@pytest.mark.slow
@pytest.mark.parametrize("protocol", sorted(BUILT_IN.keys() - {"null"}))
async def test_every_protocol_survives_each_fault(tmp_path, protocol):
    faults = ("0.5s kill 1 for 3s", "5s pause 2 for 3s", "9s partition 3 for 3s")
    cluster = {"topology": "wan3", "consistency": "stale" if protocol == "dynamo" else "linearizable"}
    run = await simulate(tmp_path, *faults, protocol=protocol, seconds=16.0, rate=20.0, cluster=cluster)
    assert run.verdict.answer == ("not applicable" if protocol == "dynamo" else "ok")
    assert run.verdict.digests == "agree"
    assert all(sum(counts[-6:-1]) for counts in run.series.regions.values())


SMALL_HISTORY = {"history": {"fraction": 1.0, "operations_max": 40}, "rate": 200.0}


@pytest.mark.heavy
@pytest.mark.parametrize("workload", ["uniform", "zipfian", "transactions", "ycsb-e"])
async def test_a_full_history_goes_on_with_fewer_keys_until_after_the_fault(tmp_path, workload):
    changes = {"keys": 161, "group": 8, "preload": False}
    run = await simulate(tmp_path, "2.5s kill leader", workload=workload, changes=changes, **SMALL_HISTORY)
    assert run.verdict.answer == "ok", run.verdict.reason
    assert run.verdict.checked <= 400 < run.summary.operations
    invoked = [operation.invoked for operation in read_history(tmp_path / run.verdict.history).operations]
    assert any(2 < time < 2.5 for time in invoked)
    assert any(time > run.faults[0].pause_s[1] for time in invoked)
    assert "fewer keys" in "".join(run.notes)


@pytest.mark.heavy
async def test_stale_reads_after_a_late_fault_are_caught(tmp_path, monkeypatch):
    execute, first_answers = ReadService._execute, {}

    def stale_at_the_next_leader(self, read):
        answer = execute(self, read)
        first_server, first = first_answers.setdefault(read.operations, (self, answer))
        return answer if self is first_server else first

    monkeypatch.setattr(ReadService, "_execute", stale_at_the_next_leader)
    assert (await simulate(tmp_path, "2.5s kill leader", **SMALL_HISTORY)).verdict.answer == "violation"


@pytest.mark.heavy
async def test_a_history_that_cannot_reach_the_fault_gives_no_verdict(tmp_path):
    run = await simulate(tmp_path, "3s kill leader", changes={"keys": 1}, **SMALL_HISTORY)
    assert run.verdict.answer == "unknown"
    assert "does not cover kill" in run.verdict.reason


@pytest.mark.heavy
@pytest.mark.parametrize(
    "faults", [["1.9s power-off leader"], ["0.5s kill follower for 2.5s"]], ids=["election", "restart"]
)
async def test_a_history_that_ends_before_the_recovery_gives_no_verdict(tmp_path, faults):
    run = await simulate(tmp_path, *faults, changes={"keys": 1}, **SMALL_HISTORY)
    assert run.faults[0].at_s < run.verdict.until_s
    assert run.verdict.answer == "unknown"
    assert f"does not cover the recovery from {run.faults[0].kind}" in run.verdict.reason


@pytest.mark.heavy
async def test_a_cluster_that_never_recovers_is_stalled_and_has_a_verdict(tmp_path):
    load = {"in_flight": 3, "seconds": 5.0, "warm_up_s": 0.0, "window_s": 0.5}
    history = {"fraction": 1.0, "operations_max": 10}
    faults = ("2s kill 1", "2s kill 2", "3s kill 3")
    run = await simulate(tmp_path, *faults, load=load, history=history, cluster={"topology": "wan3"})
    assert "fewer keys" in "".join(run.notes)
    assert (run.verdict.answer, run.stood_still) == ("ok", True), run.verdict
