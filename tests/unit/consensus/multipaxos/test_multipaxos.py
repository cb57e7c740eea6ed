"""Scripted tests of MultiPaxos: replication, elections, catch-up, restart, reads and sealing."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from replica.consensus.ballots import NEVER, Ballot
from replica.consensus.interface import (
    Command,
    CorruptRecord,
    Message,
    PeerReset,
    Proposed,
    Reason,
    Received,
)
from replica.consensus.multipaxos import FPAXOS
from replica.consensus.multipaxos.catchup import ANSWER_BYTES, CHUNKS_MAX, SINGLE_CHUNKS
from replica.consensus.multipaxos.log import Log
from replica.consensus.multipaxos.messages import (
    Accept,
    Accepted,
    CatchUp,
    Commit,
    Decided,
    Heartbeat,
    HeartbeatAck,
    Nack,
    Prepare,
    PreVote,
    Promised,
    Report,
    TimeoutNow,
)
from replica.consensus.slots.delivery import DELIVER_SLOTS_MAX
from replica.consensus.slots.values import NOOP, Batch, Seal, decode_value, encode_batch, encode_seal, is_seal
from replica.simulation.story import Story, successor_of

# ------------------------------------------------------------------------------------------------------ the happy path


def test_a_heartbeat_syncs_the_watermarks_of_an_idle_log_once_and_of_a_busy_log_never():
    story = Story(3)
    story.elect(1)
    story.wait(0.2)

    def groups() -> list[int]:
        return [story[replica].driver.durable_group for replica in (1, 2, 3)]

    before = groups()
    for count in range(1, 5):
        story[1].propose(b"a")
        story.deliver_all()
        story.wait(0.05)
        assert groups() == [group + count for group in before], "a group for the vote, and none for the watermarks"
    story.wait(0.2)
    assert groups() == [group + 5 for group in before], "no other write carries the watermarks"


def test_with_a_batch_of_one_every_operation_has_a_slot_to_itself():
    story = Story(3, options={"batch_max": 1})
    story.elect(1)
    story[1].propose(b"a", b"b", b"c")
    story.deliver_all()
    assert story[1].driver.status().decided == 3


def test_slots_of_one_step_share_a_message_up_to_the_chunk_limit():
    story = Story(3, options={"batch_max": 1, "chunk_bytes_max": 1000})
    story.elect(1)
    heard = story.tap(Accept)
    story[1].propose(b"a", b"b", b"c")
    story.deliver_all()
    assert [(message.first, len(message.values)) for _, to, message in heard if to == 2] == [(1, 3)]
    heard.clear()
    story[1].propose(bytes(400), bytes(400), bytes(400), bytes(3000), b"last")
    story.deliver_all()
    sizes = [sum(map(len, message.values)) for _, to, message in heard if to == 2]
    assert all(len(message.values) == 1 or sum(map(len, message.values)) <= 1000 for _, _, message in heard)
    assert len(sizes) == 4, "two, one, the large one by itself, the last"
    assert story[1].log[-1] == b"last"


def test_a_queue_filled_beyond_its_limit_accepts_no_more():
    story = Story(3, options={"window_slots": 1, "queue_max": 3, "batch_max": 1})
    story.elect(1)
    story.isolate(1)
    for payload in (b"0", b"1", b"2"):
        story[1].step(Proposed((Command(payload, count=2),)))
    assert story[1].driver.status().queued == 4
    assert not story[1].driver.status().accepting
    story[1].step(Proposed((Command(b"3"),)))
    assert [rejection.command.payload for rejection in story[1].rejections] == [b"3"]


def test_batches_are_cut_by_operations_and_by_bytes():
    story = Story(3, options={"batch_max": 10, "batch_bytes_max": 180})
    story.elect(1)
    commands = [Command(b"x", count=6), Command(b"y", count=6), Command(b"z" * 90), Command(b"w" * 20)]
    story[1].step(Proposed(tuple(commands)))
    story.deliver_all()
    assert [len(story[1].state[slot]) for slot in sorted(story[1].state)] == [1, 2, 1]


def test_slots_are_in_flight_together_and_decided_in_any_order():
    story = Story(3)
    story.elect(1)
    story.lose = lambda sender, to, message: isinstance(message, Accept) and message.first == 1
    story[1].propose(b"first")
    story[1].propose(b"second")
    story.deliver_all()
    assert story[1].log == [], "the second is decided, but has to wait for the first"
    assert story[1].driver.status().in_flight == 2
    story.lose = lambda sender, to, message: False
    story.wait(0.4)  # the first is sent again
    assert story[1].log == [b"first", b"second"]


def test_a_follower_delivers_only_locally_durable_slots():
    story = Story(3)
    story.elect(1)
    story[2].syncs = False
    story[1].propose(b"a")
    story.deliver_all()
    story.wait(0.1)
    assert story[1].log == story[3].log == [b"a"]
    assert story[2].driver.status().decided == 1
    assert story[2].log == []
    story[2].sync()
    assert story[2].log == [b"a"]


def test_an_accept_piggybacks_the_commit_index():
    story = Story(3)
    story.elect(1)
    commits: list[int] = []

    def lose(_sender: int, _to: int, message: Message) -> bool:
        if isinstance(message, Commit):
            commits.append(message.commit)
        return isinstance(message, Heartbeat)

    story.lose = lose
    delay = story[1].inner._state.options.commit_delay_s
    for _ in range(5):
        story[1].propose(b"a")
        story.deliver_all()
        story.wait(0.8 * delay)
    assert story[2].log == [b"a"] * 4
    assert commits == []
    story.wait(delay)
    assert story[2].log == [b"a"] * 5
    assert commits


def test_a_follower_does_not_decode_what_it_has_not_delivered():
    story = Story(3)
    story.elect(1)
    garbage = Accept(story[1].inner._state.ballot, 1, (b"\xc1 not a value",), 0)
    story[2].step(Received(1, garbage))
    story[2].driver.protocol.check()
    assert story[2].log == []


def test_a_decided_value_that_cannot_be_decoded_stops_the_replica():
    story = Story(3)
    story.elect(1)
    ballot = story[1].inner._state.ballot
    story[2].step(Received(1, Accept(ballot, 1, (b"\xc1 not a value",), 0)))
    with pytest.raises(CorruptRecord, match="malformed"):
        story[2].step(Received(1, Commit(ballot, 1)))


# ----------------------------------------------------------------------------------------------------------- rejections


def test_a_queue_bounded_in_bytes_takes_one_command_however_large():
    story = Story(3, options={"queue_bytes_max": 100})
    story.elect(1)
    story[1].propose(b"x" * 200, b"y")
    assert [rejection.command.payload for rejection in story[1].rejections] == [b"y"]
    story.deliver_all()
    assert story[1].log == [b"x" * 200]


def test_a_command_too_large_for_a_frame_is_refused():
    story = Story(1)
    story[1].propose(bytes((3 << 20) + 1))
    assert story[1].rejections[0].reason == Reason.UNSUPPORTED
    assert story[1].rejections[0].definite


def test_a_deposed_leader_rejects_proposed_commands_as_indefinite_and_queued_ones_as_definite():
    story = Story(3, options={"window_slots": 1, "batch_max": 1})
    story.elect(1)
    story.isolate(1)
    story[1].propose(b"proposed", b"queued")
    story[1].read(7)
    story.elect(2)
    story.heal()
    story.wait(0.2)
    outcomes = {r.command.payload: (r.reason, r.definite, r.hint) for r in story[1].rejections}
    assert outcomes == {b"proposed": (Reason.LOST, False, 2), b"queued": (Reason.NOT_LEADER, True, 2)}
    assert [refused.token for refused in story[1].refused_reads] == [7]


# ----------------------------------------------------------------------------------------------------------- elections


def test_a_follower_is_elected_after_losing_its_leader():
    story = Story(3)
    story.elect(1)
    story[1].propose(b"a")
    story.deliver_all()
    story[1].crash()
    story.wait(2)
    leader = story.leader()
    assert leader is not None
    leader.propose(b"b")
    story.deliver_all()
    assert leader.log == [b"a", b"b"]


def test_a_voter_in_contact_with_the_leader_rejects_a_pre_vote():
    story = Story(3)
    story.elect(1)
    story.cut = {(1, 3), (3, 1)}
    story.wait(3)
    assert story[1].leads()
    assert story[1].driver.status().ballot == "1.1.1"
    assert story[3].driver.status().role == "candidate"


def test_a_voter_rejects_pre_votes_just_after_starting():
    story = Story(3)
    story.elect(1)
    story.isolate(3)
    story[2].crash()
    story[2].start()
    story.cut = {(1, 3), (3, 1), (1, 2)}
    story[3].clock += 1
    story[3].step()
    story.deliver_all()
    assert story[3].driver.status().role == "candidate"
    assert story[1].leads()


def test_a_leader_keeps_leading_when_one_follower_is_gone():
    story = Story(3)
    story.elect(1)
    story[3].crash()
    story.wait(3)
    assert story[1].leads()
    assert story[1].driver.status().ballot == "1.1.1"


def test_ballots_grow_across_restarts():
    story = Story(3)
    story.elect(1)
    for expected in ("1.2.1", "1.3.1"):
        story[1].crash()
        story[1].start()
        story.elect(1)
        assert story[1].driver.status().ballot == expected


def test_an_unsynced_promise_is_never_sent():
    story = Story(3)
    story[1].syncs = False
    for replica in (1, 2, 3):
        story[replica].clock += 0.41
    story[1].clock += 1
    story[1].step()
    story.deliver_all()
    assert story[1].driver.status().role == "candidate"
    assert story[2].driver.status().ballot == "1.0.0", "the prepare waits for the own promise"
    story[1].sync()
    story.deliver_all()
    assert story[2].driver.status().ballot == "1.1.1"


def test_a_ballot_that_is_not_durable_proposes_nothing_even_where_one_replica_elects():
    story = Story(3, spec=FPAXOS, options={"q1": 1, "q2": 3})
    story[1].syncs = False
    story[1].step(Received(2, Prepare(Ballot(1, 1, 2), 1)))
    story[1].clock += 2
    story[1].step()
    for replica in (2, 3):  # the PreVote needs their grants
        story[replica].clock += 0.41
    story.deliver_all()
    assert [group for group, _ in story[1].disk.unsynced] == [1, 2], "a promise to 2, and then its own"
    story[1].execute(story[1].driver.durable(story[1].clock, 1))
    assert not story[1].leads()
    story[1].sync()
    assert story[1].leads()


def test_a_new_leader_skips_slots_known_to_be_decided():
    story = Story(3, options={"window_slots": 1, "batch_max": 1})
    story.elect(1)
    story.isolate(3)
    second = encode_batch((Command(b"second"),))

    def drop_commits(sender, to, message):
        return isinstance(message, Commit | Heartbeat) or (isinstance(message, Accept) and message.first == 2)

    story.lose = drop_commits
    story[1].propose(b"first", b"second")
    story.deliver_all()
    story[2].step(Received(1, Accept(story[1].inner._state.ballot, 2, (second,), 0)))
    story.deliver_all()
    assert story[1].log == [b"first", b"second"]
    assert story[2].driver.status().decided == 0
    story[1].crash()
    story.heal()
    story.lose = lambda sender, to, message: False
    story[3].step(Received(1, Decided(2, (second,), decided=2, floor=0)))
    story.elect(3)
    story[3].propose(b"third")
    story.deliver_all()
    assert story[3].log == [b"first", b"second", b"third"]


def test_a_leader_ignores_a_conflicting_catch_up_reply_until_it_is_deposed():
    story = Story(3)
    story.elect(1)
    story.isolate(1)
    story[1].propose(b"old")
    story.elect(2)
    story[2].propose(b"new")
    story.deliver_all()
    late = Decided(1, (encode_batch((Command(b"new"),)),), decided=1, floor=0)
    story[1].step(Received(3, late))  # the reply to a request from before it led
    assert story[1].log == []
    story.heal()
    story.wait(0.3)
    assert story[1].log == [b"new"]


def test_a_slow_disk_does_not_make_a_candidate_start_over():
    story = Story(3)
    story[1].syncs = False
    for replica in (2, 3):
        story[replica].clock += 0.41
    story.wait(5, only=[1])
    assert len(story[1].disk.unsynced) == 1
    story[1].sync()
    story.deliver_all()
    assert story[1].leads()
    assert story[1].driver.status().ballot == "1.1.1"


def test_timeout_now_is_accepted_only_from_the_leader():
    story = Story(3)
    story.elect(1)
    ballot = Ballot(*map(int, story[1].driver.status().ballot.split(".")))
    for stranger in (2, 3):
        story[5 - stranger].step(Received(stranger, TimeoutNow(ballot)))
        story.deliver_all()
        assert story[5 - stranger].driver.status().role == "follower"
    assert story[1].leads()
    story[3].step(Received(1, TimeoutNow(ballot)))
    story.deliver_all()
    assert story[3].leads()


def test_a_nack_of_an_old_ballot_or_without_a_higher_promise_does_not_depose():
    story = Story(3)
    story.elect(1)
    ballot = Ballot(*map(int, story[1].driver.status().ballot.split(".")))
    story[1].step(Received(2, Nack(replace(ballot, round=ballot.round - 1), replace(ballot, round=ballot.round + 9))))
    assert story[1].leads()
    story[1].step(Received(2, Nack(ballot, ballot)))
    assert story[1].leads()
    story[1].step(Received(2, Nack(ballot, replace(ballot, round=ballot.round + 9))))
    assert not story[1].leads()


def test_a_replica_that_is_not_admitted_learns_but_neither_votes_nor_campaigns():
    story = Story(3)
    story[3].voting = False
    story[3].crash()
    story[3].start()
    story.elect(1)
    story[2].crash()
    story[1].propose(b"a")
    story.deliver_all()
    story.wait(0.2)
    assert story[1].log == [], "the vote of 3 would be needed"
    story[2].start()
    story.wait(0.5)
    assert story[1].log == [b"a"]
    assert story[3].log == [b"a"], "it learned by catching up"
    assert story[3].driver.status().role == "learner"
    assert story[3].driver.status().ballot == "1.0.0"

    story[2].crash()
    story[3].execute(story[3].driver.admit(story[3].clock))
    story[1].propose(b"b")
    story.deliver_all()
    story.wait(0.5)
    assert story[1].log == story[3].log == [b"a", b"b"]


# --------------------------------------------------------------------------------------------------- loss and catch-up


def test_lost_accepts_are_resent_to_the_followers_that_lack_them():
    story = Story(3)
    story.elect(1)
    story.isolate(1)
    story[1].propose(b"a")
    story.deliver_all()
    story.heal()
    sent = story.tap(Accept)
    story.wait(0.4)
    assert story[1].log == [b"a"]
    assert sorted(to for _, to, _ in sent) == [2, 3], "each once"


def test_retransmissions_are_split_to_fit_a_frame():
    story = Story(3, options={"chunk_bytes_max": 1000, "batch_max": 1})
    story.elect(1)
    story.lose = lambda sender, to, message: isinstance(message, Accept)
    story[1].propose(bytes(400), bytes(400), bytes(3000), b"last")
    story.deliver_all()
    heard = story.tap(Accept)
    story[1].step(PeerReset(2))
    story.deliver_all()
    story.wait(2)
    for _, _, message in heard:
        assert len(message.values) == 1 or sum(map(len, message.values)) <= 1000
    assert story[2].log[-1] == b"last"


def test_retransmitted_slots_share_a_message():
    story = Story(3, options={"batch_max": 1})
    story.elect(1)
    story.lose = lambda sender, to, message: isinstance(message, Accept)
    story[1].propose(b"a", b"b", b"c")
    story.deliver_all()
    heard = story.tap(Accept)
    story[1].step(PeerReset(2))
    story.deliver_all()
    assert [(to, message.first, len(message.values)) for _, to, message in heard] == [(2, 1, 3)]


@pytest.mark.parametrize(("chunk_bytes", "count"), [(1 << 20, 5), (150, 2), (1, 1)])
def test_a_catch_up_reply_holds_as_much_log_as_fits_a_message(chunk_bytes, count):
    story = Story(3, options={"batch_max": 1, "chunk_bytes_max": chunk_bytes})
    story.elect(1)
    for number in range(5):
        story[1].propose(b"%050d" % number)
        story.deliver_all()
    story.wait(0.1)
    heard = story.tap(Decided)
    story[1].step(Received(2, CatchUp(1)))
    story.deliver_all()
    assert [len(message.values) for _, to, message in heard[:1]] == [count]


def test_a_commit_index_is_not_announced_twice():
    story = Story(3)
    story.elect(1)
    story[1].propose(b"a")
    story.deliver_all()
    story.wait(0.2)
    heard = story.tap(Commit)
    story[1].yields(2)
    story.deliver_all()
    assert story[2].leads()
    assert not heard


def test_a_repeated_accept_is_answered_again_and_written_once():
    story = Story(3)
    story.elect(1)
    story.lose = lambda sender, to, message: to in {1, 3}
    story[1].propose(b"a")
    story.deliver_all()
    before = dict(story[2].disk.durable["log"])
    story.lose = lambda sender, to, message: False
    ballot = story[1].inner._state.ballot
    story[2].syncs = False
    story[2].step(Received(1, Accept(ballot, 1, (encode_batch((Command(b"a"),)),), 0)))
    assert isinstance(story.codec.decode_message(story.wires[-1][3]), Accepted)
    assert story[2].disk.durable["log"] == before
    assert story[2].disk.unsynced == []


def test_a_laggard_catches_up_from_the_log_in_chunks():
    story = Story(3, options={"chunk_bytes_max": 100, "window_slots": 4, "batch_max": 1})
    story.elect(1)
    story.isolate(3)
    for number in range(30):
        story[1].propose(b"%030d" % number)
        story.deliver_all()
    story.heal()
    answers = story.tap(Decided)
    story.wait(1)
    chunks = [len(message.values) for _, _, message in answers]
    assert story[3].log == story[1].log
    assert len(chunks) > 5
    assert max(chunks) <= 4


def far_behind(slots: int, size: int = 1) -> Story:
    """Return a cluster in which replica 3 lacks `slots` slots of one chunk each."""
    story = Story(3, options={"chunk_bytes_max": 1, "batch_max": 1})
    story.elect(1)
    story.isolate(3)
    for number in range(slots):
        story[1].propose((b"%d" % number).zfill(size))
        story.deliver_all()
    story.heal()
    return story


def test_a_replica_that_is_far_behind_asks_for_several_chunks_at_a_time_and_for_each_once():
    story = far_behind(SINGLE_CHUNKS + 3 * CHUNKS_MAX)
    asked = story.tap(CatchUp)
    story.wait(0.06)
    assert story[3].log == story[1].log
    assert [message.first for _, _, message in asked] == [1, 2, 3, 4, 5, 13, 21]


def test_large_chunks_come_singly_so_that_heartbeats_do_not_wait_behind_many():
    story = far_behind(12, ANSWER_BYTES)
    asked = story.tap(CatchUp)
    story.wait(0.06)
    assert [message.first for _, _, message in asked] == list(range(1, 13))


def test_a_chunk_lost_among_several_is_requested_alone_after_a_timeout():
    story = far_behind(SINGLE_CHUNKS + CHUNKS_MAX)
    asked = []

    def lose(sender, to, message):
        if isinstance(message, CatchUp):
            asked.append(message)
        return isinstance(message, Decided) and message.first == 8 and message.until > 0

    story.lose = lose
    story.wait(0.2)
    assert asked[-1].first == 5, "heartbeats have come, but the chunk may still be on its way"
    story.wait(0.2)
    assert asked[-1] == CatchUp(8)
    assert story[3].log == story[1].log


@pytest.mark.parametrize(("last", "firsts"), [(0, [2]), (1, [2]), (4, [2, 3, 4]), (999, [2, 3, 4, 5, 6, 7, 8, 9])])
def test_a_catch_up_reply_respects_the_requested_range_and_the_chunk_limit(last, firsts):
    story = far_behind(20)
    story.wait(0.1)
    answers = story.tap(Decided)
    story[1].step(Received(2, CatchUp(2, last)))
    story.deliver_all()
    assert [message.first for _, _, message in answers] == firsts


def test_catch_up_serves_slots_that_are_decided_but_not_delivered():
    story = Story(3)
    story.elect(1)
    story[2].syncs = False
    for payload in (b"a", b"b"):
        story[1].propose(payload)
        story.deliver_all()
    story.wait(0.05)
    assert story[2].driver.status().decided == 2
    assert story[2].log == [], "its own disk does not have them"
    answers = story.tap(Decided)
    story[2].step(Received(3, CatchUp(1)))
    story.deliver_all()
    assert [decode_value(value) for value in answers[-1][2].values] == [
        Batch((Command(b"a"),)),
        Batch((Command(b"b"),)),
    ]


def test_a_peer_that_knows_no_more_and_has_truncated_nothing_is_not_asked_for_a_snapshot():
    story = Story(3)
    story.elect(1)
    story[1].propose(b"a")
    story.deliver_all()
    story.wait(0.05)
    assert story[3].log == [b"a"]
    story[3].step(Received(2, Decided(2, (), 1, 0)))
    assert story[3].snapshot_requests == []


def test_a_small_promise_is_sent_in_one_part():
    story = Story(3)
    story.elect(1)
    story.isolate(3)
    story[2].syncs = False
    for number in range(4):
        story[1].propose(b"%d" % number)
    story.deliver_all()
    story[2].sync()
    story[1].crash()
    story.heal()
    story[2].syncs = True
    parts = story.tap(Promised)
    story.elect(3)
    story.deliver_all()
    assert [len(message.reports) for sender, to, message in parts if to == 3] == [4]
    assert story[3].log == [b"0", b"1", b"2", b"3"]


def test_a_lagging_acceptor_still_votes_and_keeps_slots_beyond_its_window_on_disk():
    story = Story(3, options={"window_slots": 4, "batch_max": 1})
    story.elect(1)
    story.isolate(3)
    for number in range(20):
        story[1].propose(b"%d" % number)
        story.deliver_all()
    story.heal()
    story.lose = lambda sender, to, message: isinstance(message, Decided)
    story[2].crash()
    story[1].propose(b"needs the vote of 3")
    story.deliver_all()
    assert story[1].log[-1] == b"needs the vote of 3"
    assert story[3].log == []
    assert len(story[3].inner._log.window.entries) == 0
    story.lose = lambda sender, to, message: False
    story.wait(1)
    assert story[3].log == story[1].log


def test_a_laggard_whose_entries_are_gone_requests_a_snapshot_and_continues_after_it():
    story = Story(3, options={"tail_slots": 2})
    story.elect(1)
    story.isolate(3)
    for number in range(10):
        story[1].propose(b"%d" % number)
        story.deliver_all()
    story[1].take_snapshot()
    story.heal()
    story.wait(0.1)
    assert [(request.peer, request.frontier) for request in story[3].snapshot_requests] == [(1, 8)], (
        "once, though it has to wait"
    )
    story.wait(1)
    assert len(story[3].snapshot_requests) == 1
    story[3].install_from(story[1])
    story[1].propose(b"after")
    story.deliver_all()
    story.wait(0.1)
    assert story[3].log == [b"after"]
    assert story[3].applied == 11


def test_an_unavailable_snapshot_is_requested_again():
    story = Story(3, options={"tail_slots": 0})
    story.elect(1)
    story.isolate(3)
    story[1].propose(b"a")
    story.deliver_all()
    story[1].take_snapshot()
    story.heal()
    story.wait(0.2)
    story[3].snapshot_unavailable(1)
    story.wait(0.4)
    assert len(story[3].snapshot_requests) == 2


def test_a_leader_steps_down_when_a_snapshot_it_requested_earlier_arrives():
    story = Story(3, options={"tail_slots": 0})
    story.elect(1)
    story.isolate(3)
    story[1].propose(b"a")
    story.deliver_all()  # 2 has voted and does not know yet that it is decided
    story[1].take_snapshot()
    story.heal()
    story.isolate(2)
    story.wait(0.1)
    assert story[3].snapshot_requests, "1 has nothing to send but a snapshot"
    story.heal()
    story.isolate(1)
    story.lose = lambda sender, to, message: isinstance(message, Accepted)
    story.elect(3)
    story[3].propose(b"b")
    story[3].install_from(story[1])  # the transfer was in flight all along
    assert not story[3].leads()
    assert [(r.command.payload, r.definite) for r in story[3].rejections] == [(b"b", False)]
    story.lose = lambda sender, to, message: False
    story.heal()
    story.wait(2)
    assert story[1].log == [b"a", b"b"], "it had been proposed, and the next leader recovers it"
    assert story[3].log == [b"b"], "after the snapshot"


def test_log_retention_before_a_snapshot_is_bounded_by_slots_and_bytes():
    story = Story(1, options={"tail_slots": 5})
    for number in range(20):
        story[1].propose(b"%d" % number)
    story[1].take_snapshot()
    assert len(story[1].disk.durable["log"]) == 5
    story = Story(1, options={"tail_slots": 10, "tail_bytes_max": 250})
    for _ in range(20):
        story[1].propose(bytes(80))
    story[1].take_snapshot()
    assert len(story[1].disk.durable["log"]) == 2


def test_a_snapshot_erases_no_promise_and_no_vote_above_it():
    story = Story(3, options={"tail_slots": 0})
    story.elect(1)
    story.isolate(3)
    story[1].propose(b"1")
    story.deliver_all()
    story[1].take_snapshot()
    story.heal()
    story.lose = lambda sender, to, message: to == 1 and sender == 2
    story[1].propose(b"2")
    story.deliver_all()
    assert story[3].applied == 0
    promised = story[3].driver.status().ballot
    story[3].install_from(story[1])
    story[3].crash()
    story[3].start()
    assert story[3].driver.status().ballot == promised
    assert [entry.value for entry in story[3].inner._log.window.entries.values()] == [encode_batch((Command(b"2"),))][
        : 2 - story[3].applied
    ]


def test_an_obsolete_snapshot_request_is_not_waited_for():
    story = Story(3, options={"tail_slots": 0})
    story.elect(1)
    story.isolate(3)
    story[1].propose(b"1")
    story.deliver_all()
    story[1].take_snapshot()
    story.heal()
    story.wait(0.1)
    assert story[3].snapshot_requests, "1 has nothing to send but a snapshot"
    ballot = story[1].inner._state.ballot
    story[3].step(Received(2, Decided(1, (encode_batch((Command(b"1"),)),), decided=1, floor=0)))  # 2 has more
    story[3].step(Received(1, Accept(ballot, 3, (NOOP,), 2)))
    sent = story.tap(CatchUp)
    story[3].step(Received(1, Heartbeat(ballot, 2, 0)))
    story.deliver_all()
    assert [message.first for _, _, message in sent] == [2]


def test_slots_beyond_the_memory_limit_stay_on_disk_until_there_is_space(monkeypatch):
    monkeypatch.setattr("replica.consensus.multipaxos.log.LOAD_BYTES_MAX", 290)
    held: list[int] = []
    load = Log._load

    def load_and_look(log: Log) -> None:
        load(log)
        held.append(sum(len(entry.value) for entry in log.window.entries.values()))

    story = Story(3, options={"batch_max": 1})
    story.elect(1)
    for number in range(40):
        story[1].propose(b"%050d" % number)
        story.deliver_all()
    story.wait(0.1)
    story[2].crash(state_survives=False)
    story[2].log.clear()
    story.isolate(2)
    monkeypatch.setattr(Log, "_load", load_and_look)
    story[2].start()
    story.wait(0.05, only=[2])
    assert story[2].log == story[1].log
    assert len(held) > 5
    assert max(held) < 290 + 100, "one value more than the limit at most"


def test_slots_learned_out_of_order_are_reported_as_decided():
    story = Story(3)
    story.elect(1)
    story.isolate(1)
    value = encode_batch((Command(b"second"),))
    story[3].step(Received(1, Decided(2, (value,), decided=2, floor=0)))
    story[3].step(Received(1, Decided(2, (value,), decided=2, floor=0)))
    ballot = Ballot(1, 9, 2)
    story.wires.clear()
    story[3].step(Received(2, Prepare(ballot, 1)))
    answer = story.codec.decode_message(story.wires[-1][3])
    assert answer == Promised(ballot, decided=0, first=1, end=0, reports=(Report(2, NEVER, value, True),))


# -------------------------------------------------------------------------------------------------------------- restart


def test_a_long_replay_is_spread_over_steps():
    story = Story(3, options={"batch_max": 1})
    story.elect(1)
    for _ in range(3):
        story[1].propose(*(b"%d" % number for number in range(900)))
        story.deliver_all()
    story.wait(0.1)
    story[2].crash(state_survives=False)
    story[2].log.clear()
    story.isolate(2)
    story[2].start()
    assert len(story[2].log) == DELIVER_SLOTS_MAX
    story.wait(0.1, only=[2])
    assert len(story[2].log) == 2700


def test_a_state_ahead_of_the_log_counts_as_decided():
    story = Story(3)
    story.elect(1)
    story[1].propose(b"a")
    story.deliver_all()
    story.wait(0.1)
    story[2].crash()
    for table in ("log", "progress"):
        story[2].disk.durable[table].clear()
    story[2].disk.crash(0)
    story[2].start()
    assert story[2].driver.status().delivered == 1
    story.wires.clear()
    story[2].step(Received(3, CatchUp(1)))
    assert story.codec.decode_message(story.wires[-1][3]) == Decided(1, (), decided=1, floor=1)
    story.wait(0.1)
    story[1].propose(b"b")
    story.deliver_all()
    story.wait(0.1)
    assert story[2].log == [b"a", b"b"]


def test_votes_below_an_installed_snapshot_are_invalid_even_if_a_crash_kept_them():
    story = Story(3, options={"tail_slots": 0})
    story.elect(1)
    story[1].syncs = False
    story.lose = lambda sender, to, message: to in {1, 2}
    story[1].propose(b"never decided")  # only 3 votes for it
    story.deliver_all()
    story[1].crash()
    story.lose = lambda sender, to, message: False
    story[1].syncs = True
    story[1].start()
    story.isolate(3)
    story.elect(2)
    story[2].propose(b"decided")
    story.deliver_all()
    story[2].take_snapshot()

    # The switch to the fetched snapshot is durable, and the crash comes before the log is cut.
    story[3].applied = story[2].applied
    story[3].manifest = story[2].manifest
    story[3].crash()
    story[3].start()
    assert story[3].disk.durable["log"], "the void vote is still there"
    story.wires.clear()
    story[3].step(Received(1, CatchUp(1)))
    answer = story.codec.decode_message(story.wires[-1][3])
    assert answer == Decided(first=1, values=(), decided=1, floor=1), "it cannot serve those slots"


def test_a_vote_above_the_promise_is_corruption():
    story = Story(3)
    story.elect(1)
    story[1].propose(b"a")
    story.deliver_all()
    story[2].crash()
    del story[2].disk.view["acceptor"]
    story[2].applied = 0
    with pytest.raises(CorruptRecord, match="above the promise"):
        story[2].start()


def test_a_gap_below_the_decided_index_is_corruption():
    story = Story(1)
    for payload in (b"a", b"b", b"c"):
        story[1].propose(payload)
    story[1].crash(state_survives=False)
    del story[1].disk.view["log"][(2).to_bytes(8, "big")]
    with pytest.raises(CorruptRecord, match="no record"):
        story[1].start()


@pytest.mark.parametrize("missing", [1, 2, 3])
def test_a_gap_in_a_requested_range_is_corruption(missing):
    story = Story(3)
    story.elect(1)
    for payload in (b"a", b"b", b"c"):
        story[1].propose(payload)
        story.deliver_all()
    story.wait(0.1)
    del story[1].disk.view["log"][missing.to_bytes(8, "big")]
    with pytest.raises(CorruptRecord, match="no record"):
        story[1].step(Received(2, CatchUp(missing)))


# ---------------------------------------------------------------------------------------------------------------- reads


def test_acknowledgements_of_an_earlier_round_confirm_nothing():
    story = Story(3)
    story.elect(1)
    story[1].read(1)
    story.lose = lambda sender, to, message: isinstance(message, HeartbeatAck)
    story.deliver_all()
    story.lose = lambda sender, to, message: False
    ballot = story[1].inner._state.ballot
    story.isolate(1)
    story[1].read(2)
    story[1].step(Received(2, HeartbeatAck(ballot, 1, 0)))
    assert story[1].granted == {1: 0}


def test_a_round_that_was_lost_is_repeated_by_heartbeats():
    story = Story(3)
    story.elect(1)
    story.isolate(1)
    story[1].read(1)
    story.deliver_all()
    story.heal()
    story.wait(0.1)
    assert story[1].granted == {1: 0}


# ----------------------------------------------------------------------------------------------------- flexible quorums


def test_flexible_quorums_decide_with_few_and_elect_with_many():
    story = Story(5, spec=FPAXOS, options={"q1": 4, "q2": 2})
    story.elect(1)
    for replica in (3, 4, 5):
        story[replica].crash()
    story[1].propose(b"a")
    story.deliver_all()
    assert story[1].log == [b"a"], "two of five decide"
    story[1].crash()
    for replica in (3, 4):
        story[replica].start()
    story.wait(3)
    assert story.leader() is None, "three of five do not elect"
    story[5].start()
    story.wait(3)
    leader = story.leader()
    assert leader is not None
    leader.propose(b"b")
    story.deliver_all()
    assert leader.log == [b"a", b"b"]


def test_check_quorum_counts_phase_2_quorums():
    story = Story(5, spec=FPAXOS, options={"q1": 4, "q2": 2})
    story.elect(1)
    for replica in (3, 4, 5):
        story[replica].crash()
    story.wait(3)
    assert story[1].leads()
    story[2].crash()
    story.wait(2)
    assert not story[1].leads()


def test_a_read_needs_acknowledgements_that_meet_every_phase_1_quorum():
    story = Story(5, spec=FPAXOS, options={"q1": 3, "q2": 3})
    story.elect(1)
    story.cut = {(3, 1), (4, 1), (5, 1)}
    story[1].read(1)
    story.deliver_all()
    assert story[1].granted == {}, "3, 4 and 5 could have elected another"
    story.cut = {(4, 1), (5, 1)}
    story.wait(0.1)
    assert story[1].granted == {1: 0}


def test_grid_quorums_elect_with_a_zone_and_decide_across_zones():
    story = Story(4, spec=FPAXOS, options={"quorums": "grid"}, zones=["a", "a", "b", "b"])
    story.elect(1)
    story[4].crash()
    story[2].crash()
    story[1].propose(b"a")
    story.deliver_all()
    assert story[1].log == [b"a"], "1 and 3: one of each zone"
    story[1].crash()
    story[2].start()
    story.wait(3)
    assert story.leader() is None, "2 and 3 are no zone"
    story[4].start()
    story.wait(3)
    leader = story.leader()
    assert leader is not None
    leader.propose(b"b")
    story.deliver_all()
    assert leader.log == [b"a", b"b"]


def test_flexible_quorums_that_need_not_intersect_are_refused():
    with pytest.raises(ValueError, match=r"protocol\.options\.q1, q2: .*need not intersect"):
        Story(5, spec=FPAXOS, options={"q1": 2, "q2": 3})


# -------------------------------------------------------------------------------------------------------------- sealing


def test_the_next_epoch_continues_after_the_seal():
    story = Story(3)
    story.elect(1)
    story[1].propose(b"before")
    story[1].reconfigure(9, successor_of(story.configuration, 1, 2, 3))
    story.deliver_all()
    for replica in (1, 2, 3):
        story[replica].next_epoch()
    story.elect(2)
    story[2].propose(b"after")
    story.deliver_all()
    story.wait(0.1)
    assert story[1].log == story[3].log == [b"before", b"after"]
    assert story[1].applied == 3
    assert story[2].driver.status().ballot == "2.1.2"
    story[3].crash(state_survives=False)
    story[3].start()
    assert story[3].log == [b"before", b"after", b"after"], "replayed from the base of its epoch"


def test_a_new_leader_honours_a_seal_and_drops_later_slots():
    """One minority accepted the seal, and another a value in a later slot at a higher ballot."""
    story = Story(5)
    story.elect(1)
    story.lose = lambda sender, to, message: isinstance(message, Accept) and to != 2
    story[1].reconfigure(9, successor_of(story.configuration, 1, 2, 3, 4, 5))
    story.deliver_all()
    story[1].crash()
    story.isolate(2)
    story.lose = lambda sender, to, message: isinstance(message, Accept) and (message.first == 1 or to == 2)
    story.elect(3)
    story[3].propose(b"first")  # no other replica accepts it
    story[3].propose(b"second")  # chosen at slot 2, after the eventual seal
    story.deliver_all()
    assert story[3].log == []
    story[3].crash()
    story.heal()
    story.lose = lambda sender, to, message: False
    story.elect(2, accepting=False)
    story.wait(0.2)
    for replica in (2, 4, 5):
        assert story[replica].log == []
        sealed = story[replica].driver.sealed
        assert sealed is not None
        assert sealed.frontier == 1


def test_a_leader_that_recovered_a_seal_accepts_no_commands():
    story = Story(3)
    story.elect(1)
    story.lose = lambda sender, to, message: isinstance(message, Accept) and to != 2
    story[1].reconfigure(9, successor_of(story.configuration, 1, 2, 3))
    story.wires = [wire for wire in story.wires if wire[1] == 2]
    story.deliver(0)
    story[1].crash()
    story.wires.clear()
    story.lose = lambda sender, to, message: isinstance(message, Accept)
    story.elect(2, accepting=False)
    story[2].propose(b"behind")
    story.deliver_all()
    assert [(r.reason, r.definite) for r in story[2].rejections] == [(Reason.SEALED, True)]
    assert not story[2].driver.status().accepting


def test_a_candidate_steps_down_if_the_snapshot_it_needs_is_unavailable():
    story = Story(3, options={"tail_slots": 0})
    story.elect(1)
    story.isolate(3)
    story[1].propose(b"1")
    story.deliver_all()
    story.wait(0.1)
    story[1].take_snapshot()
    story[2].take_snapshot()
    story.heal()
    story[1].yields(3)
    story.deliver_all()
    assert story[3].leads()
    story[3].snapshot_unavailable(story[3].snapshot_requests[-1].peer)
    assert not story[3].leads()
    story.wait(3)
    leader = story.leader()
    assert leader is not None
    assert leader.id != 3


def test_a_read_that_waits_when_the_epoch_ends_is_refused():
    story = Story(3)
    story.elect(1)
    story[1].reconfigure(9, successor_of(story.configuration, 1, 2, 3))
    story.lose = lambda sender, to, message: isinstance(message, HeartbeatAck)
    story[1].read(1)
    story.deliver_all()
    assert [(refused.token, refused.reason) for refused in story[1].refused_reads] == [(1, Reason.SEALED)]


def test_a_read_is_rejected_once_the_seal_is_decided_even_before_the_leader_syncs_it():
    story = Story(3)
    story.elect(1)
    story[1].syncs = False
    story[1].reconfigure(9, successor_of(story.configuration, 1, 2, 3))
    story.deliver_all()
    assert story[1].driver.status().decided == 1
    assert story[1].driver.sealed is None, "not before its record of the seal is durable"
    story[1].read(1)
    story.deliver_all()
    assert story[1].granted == {}, "a grant would be for a state that is never reached"
    assert [(refused.token, refused.reason) for refused in story[1].refused_reads] == [(1, Reason.SEALED)]


# -------------------------------------------------------------------------------------------------------------- values


def test_a_seal_is_recognized_without_decoding():
    story = Story(1)
    seal = encode_seal(story.configuration)
    assert is_seal(seal)
    assert decode_value(seal) == Seal(story.configuration)
    assert not is_seal(NOOP)
    assert decode_value(NOOP) == Batch()
    commands = (Command(b"a", session=3, sequence=9, count=2),)
    assert not is_seal(encode_batch(commands))
    assert decode_value(encode_batch(commands)) == Batch(commands)


def test_a_pre_vote_reply_for_an_earlier_incarnation_is_ignored():
    story = Story(3)
    story.isolate(1)
    story[1].clock += 1
    story[1].step()
    answers = [wire for wire in story.wires if isinstance(story.codec.decode_message(wire[3]), PreVote)]
    assert answers
    story.deliver_all()
    assert story[1].driver.status().role == "candidate"
