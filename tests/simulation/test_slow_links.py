"""Large values on slow links, in virtual time."""

from math import inf

import pytest

from replica.consensus.registry import find_protocol
from replica.kv import operations as kv
from replica.simulation import Controls
from replica.simulation.runner import Simulation, plan_of
from replica.simulation.slow_links import SLOW_LINKS_CHECK, VALUE_BYTES, SlowLinkFault
from replica.simulation.violation import Violation
from replica.simulation.workload.history import OK
from tests.simulation import primary
from tests.simulation.lasting_faults_support import (
    PER_KEY,
    SINGLE_LEADER,
    TOTAL_ORDER,
    advance,
    ballots,
    idle_cluster,
    put,
    roles,
)

FAULT = SlowLinkFault(transfer_units=5, round_trip_units=0.5)
TRANSFER_S = 4.0


def copies(cluster):
    """Return how often the value was sent for each follower."""
    return cluster.world.counters["bytes on slow links"] / VALUE_BYTES / (len(cluster.hosts) - 1)


def throttle(cluster, round_trip_s=0.1):
    cluster.slow_links.throttle(TRANSFER_S, round_trip_s)
    advance(cluster, 2 * round_trip_s)


def begin_large_put(cluster):
    """Start a put whose client gets no keep-alives, and so retries every two seconds."""
    cluster.clients[0].submit_via(cluster.find_leader().replica, kv.Put(b"large", bytes(VALUE_BYTES)))
    return cluster.history[-1]


def advance_until(cluster, condition, within_s):
    deadline = cluster.world.now + within_s
    while not condition():
        assert cluster.world.now < deadline
        advance(cluster, 0.01)


@pytest.mark.parametrize("protocol", [*SINGLE_LEADER, "bodega", "primary"])
def test_a_large_value_is_sent_once_and_causes_no_election(protocol):
    cluster = idle_cluster(protocol)
    before = ballots(cluster)
    cluster.slow_links.check(FAULT)
    assert ballots(cluster) == before
    assert 1 <= copies(cluster) < 1.1


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", [*TOTAL_ORDER, *PER_KEY])
def test_no_protocol_repeats_a_value_that_is_on_its_way(protocol):
    cluster = idle_cluster(protocol)
    advance(cluster, 8)  # logs return to their homes
    cluster.slow_links.check(FAULT)
    assert copies(cluster) < 1.7  # forwarding to a leader adds half


@pytest.mark.heavy
def test_the_check_fails_if_links_are_not_tracked():
    cluster = idle_cluster("multipaxos", controls=Controls(links_tracked=False))
    with pytest.raises(Violation) as violation:
        cluster.slow_links.check(FAULT)
    assert violation.value.check == SLOW_LINKS_CHECK


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", SINGLE_LEADER)
def test_what_a_reconnect_has_lost_is_sent_again_without_an_election(protocol):
    cluster = idle_cluster(protocol)
    before = ballots(cluster)
    cluster.slow_links.check(SlowLinkFault(transfer_units=8, round_trip_units=0.2, interruption="reset"))
    assert (ballots(cluster), round(copies(cluster))) == (before, 2)


@pytest.mark.heavy
@pytest.mark.parametrize("replicas", [3, 5])
def test_a_candidate_waits_for_large_promises_and_drops_the_retry_of_what_it_inherits(replicas):
    cluster = idle_cluster("multipaxos", replicas=replicas)
    throttle(cluster)
    leader = cluster.find_leader()
    call = begin_large_put(cluster)
    advance(cluster, TRANSFER_S)  # the followers will vote, and never learn of a decision
    leader.stop("test")
    advance_until(cluster, lambda: cluster.find_leader() is not None, TRANSFER_S + 3)
    successor, elected, sent = cluster.find_leader(), ballots(cluster), copies(cluster)
    while cluster.clients[0].target != successor.replica:
        cluster.clients[0].move()
    advance_until(cluster, lambda: call.outcome == OK, TRANSFER_S + 1)
    assert ballots(cluster) == elected
    assert copies(cluster) - sent < 0.1


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", SINGLE_LEADER)
def test_a_leader_whose_followers_stop_reading_steps_down(protocol):
    cluster = idle_cluster(protocol)
    throttle(cluster)
    leader, *followers = roles(cluster)
    begin_large_put(cluster)
    advance(cluster, 1.5)
    assert leader.process.driver.status().accepting
    followers[0].pause(inf)
    followers[1].process.loop.scheduler.suspend()  # as when it withdraws because of its disk
    advance(cluster, 1.2)
    assert not leader.process.driver.status().accepting


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", SINGLE_LEADER)
def test_a_leader_whose_disk_hangs_during_a_transfer_is_replaced(protocol):
    cluster = idle_cluster(protocol)
    throttle(cluster)
    sick = cluster.find_leader()
    sick.sync_delay_s = inf
    begin_large_put(cluster)
    advance_until(cluster, lambda: cluster.find_leader() not in {sick, None}, 3 * TRANSFER_S)


@pytest.mark.heavy
@pytest.mark.parametrize(("protocol", "options"), [("multipaxos", {}), ("raft", {"lease_s": 0.3}), ("bodega", {})])
def test_contact_neither_confirms_a_read_nor_extends_a_lease(protocol, options):
    cluster = idle_cluster(protocol, **options)
    throttle(cluster)
    leader = cluster.find_leader()
    begin_large_put(cluster)
    advance(cluster, 1.5)
    for _ in range(2):  # at least one of them may use a lease
        cluster.clients[0].probe(leader.replica, write=False)
    advance(cluster, 1.5)
    assert cluster.find_leader() is leader
    assert OK not in {read.outcome for read in cluster.history[-2:]}


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", SINGLE_LEADER)
def test_elections_converge_if_a_round_trip_exceeds_the_election_timeout(protocol):
    cluster = idle_cluster(protocol)
    cluster.find_leader().stop("test")
    throttle(cluster, round_trip_s=2.0)
    advance_until(cluster, lambda: cluster.find_leader() is not None, 60)
    assert put(cluster, cluster.find_leader(), within_s=10)


def test_a_plug_in_gets_slow_links_only_on_request():
    def planned(spec, profile):
        return {plan_of(seed, spec, 3, profile).slow_links for seed in range(12)}

    assert planned(find_protocol("raft"), "all") == {False, True}
    assert planned(primary.PROTOCOL, "all") == {False}
    assert planned(primary.PROTOCOL, "slow-links") == {True}


@pytest.mark.parametrize("protocol", [*SINGLE_LEADER, "epaxos", "wpaxos"])
def test_resending_to_a_dead_peer_does_not_postpone_resending_to_a_distant_one(protocol):
    cluster = idle_cluster(protocol)
    leader, distant, dead = roles(cluster)
    assert put(cluster, leader, within_s=5)
    dead.stop("test")
    throttle(cluster, round_trip_s=0.3)
    leader.process.driver.links.tracker(dead.replica).reset(connected=False)
    distant.process.loop.scheduler.suspend()  # it drops the proposal, and no connection is reset
    assert not put(cluster, leader, within_s=0.25)
    distant.process.loop.execute(distant.process.loop.scheduler.unsuspend())
    advance_until(cluster, lambda: cluster.history[-1].outcome == OK, 1.5)


@pytest.mark.heavy
@pytest.mark.parametrize(("interruption", "copies_max"), [("", 1.7), ("restart", 6)])
@pytest.mark.parametrize("protocol", ["wpaxos", "m2paxos"])
def test_an_object_is_not_stolen_back_and_forth_during_a_long_transfer(protocol, interruption, copies_max):
    cluster = idle_cluster(protocol)
    fault = SlowLinkFault(
        transfer_units=30, round_trip_units=0.2, interruption=interruption, interrupt_after_transfers=1.012
    )
    cluster.slow_links.check(fault)
    assert copies(cluster) < copies_max


def test_the_recoveries_of_epaxos_converge_if_a_transfer_takes_a_hundred_of_their_timeouts():
    cluster = idle_cluster("epaxos", recovery_s=0.05, fast_path=False)
    cluster.slow_links.check(SlowLinkFault(transfer_units=5, round_trip_units=0.5, interruption="restart"))
    assert copies(cluster) < 30


@pytest.mark.heavy
def test_the_check_passes_if_other_clients_evict_the_session_of_a_forwarded_put():
    spec = find_protocol("n2paxos")
    plan = plan_of(177, spec, 3)
    assert len(plan.clients) > plan.sessions_max
    cluster = Simulation(plan, spec, 3)
    cluster.run()
    assert cluster.world.counters["slow links: restart"] == 1
