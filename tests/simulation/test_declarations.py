"""The simulator follows a protocol's declaration, whatever the protocol and its options are called."""

import pytest
from msgspec.structs import replace

from replica.consensus.raft import PROTOCOL as RAFT
from replica.consensus.registry import BUILT_IN, find_protocol
from replica.simulation import SimulationSpec, plan_of
from replica.simulation.declarations import is_valid, replicas_for
from replica.simulation.invariants.registry import default_checker_name
from tests.simulation import primary


def plans(spec, count=60, **options):
    return [plan_of(seed, spec, replicas_for(seed, spec, options), options=options) for seed in range(count)]


def drift(plan):
    if any(fault.kind == "clock jump" for fault in plan.faults):
        return 1.0
    rates = [*plan.clock_rates, *(fault.number for fault in plan.faults if fault.kind == "clock rate")]
    return 1 - min(rates) / max(rates)


@pytest.mark.parametrize("name", sorted(BUILT_IN))
def test_the_default_seeds_try_every_declared_value_in_valid_combinations(name):
    spec = find_protocol(name)
    drawn = plans(spec, 100)
    assert all(is_valid(spec, plan.replicas, plan.options) for plan in drawn)
    assert {plan.replicas for plan in drawn} == set(spec.simulation.replicas)
    for option, values in spec.simulation.options.items():
        assert {plan.options[option] for plan in drawn if option in plan.options} == set(values), option


@pytest.mark.parametrize("spec", [RAFT, replace(RAFT, simulation=None)])
def test_clocks_stay_within_the_drift_of_a_lease_that_is_set_by_hand(spec):
    assert 0.049 < max(map(drift, plans(spec, lease_s=0.3, lease_drift=0.05))) < 0.05
    assert max(map(drift, plans(spec, lease_s=0.0))) == 1.0


def test_a_declared_election_timeout_is_the_unit_of_time():
    declared = replace(RAFT.simulation, election_timeout=lambda options: options.heartbeat_s * 100)
    assert plan_of(0, replace(RAFT, simulation=declared), 3, options={"heartbeat_s": 0.03}).unit_s == 3


def test_a_declared_drift_bounds_the_clocks_of_a_protocol_without_lease_options():
    spec = replace(primary.PROTOCOL, simulation=SimulationSpec(clock_drift=lambda options: 0.2))
    assert 0.19 < max(map(drift, plans(spec))) < 0.2


def test_a_fixed_leader_is_spared_lost_disks_and_lasting_faults():
    def is_lasting(plan):
        return plan.endurance or plan.lasting_faults or any(fault.kind == "wipe" for fault in plan.faults)

    assert any(map(is_lasting, plans(primary.PROTOCOL)))
    assert not any(map(is_lasting, plans(replace(primary.PROTOCOL, simulation=SimulationSpec(fixed_leader=True)))))


def test_an_option_that_weakens_availability_is_checked_without_lasting_faults():
    assert not any(plan.endurance or plan.lasting_faults for plan in plans(RAFT, check_quorum=False))
    assert all(plan.lasting_faults for plan in plans(RAFT, check_quorum=True, pre_vote=True))


def test_sizes_are_those_that_the_fixed_options_allow_and_three_without_a_declaration():
    assert {plan.replicas for plan in plans(find_protocol("fpaxos"), 8, q1=2, q2=2)} == {3}
    assert {plan.replicas for plan in plans(primary.PROTOCOL, 8)} == {3}


def test_a_variant_that_inherits_a_declaration_keeps_its_stricter_checker():
    pigpaxos, inherited = find_protocol("pigpaxos"), find_protocol("multipaxos").simulation
    assert default_checker_name(replace(pigpaxos, name="mine", simulation=inherited)) == "pigpaxos"
    assert default_checker_name(replace(pigpaxos, simulation=SimulationSpec(invariants="none"))) == "none"
