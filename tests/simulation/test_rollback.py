"""Disks that are put back to an older copy, under every kind of protocol. The planted bug lives in the zoo."""

import pytest

from replica.consensus.registry import find_protocol
from replica.simulation import plan_of, run
from replica.simulation.server.rollback_detector import ROLLBACK_CHECK

SEEDS = [
    seed
    for seed in range(12)
    if any(fault.kind == "go back" for fault in plan_of(seed, find_protocol("raft"), 3).faults)
]


@pytest.mark.parametrize("protocol", ["multipaxos", "fpaxos", "raft", "epaxos", "wpaxos", "abd"])
def test_a_disk_that_went_back_is_recognised_and_nothing_is_lost(protocol):
    for seed in SEEDS:
        report = run(seed, find_protocol(protocol), 3, operations=100)
        assert ROLLBACK_CHECK in report.checks
        if report.counters.get("replicas stopped after a disk rollback"):
            return
    pytest.fail("no disk ever went back")


def test_in_half_of_the_plans_a_disk_goes_back_once():
    assert 3 <= len(SEEDS) <= 9
    for seed in SEEDS:
        faults = plan_of(seed, find_protocol("raft"), 3).faults
        assert sum(fault.kind == "go back" for fault in faults) == 1


def test_a_disk_does_not_go_back_while_a_removed_replica_that_still_runs_would_not_notice():
    # A copy of r2's disk is of the first epoch. r1 was removed after that, and has not heard of r2's last start.
    report = run(79, find_protocol("multipaxos"), 3)
    assert report.counters["disks rolled back"] == 1
