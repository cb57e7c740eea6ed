"""Scripted tests of reads under view leases, in chain replication and CRAQ."""

import pytest
from msgspec.structs import replace

from replica.consensus.chain import CRAQ
from replica.consensus.chain.messages import CommitQuery, Decided, LeaseGrant, LeaseRequest, Pass
from replica.consensus.chain.planted import planted
from replica.consensus.interface import ConfigurationError, Received
from replica.consensus.slots.values import encode_batch
from replica.simulation.story import Story

LEASE_S = 3.0


def leased(spec=CRAQ):
    story = Story(3, spec=spec, options={"view_lease_s": LEASE_S})
    story.wait(1.5)
    story[1].propose(b"first")
    story.deliver_all()
    return story


def local_index(replica):
    return replica.inner.local_read_index(replica.clock)


def test_a_dirty_member_asks_only_the_tail():
    story = leased()
    story.lose = lambda sender, to, message: isinstance(message, Decided)
    story[1].propose(b"second")
    story.deliver_all()
    queries = story.tap(CommitQuery)
    story[1].read(1)
    story.deliver_all()
    assert (story[1].granted, [to for _, to, _ in queries]) == ({1: 2}, [3])


def test_once_the_leases_have_ended_a_read_asks_every_member():
    story = leased()
    story.lose = lambda sender, to, message: isinstance(message, LeaseGrant)
    story.wait(LEASE_S)
    queries = story.tap(CommitQuery)
    story[1].read(1)
    story.deliver_all()
    assert (story[1].granted, [to for _, to, _ in queries]) == ({1: 1}, [3, 2])


@pytest.mark.parametrize("removed", [1, 2, 3])
def test_the_next_view_decides_only_after_a_removed_members_leases_end(removed):
    story = leased()
    writer = story[removed % 3 + 1]
    story.isolate(removed)
    writer.propose(b"second")
    story.wait(2.2)
    assert (writer.driver.status().ballot, writer.applied, local_index(story[removed])) == ("1", 1, 1)
    story.wait(1.2)
    assert (writer.log[-1], local_index(story[removed])) == (b"second", None)


@pytest.mark.parametrize("bugs", [(), ("view leases are forgotten in a restart",)])
def test_restarted_grantors_wait_for_a_whole_lease(bugs):
    story = leased(planted(*bugs))
    story.isolate(3)
    for replica in (1, 2):
        story[replica].crash()
        story[replica].start()
    story[1].propose(b"second")
    story.wait(2.2)
    assert (local_index(story[3]) < story[1].applied) == bool(bugs)


def test_a_join_does_not_wait_for_leases_to_end():
    story = leased()
    story.isolate(3)
    story.wait(LEASE_S + 1)
    story.heal()
    story.wait(1.0)
    story[1].propose(b"second")
    story.deliver_all()
    assert [local_index(replica) for replica in story.replicas.values()] == [2, 2, 2]


def test_grants_from_before_a_restart_are_void():
    story = leased()
    grants = story.tap(LeaseGrant)
    story.wait(0.5)
    story[3].crash()
    story[3].clock = 0.1  # the machine was rebooted
    story[3].start()
    story[3].step(*(Received(sender, grant) for sender, to, grant in grants if to == 3))
    assert grants
    assert local_index(story[3]) is None


def test_a_member_that_lost_a_decided_entry_does_not_read_while_it_writes_it_again():
    story = leased()
    grants = story.tap(LeaseGrant)
    story.wait(0.7)
    grant = next(grant for sender, to, grant in grants if (sender, to) == (3, 2))
    assert local_index(story[2]) == 1
    resent = Pass(0, 2, (encode_batch(()),), 1)
    story[2].inner.step(story[2].clock, [Received(3, replace(grant, decided=2)), Received(1, resent)])
    assert local_index(story[2]) is None


def test_without_the_option_no_lease_is_requested():
    story = Story(3, spec=CRAQ)
    requests = story.tap(LeaseRequest)
    story.wait(1.5)
    assert (requests, local_index(story[3])) == ([], None)


@pytest.mark.parametrize("name", ["view_lease_s", "lease_drift"])
@pytest.mark.parametrize("value", [-1.0, 1000.0, float("nan")])
def test_impossible_leases_are_refused(name, value):
    with pytest.raises(ConfigurationError, match=name):
        Story(3, spec=CRAQ, options={name: value})
