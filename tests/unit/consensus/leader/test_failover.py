"""Elections without a timeout: after a refused connection, and after a membership change."""

import pytest

from replica.consensus.membership import with_first_candidates
from replica.consensus.registry import find_protocol
from replica.simulation.story import Story, successor_of

protocols = pytest.mark.parametrize("name", ["multipaxos", "raft", "pigpaxos"])


def led_by_1(name, size=3, **options):
    story = Story(size, spec=find_protocol(name), options=options)
    story.elect(1)
    story.wait(0.1)
    return story


def refuse(story, *followers):
    for follower in followers:
        story[follower].step(story[follower].driver.on_refused(1, story[follower].clock))


@protocols
@pytest.mark.parametrize(("size", "dead", "successor"), [(3, {1}, 2), (5, {1}, 2), (5, {1, 2}, 3)])
def test_the_first_live_follower_replaces_a_dead_leader(name, size, dead, successor):
    story = led_by_1(name, size)
    for replica in dead:
        story[replica].crash()
    refuse(story, *story.replicas.keys() - dead)
    story.wait(0.03)
    assert story.leader() is story[successor]


@protocols
def test_crossing_pre_votes_do_not_split_the_vote(name):
    story = led_by_1(name)
    story[1].crash()
    refuse(story, 2, 3)
    for follower in (3, 2):
        story[follower].clock += 0.02
        story[follower].step()
    story.deliver_all()
    assert story.leader() is story[2]


@protocols
def test_a_voter_that_notices_late_is_asked_again(name):
    story = led_by_1(name)
    story[1].crash()
    refuse(story, 2)
    story.wait(0.1)
    assert story.leader() is None
    refuse(story, 3)
    story.wait(0.04)
    assert story.leader() is not None


def test_a_follower_that_lacks_entries_is_passed_over():
    story = led_by_1("raft")
    story.cut.add((1, 2))
    story[1].propose(b"only at 3")
    story.deliver_all()
    story[1].crash()
    refuse(story, 2, 3)
    story.wait(0.03)
    assert story.leader() is story[3]


@protocols
def test_a_leader_that_others_hear_stays(name):
    story = led_by_1(name)
    ballot = story[1].driver.status().ballot
    story.cut |= {(1, 2), (2, 1)}
    refuse(story, 2)
    story.wait(1)
    assert {each.driver.status().ballot for each in story.replicas.values()} == {ballot}
    assert story[1].leads()


def test_a_lease_is_waited_out():
    story = led_by_1("raft", lease_s=0.3)
    story.isolate(1)
    refuse(story, 2, 3)
    story.wait(0.24)
    assert story.leader() is story[1]
    story.wait(0.1)
    assert story.leader() is not story[1]


def test_a_protocol_that_has_not_asked_gets_no_event():
    assert Story(spec=find_protocol("mencius"))[2].driver.on_refused(1, 0.0) is None


@protocols
@pytest.mark.parametrize(("members", "up", "leader"), [((1, 3), {1, 2, 3}, 1), ((2, 3), {1, 3}, 3)])
def test_a_new_epoch_has_its_leader_without_any_time_passing(name, members, up, leader):
    story = led_by_1(name)
    following = with_first_candidates(story.spec, successor_of(story.configuration, *members), 1, up)
    assert not following.first_leaders
    story[1].reconfigure(1, following)
    story.deliver_all()
    for member in members:
        story[member].next_epoch()
    story.deliver_all()
    assert story[leader].driver.status().accepting


@protocols
def test_a_first_campaign_that_needs_the_new_member_asks_again_soon(name):
    story = led_by_1(name, 2)
    story[1].reconfigure(1, with_first_candidates(story.spec, successor_of(story.configuration, 1, 2), 1, {1}))
    story.deliver_all()
    story[2].driver.voting = False
    for member in (1, 2):
        story[member].next_epoch()
    story.deliver_all()
    assert story.leader() is None
    story[2].execute(story[2].driver.admit(story[2].clock))
    story.wait(0.03)
    assert story.leader() is story[1]
