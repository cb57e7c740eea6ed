"""N²Paxos: which votes a follower counts, what a read waits for, and what becomes of requests in an election."""

import pytest

from replica.consensus.interface import Command, PeerReset, Proposed, Reason, Received
from replica.consensus.multipaxos.messages import Accepted
from replica.consensus.n2paxos import PROTOCOL
from replica.consensus.n2paxos.messages import Forward
from replica.consensus.n2paxos.planted import planted
from replica.simulation.story import Story, successor_of

WRITE = Command(b"write", session=7, sequence=1)


def led(n=3, spec=PROTOCOL, **options):
    story = Story(n, spec=spec, options=options)
    story.elect(1)
    story.wait(0.1)
    return story


def write_at_follower(story):
    """Write at replica 2, and let nothing but the command reach the leader."""
    story[2].step(Proposed((WRITE,)))
    story.deliver(0)
    story.cut.update((follower, 1) for follower in story.replicas)
    story.deliver_all()


def forward(story, *commands):
    return Forward(commands, story[1].inner._state.promised, 0)


def with_and_without(bug):
    return pytest.mark.parametrize(("spec", "sound"), [(PROTOCOL, True), (planted(bug), False)], ids=["sound", "bug"])


@pytest.mark.parametrize("n", [3, 4, 5])
def test_a_follower_delivers_its_write_before_the_leader_knows(n):
    story = led(n)
    write_at_follower(story)
    assert (story[1].log, story[2].log) == ([], [b"write"])


@pytest.mark.parametrize("slow", [(1,), (2,), (3, 4, 5)])
def test_only_durable_votes_count(slow):
    story = led(5)
    for replica in slow:
        story[replica].syncs = False
    write_at_follower(story)
    assert story[2].log == []
    story[slow[0]].sync()
    story.deliver_all()
    assert story[2].log == [b"write"]


@with_and_without("votes of different ballots are added up")
def test_a_vote_for_a_former_leaders_value_does_not_count(spec, sound):
    story = led(spec=spec)
    story.isolate(1)
    story[1].propose(b"lost")
    story.elect(3)
    story.heal()
    story.wait(0.1)
    story[1].step(Received(3, Accepted(story[3].inner._state.ballot, 1, 1)))
    assert story[1].log == ([] if sound else [b"lost"])


@with_and_without("the read index of MultiPaxos")
def test_a_read_at_the_leader_sees_what_a_follower_has_acknowledged(spec, sound):
    story = led(spec=spec)
    write_at_follower(story)
    story.heal()
    story[1].read(5)
    story.wait(0.5)
    assert story[1].granted == {5: 1 if sound else 0}


@pytest.mark.parametrize("reader", [1, 2])
def test_a_read_starts_again_if_the_next_leader_never_fills_its_index(reader):
    story = led()
    story[1].propose(b"lost")
    story.wires.clear()
    story[reader].read(5)
    story.deliver_all()
    assert story[reader].granted == {}
    story.isolate(1)
    story.elect(3)
    story.heal()
    story.wait(0.1)
    assert (story[reader].granted, list(story[reader].refused_reads)) == ({5: 0}, [])


@pytest.mark.parametrize("successor", [2, 3])
def test_a_follower_passes_its_requests_to_the_next_leader(successor):
    story = led()
    story[1].crash()
    story[2].step(Proposed((WRITE,)))
    story[2].read(5)
    story.elect(successor)
    story.wait(0.1)
    assert (story[2].log, list(story[2].granted), story[2].rejections) == ([b"write"], [5], [])


def test_a_follower_without_a_leader_gives_its_requests_up():
    story = led()
    story.isolate(2)
    story[2].step(Proposed((WRITE,)))
    story[2].read(5)
    story.wait(3.0)
    story[2].propose(b"late")
    outcomes = [(each.reason, each.definite) for each in story[2].rejections]
    assert outcomes == [(Reason.LOST, False), (Reason.NOT_LEADER, True)]
    assert len(story[2].refused_reads) == 1


def test_a_lost_command_is_forwarded_again_and_one_in_flight_is_proposed_once():
    story = led()
    story[2].step(Proposed((WRITE,)))
    story.wires.clear()
    story.wait(0.4)
    story[1].step(*[Received(2, forward(story, Command(b"next", 7, 2)))] * 2)
    story.deliver_all()
    assert story[2].log == [b"write", b"next"]


def test_the_leader_never_rejects_a_forwarded_command_definitely():
    story = led(queue_max=1)
    story[1].step(Received(2, forward(story, WRITE, Command(b"next", 7, 2))))
    assert [(each.reason, each.definite) for each in story[1].rejections] == [(Reason.OVERLOADED, False)]


def test_a_queued_copy_of_a_delivered_command_is_not_rejected_definitely():
    story = led(window_slots=1, batch_max=1)
    other = Command(b"other", 8, 1)
    story[1].step(Proposed((WRITE, other)), Received(2, forward(story, WRITE)))
    while not story[1].log:
        story.deliver(0)
    story.isolate(1)
    story.wait(3.0)
    assert [each.definite for each in story[1].rejections if each.command == WRITE] == [False]


def test_a_seal_rejects_the_waiting_requests():
    story = led()
    story[1].reconfigure(9, successor_of(story[1].driver.configuration, 1, 2))
    story[2].step(Proposed((WRITE,)))
    story[2].read(5)
    story.deliver_all()
    assert [(each.reason, each.definite) for each in story[2].rejections] == [(Reason.SEALED, False)]
    assert (story[2].granted, len(story[2].refused_reads)) == ({}, 1)


SESSIONLESS = Command(b"once", session=0, sequence=1)


@pytest.mark.parametrize("delivered", [False, True])
def test_the_retry_of_a_command_without_a_session_is_not_proposed(delivered):
    story = led()
    story[2].step(Proposed((SESSIONLESS,)))
    story[1].syncs = story[3].syncs = delivered
    if delivered:
        story.cut.add((1, 2))
    story.wait(0.35)
    assert story[2].inner.status().counters["forwarded"] == 2
    story.heal()
    for replica in (1, 3):
        story[replica].syncs = True
        story[replica].sync()
    story.wait(1.0)
    assert (story[2].log, story[2].rejections) == ([b"once"], [])


def test_a_late_retry_is_not_proposed_after_the_leader_has_forgotten_its_slot(monkeypatch):
    monkeypatch.setattr("replica.consensus.n2paxos.writes.REMEMBERED_MAX", 1)
    story = led()
    for command in (SESSIONLESS, Command(b"next", 0, 2), SESSIONLESS):
        story[1].step(Received(2, forward(story, command)))
        story.deliver_all()
    assert story[1].log == [b"once", b"next"]


def test_a_lost_command_without_a_session_is_forwarded_again():
    story = led()
    story[2].step(Proposed((SESSIONLESS,)))
    story.wires.clear()
    story.wait(0.4)
    assert story[2].log == [b"once"]


@pytest.mark.parametrize("successor", [2, 3])
def test_a_command_without_a_session_goes_to_only_one_leader(successor):
    story = led()
    story[2].step(Proposed((SESSIONLESS,)))
    story.deliver(0)
    story.isolate(2)
    story.deliver_all()
    story[1].crash()
    story.heal()
    story.elect(successor)
    story.wait(1.0)
    assert story[2].log == [b"once"]
    assert [(each.reason, each.definite) for each in story[2].rejections] == [(Reason.LOST, False)]


def test_forwarded_commands_wait_at_their_followers_while_the_leaders_queue_is_full():
    story = led(queue_max=4, window_slots=1, batch_max=1)
    for replica in story.replicas:
        story[replica].syncs = False
    for follower in (2, 3):
        story[follower].step(Proposed(tuple(Command(b"write", follower, sequence) for sequence in range(5))))
        assert [(each.reason, each.definite) for each in story[follower].rejections] == [(Reason.OVERLOADED, True)]
    story.deliver_all()
    status = story[1].inner.status()
    assert (status.queued, status.in_flight) == (4, 1)
    for replica in story.replicas:
        story[replica].syncs = True
        story[replica].sync()
    story.wait(1.0)
    assert len(story[1].log) == 8


def test_a_follower_bounds_the_bytes_of_its_waiting_commands():
    story = led(queue_bytes_max=1000)
    first, second = (Command(bytes(600), 7, sequence) for sequence in (1, 2))
    story[2].step(Proposed((first, second, first)))
    story.deliver_all()
    story[2].step(Proposed((second,)))
    assert [(each.command, each.reason) for each in story[2].rejections] == [(second, Reason.OVERLOADED)]


@pytest.mark.parametrize(("size", "reconnects"), [(10, False), (100_000, True)])
def test_forwarded_writes_do_not_wait_out_their_backoff_after_a_link_has_healed(size, reconnects):
    story = led(retransmit_s=0.2)
    story.cut.add((2, 1))
    story[2].step(Proposed(tuple(Command(bytes([number]) * size, 7, number) for number in (1, 2, 3))))
    story.wait(3.5)
    assert not story[2].log
    story.cut.clear()
    if reconnects:
        story[2].step(PeerReset(1))
    story.wait(0.4)
    assert [payload[0] for payload in story[2].log] == [1, 2, 3]


def test_forwarded_writes_wait_for_the_leaders_slow_disk():
    story = led()
    story[1].inner._state.disk.proposal_bytes_max = 1500
    story[1].syncs = False
    for number in range(1, 6):
        story[2].step(Proposed((Command(bytes(1000), 7, number),)))
        story.wait(0.1)
    assert len(story[2].log) == 2
    story[1].syncs = True
    story[1].sync()
    story.wait(0.2)
    assert len(story[2].log) == 5
