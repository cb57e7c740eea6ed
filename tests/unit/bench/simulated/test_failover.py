"""The cluster's recovery and the clients' failover are separate figures."""

import pytest

from bench.report.formatting import fault_lines
from bench.report.table_export import rows_of
from bench.results import FaultEvent, read_results
from bench.results.recovery import CommitLog
from tests.unit.bench.simulated.simulated_faults_support import simulate


@pytest.mark.parametrize(("protocol", "timeout_s"), [("multipaxos", 0.02), ("raft", 0.02), ("raft", 0.1)])
async def test_the_recovery_follows_the_election_timeout_and_the_wait_does_not(tmp_path, protocol, timeout_s):
    options = {"election_timeout_min_s": timeout_s, "election_timeout_max_s": 2 * timeout_s, "heartbeat_s": 0.005}
    run = await simulate(tmp_path, "0.3s power-off leader", protocol=protocol, seconds=1, cluster={"options": options})
    assert timeout_s - 0.005 < run.recovery_ms / 1e3 < 2 * timeout_s + 0.01
    assert run.impacts[0].longest_wait_ms > 250
    assert "client's timeout of 0.25 s" in "".join(fault_lines(run))
    assert rows_of([read_results(tmp_path)])[0]["fault_recovery_ms"] == run.recovery_ms


@pytest.mark.heavy
@pytest.mark.parametrize("fault", ["power-off 2", "partition 2", "drop 2", "hung-disk 2"])
async def test_clients_leave_a_replica_of_mencius_that_its_peers_find_gone(tmp_path, fault):
    run = await simulate(tmp_path, f"0.5s {fault}", protocol="mencius", rate=30, cluster={"topology": "wan3"})
    assert 250 < run.recovery_ms < max(impact.longest_wait_ms for impact in run.impacts) + 100 < 2000
    assert run.verdict.good


@pytest.mark.heavy
async def test_a_wait_for_the_clients_stall_timeout_is_named(tmp_path):
    run = await simulate(tmp_path, "0.5s power-off 2", protocol="epaxos", rate=30, cluster={"topology": "wan3"})
    assert "client's timeout of 3 s" in "".join(fault_lines(run))


def test_a_recovery_belongs_to_the_fault_that_caused_the_outage():
    commits = CommitLog(by_election=True)
    for tick in range(40):
        for replica, leads in ((1, True), (2, tick == 23), (3, tick >= 26)):
            commits.observe(tick / 10, replica, leads=leads, term=str(replica), position=0 if 20 < tick < 30 else tick)
    faults = [FaultEvent(at_s=1, kind="slow"), FaultEvent(at_s=2, until_s=2.1, kind="kill")]
    commits.annotate(faults)
    assert [fault.recovered_s for fault in faults] == [None, 2.6]


@pytest.mark.parametrize("by_election", [True, False])
@pytest.mark.parametrize(
    ("first_s", "healed_s", "recovered_s"),
    [
        *[(1.0, healed_s, None) for healed_s in (None, 3.5, 2.05, 2.02)],
        *[(first_s, None, 3.0) for first_s in (1.9, 1.99, 2.05)],  # commits in flight outlast a fault
    ],
)
def test_a_fault_that_the_log_outlived_has_no_recovery(by_election, first_s, healed_s, recovered_s):
    commits = CommitLog(by_election=by_election)
    for tick in range(40):  # the log stalls from 2 s to 3 s
        commits.observe(tick / 10, 1, leads=tick >= 30, term="2", position=0 if 20 < tick < 30 else tick)
    faults = [FaultEvent(at_s=first_s, until_s=healed_s, kind="kill"), FaultEvent(at_s=2.05, kind="kill")]
    commits.annotate(faults)
    assert [fault.recovered_s for fault in faults] == [recovered_s, 3.0]


async def test_an_outage_is_not_blamed_on_an_earlier_harmless_fault(tmp_path):
    run = await simulate(tmp_path, "0.2s kill follower", "1s power-off leader", seconds=2, cluster={"replicas": 5})
    harmless, harmful = run.faults
    assert harmless.recovery_ms is None
    assert run.recovery_ms == harmful.recovery_ms < 1000
    blamed = [f"it followed {harmful.detail} at 1.0 s" in line for line in fault_lines(run) if "longest pause" in line]
    assert blamed == [True, False]


@pytest.mark.parametrize("first", ["0.8s slow leader 1ms", "0.8s kill follower"])
async def test_a_milder_fault_just_before_an_outage_does_not_lengthen_it(tmp_path, first):
    run = await simulate(tmp_path, first, "1s power-off leader", seconds=2, cluster={"replicas": 5})
    harmless, harmful = run.faults
    assert harmless.recovery_ms is None
    assert run.recovery_ms == harmful.recovery_ms > 0


def test_the_loss_of_the_leader_keeps_its_outage_if_a_follower_fails_just_after():
    commits = CommitLog(by_election=True)
    for tick in range(40):  # the log stalls from 2 s to 3 s
        for replica, leads in ((1, tick < 19), (2, tick >= 30)):
            commits.observe(tick / 10, replica, leads=leads, term=str(replica), position=0 if 20 < tick < 30 else tick)
    faults = [FaultEvent(at_s=1.9, kind="kill", replica=1), FaultEvent(at_s=2.05, kind="kill", replica=3)]
    commits.annotate(faults)
    assert faults[0].recovered_s == 3.0


async def test_commits_in_flight_do_not_shift_an_outage_to_a_later_fault(tmp_path):
    faults = ("0.2s slow 1 1ms", "1s power-off 2", "1.1s slow 3 1ms")
    run = await simulate(tmp_path, *faults, protocol="mencius", seconds=2, rate=40, cluster={"topology": "wan3"})
    early, harmful, late = run.faults
    assert harmful.pause_s[0] - harmful.at_s > late.at_s - harmful.pause_s[0]
    assert early.recovery_ms is None
    assert run.recovery_ms == harmful.recovery_ms
    first, *others = [line for line in fault_lines(run) if "longest pause" in line]
    assert "it followed power-off 2 at 1.0 s" in first
    assert "it followed" not in "".join(others)


@pytest.mark.parametrize(
    ("last", "note"),
    [
        ("1s power-off leader", "(it followed kill 1 (follower) at 1.0 s and power-off 3 (leader) at 1.0 s)"),
        ("1s slow 3 1ms", None),
    ],
)
async def test_a_pause_names_all_simultaneous_faults_unless_it_was_idle(tmp_path, last, note):
    faults = ("0.01s slow 2 1ms", "1s kill follower", last)
    run = await simulate(tmp_path, *faults, seconds=2, rate=20, cluster={"replicas": 5})
    assert run.faults[0].pause_s == run.faults[1].pause_s
    line = fault_lines(run)[0]
    assert note in line if note else "it followed" not in line
