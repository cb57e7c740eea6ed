"""Whom a leader can do without for the moment."""

import pytest

from replica.consensus import multipaxos, raft

from .epaxos_cluster import Gathering, write
from .story import Story
from .wpaxos_cluster import Estate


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
def test_who_was_not_in_the_last_quorum_is_spare(story, ask):
    assert [spare_without(story, absent, ask) for absent in (3, 2, 3)] == [{3}, {2}, {3}]


def test_nobody_is_spare_to_a_follower_or_to_a_leader_that_hands_over(story):
    assert spare_without(story, 3, lambda leader: leader.propose(b"x"))
    story[1].yields(3)
    assert not any(story[replica].driver.protocol.spare for replica in (1, 2, 3))


@pytest.mark.parametrize(
    ("make", "ask"),
    [
        (Estate, lambda replica, key: replica.put(key, b"")),
        (Gathering, lambda replica, key: replica.propose_commands(write(b"%d" % replica.id + key, key))),
    ],
    ids=["wpaxos", "epaxos"],
)
def test_without_a_leader_a_replica_is_spare_only_while_it_has_no_clients(make, ask):
    story = make(3)
    ask(story[1], b"x")
    story.deliver_all()
    assert set(story[1].driver.protocol.spare) == {3}
    ask(story[3], b"y")
    story.deliver_all()
    assert not story[1].driver.protocol.spare
    story.wait(2)
    assert set(story[1].driver.protocol.spare) == {3}
