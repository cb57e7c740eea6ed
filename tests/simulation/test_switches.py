"""Simulation tests of protocol switches: random ones under faults, and what each epoch's checker and leader do."""

import msgspec
import pytest

from replica.consensus.interface import Send
from replica.consensus.raft import PROTOCOL as RAFT
from replica.consensus.raft.messages import Heartbeat
from replica.consensus.registry import available, find_protocol
from replica.consensus.simulation_spec import SWITCHABLE
from replica.consensus.switching import why_not_switchable
from replica.simulation.faults.scenarios import Fault
from replica.simulation.faults.switches import decode_switch, encode_switch
from replica.simulation.plan import ALIAS, FaultProfile
from replica.simulation.runner import Simulation, plan_of, run
from replica.simulation.violation import Violation

pytestmark = pytest.mark.heavy

MULTIPAXOS = find_protocol("multipaxos")


def quiet_switch(name, replicas=3):
    """Return a simulation without faults, in which MultiPaxos switches to ``name`` after 4 election timeouts."""
    plan = plan_of(0, MULTIPAXOS, replicas, "none", operations=40)
    switch = Fault(at=4 * plan.unit_s, kind="switch", detail=encode_switch(name, {"window_slots": 16}))
    hosts = tuple(msgspec.structs.replace(host, snapshot_s=0.002 * number) for number, host in enumerate(plan.hosts, 1))
    return Simulation(msgspec.structs.replace(plan, faults=(switch,), hosts=hosts), MULTIPAXOS, replicas)


def test_the_simulator_switches_among_all_built_in_protocols_that_can():
    switchable = {name for name in available() if not why_not_switchable(find_protocol(name))}
    assert switchable == {*SWITCHABLE, "null", "bodega", "n2paxos"}


def test_switches_leave_the_rest_of_a_plan_as_it_is():
    without, with_switches = (plan_of(3, RAFT, 3, FaultProfile(switches=share)) for share in (0.0, 1.0))
    assert set(without.faults) < set(with_switches.faults)
    search = msgspec.structs.replace(with_switches.search, drawn_with=without.fault_digest())
    assert msgspec.structs.replace(with_switches, faults=without.faults, search=search, protocols=()) == without


def test_the_protocol_under_test_keeps_its_fixed_options():
    plans = [plan_of(seed, RAFT, 3, "switches", options={"batch_max": 5}) for seed in range(20)]
    switches = [decode_switch(fault.detail) for plan in plans for fault in plan.faults if fault.kind == "switch"]
    assert {name for name, _ in switches} == {*SWITCHABLE, ALIAS} - {"raft"}
    assert {options["batch_max"] for name, options in switches if name == ALIAS} == {5}


@pytest.mark.parametrize("name", SWITCHABLE)
def test_the_new_protocol_leads_before_any_timeout(name):
    simulation = quiet_switch(name)
    world, seen = simulation.world, {}

    def observe():
        drivers = [host.process.driver for host in simulation.members() if host.process and host.process.driver]
        if entered := [driver for driver in drivers if driver.epoch == 2]:
            seen.setdefault("entered", world.now)
            leading = sum(driver.status().accepting for driver in entered)
            if leading == (1 if simulation.protocols.find(name).capabilities.routing == "leader" else 3):
                seen["serving"] = world.now
                return
        world.after(0.002, observe)

    world.at(4 * simulation.plan.unit_s, observe)
    assert simulation.run().counters["protocol switches"] == 1
    assert seen["serving"] - seen["entered"] < MULTIPAXOS.options().retransmit_s / 2


def test_an_epoch_is_observed_by_the_checker_of_its_own_protocol():
    simulation = quiet_switch("raft")
    simulation.run()
    leader = simulation.find_leader().replica
    heartbeat = Heartbeat(*[1] * len(Heartbeat.__struct_fields__))
    with pytest.raises(Violation, match="one leader a term"):
        simulation.oracle.checker.sent(leader % 3 + 1, Send((leader,), heartbeat), 2)


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("name", [*SWITCHABLE, "bodega", "n2paxos"])
def test_random_switches_under_all_other_faults_are_clean(name, replicas):
    reports = [run(seed, find_protocol(name), replicas, "switches") for seed in range(10)]
    assert sum(report.counters.get("protocol switches", 0) for report in reports) >= 5


@pytest.mark.parametrize("seed", range(3))
def test_a_replica_that_could_elect_itself_but_not_decide_does_not_campaign(seed):
    """With q1 = 1 and q2 = 3, only the middle of a chain can decide. The ends would depose each other for ever."""
    spec = find_protocol("fpaxos")
    plan = plan_of(seed, spec, 3, "none", options={"q2": 3}, operations=20)
    report = run(plan.seed, spec, 3, plan=msgspec.structs.replace(plan, endurance="chain"))
    assert report.counters["endured: chain"] == 1
