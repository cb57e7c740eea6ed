"""Protocols that are made of others, in the deterministic world: sound under all faults.

A thousand seeds are a command: `synod simulate --protocol pigpaxos --replicas 5 --seeds 0:1000`. Their planted bugs
live in the zoo.
"""

import pytest
from msgspec.structs import replace

from replica.consensus.registry import find_protocol
from replica.simulation import plan_of, run
from replica.simulation.runner import Simulation
from replica.simulation.survey import Survey

PROTOCOLS = (
    "caspaxos",
    "craq",
    "dynamo",
    "kpaxos",
    "m2paxos",
    "mencius",
    "pigpaxos",
    "sdpaxos",
    "vpaxos",
    "wankeeper",
)


@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_all_faults_leave_it_sound(protocol, replicas):
    survey = Survey()
    for seed in range(4):
        survey.add(run(seed, find_protocol(protocol), replicas))
    assert survey.fewest_operations >= 500
    assert survey.least_success > 0.5


@pytest.mark.parametrize(("replicas", "seed"), [(3, 27), (5, 30)])
def test_a_chain_fills_its_gaps_while_clients_go_on(replicas, seed):
    run(seed, find_protocol("craq"), replicas)


def test_a_replica_far_behind_a_chain_catches_up_over_a_slow_link():
    run(841, find_protocol("chain"), 5)


@pytest.mark.parametrize(
    ("protocol", "replicas", "seed"), [("kpaxos", 3, 363), ("vpaxos", 3, 363), ("mencius", 5, 301)]
)
def test_a_replica_far_behind_in_several_logs_catches_up_over_a_slow_link(protocol, replicas, seed):
    run(seed, find_protocol(protocol), replicas)


def test_two_replicas_that_have_each_discarded_what_the_other_lacks_turn_to_the_third(monkeypatch):
    monkeypatch.setattr("replica.consensus.multipaxos.catchup.SINGLE_CHUNKS", 10**6)  # slowly, so that it comes to that
    run(438, find_protocol("wankeeper"), 3)


@pytest.mark.parametrize("seed", [117, 144])
def test_proposers_of_caspaxos_leave_each_other_the_time_that_a_slow_disk_takes(seed):
    run(seed, find_protocol("caspaxos"), 5)


def test_a_learner_that_loses_power_does_not_go_on_with_what_is_left_of_its_state():
    run(528, find_protocol("sdpaxos"), 5)


class RottenMeanwhile(Simulation):
    """One of the two replicas that a partition leaves in touch comes upon a rotten record."""

    def _test_partition(self, shape: str) -> None:
        self.world.after(0.0, self._stop_one)
        super()._test_partition(shape)

    def _stop_one(self) -> None:
        one = next(one for one, other in ((1, 2), (1, 3), (2, 3)) if not self.network.blocked(one, other))
        self.hosts[one].stop("a record cannot be read")


def test_no_progress_is_demanded_under_a_partition_once_a_rotten_record_has_left_too_few():
    spec = find_protocol("caspaxos")
    plan = replace(plan_of(126, spec, 3, operations=50), faults=(), endurance="isolate")
    assert RottenMeanwhile(plan, spec, 3).run().counters["endured: isolate"] == 1


def test_no_progress_is_demanded_of_a_newcomer_that_a_partition_keeps_from_being_admitted():
    assert run(138, find_protocol("m2paxos"), 3).counters["endured: chain"] == 1


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_thousand_seeds_are_clean(protocol, replicas):
    for seed in range(1000):
        run(seed, find_protocol(protocol), replicas)
