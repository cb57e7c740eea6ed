"""In virtual time a power-off loses what was not synced, and clients find the replicas that come back."""

from pathlib import Path

import pytest

from bench.results import read_results
from bench.runs.progress import SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.suites.config import parse_suite
from replica.consensus.registry import BUILT_IN
from tests.unit.bench.simulated.simulated_faults_support import simulate

EARLY_RAFT = f"{Path(__file__).with_name('faulty_failovers.py')}:ACKNOWLEDGES_BEFORE_SYNC"


async def verdicts(directory, protocol, repetitions, kind="power-off"):
    """Take all replicas down at once, on disks whose syncs take hundreds of round trips."""
    experiment = {
        "name": "x",
        "workload": "writes",
        "cluster": {"sync_mode": "thread", "simulated": {"sync_s": 0.05}},
        "load": {"loop": "open", "rate": 100, "seconds": 1.5, "warm_up_s": 0.0},
        "faults": [{"at_s": 0.5, "kind": kind, "replica": replica, "for_s": 0.2} for replica in (1, 2, 3)],
    }
    targets = [{"target": "simulated", "protocol": protocol}]
    suite = parse_suite({"repetitions": repetitions, "targets": targets, "experiments": [experiment]})
    await run_suite(suite, Settings(directory=directory, ceilings=False), SilentProgress())
    runs = read_results(directory).runs
    assert [run.failure for run in runs] == [None] * repetitions
    return [run.verdict for run in runs]


@pytest.mark.heavy
async def test_acknowledging_before_the_sync_is_a_violation_only_if_the_power_fails(tmp_path):
    assert sum(verdict.bad for verdict in await verdicts(tmp_path / "off", EARLY_RAFT, 10)) >= 9
    assert all(verdict.good for verdict in await verdicts(tmp_path / "killed", EARLY_RAFT, 2, "kill"))


async def test_raft_survives_a_power_cut(tmp_path):
    assert all(verdict.good for verdict in await verdicts(tmp_path, "raft", 2))


@pytest.mark.slow
@pytest.mark.parametrize("protocol", sorted(BUILT_IN.keys() - {"null", "dynamo"}))
async def test_every_linearizable_protocol_survives_a_power_cut(tmp_path, protocol):
    assert all(verdict.good for verdict in await verdicts(tmp_path, protocol, 10))


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("kind", "returning"), [("kill", (1, 2, 3)), ("kill", (2, 3)), ("kill", (1, 3)), ("power-off", (1, 2, 3))]
)
async def test_clients_wait_only_for_the_election_after_a_restart(tmp_path, kind, returning):
    faults = [f"0.5s {kind} {replica}{' for 0.3s' * (replica in returning)}" for replica in (1, 2, 3)]
    run = await simulate(tmp_path, *faults)
    assert run.summary.max_ms < 300 + 1000
    assert run.verdict.good
