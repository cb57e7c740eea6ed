"""Tests of step-down in virtual time, and of the liveness check under lasting faults."""

from math import inf

import pytest

from replica.simulation import Controls
from replica.simulation.lasting_faults import KINDS, LASTING_FAULTS_CHECK
from replica.simulation.violation import Violation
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

pytestmark = pytest.mark.heavy

SLOW_SYNC_S = 2.0


def step_downs(cluster):
    prefix, counters = "step-down: ", cluster.world.counters
    return {name.removeprefix(prefix): count for name, count in counters.items() if name.startswith(prefix)}


@pytest.mark.parametrize("protocol", [*TOTAL_ORDER, *PER_KEY])
def test_every_protocol_progresses_beside_a_hung_disk(protocol):
    cluster = idle_cluster(protocol)
    cluster.lasting_faults.check({cluster.find_leader().replica: "hung disk"})
    assert cluster.world.counters["lasting fault: hung disk"] == 1


@pytest.mark.parametrize("sync_mode", ["inline", "thread"])
@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_fault_moves_the_leadership(kind, sync_mode):
    cluster = idle_cluster("raft", sync_mode=sync_mode)
    sick = cluster.find_leader()
    cluster.lasting_faults.check({sick.replica: kind})
    advance(cluster, 1.0)
    assert cluster.find_leader() not in {sick, None}


@pytest.mark.parametrize(
    ("protocol", "kind"),
    [*((name, kind) for name in SINGLE_LEADER for kind in ("hung disk", "full disk")), ("chain", "hung disk")],
)
def test_the_check_fails_without_step_down(protocol, kind):
    cluster = idle_cluster(protocol, controls=Controls(steps_down=False))
    with pytest.raises(Violation) as violation:
        cluster.lasting_faults.check({cluster.find_leader().replica: kind})
    assert violation.value.check == LASTING_FAULTS_CHECK


@pytest.mark.parametrize(("options", "tolerated"), [({}, 2), ({"q2": 2}, 1), ({"q2": 1}, 0)])
def test_as_many_replicas_fall_sick_as_the_quorums_allow(options, tolerated):
    assert len(idle_cluster("fpaxos", replicas=5, **options).lasting_faults.draw_faults()) == tolerated


@pytest.mark.parametrize("protocol", SINGLE_LEADER)
def test_a_hung_leader_is_replaced_within_two_timeouts_and_without_a_write(protocol):
    cluster = idle_cluster(protocol)
    sick = cluster.find_leader()
    sick.sync_delay_s, commits = inf, sick.disk.commits
    put(cluster, sick, within_s=0)
    advance(cluster, 2 * cluster.plan.unit_s)
    assert cluster.find_leader() not in {sick, None}
    assert sick.disk.commits == commits


@pytest.mark.parametrize("protocol", ["multipaxos", "mencius", "chain", "kpaxos"])
def test_a_slow_replica_stays_down_until_its_disk_recovers(protocol):
    cluster = idle_cluster(protocol)
    sick = cluster.find_leader()
    sick.sync_delay_s = SLOW_SYNC_S
    assert put(cluster, sick, within_s=10)
    advance(cluster, 6)
    before = ballots(cluster)
    advance(cluster, 10)
    assert (ballots(cluster), step_downs(cluster)) == (before, {"yielding": 1, "withdrawn": 1})
    sick.heal()
    advance(cluster, 8)
    assert step_downs(cluster)["serving"] == 1
    assert cluster.oracle.is_caught_up(sick.state)


@pytest.mark.parametrize("protocol", [*TOTAL_ORDER, "epaxos", "wpaxos", "kpaxos"])
def test_with_all_disks_slow_no_replica_steps_down(protocol):
    cluster = idle_cluster(protocol)
    advance(cluster, 4)  # logs return to their homes
    leader, before = cluster.find_leader(), ballots(cluster)
    for host in cluster.members():
        host.sync_delay_s = SLOW_SYNC_S
    assert put(cluster, leader, within_s=90)  # EPaxos starts rival recoveries before it has timed a slow sync
    assert put(cluster, leader, within_s=30)
    for host in cluster.members():
        host.heal()
        advance(cluster, 0.05)
    advance(cluster, 2)
    assert not step_downs(cluster)
    assert protocol not in TOTAL_ORDER or ballots(cluster) == before


@pytest.mark.parametrize("sync_mode", ["inline", "thread"])
@pytest.mark.parametrize("protocol", SINGLE_LEADER)
def test_slow_disks_replace_a_hung_leader(protocol, sync_mode):
    cluster = idle_cluster(protocol, sync_mode=sync_mode)
    for host in cluster.members():
        host.sync_delay_s = SLOW_SYNC_S
    assert put(cluster, cluster.find_leader(), within_s=90)
    sick = cluster.find_leader()
    sick.sync_delay_s = inf
    assert put(cluster, sick, within_s=120)


def test_with_all_disks_nearly_full_the_leader_stays():
    cluster = idle_cluster("multipaxos")
    before = ballots(cluster)
    for host in cluster.members():
        host.low_space = True
    advance(cluster, 8)
    assert (ballots(cluster), step_downs(cluster)) == (before, {})


@pytest.mark.parametrize("protocol", SINGLE_LEADER)
@pytest.mark.parametrize("seed", range(3))
def test_a_nearly_full_replica_does_not_campaign(protocol, seed):
    cluster = idle_cluster(protocol, replicas=5, seed=seed)
    leader, full, *others = roles(cluster)
    full.low_space = True
    advance(cluster, 1)
    for host in others:
        host.clock.set_rate(cluster.world.now, 0.5)  # so the timeout of the full one expires first
        host.process.rearm()
    leader.crash(power=False, why="test")
    while cluster.find_leader() is None:
        assert full.process.driver.status().role == "follower"
        advance(cluster, 0.01)


@pytest.mark.parametrize("protocol", [*SINGLE_LEADER, "chain"])
def test_a_withdrawn_replica_returns_when_the_quorum_needs_it(protocol):
    cluster = idle_cluster(protocol)
    leader, slow, other = roles(cluster)
    slow.sync_delay_s = SLOW_SYNC_S
    assert put(cluster, leader, within_s=4)
    advance(cluster, 2)
    assert step_downs(cluster)["withdrawn"] == 1
    other.stop("test")
    assert put(cluster, leader, within_s=60)


def test_a_slow_leader_stays_if_its_peers_cannot_reach_each_other():
    cluster = idle_cluster("multipaxos")
    hub = cluster.find_leader()
    cluster.network.block(cluster.faults.pairs("hub", hub.replica), hold=False)
    hub.sync_delay_s = SLOW_SYNC_S
    assert put(cluster, hub, within_s=10)
    advance(cluster, 3)
    assert not step_downs(cluster)


def test_the_slow_leader_of_a_plug_in_without_elections_serves_again():
    cluster = idle_cluster("primary")
    leader = cluster.find_leader()
    leader.sync_delay_s = SLOW_SYNC_S
    assert put(cluster, leader, within_s=30)
    assert put(cluster, leader, within_s=30)
    assert step_downs(cluster) == {"yielding": 1, "withdrawn": 1, "serving": 1}


def test_the_timer_of_an_earlier_pause_does_not_lift_a_lasting_one():
    cluster = idle_cluster("raft")
    leader = cluster.find_leader()
    leader.pause(cluster.plan.unit_s / 4)
    leader.resume()
    leader.pause(inf)
    advance(cluster, cluster.plan.unit_s)
    assert leader.paused
