"""Bodega: what local reads cost, how the roster changes, and what ends a lease."""

import pytest
from msgspec.structs import replace

from replica.consensus.bodega import PROTOCOL
from replica.consensus.bodega.messages import LeaseGrant, LeaseRelease
from replica.consensus.bodega.planted import planted
from replica.consensus.interface import ConfigurationError, Reason, Received
from replica.consensus.multipaxos.messages import Accepted, Commit
from replica.consensus.timing import require_overridable
from replica.simulation.story import Story, successor_of
from tests.unit.consensus.wide_area import WideArea


def leased(n=3, spec=PROTOCOL, **options):
    """Return a quiet cluster that is led by replica 1, and in which all hold leases."""
    story = Story(n, spec=spec, options=options)
    story.elect(1)
    story[1].propose(b"first")
    story.wait(0.7)
    assert roster(story) == set(story.replicas)
    return story


def roster(story):
    replicas = [replica for replica in story.replicas.values() if replica.up]
    return {replica.id for replica in replicas if replica.inner.local_read_index(replica.clock) is not None}


def seconds_until(story, condition):
    for tenths in range(200):
        if condition():
            return tenths / 10
        story.wait(0.1)
    raise AssertionError("the condition never held")


@pytest.mark.parametrize("n", [1, 3, 5])
def test_a_read_at_any_replica_sends_and_writes_nothing(n):
    story = leased(n)
    for replica in story.replicas.values():
        replica.syncs = False
        replica.read(7)
        assert (replica.granted, story.wires, list(replica.disk.unsynced)) == ({7: 1}, [], [])


def test_a_read_waits_for_an_accepted_write_and_the_write_for_every_responder():
    story = leased()
    story[3].syncs = False
    story[1].propose(b"second")
    story.deliver_all()
    story[2].read(7)
    assert (story[1].log, story[2].granted, story.wires) == ([b"first"], {}, [])
    story[3].sync()
    story.deliver_all()
    assert story[2].granted == {7: 2}


def test_with_notices_a_follower_learns_before_the_leader_whose_reads_then_wait():
    story = leased(vote_notices=True)
    story.lose = lambda sender, to, message: isinstance(message, Accepted)
    story[1].propose(b"second")
    story.deliver_all()
    story[2].read(7)
    story[1].read(7)
    assert (story[2].granted, story[1].granted) == ({7: 2}, {})


def test_a_paused_responder_checks_its_clock_before_any_timer_and_falls_back():
    story = leased(roster_lease_s=0.3)
    story[3].clock += 0.3
    story[3].read(7)
    assert not story[3].granted
    story.deliver_all()
    assert story[3].granted == {7: 1}


@pytest.mark.parametrize("fault", ["isolated", "deaf", "hung disk", "slow disk"])
def test_a_sick_responder_leaves_the_roster_until_it_is_healthy(fault):
    story = leased()
    assert not story[1].inner.spare
    story.cut = {"isolated": {(1, 3), (2, 3), (3, 1), (3, 2)}, "deaf": {(1, 3), (2, 3)}}.get(fault, set())
    story[3].syncs = "disk" not in fault
    story[3].driver.disk.sync_s = 0.3 if fault == "slow disk" else 0.0
    story[1].propose(b"second")
    assert seconds_until(story, lambda: b"second" in story[1].log) <= {"deaf": 1.9, "slow disk": 0.3}.get(fault, 1.1)
    for position in range(3, 12):
        story[1].propose(b"more")
        story.deliver_all()
        assert (story[1].applied, roster(story)) == (position, {1, 2})
        story.wait(0.5)
    story.heal()
    story[3].syncs, story[3].driver.disk.sync_s = True, 0.0
    story[3].sync()
    assert seconds_until(story, lambda: 3 in roster(story)) >= 1.5


def test_the_probation_of_a_flapping_responder_doubles():
    story, probations = leased(), []
    for _ in range(3):
        story.isolate(3)
        story.wait(1.1)
        story.heal()
        probations.append(round(seconds_until(story, lambda: 3 in roster(story))))
    assert probations == [2, 4, 8]


def test_a_leadership_transfer_waits_for_no_lease():
    story = leased()
    story[1].yields(2)
    story.deliver_all()
    story[2].propose(b"second")
    story.deliver_all()
    assert story[2].log == [b"first", b"second"]


def test_a_follower_that_is_about_to_stop_stalls_no_write_and_its_release_counts_once():
    story = leased()
    releases = story.tap(LeaseRelease)
    story[3].yields()
    story.deliver_all()
    story[3].crash()
    story[1].propose(b"second")
    story.deliver_all()
    assert story[1].applied == 2
    story[3].start()
    seconds_until(story, lambda: 3 in roster(story))
    story.isolate(3)
    story[1].step(Received(3, releases[0][2]))
    story[1].propose(b"third")
    story.deliver_all()
    assert story[1].applied == 2


@pytest.mark.parametrize("bugs", [(), ("a restarted grantor votes at once",)])
def test_a_new_leader_decides_nothing_while_the_old_one_reads_even_after_restarts(bugs):
    story = leased(spec=planted(*bugs), roster_lease_s=1.5)
    story.isolate(1)
    story[1].driver.disk.sync_s = 0.2  # delays its step-down
    for replica in (2, 3):
        story[replica].crash()
        story[replica].start()
    seconds_until(story, story[2].leads)
    story[2].propose(b"second")
    seconds_until(story, lambda: b"second" in story[2].log)
    assert (1 in roster(story)) == bool(bugs)


@pytest.mark.parametrize("bugs", [(), ("a lease is timed from its arrival",)])
def test_a_delayed_grant_does_not_outlast_its_grantors_lease(bugs):
    story = leased(spec=planted(*bugs))
    grants = story.tap(LeaseGrant)
    story.wait(0.25)
    story.isolate(3)
    story[1].propose(b"second")
    story.wait(0.5)
    story[3].step(Received(1, [grant for sender, to, grant in grants if (sender, to) == (1, 3)][-1]))
    seconds_until(story, lambda: b"second" in story[1].log)
    assert (3 in roster(story)) == bool(bugs)


def test_a_responder_that_misses_the_decision_of_a_seal_serves_no_read():
    story = leased()
    story.lose = lambda sender, to, message: isinstance(message, Commit)
    story[1].reconfigure(1, successor_of(story.configuration, 1, 2))
    story.deliver_all()
    assert story[1].driver.sealed
    story.isolate(3)
    story[3].read(7)
    seconds_until(story, lambda: story[3].refused_reads)
    assert (story[3].granted, story[3].refused_reads[0].reason) == ({}, Reason.NOT_LEADER)


def test_waiting_reads_are_bounded():
    story = leased(reads_max=2)
    story.isolate(3)
    story[1].propose(b"second")
    story.deliver_all()
    for token in range(3):
        story[2].read(token)
    assert [(read.token, read.reason) for read in story[2].refused_reads] == [(2, Reason.OVERLOADED)]


def test_the_default_lease_never_lapses_at_round_trips_of_300_ms():
    story = WideArea("bodega", 0.3)
    story.measure(writes_per_s=10, seconds=4.0)
    for replica in (1, 2):
        counters = story[replica].driver.status().counters
        assert (counters["fallback_reads"], counters["roster_departures"]) == (0, 0)


@pytest.mark.parametrize("name", ["roster_lease_s", "lease_drift"])
@pytest.mark.parametrize("value", [0.0, -1.0, 1000.0, float("nan")])
def test_lease_options_are_validated_and_cannot_be_overridden(name, value):
    with pytest.raises(ConfigurationError, match=f"{name}: must be"):
        Story(spec=PROTOCOL, options={name: value})
    with pytest.raises(ConfigurationError, match="cannot be overridden"):
        require_overridable({name: 0.2})


def test_a_founder_with_other_options_keeps_to_its_grantors_lease():
    def create(context, options):
        own = replace(options, roster_lease_s=3.0, vote_notices=True)
        return PROTOCOL.create(context, own if context.replica == 3 else options)

    story = leased(spec=replace(PROTOCOL, create=create))
    story.isolate(3)
    story[1].propose(b"second")
    seconds_until(story, lambda: b"second" in story[1].log)
    assert roster(story) == {1, 2}


def test_reads_behind_a_stalled_write_ask_the_leader():
    story = leased(roster_lease_s=2.0)
    story.isolate(3)
    story[1].propose(b"second")
    story.deliver_all()
    story[2].read(7)
    story.wait(0.6)
    story[2].read(8)
    story.deliver_all()
    assert story[2].granted == {7: 1, 8: 1}


def test_a_rolling_restart_stalls_no_write():
    story = leased()
    for position, follower in enumerate((story[3], story[2]), 2):
        follower.yields()
        story.deliver_all()
        follower.crash()
        story[1].propose(b"more")
        story.deliver_all()
        assert story[1].applied == position
        follower.start()
        story.wait(0.02)


def test_a_grant_from_before_a_restart_is_void_once_it_is_revoked():
    story = leased()
    grants = story.tap(LeaseGrant)
    story.wait(0.25)
    delayed = [grant for sender, to, grant in grants if (sender, to) == (1, 3)][-1]
    story[1].crash()
    story[1].start()
    story.wait(0.02)
    story[3].step(Received(1, delayed))
    assert not roster(story)


def test_one_slow_sync_does_not_keep_an_idle_replica_out():
    story = leased()
    story[3].driver.disk.sync_s = 0.3
    story[1].propose(b"second")
    story.wait(0.3)
    assert roster(story) == {1, 2}
    assert seconds_until(story, lambda: 3 in roster(story)) < 4


def test_a_seal_waits_until_the_lease_of_an_unreachable_responder_has_ended():
    story = leased()
    story.isolate(3)
    story[1].reconfigure(1, successor_of(story.configuration, 1, 2))
    seconds_until(story, lambda: story[1].driver.sealed)
    assert not roster(story)
