"""Linearizable reads at followers: their cost in messages and hops, their faults, and the planted bugs."""

import pytest

from replica.consensus import multipaxos, pigpaxos, raft
from replica.consensus.interface import PeerReset, ReadRequested, Reason, Received, RejectRequest
from replica.consensus.leader.planted import FOLLOWER_READ_BUGS, SCRIPTED_BUGS
from replica.consensus.planting import with_bugs
from replica.simulation.story import Story, successor_of

REQUEST, REPLY = "ReadIndex", "ReadIndexReply"


@pytest.fixture(params=[multipaxos.PROTOCOL, raft.PROTOCOL], ids=lambda spec: spec.name)
def spec(request):
    return request.param


def led(spec, n=3, **arguments):
    """Return a quiet cluster whose leader is replica 1."""
    story = Story(n, spec=spec, **arguments)
    story.elect(1)
    story[1].propose(b"first")
    story.wait(0.1)
    return story


def in_flight(story):
    return [type(story.codec.decode_message(data)).__name__ for *_, data in story.wires]


def hop(story):
    """Deliver the messages that are in flight, but not their replies. Return their types."""
    kinds = in_flight(story)
    for _ in kinds:
        story.deliver(0)
    return kinds


def hold(story):
    held, story.wires = story.wires, []
    return held


def lose(story, *kinds):
    story.lose = lambda _sender, _to, message: type(message).__name__ in kinds


def write_without(story, absent):
    story.isolate(absent)
    story[1].propose(b"missed")
    story.deliver_all()
    story.heal()


# ----------------------------------------------------------------------------------------------------------------- cost


@pytest.mark.parametrize(
    ("spec", "n", "options"),
    [
        (multipaxos.PROTOCOL, 3, {}),
        (multipaxos.PROTOCOL, 4, {}),
        (raft.PROTOCOL, 3, {}),
        (pigpaxos.PROTOCOL, 3, {}),
        (multipaxos.FPAXOS, 5, {"q1": 4, "q2": 2}),
    ],
)
def test_a_read_costs_two_messages_where_two_replicas_meet_every_election_quorum(spec, n, options):
    story = led(spec, n, options=options)
    story[1].propose(b"decided, but not announced")
    story.deliver_all()
    assert story[3].applied < story[1].applied
    story[3].step(ReadRequested(7), ReadRequested(8))
    assert [hop(story) for _ in range(3)] == [[REQUEST], [REPLY], []]
    assert story[3].granted == dict.fromkeys((7, 8), story[1].applied)
    assert story[3].applied == story[1].applied


@pytest.mark.parametrize(
    ("spec", "n", "options"),
    [(multipaxos.PROTOCOL, 5, {}), (raft.PROTOCOL, 5, {}), (multipaxos.FPAXOS, 3, {"q1": 1, "q2": 3})],
)
def test_elsewhere_it_needs_a_round_in_which_the_request_counts(spec, n, options):
    story = led(spec, n, options=options)
    story[3].read(7)
    assert [hop(story), hop(story)] == [[REQUEST], ["Heartbeat"] * (n - 1)]
    story.wires = [wire for wire in story.wires if wire[0] == 2]
    assert [hop(story), hop(story)] == [["HeartbeatAck"], [REPLY]]
    assert story[3].granted == {7: story[1].applied}


@pytest.mark.parametrize("replica", [1, 3], ids=["leader", "follower"])
def test_a_read_does_not_wait_for_the_round_in_flight(spec, replica):
    story = led(spec)
    for token in range(4):
        story[replica].read(token)
        hop(story)
        assert list(story[replica].granted) == list(range(token))


def test_a_paced_follower_gets_its_entries_with_the_reply_and_is_paced_again_later(spec):
    story = led(spec)
    story[1].propose(b"held back")
    paced = story.wires.pop()
    story.deliver_all()
    assert set(story[1].inner.spare) == {3}
    story[3].read(7)
    hop(story)
    assert not story[1].inner.spare, "so the link is flushed"
    story.wires.insert(0, paced)
    story[3].syncs = False
    hop(story)
    assert not story[3].inner.patient, "the read waits for the sync"
    story[3].sync()
    assert story[3].granted == {7: story[1].applied}
    story.wait(1.1)
    assert set(story[1].inner.spare) == {3}


def test_slots_that_are_known_to_be_missing_are_fetched_in_the_same_round_trip():
    story = led(multipaxos.PROTOCOL)
    write_without(story, 3)
    story[1].propose(b"reveals the gap")
    story.deliver_all()
    story[3].read(7)
    assert [hop(story), hop(story)] == [["CatchUp", REQUEST], ["Decided", REPLY]]
    assert story[3].granted == {7: story[1].applied}


def test_frequent_rounds_skip_a_reading_non_quorum_follower_and_a_heartbeat_makes_up(spec):
    story = led(spec)
    for replica in (2, 3, 1):
        story[replica].read(6)
        story.deliver_all()
    story[1].read(7)
    assert [to for _, to, *_ in story.wires] == [2]
    story[2].crash()
    story.wait(0.06)
    assert 7 in story[1].granted


@pytest.mark.parametrize(("failed", "reader"), [((2,), 3), ((2, 3), 4)])
def test_rounds_stop_skipping_followers_once_the_last_quorum_falls_behind(spec, failed, reader):
    story = led(spec, 5)
    for replica in (2, 3, 4, 5):
        story[replica].read(5)
        story.deliver_all()
    for replica in failed:
        story[replica].crash()
    story[reader].read(6)
    story.wait(0.06)
    for token in (7, 8, 9):
        story[reader].read(token)
        story.deliver_all()
        assert token in story[reader].granted


def test_only_a_follower_that_serves_reads_learns_a_commit_at_once(spec):
    story = led(spec)
    story[3].read(7)
    story.deliver_all()
    story[1].propose(b"x")
    assert [hop(story) for _ in range(4)][2:] == [["Commit"], []]
    assert story[2].applied < story[3].applied == story[1].applied


# --------------------------------------------------------------------------------------------------------------- faults


def test_nothing_is_sent_below_the_feature_level_or_for_a_lease_read(spec):
    story = led(spec, feature_level=2)
    story[3].read(7)
    story.feature_level = 3
    story[3].step(ReadRequested(8, by_lease=True))
    assert story[3].refused_reads == [RejectRequest(token, Reason.NOT_LEADER, hint=1) for token in (7, 8)]
    story[3].read(9)
    assert in_flight(story) == [REQUEST]


@pytest.mark.parametrize("lost", [REQUEST, REPLY])
@pytest.mark.parametrize(
    "recover",
    [lambda story: story.wait(0.3), lambda story: story[3].step(PeerReset(1)), lambda story: story[3].read(8)],
    ids=["timeout", "reconnect", "next read"],
)
def test_a_lost_message_is_made_up_for(spec, lost, recover):
    story = led(spec)
    lose(story, lost)
    story[3].read(7)
    story.deliver_all()
    assert not story[3].granted
    lose(story)
    recover(story)
    story.deliver_all()
    assert 7 in story[3].granted


@pytest.mark.parametrize("lost", [(REPLY,), ("Decided", "Append")], ids=["no reply", "no entries"])
def test_a_stuck_read_is_redirected_to_the_leader(spec, lost):
    story = led(spec)
    write_without(story, 3)
    lose(story, *lost)
    story[3].read(7)
    story.wait(2.3)
    assert story[3].refused_reads == [RejectRequest(7, Reason.NOT_LEADER, hint=1)]


def test_a_new_leader_is_asked_at_once(spec):
    story = led(spec)
    story.isolate(3)
    story[3].read(7)
    story[1].yields(2)
    story.deliver_all()
    story.heal()
    story.wait(0.35, only=[2])  # the follower's timer does not run
    assert 7 in story[3].granted


def test_a_new_leader_answers_only_after_its_recovery(spec):
    story = led(spec)
    write_without(story, 3)
    story[1].crash()
    lose(story, "Accepted", "Appended")
    story.elect(2)
    story[3].read(7)
    assert REQUEST in hop(story)
    assert REPLY not in in_flight(story)
    lose(story)
    story.wait(0.4)
    assert story[3].granted[7] >= story[1].applied


def test_a_seal_rejects_waiting_reads(spec):
    story = led(spec)
    lose(story, REQUEST)
    story[3].read(7)
    story[1].reconfigure(1, successor_of(story.configuration, 1, 2))
    story.deliver_all()
    assert story[3].refused_reads == [RejectRequest(7, Reason.SEALED)]


def test_both_sides_bound_what_waits(spec):
    story = led(spec, 5, options={"reads_max": 2})
    lose(story, "HeartbeatAck")
    for token in range(3):
        story[2].read(token)
        story[3].read(token)
    assert story[3].refused_reads == [RejectRequest(2, Reason.OVERLOADED, hint=1)]
    story.deliver_all()
    assert story[1].inner._read_requests.waiting == 2
    lose(story)
    story.wait(0.3)
    assert list(story[2].granted) == list(story[3].granted) == [0, 1]


# --------------------------------------------------------------------------------------------------------- planted bugs
# Each scenario returns a replica that has received read 7 after the last write was acknowledged.


def depose(story, minority):
    """Elect replica 2 and write there, unknown to `minority`."""
    story.cut = {(a, b) for a in story.replicas for b in story.replicas if (a in minority) != (b in minority)}
    clocks = {replica: story[replica].clock for replica in minority}
    story.elect(2)
    for replica, clock in clocks.items():
        story[replica].clock = clock
    story[2].propose(b"missed")
    story.deliver_all()


def lagging_follower(spec):
    story = led(spec)
    write_without(story, 3)
    story[3].read(7)
    return story[3]


def delayed_reply(spec, *, restart=False):
    story = led(spec)
    story[3].read(6)
    hop(story)
    reply = hold(story)
    if restart:
        story[3].crash()
        story[3].start()
        story.wait(0.1)
    write_without(story, 3)
    story[3].read(7)
    story.wires = reply
    return story[3]


def minority_of_two(spec):
    story = led(spec, 5)
    depose(story, {1, 3})
    story[3].read(7)
    return story[3]


def request_at_the_old_leader(spec):
    story = led(spec)
    depose(story, {1})
    story.heal()
    story[3].read(7)
    story[1].step(Received(3, story.codec.decode_message(hold(story)[-1][-1])))
    return story[3]


def delayed_request(spec):
    story = led(spec)
    story[3].read(6)
    request = hold(story)
    depose(story, {1})
    story.heal()
    story[1].read(7)
    story.wires = request
    return story[1]


def wiped_follower(spec):
    story = led(spec)
    depose(story, {1})
    story.replicas[3] = learner = type(story[3])(story, 3, story[3].manifest, False)
    learner.start()
    learner.install_from(story[1])
    story.heal()
    story.isolate(2)
    story.wait(0.06, only=[1])
    learner.read(7)
    return learner


SCENARIOS = {
    "follower read ignores the index": lagging_follower,
    "read index reused for later reads": delayed_reply,
    "read index of an earlier incarnation": lambda spec: delayed_reply(spec, restart=True),
    "read-index request is always a quorum": minority_of_two,
    "read-index request counted at any ballot": request_at_the_old_leader,
    "read-index request confirms other reads": delayed_request,
    "learner asks for a read index": wiped_follower,
}


def reads_stale(reader):
    acknowledged = max(reader.story.decided)
    reader.story.deliver_all()
    return reader.granted.get(7, acknowledged) < acknowledged


@pytest.mark.parametrize("name", FOLLOWER_READ_BUGS | SCRIPTED_BUGS)
def test_a_read_is_stale_only_with_the_planted_bug(spec, name):
    scenario = SCENARIOS[name]
    assert not reads_stale(scenario(spec))
    names = [name]
    if scenario is wiped_follower and spec is multipaxos.PROTOCOL:
        names.append("read-index request counted at any ballot")  # a second guard: its learners promise nothing
    assert reads_stale(scenario(with_bugs(spec, spec.create, SCENARIOS, names)))
