"""Tests of `Protocol.spare`: the followers that a leader did not need for its last quorum."""

import pytest

from replica.consensus import multipaxos, raft
from replica.simulation.story import Story

from .epaxos_cluster import EPaxosCluster, write
from .wpaxos_cluster import ObjectCluster


@pytest.fixture(params=[multipaxos.PROTOCOL, raft.PROTOCOL], ids=lambda spec: spec.name)
def story(request):
    story = Story(spec=request.param)
    story.elect(1)
    return story


def spare_without(story, absent, ask):
    story.cut = {(absent, 1)}
    ask(story[1])
    story.deliver_all()
    return set(story[1].driver.protocol.spare)


@pytest.mark.parametrize(
    "ask", [lambda leader: leader.propose(b"x"), lambda leader: leader.read(7)], ids=["put", "get"]
)
def test_followers_outside_the_last_quorum_are_reported(story, ask):
    assert [spare_without(story, absent, ask) for absent in (3, 2, 3)] == [{3}, {2}, {3}]


def test_a_follower_or_a_transferring_leader_reports_none(story):
    assert spare_without(story, 3, lambda leader: leader.propose(b"x"))
    story[1].yields(3)
    assert not any(story[replica].driver.protocol.spare for replica in (1, 2, 3))


@pytest.mark.parametrize(
    ("make", "ask"),
    [
        (ObjectCluster, lambda replica, key: replica.put(key, b"")),
        (EPaxosCluster, lambda replica, key: replica.propose_commands(write(b"%d" % replica.id + key, key))),
    ],
    ids=["wpaxos", "epaxos"],
)
def test_a_leaderless_protocol_reports_a_replica_only_while_it_has_no_clients(make, ask):
    story = make(3)
    ask(story[1], b"x")
    story.deliver_all()
    assert set(story[1].driver.protocol.spare) == {3}
    ask(story[3], b"y")
    story.deliver_all()
    assert not story[1].driver.protocol.spare
    story.wait(2)
    assert set(story[1].driver.protocol.spare) == {3}
