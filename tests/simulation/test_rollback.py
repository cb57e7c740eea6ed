"""Simulation tests of disk rollback under every kind of protocol. The planted bug is in the zoo."""

import pytest
from msgspec.structs import replace

from replica.consensus.registry import find_protocol
from replica.simulation import FaultProfile, Simulation, plan_of, run
from replica.simulation.faults.disk_rollback import DiskRollback
from replica.simulation.faults.scenarios import SAME, Fault
from replica.simulation.server.rollback_check import ROLLBACK_CHECK
from replica.simulation.violation import Violation

pytestmark = pytest.mark.heavy


def rollbacks_in(seed, spec, profile="all"):
    return sum(fault.kind == "go back" for fault in plan_of(seed, spec, 3, profile).faults)


@pytest.mark.parametrize("protocol", ["multipaxos", "fpaxos", "raft", "epaxos", "wpaxos", "abd"])
def test_a_rolled_back_disk_is_detected_and_nothing_is_lost(protocol, pinned):
    spec = find_protocol(protocol)
    reports = (run(seed, spec, 3, operations=100) for seed in pinned.seeds() if rollbacks_in(seed, spec))
    report = next(report for report in reports if report.counters.get("replicas stopped after a disk rollback"))
    assert ROLLBACK_CHECK in report.checks


def test_a_rejected_grantor_may_have_forgotten_its_leases(pinned):
    """A grantor's disk is rolled back to an earlier epoch, from which it enters the holder's epoch again."""
    spec = find_protocol("bodega")
    counters = (Simulation(plan, spec, 3).run().counters for plan in pinned.plans("bodega-rolled-back-grantor"))
    assert any(each.get("disks rolled back") and each.get("epoch switches") for each in counters)


def test_half_of_the_plans_without_moves_roll_back_one_disk():
    rollbacks = [rollbacks_in(seed, find_protocol("raft"), FaultProfile(moves=0.0)) for seed in range(12)]
    assert 3 <= sum(rollbacks) <= 9
    assert max(rollbacks) == 1


class RollbackAfterRemoval(Simulation):
    """r3 is cut off and replaced, and keeps running. r2 restarts, and then its older disk is to be put back."""

    def __init__(self):
        spec = find_protocol("multipaxos")
        super().__init__(replace(plan_of(0, spec, 3, "none", operations=20), chaos_s=10.0, protocols=()), spec, 3)
        self.world.at(2.0, self._remove_r3)

    def _remove_r3(self):
        world, r2 = self.world, self.hosts[2]
        rollback = DiskRollback(world, self.network, r2, [], unit_s=self.plan.unit_s, healed=lambda: self.healed)
        self.network.block([pair for peer in (1, 2, 4) for pair in ((3, peer), (peer, 3))], hold=False)
        assert self.replace_member(self.hosts[3])
        world.at(5.0, r2.shut_down)
        world.at(5.1, r2.start)
        world.at(7.0, self.network.unblock, [(2, 3)])
        world.at(7.0, self.faults._restore_copy, rollback)
        world.at(8.0, super()._retire, 3)

    def _retire(self, replica):
        if replica != 3:
            super()._retire(replica)


def test_a_rollback_waits_until_removed_replicas_that_still_run_would_detect_it(monkeypatch):
    assert RollbackAfterRemoval().run().counters["disks rolled back"] == 1
    # The scenario occurred: if the injector considers only members, the removed replica accepts the disk.
    monkeypatch.setattr(Simulation, "around", Simulation.members)
    with pytest.raises(Violation, match="is accepted, but its disk was rolled back"):
        RollbackAfterRemoval().run()


class LossDuringSwitch(Simulation):
    """With q2 = 1, the isolated leader decides a switch to majorities alone. Its disk is then to be lost."""

    def __init__(self, fault):
        spec = find_protocol("fpaxos")
        plan = plan_of(0, spec, 3, "none", operations=20, options={"q2": 1})
        super().__init__(replace(plan, chaos_s=6.0, protocols=()), spec, 3)
        self.world.at(2.0, self._switch, fault)

    def _switch(self, fault):
        leader = self.find_leader()
        self.network.block(self.faults.pairs("isolate", leader.replica), hold=False)
        assert self.switch_protocol("fpaxos", {"q1": 2, "q2": 2})
        self.faults.last_target = leader.replica
        self.world.at(4.0, self.faults.inject, Fault(at=4.0, kind=fault, target=SAME))


@pytest.mark.parametrize("fault", ["wipe", "corrupt", "replace"])
def test_no_replica_is_lost_while_the_others_need_it_to_leave_their_epoch(fault):
    counters = LossDuringSwitch(fault).run().counters
    assert (counters["protocol switches"], counters["faults without a target"]) == (1, 1)
