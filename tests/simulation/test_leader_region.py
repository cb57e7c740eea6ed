"""Tests of the leader's preferred region, in virtual time."""

from itertools import pairwise
from math import inf

import pytest
from msgspec.structs import replace

from replica.consensus.interface import ConfigurationError, Yield
from replica.consensus.membership import next_configuration
from replica.consensus.registry import find_protocol
from replica.consensus.switching import switched_configuration
from replica.driver.preferred_region import HANDOVER_TIMEOUTS, HANDOVER_TIMEOUTS_MAX, PreferredRegion
from replica.driver.step_down import StepDownPolicy
from replica.simulation.runner import Simulation, plan_of
from tests.simulation.lasting_faults_support import advance, ballots, put
from tests.support.sweeps import sweep

PROTOCOLS = ["multipaxos", "fpaxos", "pigpaxos", "raft", "bodega", "n2paxos"]
REGIONS = ("east", "west", "north")
HOME = 2


def placed_cluster(protocol="multipaxos", replicas=3):
    """Return an idle simulation whose leader is in the preferred region."""
    spec = find_protocol(protocol)
    plan = plan_of(1, spec, replicas, "none", operations=5)
    client = replace(plan.clients[0], attempt_s=2.0, backoff_s=0.2, give_up_s=inf, accept_refusal=0.0)
    hosts = tuple(replace(host, sync_mode="thread") for host in plan.hosts)
    plan = replace(plan, chaos_s=2 * plan.unit_s, hosts=hosts, clients=(client,), demand=1)
    cluster = Simulation(replace(plan, regions=REGIONS, options={"leader_region": "west"}), spec, replicas)
    cluster.run()
    await_leader(cluster, {HOME, HOME + len(REGIONS)})
    return cluster


def await_leader(cluster, among, within_s=30.0):
    """Run until one of the replicas leads and the others know, and return how long that took."""
    began = cluster.world.now
    while (leader := cluster.find_leader()) is None or leader.replica not in among:
        assert cluster.world.now < began + within_s, f"none of {among} leads"
        advance(cluster, 0.1)
    advance(cluster, 0.3)
    return cluster.world.now - began


def fail_over(cluster):
    """Restart the home after another replica was elected."""
    cluster.hosts[HOME].crash(power=False, why="test")
    await_leader(cluster, {1, 3})
    cluster.hosts[HOME].start()


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_leadership_returns_after_a_crash_and_stays(protocol, monkeypatch):
    cluster = placed_cluster(protocol)
    fail_over(cluster)
    await_leader(cluster, {HOME})
    assert put(cluster, cluster.hosts[1], within_s=5)
    before = ballots(cluster)
    monkeypatch.setattr(StepDownPolicy, "report", lambda *_, **__: pytest.fail("a leader in its region probes"))
    advance(cluster, 10)
    assert ballots(cluster) == before


@pytest.mark.heavy
@pytest.mark.parametrize("fault", ["full disk", "slow disk", "deaf", "lag", "drained", "restarts"])
def test_the_leadership_returns_only_once_the_replica_is_healthy(fault, monkeypatch):
    cluster = placed_cluster()
    home, report = cluster.hosts[HOME], StepDownPolicy.report
    fail_over(cluster)
    assert put(cluster, cluster.hosts[1], within_s=5)
    home.low_space = fault == "full disk"
    home.sync_delay_s = 0.6 if fault == "slow disk" else 0.0
    if fault == "deaf":
        cluster.network.block([(1, HOME), (3, HOME)], hold=False)
    reported = {"lag": {"applied": 0}, "drained": {"ready": False}}.get(fault, {})
    monkeypatch.setattr(StepDownPolicy, "report", lambda *args, **fields: report(*args, **fields | reported))
    transfers = cluster.world.counters.get("transfers to the preferred region", 0)
    for _ in range(8):
        advance(cluster, 2.4)
        if fault == "restarts":
            home.crash(power=False, why="test")
            home.start()
    assert cluster.world.counters.get("transfers to the preferred region", 0) == transfers
    reported.clear()
    cluster.network.heal()
    home.heal()
    await_leader(cluster, {HOME})


def test_founders_that_prefer_each_other_do_not_take_turns():
    cluster = placed_cluster()
    before, driver = ballots(cluster), cluster.hosts[HOME].process.driver
    configuration = replace(driver.configuration, options={"leader_region": "east"})
    driver.manifest = replace(driver.manifest, configuration=configuration)
    advance(cluster, 20)
    assert ballots(cluster) == before


@pytest.mark.heavy
def test_a_replica_that_crashes_whenever_it_leads_waits_ever_longer():
    cluster, waits = placed_cluster(), []
    for _ in range(4):
        fail_over(cluster)
        waits.append(await_leader(cluster, {HOME}, within_s=100))
    assert all(later > 1.5 * earlier for earlier, later in pairwise(waits)), waits


def test_the_backoff_is_bounded_and_ends_after_a_stable_leadership():
    preferred = PreferredRegion((HOME,))
    for leader in [HOME, 1] * 20:
        preferred.observe_leader(leader, 0)
    assert preferred.remaining_wait(HOME, 0) == HANDOVER_TIMEOUTS_MAX
    preferred.observe_leader(HOME, 0)
    preferred.observe_leader(1, HANDOVER_TIMEOUTS_MAX)
    assert preferred.remaining_wait(HOME, HANDOVER_TIMEOUTS_MAX) == HANDOVER_TIMEOUTS


@pytest.mark.heavy
def test_a_manual_transfer_lasts_only_inside_the_region():
    cluster = placed_cluster(replicas=5)
    for successor, eventual in ((1, {2, 5}), (5, {5}), (2, {2})):
        if (leader := cluster.find_leader()).replica != successor:
            leader.process.enter(leader.process.post, Yield(successor))
        await_leader(cluster, {successor})
        advance(cluster, 10)
        assert cluster.find_leader().replica in eventual


def test_a_switch_keeps_drops_or_refuses_the_region():
    configuration = placed_cluster().configuration

    def switch(name, **options):
        return switched_configuration(configuration, name, find_protocol(name), options).options

    assert switch("raft") == {"leader_region": "west"}
    assert switch("mencius") == switch("raft", leader_region="") == {}
    with pytest.raises(ConfigurationError, match=r"no member is in region 'south' .*east, north, west"):
        switch("raft", leader_region="south")
    for name in ("mencius", "sdpaxos", "chain", "epaxos", "null"):
        with pytest.raises(ConfigurationError, match="no single leader"):
            switch(name, leader_region="west")
    configuration = next_configuration(find_protocol("multipaxos"), configuration, remove=HOME, newcomer=None)
    assert switch("raft") == {"leader_region": "west"}


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_all_checks_hold_under_random_faults(protocol):
    spec, transfers = find_protocol(protocol), 0
    for seed in range(sweep(30)):
        plan = plan_of(seed, spec, 3, operations=100)
        cluster = Simulation(replace(plan, regions=REGIONS, options=plan.options | {"leader_region": "west"}), spec, 3)
        cluster.run()
        transfers += cluster.world.counters.get("transfers to the preferred region", 0)
    assert transfers
