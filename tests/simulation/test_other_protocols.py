"""Protocols that are made of others, in the deterministic world: sound under all faults.

A thousand seeds are a command: `synod simulate --protocol pigpaxos --replicas 5 --seeds 0:1000`. Their planted bugs
live in the zoo.
"""

import pytest

from replica.consensus.registry import find_protocol
from replica.simulation import run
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


def test_proposers_of_caspaxos_leave_each_other_the_time_that_a_slow_disk_takes():
    run(117, find_protocol("caspaxos"), 5)


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("replicas", [3, 5])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_thousand_seeds_are_clean(protocol, replicas):
    for seed in range(1000):
        run(seed, find_protocol(protocol), replicas)
