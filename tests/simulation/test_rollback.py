"""Simulation tests of disk rollback under every kind of protocol. The planted bug is in the zoo."""

import pytest

from replica.consensus.registry import find_protocol
from replica.simulation import Simulation, SimulationFailure, plan_of, run
from replica.simulation._compat import ROLLBACK_CHECK

SEEDS = [
    seed
    for seed in range(12)
    if any(fault.kind == "go back" for fault in plan_of(seed, find_protocol("raft"), 3).faults)
]


@pytest.mark.parametrize("protocol", ["multipaxos", "fpaxos", "raft", "epaxos", "wpaxos", "abd"])
def test_a_rolled_back_disk_is_detected_and_nothing_is_lost(protocol):
    for seed in SEEDS:
        report = run(seed, find_protocol(protocol), 3, operations=100)
        assert ROLLBACK_CHECK in report.checks
        if report.counters.get("replicas stopped after a disk rollback"):
            return
    pytest.fail("no disk was rolled back")


def test_half_of_the_plans_roll_back_one_disk():
    assert 3 <= len(SEEDS) <= 9
    for seed in SEEDS:
        faults = plan_of(seed, find_protocol("raft"), 3).faults
        assert sum(fault.kind == "go back" for fault in faults) == 1


def test_a_rollback_waits_until_removed_replicas_that_still_run_would_detect_it(monkeypatch):
    # The copy of r2's disk is from the first epoch. r1 was removed later, and does not know r2's last start.
    report = run(79, find_protocol("multipaxos"), 3)
    assert report.counters["disks rolled back"] == 1
    # The scenario occurred: if the injector considers only members, the removed replica accepts the disk.
    monkeypatch.setattr(Simulation, "around", Simulation.members)
    with pytest.raises(SimulationFailure, match="is accepted, but its disk was rolled back"):
        run(79, find_protocol("multipaxos"), 3)
