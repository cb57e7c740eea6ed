"""Scripted tests of what MultiPaxos and Raft do alike: pipelining, leadership, restarts, reads and sealing."""

import pytest
from msgspec.structs import replace

from replica.consensus.interface import Command, CorruptRecord, PeerReset, Proposed, ReadRequested, Reason, Reconfigure
from replica.consensus.multipaxos import PROTOCOL as MULTIPAXOS
from replica.consensus.multipaxos import messages as paxos
from replica.consensus.raft import PROTOCOL as RAFT
from replica.consensus.raft import messages as raft
from replica.simulation.story import Story, successor_of

pytestmark = pytest.mark.parametrize("spec", [MULTIPAXOS, RAFT], ids=lambda spec: spec.name)

MESSAGES = {"multipaxos": paxos, "raft": raft}

OPENING_SLOTS = {"multipaxos": 0, "raft": 1}
"""Slots before a leader's first command: Raft opens its term with an empty entry."""


def test_proposals_are_delivered_everywhere_in_one_order(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story[1].propose(b"a", b"b")
    story[1].propose(b"c")
    story.deliver_all()
    story.wait(0.05)
    assert story[1].log == story[2].log == story[3].log == [b"a", b"b", b"c"]
    assert story[1].driver.status().decided == OPENING_SLOTS[spec.name] + 2, "a step's commands share a slot"


def test_proposals_are_sent_before_the_leader_syncs_and_its_vote_counts_after(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story[1].syncs = False
    story.isolate(3)
    story[2].syncs = False
    story[1].propose(b"a")
    assert any(wire[1] == 2 for wire in story.wires)
    story.deliver_all()
    story[2].sync()
    story.deliver_all()
    assert story[1].log == []
    story[1].sync()
    assert story[1].log == [b"a"]


def test_a_commit_is_sent_alone_when_no_proposal_follows(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story.wait(0.05)
    story.lose = lambda sender, to, message: isinstance(message, MESSAGES[spec.name].Heartbeat)
    story[1].propose(b"a")
    story.deliver_all()
    assert story[2].log == []
    story.wait(0.01)
    assert story[2].log == [b"a"]


def test_a_single_replica_leads_at_once_and_decides_after_its_sync(spec):
    story = Story(1, spec=spec)
    assert story[1].leads()
    story[1].syncs = False
    story[1].propose(b"a")
    assert story[1].log == []
    story[1].sync()
    assert story[1].log == [b"a"]
    story[1].read(1)
    assert story[1].granted == {1: OPENING_SLOTS[spec.name] + 1}


def test_a_follower_rejects_definitely_with_a_leader_hint(spec):
    story = Story(3, spec=spec, feature_level=2)  # from level 3 on, it asks the leader for a read index
    story.elect(1)
    story[2].propose(b"a")
    story[2].read(1)
    (rejection,) = story[2].rejections
    assert (rejection.reason, rejection.definite, rejection.hint) == (Reason.NOT_LEADER, True, 1)
    (refused,) = story[2].refused_reads
    assert (refused.reason, refused.hint) == (Reason.NOT_LEADER, 1)


def test_commands_that_overflow_the_queue_are_rejected_before_being_proposed(spec):
    story = Story(3, spec=spec, options={"window_slots": 2, "queue_max": 3, "batch_max": 1})
    story.elect(1)
    story.isolate(1)
    story[1].propose(*(b"%d" % number for number in range(5)))
    story[1].propose(b"5", b"6", b"7", b"8")
    assert [rejection.command.payload for rejection in story[1].rejections] == [b"3", b"4", b"7", b"8"]
    assert all(rejection.reason == Reason.OVERLOADED and rejection.definite for rejection in story[1].rejections)
    assert not story[1].driver.status().accepting
    story.heal()
    story.wait(0.5)
    assert story[1].log == [b"0", b"1", b"2", b"5", b"6"]
    assert story[1].driver.status().accepting


def test_bytes_in_flight_are_bounded(spec):
    story = Story(3, spec=spec, options={"window_bytes_max": 100, "batch_max": 1})
    story.elect(1)
    story.isolate(1)
    story[1].propose(*(bytes(60) for _ in range(5)))
    assert story[1].driver.status().in_flight == 2
    assert story[1].driver.status().queued == 3


def test_a_leader_that_lost_its_quorum_steps_down(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story.isolate(1)
    story.wait(0.5, only=[1])
    assert story[1].leads()
    story.wait(1, only=[1])
    assert not story[1].leads()
    assert story[1].driver.status().leader is None


def test_a_leader_whose_process_stalled_does_not_blame_its_followers(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story.wait(0.2)
    story[1].clock += 5  # stalled: no timer fired meanwhile
    story[1].step()
    story.deliver_all()
    story.wait(0.2, only=[1])
    assert story[1].leads()


def test_no_leader_is_elected_before_a_quorum_is_admitted(spec):
    story = Story(3, spec=spec, voting=False)
    story.wait(3)
    assert story.leader() is None
    for replica in (1, 2):
        story[replica].execute(story[replica].driver.admit(story[replica].clock))
    story.wait(3)
    assert story.leader() is not None


def test_leadership_is_transferred_once_the_pipeline_is_drained(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story[1].propose(b"a")
    story[1].yields(3)
    story[1].propose(b"late")
    assert story[1].leads()
    assert story[1].rejections[0].hint == 3
    pre_votes = story.tap(MESSAGES[spec.name].PreVote)
    story.deliver_all()
    assert story[1].log == [b"a"]
    assert story[3].leads()
    assert pre_votes == []
    story[3].propose(b"b")
    story.deliver_all()
    story.wait(0.1)
    assert story[1].log == [b"a", b"b"]
    assert len(story[1].rejections) == 1


def test_without_a_named_successor_the_most_advanced_follower_is_chosen(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story.lose = lambda sender, to, message: to == 2 and isinstance(message, paxos.Accept | paxos.Decided | raft.Append)
    story[1].propose(b"a")
    story.deliver_all()
    story.wait(0.15)
    story[1].yields()
    story.deliver_all()
    assert story[3].leads()


def test_a_sole_member_ignores_yield(spec):
    story = Story(1, spec=spec)
    story[1].yields()
    story[1].propose(b"a")
    assert story[1].log == [b"a"]


def test_a_reconnected_peer_is_sent_unacknowledged_slots_at_once(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story.isolate(1)
    story[1].propose(b"a")
    story.deliver_all()
    story.heal()
    story[1].step(PeerReset(2))
    story.deliver_all()
    assert story[1].log == [b"a"]


def test_a_replica_that_lost_its_state_replays_its_log(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    for number in range(5):
        story[1].propose(b"%d" % number)
        story.deliver_all()
    story.wait(0.1)
    story[2].crash(state_survives=False)
    story[2].log.clear()
    story.isolate(2)
    story[2].start()
    assert story[2].log == [b"0", b"1", b"2", b"3", b"4"], "without catch-up"


def test_a_single_replica_recovers_what_it_had_written_and_never_reuses_a_slot(spec):
    story = Story(1, spec=spec)
    story[1].syncs = False
    story[1].propose(b"a")
    story[1].crash(keep_writes=1)
    story[1].syncs = True
    story[1].start()
    story[1].propose(b"b")
    assert story[1].log == [b"a", b"b"]


def test_a_state_behind_the_log_is_corruption(spec):
    story = Story(1, spec=spec, options={"tail_slots": 0})
    story[1].propose(b"a")
    story[1].take_snapshot()
    story[1].crash()
    story[1].applied = 0
    story[1].manifest = replace(story[1].manifest, frontier=0)
    with pytest.raises(CorruptRecord, match="the log begins after"):
        story[1].start()


def test_a_read_is_granted_at_an_index_that_a_later_round_has_confirmed(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story[1].propose(b"a")
    story.deliver_all()
    story[1].read(1)
    assert story[1].granted == {}, "nothing was confirmed after it arrived"
    story.deliver_all()
    assert story[1].granted == {1: OPENING_SLOTS[spec.name] + 1}


def test_reads_that_wait_are_bounded(spec):
    story = Story(3, spec=spec, options={"reads_max": 2})
    story.elect(1)
    story.isolate(1)
    for token in (1, 2, 3):
        story[1].read(token)
    assert [(refused.token, refused.reason) for refused in story[1].refused_reads] == [(3, Reason.OVERLOADED)]


def test_a_seal_ends_the_epoch_after_all_queued_commands(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    following = successor_of(story.configuration, 1, 2, 3)
    story[1].propose(b"before")
    story[1].reconfigure(9, following)
    story[1].propose(b"after")
    assert story[1].rejections[0].reason == Reason.SEALED
    assert story[1].rejections[0].definite
    story.deliver_all()
    story.wait(0.1)
    for replica in (1, 2, 3):
        assert story[replica].log == [b"before"]
        sealed = story[replica].driver.sealed
        assert sealed is not None
        assert (sealed.frontier, sealed.configuration) == (OPENING_SLOTS[spec.name] + 2, following)


def test_a_restart_before_the_switch_reaches_the_seal_again(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    story[1].propose(b"before")
    story[1].reconfigure(9, successor_of(story.configuration, 1, 2, 3))
    story.deliver_all()
    story.wait(0.1)
    story[2].crash(state_survives=False)
    story[2].log.clear()
    story[2].start()
    story.wait(0.1)
    assert story[2].log == [b"before"]
    assert story[2].driver.sealed is not None


def test_only_a_leader_seals_once_and_only_into_the_next_epoch(spec):
    story = Story(3, spec=spec)
    story.elect(1)
    following = successor_of(story.configuration, 1, 2, 3)
    story[2].reconfigure(1, following)
    story[1].reconfigure(2, replace(following, epoch=5))
    story.isolate(1)
    story[1].reconfigure(3, following)
    story[1].reconfigure(4, following)
    assert [(r.token, r.reason) for r in story[2].refused_reads] == [(1, Reason.NOT_LEADER)]
    assert [(r.token, r.reason) for r in story[1].refused_reads] == [(2, Reason.UNSUPPORTED), (4, Reason.SEALED)]
    story.elect(2)
    story.heal()
    story.wait(0.2)
    last = story[1].refused_reads[-1]
    assert (last.token, last.reason, last.definite) == (3, Reason.LOST, False)


def test_a_sealed_replica_rejects_all_requests(spec):
    story = Story(1, spec=spec)
    following = successor_of(story.configuration, 1)
    story[1].reconfigure(9, following)
    effects = story[1].inner.step(1.0, [Proposed((Command(b"late"),)), ReadRequested(1), Reconfigure(2, following)])
    assert [(r.reason, r.definite) for r in effects.rejections] == [(Reason.SEALED, True)]
    assert [(r.token, r.reason) for r in effects.refused_reads] == [(1, Reason.SEALED), (2, Reason.SEALED)]
