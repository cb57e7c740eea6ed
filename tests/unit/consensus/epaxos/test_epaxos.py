"""Scripted tests of EPaxos: both paths, interference, execution, every recovery rule, restarts and catch-up."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from replica.consensus.epaxos import PROTOCOL, catchup, history, interference, rounds
from replica.consensus.epaxos.messages import (
    VALUES_TABLE,
    VOTES_TABLE,
    Accept,
    Accepted,
    Commit,
    Fetch,
    FetchReply,
    PartialValidateReply,
    PreAccept,
    PreAccepted,
    Progress,
    Recover,
    Validate,
    ValidateReply,
    Waiting,
    instance_key,
)
from replica.consensus.epaxos.numbering import AHEAD_MAX
from replica.consensus.epaxos.planted import BUGS, planted
from replica.consensus.epaxos.rounds import DEFERRED_BYTES_MAX
from replica.consensus.interface import (
    Command,
    Configuration,
    ConfigurationError,
    Footprint,
    Member,
    Message,
    PeerReset,
    Proposed,
    ProtocolSpec,
    ReadRequested,
    Received,
    Reconfigure,
    Yield,
    validate_configuration,
)
from replica.consensus.slots.values import encode_batch
from tests.unit.consensus.epaxos_cluster import EPaxosCluster, Peer, read, write

Scenario = Callable[[ProtocolSpec], None]

told: set[str] = set()


def catches(bug: str) -> Callable[[Scenario], Callable[[bool], None]]:
    """Run a scenario twice: it must pass, and must fail once ``bug`` is planted."""

    def decorate(scenario: Scenario) -> Callable[[bool], None]:
        told.add(bug)

        def test(planted_bug: bool) -> None:
            if not planted_bug:
                scenario(PROTOCOL)
                return
            with pytest.raises(AssertionError):
                scenario(planted(bug))

        test.__name__ = scenario.__name__
        test.__doc__ = scenario.__doc__
        parametrized: Callable[[bool], None] = pytest.mark.parametrize(
            "planted_bug", [False, True], ids=["sound", "planted"]
        )(test)
        return parametrized

    return decorate


def only(*kinds: type[Message], links: set[tuple[int, int]]) -> Callable[[int, int, Message], bool]:
    """Return a filter that drops messages of these kinds except on ``links``."""
    return lambda sender, to, message: isinstance(message, kinds) and (sender, to) not in links


def recover(story: EPaxosCluster, peer: Peer, number: int = 1, space: int = 1) -> None:
    """Advance one replica's clock until it starts a new recovery of the instance. Its messages stay queued."""
    peer.inner._recovery._track((space, number))
    attempts = peer.inner._recovery.attempts
    before = attempts.get((space, number))
    for member in story.replicas:
        peer.inner._recovery.heard_from(member)  # as if heard from earlier
    for _ in range(400):
        peer.clock += 0.05
        peer.step()
        if attempts.get((space, number)) not in {None, before}:
            return
    raise AssertionError(f"replica {peer.id} does not recover {space}.{number}")


def between(*members: int) -> Callable[[int, int, Message], bool]:
    """Return a filter that connects only these replicas."""
    return lambda sender, to, message: sender not in members or to not in members


# ------------------------------------------------------------------------------------------------------- the two paths


def test_an_uncontended_command_is_decided_in_one_round_trip():
    story = EPaxosCluster(3)
    heard = story.tap(Accept)
    story[2].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    assert not heard
    assert [peer.image.log for peer in story.peers] == [[b"a"]] * 3
    assert story.counters("fast") == 1
    assert story.counters("slow") == 0


def test_commands_that_do_not_interfere_stay_on_the_fast_path():
    story = EPaxosCluster(5)
    for peer, key in zip(story.peers, (b"a", b"b", b"c", b"d", b"e"), strict=True):
        peer.propose_commands(write(key, key))
    story.deliver_all()
    assert story.counters("fast") == 5
    assert all(len(peer.image.log) == 5 for peer in story.peers)


def test_without_the_fast_path_every_command_takes_the_slow_one():
    story = EPaxosCluster(3, options={"fast_path": False})
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    assert (story.counters("fast"), story.counters("slow")) == (0, 1)
    assert [peer.image.log for peer in story.peers] == [[b"a"]] * 3


def test_reads_of_one_key_do_not_interfere():
    story = EPaxosCluster(3)
    for peer in story.peers:
        peer.propose_commands(read(b"%d" % peer.id, b"x"))
    story.deliver_all()
    assert story.counters("fast") == 3


def test_interfering_commands_take_the_slow_path_and_get_one_order():
    story = EPaxosCluster(3)
    for peer in story.peers:
        peer.propose_commands(write(b"%d" % peer.id, b"x"))
    story.deliver_all()
    assert story.counters("slow") >= 1
    assert len({tuple(peer.image.writes[b"x"]) for peer in story.peers}) == 1


@pytest.mark.heavy
def test_many_writers_of_one_key_on_all_replicas_get_one_order():
    story = EPaxosCluster(5, options={"batch_max": 1})
    for number in range(20):
        for peer in story.peers:
            peer.propose_commands(write(b"%d-%d" % (peer.id, number), b"x"))
    story.deliver_all()
    assert {len(peer.image.log) for peer in story.peers} == {100}
    assert len({tuple(peer.image.writes[b"x"]) for peer in story.peers}) == 1


def test_a_transaction_follows_the_interfering_commands_on_each_of_its_keys():
    story = EPaxosCluster(3)
    story[1].propose_commands(write(b"a", b"x"))
    story[2].propose_commands(write(b"b", b"y"))
    story.deliver_all()
    story[3].propose_commands(Command(b"t", footprint=Footprint(reads=(b"x",), writes=(b"y", b"z"))))
    story.deliver_all()
    for peer in story.peers:
        assert peer.image.log[-1] == b"t"


def test_a_batch_interferes_as_the_union_of_its_commands():
    story = EPaxosCluster(3)
    story[1].propose_commands(write(b"a", b"x"), write(b"b", b"y"))
    story[2].propose_commands(write(b"c", b"y"))
    story.deliver_all()
    assert story.counters("led") == 2
    assert story.counters("slow") >= 1


def test_an_interval_interferes_with_the_keys_in_it_and_a_command_without_footprint_with_all():
    story = EPaxosCluster(3)
    story[1].propose_commands(write(b"a", b"x"))
    story[2].propose_commands(Command(b"r", footprint=Footprint(ranges=((b"w", b"z"),), read_only=True)))
    story.deliver_all()
    assert story.counters("slow") >= 1
    assert len({story.reads[b"x", b"r"]}) == 1


def test_a_command_that_is_executed_before_another_is_proposed_comes_first():
    story = EPaxosCluster(3)
    story[1].propose_commands(write(b"first", b"x"))
    story.deliver_all()
    story[3].propose_commands(write(b"second", b"x"))
    story.deliver_all()
    assert story[2].image.writes[b"x"] == [b"first", b"second"]


def test_with_a_larger_fast_quorum_a_replica_that_is_down_costs_a_round_trip_and_no_more():
    story = EPaxosCluster(5, options={"e": 0})
    story[5].crash()
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    assert story.counters("slow") == 0
    story.wait(0.4)
    assert story.counters("slow") == 1
    assert story[2].image.log == [b"a"]


def test_a_leader_does_not_wait_for_an_unreachable_fast_quorum():
    """With three of seven down, four can decide but not on the fast path, and recoveries would preempt the wait."""
    story = EPaxosCluster(7, options={"recovery_s": 0.1, "retransmit_s": 0.25})
    for member in (5, 6, 7):
        story[member].crash()
    story[1].propose_commands(write(b"a", b"x"))
    story.wait(20)
    assert story[1].image.log == [b"a"]
    story[1].propose_commands(write(b"b", b"x"))
    story.deliver_all()
    assert story[1].image.log == [b"a", b"b"], "at once, no time has passed"


def test_lost_messages_are_retransmitted():
    story = EPaxosCluster(3)
    lost: set[type[Message]] = set()

    def once(sender: int, to: int, message: Message) -> bool:
        if type(message) in lost or isinstance(message, Progress):
            return False
        lost.add(type(message))
        return True

    story.lose = once
    story[1].propose_commands(write(b"a", b"x"))
    story[2].propose_commands(write(b"b", b"x"))
    story.wait(5)
    assert [sorted(peer.image.log) for peer in story.peers] == [[b"a", b"b"]] * 3


# --------------------------------------------------------------------------------------------------------- durability


def test_retransmissions_per_step_are_bounded_and_all_happen_eventually(monkeypatch):
    monkeypatch.setattr(rounds, "RETRANSMIT_BYTES_MAX", 1000)
    story = EPaxosCluster(3, options={"batch_max": 1})
    story.lose = only(PreAccept, links=set())
    for number in range(20):
        story[1].propose_commands(write(b"%300d" % number, b"x"))
    story.deliver_all()
    for events in ((PeerReset(2),), ()):  # the second time, the timer triggers the retransmission
        story[1].clock += 0.3 if not events else 0.0
        story[1].step(*events)
        assert 1 <= sum(to == 2 for _, to, _, _ in story.wires) <= 5
        story.deliver_all()
    heard = story.tap(PreAccept)
    story.wait(3)
    assert {message.number for _, _, message in heard} == set(range(1, 21))
    assert len(story[3].image.log) == 20


def test_no_message_is_sent_before_its_state_is_durable():
    story = EPaxosCluster(3)
    for peer in story.peers:
        peer.syncs = False
    story[1].propose_commands(write(b"a", b"x"))
    assert not story.wires
    story[1].sync()
    assert len(story.wires) == 2
    story.deliver_all()
    assert not story.wires
    assert not story[1].image.log
    story[2].sync()
    story.deliver_all()
    assert not story[1].image.log, "it is executed when the decision is durable"
    story[1].sync()
    assert story[1].image.log == [b"a"]


@catches("vote before its sync")
def test_a_vote_that_a_crash_undoes_has_not_been_counted(spec):
    story = EPaxosCluster(3, spec=spec)
    story[2].syncs = False
    story.lose = only(PreAccept, links={(1, 2)})
    story[1].propose_commands(write(b"a", b"x"))
    story.lose = only(PreAccept, Commit, links={(1, 2)})
    story.deliver_all()
    done = story[1].image.log == [b"a"]
    story[2].crash()
    story[1].crash()
    story[2].syncs = True
    story[2].start()
    story.lose = between(2, 3)
    story[2].propose_commands(write(b"b", b"x"))
    story[3].propose_commands(write(b"c", b"x"))
    story.wait(3)
    story.lose = lambda sender, to, message: False
    story[1].start()
    story.wait(10)
    assert not done, "an acknowledged write was on only one disk"


@catches("instance minted twice")
def test_a_number_is_never_used_twice(spec):
    story = EPaxosCluster(3, spec=spec)
    story[1].syncs = False
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()  # deliver whatever was sent before it was durable
    story[1].crash()
    story[1].syncs = True
    story[1].start()
    story[1].propose_commands(write(b"b", b"x"))
    story.wait(5)
    assert story[1].image.log == story[2].image.log == [b"b"]


def proposed_and_forgotten(story):
    """Replica 1 proposes a write of x under a reserved number, reaches only replica 2, and crashes."""
    story[1].propose_commands(write(b"first", b"y"))
    story.deliver_all()
    story.lose = only(PreAccept, links={(1, 2)})
    story[1].syncs = False
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    story[1].crash()
    story[1].syncs = True


def warmed_up() -> EPaxosCluster:
    """Return a cluster in which replica 1 has reserved numbers and its disk is stalled."""
    story = EPaxosCluster(3)
    story[1].propose_commands(write(b"first", b"y"))
    story.deliver_all()
    story[1].syncs = False
    return story


def test_a_lone_proposal_costs_its_leader_one_sync_and_has_no_effect_before_it():
    story = warmed_up()
    commits = story.tap(Commit)
    story[1].propose_commands(write(b"a", b"x"))
    assert not story[1].disk.unsynced
    story.deliver_all()
    assert story.counters("fast") == 2
    assert (len(story[1].disk.unsynced), commits, story[1].image.log) == (1, [], [b"first"])
    story[1].sync()
    story.deliver_all()
    assert [peer.image.log for peer in story.peers] == [[b"first", b"a"]] * 3
    story.isolate(1)
    story[1].crash(state_survives=False)
    story[1].start()
    assert story[1].image.log == [b"first", b"a"], "from its own disk"


def test_a_vote_for_a_peer_is_not_deferred_with_a_proposal_of_the_same_step():
    story = warmed_up()
    story.isolate(1)
    asked = PreAccept(2, 1, encode_batch((write(b"b", b"z"),)), (1, 0, 0))
    story[1].step(Received(2, asked), Proposed((write(b"a", b"x"),)))
    assert story[1].disk.unsynced


def test_a_replica_that_is_a_quorum_by_itself_defers_no_write():
    story = EPaxosCluster(1)
    for payload in (b"a", b"b"):
        story[1].propose_commands(write(payload, b"x"))
        story.deliver_all()
    assert story[1].image.log == [b"a", b"b"]


def test_a_leader_that_crashes_with_vote_and_decision_unwritten_has_decided_nothing():
    story = warmed_up()
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    story[1].crash()
    story[1].syncs = True
    story[1].start()
    story[2].propose_commands(write(b"b", b"x"))
    story.wait(2)
    assert [peer.image.log for peer in story.peers] == [[b"first", b"b"]] * 3


def test_an_unanswered_proposal_is_written_at_the_next_tick():
    story = warmed_up()
    story.isolate(1)
    story[1].propose_commands(write(b"a", b"x"))
    story.wait(0.06)
    assert story[1].disk.unsynced


def test_a_large_proposal_is_written_in_parallel_and_is_not_decided_before_the_leaders_sync():
    story = warmed_up()
    answers = story.tap(PreAccepted)
    story[1].propose_commands(write(bytes(DEFERRED_BYTES_MAX), b"x"))
    story.deliver_all()
    assert [sender for sender, _, _ in answers] == [2, 3]
    assert story.counters("fast") == 1
    story[1].sync()
    assert story.counters("fast") == 2


def test_a_reserved_number_is_not_used_after_a_restart():
    story = EPaxosCluster(3)
    proposed_and_forgotten(story)
    story.lose = lambda sender, to, message: False
    heard = story.tap(PreAccept)
    story[1].start()
    story[1].propose_commands(write(b"b", b"x"))
    story.wait(0.2)  # less than any replica's recovery timeout
    assert {message.number for _, _, message in heard} == {2 + AHEAD_MAX}
    assert [peer.image.log for peer in story.peers] == [[b"first", b"b"]] * 3


@catches("forgotten proposal meets nothing")
def test_proposals_after_a_restart_depend_on_the_forgotten_ones(spec):
    story = EPaxosCluster(3, spec=spec)
    proposed_and_forgotten(story)
    story.lose = lambda sender, to, message: {sender, to} != {1, 3}
    story[1].start()
    story[1].propose_commands(write(b"b", b"x"))
    story.deliver_all()
    story[1].crash()
    story.lose = lambda sender, to, message: False
    story.wait(10)
    story.check_visibility()
    assert story[2].image.log == story[3].image.log == [b"first", b"a", b"b"]


def test_no_number_is_reserved_beyond_the_window():
    story = EPaxosCluster(3, options={"window_instances": 2})
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    story[1].crash()
    story[1].start()
    story.wait(3)
    assert story[2].inner.status().decided == {"1": 2}


def test_a_restarted_leader_resumes_its_proposal():
    story = EPaxosCluster(3)
    story.lose = only(PreAccept, links=set())
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    story[1].crash()
    story.lose = lambda sender, to, message: False
    story[1].start()
    story.deliver_all()
    assert story[3].image.log == [b"a"]
    assert story.counters("recoveries") == 0


def test_a_restarted_leader_resumes_its_accept_round():
    story = EPaxosCluster(3)
    story.lose = only(Accept, links=set())
    story[1].propose_commands(write(b"a", b"x"))
    story[2].propose_commands(write(b"b", b"x"))
    story.deliver_all()
    story[1].crash()
    story[2].crash()
    story.lose = lambda sender, to, message: False
    story[1].start()
    story[2].start()
    story.deliver_all()
    assert len({tuple(peer.image.writes[b"x"]) for peer in story.peers}) == 1
    assert len(story[1].image.log) == 2


def test_a_machine_that_lost_its_state_executes_in_the_same_order_again():
    story = EPaxosCluster(3, options={"batch_max": 1})
    for number in range(10):
        for peer in story.peers:
            peer.propose_commands(write(b"%d-%d" % (peer.id, number), b"x"))
    story.deliver_all()
    before = list(story[2].image.writes[b"x"])
    story[2].crash(state_survives=False)
    assert not story[2].image.log
    story[2].start()
    story.deliver_all()
    assert story[2].image.writes[b"x"] == before


def test_an_instance_executed_everywhere_still_precedes_a_proposal_made_without_knowing_it(monkeypatch):
    monkeypatch.setattr(interference, "YOUNG_MIN", 1)
    story = EPaxosCluster(3)
    story.lose = lambda sender, to, message: sender == 1 and isinstance(message, PreAccept | PreAccepted)
    story[1].propose_commands(write(b"proposed first", b"x"))
    story[2].propose_commands(write(b"decided first", b"x"))
    story.deliver_all()
    assert [peer.image.log for peer in story.peers] == [[b"decided first"]] * 3
    story.wait(0.4)
    assert not [peer.id for peer in (story[2], story[3]) if len(peer.inner._instances.conflicts)]
    story.lose = lambda sender, to, message: False
    story.wait(1)
    assert [peer.image.log for peer in story.peers] == [[b"decided first", b"proposed first"]] * 3
    story.check_visibility()
    story[1].crash(state_survives=False)
    story[1].start()
    assert story[1].image.log == [b"decided first", b"proposed first"]


def test_forgetting_keys_removes_no_dependency(monkeypatch):
    monkeypatch.setattr(interference, "YOUNG_MIN", 3)
    monkeypatch.setattr(interference, "KEYS_MAX", 6)
    dice = random.Random(7)
    keys = [b"%d" % number for number in range(12)]
    for _ in range(40):
        conflicts, numbers, everywhere = interference.ConflictIndex(3), [0, 0, 0], [0, 0, 0]
        owed: dict[bytes, list[int]] = {key: [0, 0, 0] for key in keys}
        for _ in range(60):
            rank, key = dice.randrange(3), dice.choice(keys)
            numbers[rank] += 1
            conflicts.add(rank, numbers[rank], interference.AccessSet({key: None}, {}))
            owed[key][rank] = numbers[rank]
            if dice.random() < 0.3:
                everywhere = [
                    dice.randrange(done, number + 1) for done, number in zip(everywhere, numbers, strict=True)
                ]
                conflicts.forget(everywhere)
            found = [0, 0, 0]
            asked = dice.choice(keys)
            conflicts.collect(interference.AccessSet({}, {asked: None}), found)
            assert all(number >= least for number, least in zip(found, owed[asked], strict=True))


def test_the_conflict_index_is_bounded_although_a_replica_never_reports(monkeypatch):
    monkeypatch.setattr(interference, "YOUNG_MIN", 1)
    monkeypatch.setattr(interference, "KEYS_MAX", 8)
    story = EPaxosCluster(3, options={"batch_max": 1})
    story.isolate(3)
    for number in range(30):
        story[1].propose_commands(write(b"%d" % number, b"key %d" % number))
        story.wait(0.1)
    assert all(len(peer.inner._instances.conflicts) <= 20 for peer in (story[1], story[2]))
    assert len(story[2].image.log) == 30
    assert story.counters("slow") == 0


def test_a_replica_that_has_not_been_admitted_learns_and_does_not_vote():
    story = EPaxosCluster(3, voting=False)
    story[1].propose_commands(write(b"a", b"x"))
    assert story[1].rejections[0].definite
    for peer in (story[1], story[2]):
        peer.execute(peer.driver.admit(peer.clock))
    heard = story.tap(PreAccepted)
    story[1].propose_commands(write(b"b", b"x"))
    story.deliver_all()
    assert {sender for sender, _, _ in heard} == {2}
    assert story[3].image.log == [b"b"]
    assert story[3].driver.status().role == "learner"


# ----------------------------------------------------------------------------------------------------------- execution


@catches("executes ignoring dependencies")
def test_execution_follows_dependencies_and_not_the_arrival_order_of_decisions(spec):
    story = EPaxosCluster(3, spec=spec)
    held: list[tuple[int, int, int, bytes]] = []
    story[1].propose_commands(write(b"a", b"x"))
    story.lose = only(Commit, links={(1, 2)})
    story.deliver_all()
    story.lose = lambda sender, to, message: False
    story[2].propose_commands(write(b"b", b"x"))
    story.deliver_all()  # replica 3 has learned only the second decision
    assert not held
    assert story[3].image.log == []
    story.wait(3)
    assert story[3].image.log == [b"a", b"b"]


def test_an_instance_does_not_wait_for_what_it_does_not_interfere_with():
    story = EPaxosCluster(3)
    story.lose = only(Accept, PreAccepted, links=set())
    story[1].propose_commands(write(b"stuck", b"y"))
    story.deliver_all()
    story.lose = only(Accept, links=set())
    story[1].propose_commands(write(b"free", b"x"))
    story.deliver_all()
    assert story[1].image.log == [b"free"]
    assert story[1].image.executed == {("1", 2)}


def test_the_window_bounds_a_leaders_instances_and_the_rest_is_queued():
    story = EPaxosCluster(3, options={"window_instances": 2, "batch_max": 1, "queue_max": 3})
    story.isolate(1)
    story[1].propose_commands(*(write(b"%d" % number, b"x") for number in range(4)))
    status = story[1].driver.status()
    assert (status.in_flight, status.queued) == (2, 1)
    assert [rejection.definite for rejection in story[1].rejections] == [True]
    story.heal()
    story.wait(1)
    assert story[2].image.writes[b"x"] == [b"0", b"1", b"2"]


# ------------------------------------------------------------------------------------------------------------ recovery


def lone_proposal(story: EPaxosCluster, reached: set[int], payload: bytes = b"a", leader: int = 1) -> None:
    """A leader proposes and crashes. Only ``reached`` pre-accept, and their replies are lost."""
    story.lose = only(PreAccept, links={(leader, to) for to in reached})
    story[leader].propose_commands(write(payload, b"x"))
    story.lose = lambda sender, to, message: (
        to == leader or (isinstance(message, PreAccept) and sender == leader and to not in reached)
    )
    story.deliver_all()
    story[leader].crash()
    story.lose = lambda sender, to, message: False


def test_a_possible_fast_path_decision_is_preserved():
    story = EPaxosCluster(3)
    lone_proposal(story, {2})
    heard = story.tap(Validate)
    story.wait(3)
    assert heard
    assert story[2].image.log == story[3].image.log == [b"a"]


def test_an_instance_that_no_survivor_has_seen_becomes_a_noop():
    story = EPaxosCluster(3)
    story.lose = only(PreAccept, links=set())
    story[1].propose_commands(write(b"a", b"x"), write(b"b", b"y"))
    story.deliver_all()
    story.lose = lambda sender, to, message: False
    story[1].crash()
    story[2].propose_commands(write(b"c", b"x"))
    story.deliver_all()
    story.wait(3)
    assert story[2].image.log == story[3].image.log == [b"c"]


def test_a_missing_number_that_dependencies_cover_is_recovered():
    story = EPaxosCluster(3, options={"batch_max": 1})
    story.lose = lambda sender, to, message: isinstance(message, PreAccept) and message.number == 1
    story[1].propose_commands(write(b"lost", b"y"), write(b"kept", b"x"))
    story.deliver_all()
    story[1].crash()
    story.wait(5)
    assert story[2].image.log == story[3].image.log == [b"kept"]
    assert story[2].image.frontier() == {"1": 2}


def test_a_leader_without_a_quorum_rejects_its_commands_instead_of_proposing_for_ever():
    story = EPaxosCluster(5)
    story.lose = lambda sender, to, message: 3 not in {sender, to}
    story.wait(3)
    story[1].propose_commands(write(b"a", b"x"))
    story.wait(10)
    assert [reject.command.payload for reject in story[1].rejections] == [b"a"]
    assert story.counters("led") == 1


def test_a_leader_that_answers_a_recovery_has_not_decided_and_proposes_its_commands_again():
    story = EPaxosCluster(3)
    story.lose = lambda sender, to, message: isinstance(message, PreAccepted) or (sender, to) == (1, 3)
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    story.lose = lambda sender, to, message: isinstance(message, PreAccepted | PreAccept)
    recover(story, story[2])
    story.deliver_all()
    assert story.counters("noops") >= 1
    story.lose = lambda sender, to, message: False
    story.wait(3)
    assert [peer.image.log for peer in story.peers] == [[b"a"]] * 3
    assert story.places[b"a"][1] > 1


def test_a_decided_conflict_rules_out_a_fast_decision():
    story = EPaxosCluster(5)
    lone_proposal(story, {3})
    story.lose = lambda sender, to, message: 3 in {sender, to}
    story[2].propose_commands(write(b"b", b"x"))
    story.deliver_all()
    assert story[2].image.log == [b"b"]
    heard = story.tap(ValidateReply)
    recover(story, story[3])
    story.deliver_all()
    story.wait(2)
    assert {message.against for _, _, message in heard if message.against} == {((2, 1, True),)}
    assert [peer.image.log for peer in story.peers if peer.up] == [[b"b"]] * 4


def execute_and_discard(story: EPaxosCluster, *members: int, key: bytes, restart: bool = False) -> None:
    """The first member proposes; all execute that, discard it after a snapshot, and optionally restart."""
    for number in range(6):
        story[members[0]].propose_commands(write(b"%d" % number, key if number < 3 else b"z"))
    story.deliver_all()
    for member in members:
        peer = story[member]
        peer.take_snapshot()
        assert peer.inner._instances.floor[members[0] - 1] > 0
        if restart:
            peer.crash()
            peer.start()
    story.deliver_all()


@pytest.fixture
def eager_discard(monkeypatch):
    """Discard records after a snapshot even if a peer lacks them, as after a long silence."""
    monkeypatch.setattr(catchup, "SILENT_PERIODS", 0)


@pytest.fixture
def tiny_history(monkeypatch, eager_discard):
    """Keep almost no history of keys, as if many had been used while a replica was down."""
    monkeypatch.setattr(history, "KEYS_MAX", 1)
    monkeypatch.setattr(history, "RECENT_MAX", 0)


@pytest.mark.usefixtures("tiny_history")
def test_forgotten_instances_cannot_conflict_with_a_value_pre_accepted_in_every_quorum():
    story = EPaxosCluster(3, options={"tail_instances": 1, "batch_max": 1})
    lone_proposal(story, {2})
    execute_and_discard(story, 3, 2, key=b"y", restart=True)
    heard = story.tap(PartialValidateReply)
    story.wait(3)
    assert heard
    assert story[2].image.writes == story[3].image.writes
    assert story[2].image.writes[b"x"] == [b"a"]


@pytest.mark.usefixtures("eager_discard")
@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(("key", "outcome"), [(b"x", []), (b"y", [b"a"])])
def test_interference_is_remembered_by_key_after_records_are_discarded(key, outcome, restart):
    """Replica 3 pre-accepted the value and was partitioned while three of five continued and discarded records."""
    story = EPaxosCluster(5, options={"tail_instances": 1, "batch_max": 1})
    lone_proposal(story, {3})
    story.lose = lambda sender, to, message: 3 in {sender, to}
    execute_and_discard(story, 2, 4, 5, key=key, restart=restart)
    story[5].crash()
    story.lose = lambda sender, to, message: False
    heard = story.tap(ValidateReply)
    story.wait(3)
    assert heard
    for member in (2, 3, 4):
        for request in story[member].snapshot_requests[-1:]:
            story[member].install_from(story[request.peer])
    story.wait(3)
    assert [story[member].inner.status().decided["1"] for member in (2, 3, 4)] == [1] * 3
    assert [[name for name in story[member].image.log if name == b"a"] for member in (2, 3, 4)] == [outcome] * 3


@pytest.mark.usefixtures("eager_discard")
def test_a_replica_that_installs_a_snapshot_gets_its_senders_history_of_keys():
    """Of five, 1 proposed and is gone, 3 pre-accepted it and was cut off. 2 and 5 executed what interferes; 4 has their
    state, and neither values nor records."""
    story = EPaxosCluster(5, options={"tail_instances": 1, "batch_max": 1})
    lone_proposal(story, {3})
    story.lose = lambda sender, to, message: (
        3 in {sender, to} or (4 in {sender, to} and isinstance(message, Commit | FetchReply))
    )
    execute_and_discard(story, 2, 5, key=b"x")
    assert story[4].install_from(story[2])
    for _ in range(2):
        story[4].take_snapshot()
        story[4].crash()
        story[4].start()
    story[2].crash()
    story.lose = lambda sender, to, message: False
    heard = story.tap(ValidateReply)
    story.wait(3)
    answers = [answer.against for sender, _, answer in heard if sender == 4]
    assert answers
    assert all(against and against[0] in {(2, number, True) for number in (1, 2, 3)} for against in answers)


def concerns(message: Message, space: int, number: int) -> bool:
    """Return True if the message is about that instance."""
    return (getattr(message, "space", 0), getattr(message, "number", 0)) == (space, number)


def test_a_snapshot_mark_covers_applied_instances_not_executed_again_since_the_start():
    """Of five, 1 proposed to 2 alone and is gone. 3 to 5 decided what interferes as (4, 2), behind an open (4, 1).
    5 executed it, started again, and cannot execute it again at once; then its state closes the gap."""
    story = EPaxosCluster(5, options={"batch_max": 1})

    def lose(*rules: Callable[[int, int, Message], bool]) -> None:
        story.lose = lambda sender, to, message: (
            isinstance(message, Progress | Fetch | FetchReply) or any(rule(sender, to, message) for rule in rules)
        )

    lose(lambda sender, to, message: concerns(message, 4, 1) and isinstance(message, Commit))
    story[4].propose_commands(write(b"gap", b"y"))
    story.deliver_all()
    # (2, 2) is known everywhere, and (2, 1) before it is not known to 5.
    lose(
        lambda sender, to, message: concerns(message, 2, 1) and to == 5,
        lambda sender, to, message: concerns(message, 4, 1),
    )
    for payload, key in ((b"p", b"z"), (b"q", b"x")):
        story[2].propose_commands(write(payload, key))
        story.deliver_all()
    lose(lambda sender, to, message: not (isinstance(message, PreAccept) and (sender, to) == (1, 2)))
    story[1].propose_commands(write(b"lone", b"x"))
    story.deliver_all()
    lose(
        lambda sender, to, message: not {sender, to} <= {3, 4, 5},
        lambda sender, to, message: isinstance(message, Commit) and to != 5,
        lambda sender, to, message: concerns(message, 2, 1) or concerns(message, 4, 1),
    )
    story[4].propose_commands(write(b"other", b"x"))
    story.deliver_all()
    assert ("4", 2) not in story[5].image.executed, "its dependencies cover what is not known"
    # Now it is known, and (4, 2) executed; the process dies before that is on the disk.
    known = story[2].inner._instances.archived(2, 1)
    story[5].syncs = False
    story[5].step(Received(2, Commit(2, 1, False, known.value, known.dependencies)))
    assert ("4", 2) in story[5].image.executed
    story[5].crash()
    story[5].syncs = True
    story[5].start()
    gap = story[4].inner._instances.archived(4, 1)
    story[5].step(Received(4, Commit(4, 1, False, gap.value, gap.dependencies)))
    assert story[5].image.frontier()["4"] == 2
    assert story[5].inner.status().delivered["4"] == 1
    story[5].take_snapshot()
    assert story[3].install_from(story[5])
    story[5].crash()
    story[5].start()
    story[1].crash()
    story[4].crash()
    heard = story.tap(ValidateReply)
    tapped = story.lose
    lose(tapped)
    story.wait(3)
    answers = {sender: message.against for sender, _, message in heard if concerns(message, 1, 1)}
    assert {3, 5} & answers.keys()
    assert all(answers[member] == ((4, 2, True),) for member in {3, 5} & answers.keys())


def test_a_replicas_progress_report_holds_after_it_loses_its_state():
    story = EPaxosCluster(3, options={"batch_max": 1})
    # (1, 2) is executed at 2 before (1, 1); 3 installs the state of 2, which holds it above the frontier.
    story.lose = lambda sender, to, message: (
        3 in {sender, to}
        or isinstance(message, Progress | Fetch | FetchReply)
        or (isinstance(message, PreAccept) and message.number == 1)
    )
    story[1].propose_commands(write(b"a", b"x"), write(b"b", b"y"))
    story.deliver_all()
    assert story[2].image.executed == {("1", 2)}
    assert story[3].install_from(story[2])
    # Then (1, 1) is decided and executed, too, and by its state 3 has executed both when it starts again.
    story.lose = lambda sender, to, message: (
        isinstance(message, Progress | Fetch | FetchReply) or concerns(message, 1, 2)
    )
    story.wait(1)
    story[3].crash()
    story[3].start()
    told: list[Progress] = []

    def listen(sender: int, to: int, message: Message) -> bool:
        if sender == 3 and isinstance(message, Progress):
            told.append(message)
        return True

    story.lose = listen
    story.wait(2)
    assert told[-1].executed == (2, 0, 0)
    story[3].crash(state_survives=False)
    story[3].start()
    story[3].propose_commands(write(b"c", b"y"))
    story.deliver_all()
    proposal = story[3].inner._instances.find(3, 1)
    assert proposal.number > told[-1].proposed
    assert proposal.initial[0] == 2


@pytest.mark.usefixtures("tiny_history")
def test_replies_from_all_but_the_leader_suffice_whatever_was_forgotten():
    story = EPaxosCluster(5, options={"tail_instances": 1, "batch_max": 1})
    lone_proposal(story, {3})
    story.lose = lambda sender, to, message: 3 in {sender, to}
    execute_and_discard(story, 2, 4, 5, key=b"x", restart=True)
    story.lose = lambda sender, to, message: False
    story.wait(5)
    assert [story[member].inner.status().decided["1"] for member in (2, 4, 5)] == [1] * 3


def test_a_vote_holds_for_an_instance_that_was_executed_in_a_snapshot_and_is_not_in_the_next():
    story = EPaxosCluster(3, options={"batch_max": 1, "tail_instances": 1})

    def is_about_second(message: Message) -> bool:
        return (getattr(message, "space", 0), getattr(message, "number", 0)) == (1, 2)

    def is_catch_up(message: Message) -> bool:
        return isinstance(message, Progress | Fetch | FetchReply)

    # Replica 1 decides its second instance with 3, which never learns that, and executes it before its first.
    story.lose = lambda sender, to, message: (
        2 in {sender, to}
        or (isinstance(message, PreAccept) and message.number == 1)
        or isinstance(message, Commit | Progress | FetchReply)
    )
    story[1].propose_commands(write(b"a", b"x"), write(b"voted", b"y"))
    story.deliver_all()
    assert story[3].install_from(story[1])
    # Once the first is decided as well, nothing is missing in the state of 3, though its disk has the vote alone.
    story.lose = lambda sender, to, message: is_about_second(message) or is_catch_up(message)
    story.wait(0.3)
    story.lose = lambda sender, to, message: 3 in {sender, to} or is_about_second(message) or is_catch_up(message)
    for number in range(4):
        story[2].propose_commands(write(b"b%d" % number, b"z"))
    story.deliver_all()
    story[2].take_snapshot()
    story[3].crash()
    story[3].start()
    story[1].crash()
    story.lose = lambda sender, to, message: False
    installed = False
    for _ in range(20):
        story.wait(0.5)
        for peer in (story[2], story[3]):
            requests, peer.snapshot_requests = peer.snapshot_requests, []
            for request in requests:
                installed |= story[request.peer].up and peer.install_from(story[request.peer])
    assert installed, "replica 3 is in a state in which the second instance is not executed"
    story[1].start()
    story.wait(5)
    assert [story[member].image.writes[b"y"] for member in (1, 2, 3)] == [[b"voted"]] * 3


@pytest.mark.heavy
@pytest.mark.usefixtures("tiny_history")
@pytest.mark.parametrize(("key", "restart"), [(b"x", False), (b"x", True), (b"y", True)])
def test_recovery_does_not_guess_about_a_forgotten_possible_conflict(key: bytes, restart: bool):
    story = EPaxosCluster(5, options={"tail_instances": 1, "batch_max": 1})
    lone_proposal(story, {3})
    story.lose = lambda sender, to, message: 3 in {sender, to}
    execute_and_discard(story, 2, 4, 5, key=key, restart=restart)
    story[5].crash()
    story.lose = lambda sender, to, message: False
    heard = story.tap(PartialValidateReply)
    story.wait(3)
    assert heard
    assert story[3].inner.status().decided.get("1", 0) == 0
    story[5].start()
    story[1].start()  # it has not decided, so no replica has
    for _ in range(3):
        story.wait(3)
        for peer in story.peers:
            if peer.snapshot_requests:
                peer.install_from(story[peer.snapshot_requests.pop().peer])
    assert [sorted(peer.image.log) for peer in story.peers] == [[b"%d" % number for number in range(6)]] * 5
    assert [peer.inner.status().decided["1"] for peer in story.peers] == [1 + AHEAD_MAX] * 5


def test_a_replica_without_a_quorum_does_not_keep_raising_ballots():
    story = EPaxosCluster(5)
    lone_proposal(story, {2})
    story.lose = between(2, 5)
    story.wait(30)
    for member in (2, 5):
        assert story[member].inner.status().counters["recoveries"] <= 1
    story.lose = lambda sender, to, message: False
    story.wait(3)
    assert [story[member].inner.status().decided["1"] for member in (2, 3, 4, 5)] == [1] * 4


def test_the_only_replica_that_reaches_a_quorum_completes_the_recovery():
    """All replicas reach only replica 5, whose round trips take longer than their recovery timeouts."""
    story = EPaxosCluster(5, options={"recovery_s": 0.05})
    story.lose = lambda sender, to, message: 5 not in {sender, to}
    story[1].propose_commands(write(b"a", b"x"))
    for _ in range(200):
        for peer in story.peers:
            peer.clock += 0.05
            peer.step()
        # One step of every replica per hop.
        for _ in range(len(story.wires)):
            story.deliver(0)
        if all(peer.inner.status().decided.get("1") for peer in story.peers):
            return
    raise AssertionError("the instance is never decided")


def test_votes_that_are_a_quorum_decide_whatever_has_been_promised_since():
    story = EPaxosCluster(5)
    lone_proposal(story, {2})
    late: list[tuple[int, Message]] = []

    def hold(sender: int, to: int, message: Message) -> bool:
        if isinstance(message, Accepted):
            late.append((sender, message))
        return isinstance(message, Accepted)

    recover(story, story[2])
    story.lose = hold
    story.deliver_all()
    recover(story, story[5])
    story.lose = lambda sender, to, message: not (isinstance(message, Recover) and to == 2)
    story.deliver_all()
    instance = story[2].inner._instances.find(1, 1)
    assert instance.ballot.replica == 5
    assert instance.voted.replica == 2
    assert len(late) == 3
    for sender, message in late:
        assert not instance.decided
        story[2].step(Received(sender, message))
        if instance.decided:
            break
    assert instance.decided
    story.lose = lambda sender, to, message: False
    story.wait(3)
    assert [story[member].image.log for member in (2, 3, 4, 5)] == [[b"a"]] * 4


def test_two_recoveries_that_wait_for_each_other_end():
    """Of five, 1 and 2 proposed and are gone; each was pre-accepted by one of the rest that had not seen the other."""
    story = EPaxosCluster(5)
    story.lose = only(PreAccept, links={(1, 3)})
    story[1].propose_commands(write(b"a", b"x"))
    story.lose = lambda sender, to, message: to == 1 or (isinstance(message, PreAccept) and (sender, to) != (1, 3))
    story.deliver_all()
    story[1].crash()
    story.lose = only(PreAccept, links={(2, 4)})
    story[2].propose_commands(write(b"b", b"x"))
    story.lose = lambda sender, to, message: to == 2 or (isinstance(message, PreAccept) and (sender, to) != (2, 4))
    story.deliver_all()
    story[2].crash()
    story.lose = lambda sender, to, message: False
    heard = story.tap(ValidateReply)
    story.wait(20)
    assert heard
    story[3].propose_commands(write(b"c", b"x"))
    story.wait(5)
    assert {peer.image.log[-1] for peer in story.peers if peer.up} == {b"c"}
    assert len({tuple(peer.image.log) for peer in story.peers if peer.up}) == 1


def test_a_recovery_waits_for_a_conflict_and_follows_its_decision():
    story = EPaxosCluster(5)
    # (1, 1) reaches 3 and 4, which pre-accept it alone; (2, 1) reaches 5 alone, and its leader answers recoveries.
    lone_proposal(story, {3, 4})
    story.lose = only(PreAccept, links={(2, 5)})
    story[2].propose_commands(write(b"b", b"x"))
    story.lose = lambda sender, to, message: isinstance(message, PreAccept | PreAccepted)
    story.deliver_all()
    waits = story.tap(Waiting)
    tap = story.lose
    story.lose = lambda sender, to, message: tap(sender, to, message) or isinstance(message, PreAccept | PreAccepted)
    story.wait(20, only=[3, 4, 5])
    story.lose = lambda sender, to, message: False
    story.wait(10)
    assert waits
    assert len({tuple(peer.image.log) for peer in story.peers if peer.up}) == 1


@catches("single-ballot recovery")
def test_a_promise_is_not_a_vote(spec):
    """Sutra's counterexample to the original protocol.

    A replica that voted long ago and has promised since reports its old vote under the promised ballot, which overturns
    a decision made in between.
    """
    story = EPaxosCluster(5, spec=spec)
    lone_proposal(story, {2, 3})

    # At the first ballot, 4 learns from 2 that the value may have been decided, and votes for it. Its messages are
    # lost.
    recover(story, story[4])
    hears = between(2, 4, 5)
    story.lose = lambda sender, to, message: hears(sender, to, message) or isinstance(message, Accept)
    story.deliver_all()
    assert story[4].inner._instances.find(1, 1).phase.name == "ACCEPTED"
    story[4].running_driver, asleep = None, story[4].running_driver

    # At a second one 5 asks the leader itself, which is back and has decided nothing: a no-op is decided by three.
    story[1].start()
    story.wires.clear()
    recover(story, story[5])
    hears = between(1, 3, 5)
    story.lose = lambda sender, to, message: hears(sender, to, message) or isinstance(message, Commit)
    story.deliver_all()
    assert story[5].image.executed == {("1", 1)}
    assert story[5].image.log == []

    # The third ballot is promised by 4 and by 2, which does not vote at it.
    story[4].running_driver = asleep
    story[1].crash()
    story[5].crash()
    story.wires.clear()
    story.lose = lambda sender, to, message: (sender, to) != (2, 4) or not isinstance(message, Recover)
    while story[4].inner._instances.find(1, 1).ballot < story[3].inner._instances.find(1, 1).ballot:
        recover(story, story[2])
        story.deliver_all()

    # At a fourth 2 asks 3 and 4.
    story.wires.clear()
    recover(story, story[2])
    story.lose = between(2, 3, 4)
    story.deliver_all()
    story[5].start()
    story.lose = lambda sender, to, message: False
    story.wait(10)
    assert story[2].image.log == story[3].image.log == []


# ------------------------------------------------------------------------------------------------------------ catch-up


def test_a_replica_that_missed_decisions_fetches_them():
    story = EPaxosCluster(3, options={"chunk_bytes_max": 300, "batch_max": 1})
    story.isolate(3)
    for number in range(30):
        story[1 + number % 2].propose_commands(write(b"%*d" % (1000 if number == 20 else 1, number), b"x"))
    story.deliver_all()
    heard = story.tap(FetchReply)
    story.heal()
    story.wait(5)
    assert len(heard) > 1
    for _, _, message in heard:
        assert len(message.entries) <= 1 or sum(len(entry.value) for entry in message.entries) <= 300
    assert story[3].image.writes[b"x"] == story[1].image.writes[b"x"]


def test_a_duplicate_fetch_reply_causes_no_further_fetch():
    story = EPaxosCluster(3, options={"chunk_bytes_max": 1, "batch_max": 1})
    story.isolate(3)
    for number in range(12):
        story[1].propose_commands(write(b"%d" % number, b"x"))
    story.deliver_all()
    story.heal()
    questions = 0

    def repeat_answers(sender, to, message):
        nonlocal questions
        questions += isinstance(message, Fetch)
        if isinstance(message, FetchReply):
            story[to].step(Received(sender, message))
        return False

    story.lose = repeat_answers
    story.wait(2)
    assert story[3].image.writes[b"x"] == story[1].image.writes[b"x"]
    assert questions <= 12 + 2, "one for each chunk, not twice as many with every answer"


@pytest.mark.usefixtures("eager_discard")
def test_a_replica_that_missed_everything_takes_a_snapshot():
    story = EPaxosCluster(3, options={"tail_instances": 2, "batch_max": 1})
    story.isolate(3)
    for number in range(20):
        story[1].propose_commands(write(b"%d" % number, b"x"))
    story.deliver_all()
    for peer in (story[1], story[2]):
        peer.take_snapshot()
    story.heal()
    story.wait(3)
    request = story[3].snapshot_requests[-1]
    assert request.frontier == {"1": 18}
    assert story[3].install_from(story[request.peer])
    story[2].propose_commands(write(b"more", b"x"))
    story.wait(3)
    assert story[3].image.writes[b"x"] == story[1].image.writes[b"x"]
    assert len(story[3].image.log) == 21


def floor_of(peer: Peer) -> list[int]:
    """Take a snapshot, and return up to where the replica has discarded records."""
    peer.take_snapshot()
    return list(peer.inner._instances.floor)


def test_two_replicas_that_each_lack_the_others_decisions_discard_none():
    """1 and 3 decided these, and no longer receive each other's decisions; 2 is down."""
    story = EPaxosCluster(3, options={"tail_instances": 1, "batch_max": 1})
    story[2].crash()
    story.lose = lambda sender, to, message: isinstance(message, Commit | FetchReply)
    for number in range(5):
        story[1].propose_commands(write(b"a%d" % number, b"x"))
        story[3].propose_commands(write(b"b%d" % number, b"y"))
    story.deliver_all()
    story.lose = lambda sender, to, message: isinstance(message, Commit | FetchReply | Recover)
    story.wait(1)
    assert story[1].inner.status().delivered == {"1": 5}
    assert story[3].inner.status().delivered == {"3": 5}
    assert floor_of(story[1]) == floor_of(story[3]) == [0, 0, 0]
    story.lose = lambda sender, to, message: True
    story.wait(5)
    assert floor_of(story[1]) == floor_of(story[3]) == [0, 0, 0]
    story.lose = lambda sender, to, message: False
    story.wait(6)
    assert sorted(story[1].image.log) == sorted(story[3].image.log)
    assert len(story[1].image.log) == 10
    assert floor_of(story[1]) == floor_of(story[3]) == [4, 0, 4]


def test_records_that_a_peer_lacks_are_discarded_if_a_snapshot_helps_it_or_it_is_long_silent():
    story = EPaxosCluster(3, options={"tail_instances": 1, "batch_max": 1})
    story.lose = lambda sender, to, message: to == 3
    for number in range(5):
        story[1].propose_commands(write(b"a%d" % number, b"x"))
    story.wait(1.5)
    assert floor_of(story[1]) == [4, 0, 0], "it reported that it has nothing"
    story.isolate(3)
    story[2].propose_commands(write(b"b", b"x"), write(b"c", b"x"), write(b"d", b"x"))
    story.wait(5)
    assert floor_of(story[2]) == [0, 0, 0], "it reported recently, and may have advanced since"
    story.wait(6)
    assert floor_of(story[2]) == [4, 2, 0]


@pytest.mark.usefixtures("eager_discard")
def test_records_retained_after_a_snapshot_are_also_bounded_in_bytes():
    story = EPaxosCluster(3, options={"tail_instances": 1000, "tail_bytes_max": 300, "batch_max": 1})
    for number in range(20):
        story[1].propose_commands(write(b"%100d" % number, b"x"))
    story.deliver_all()
    story[1].take_snapshot()
    floor = story[1].inner._instances.floor[0]
    assert 16 <= floor < 20
    assert story[1].inner._instances.archived(1, floor) is None
    assert story[1].inner._instances.archived(1, floor + 1) is not None


def test_a_snapshot_of_more_than_is_known_to_be_executed_discards_no_more_than_that():
    story = EPaxosCluster(3, options={"tail_instances": 1, "batch_max": 1})
    story.lose = lambda sender, to, message: (
        3 in {sender, to} or (isinstance(message, PreAccept) and message.number == 1)
    )
    story[1].propose_commands(*(write(b"%d" % number, b"%d" % number) for number in range(10)))
    story.deliver_all()
    assert story[2].image.frontier() == {}
    assert len(story[2].image.executed) == 9
    assert story[3].install_from(story[2])  # nine of them, and no way to tell which
    story.lose = lambda sender, to, message: to == 3 and getattr(message, "number", 0) != 1
    story.wait(1)
    assert story[3].image.frontier() == {"1": 10}
    assert story[3].inner.status().delivered == {"1": 1}
    story[3].take_snapshot()
    story[3].driver.protocol.check()
    story.heal()
    story.lose = lambda sender, to, message: False
    story.wait(3)
    assert story[3].inner.status().delivered == {"1": 10}


def with_one_behind() -> EPaxosCluster:
    """Replicas 1 and 3 have executed three commands, 2 is cut off and has executed the first."""
    story = EPaxosCluster(3, options={"batch_max": 1})
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    story.isolate(2)
    story[1].propose_commands(write(b"b", b"x"), write(b"c", b"y"))
    story.deliver_all()
    return story


def test_instances_beyond_an_older_installed_snapshot_are_executed_again():
    story = with_one_behind()
    assert story[3].install_from(story[2]) is True
    assert story[3].image.log == [b"a", b"b", b"c"]
    story.heal()
    story.wait(3)
    assert story[2].image.writes == story[3].image.writes == story[1].image.writes


def test_proposals_follow_what_was_executed_before_a_snapshot_moved_the_state_back():
    story = with_one_behind()
    story.lose = lambda sender, to, message: 3 in {sender, to}
    assert story[3].install_from(story[2])
    # Had it executed these as part of a snapshot, they would not be on its disk.
    for table in (VOTES_TABLE, VALUES_TABLE):
        for number in (2, 3):
            del story[3].disk.durable[table][instance_key(1, number)]
    story[3].image = story[2].image.copy()
    story[3].crash()
    story[3].start()
    assert story[3].inner.status().delivered == {"1": 1}
    story[3].propose_commands(write(b"d", b"z"))
    story.deliver_all()
    assert story[3].inner._instances.find(3, 1).initial == (3, 0, 0)


def test_a_replica_restarts_from_an_installed_snapshot():
    story = EPaxosCluster(3, options={"tail_instances": 1, "batch_max": 1})
    for number in range(10):
        story[1].propose_commands(write(b"%d" % number, b"x"))
    story.deliver_all()
    story[2].take_snapshot()
    story[2].crash(state_survives=False)
    assert len(story[2].image.log) == 10
    story[2].start()
    story[3].propose_commands(write(b"more", b"x"))
    story.wait(1)
    assert story[2].image.writes[b"x"] == story[1].image.writes[b"x"]


def test_a_request_about_an_executed_instance_is_answered_with_the_decision():
    story = EPaxosCluster(3)
    story.lose = only(Commit, links={(1, 2)})
    story[1].propose_commands(write(b"a", b"x"))
    story.deliver_all()
    story[1].crash()
    story.lose = lambda sender, to, message: isinstance(message, Progress)
    story.wait(3)
    assert story[3].image.log == [b"a"]


# ------------------------------------------------------------------------------------------------- requests and options


def test_unsupported_requests_are_rejected():
    story = EPaxosCluster(3)
    story[1].step(ReadRequested(1), Reconfigure(2, story.configuration), Yield())
    assert [(refused.token, refused.reason) for refused in story[1].refused_reads] == [
        (1, "unsupported"),
        (2, "unsupported"),
    ]


def configuration(n: int, **options: float) -> Configuration:
    return Configuration(1, tuple(Member(replica) for replica in range(1, n + 1)), "epaxos", dict(options))


@pytest.mark.parametrize(
    ("n", "options", "field"),
    [
        (3, {"f": 2}, "f"),
        (5, {"f": 1, "e": 2}, "e"),
        (7, {"f": 3, "e": 3}, "e, f"),
        (3, {"e": -2}, "e"),
        (3, {"window_instances": 0}, "window_instances"),
        (3, {"recovery_s": 0.0}, "recovery_s"),
        (3, {"batch_bytes_max": 1 << 30}, "batch_bytes_max"),
        (3, {"tail_bytes_max": -1}, "tail_bytes_max"),
        (3, {"chunk_bytes_max": 1 << 30}, "chunk_bytes_max"),
    ],
)
def test_an_invalid_configuration_is_rejected_naming_the_option(n, options, field):
    with pytest.raises(ConfigurationError, match=rf"protocol\.options\.{field}"):
        validate_configuration(PROTOCOL, configuration(n, **options))


@pytest.mark.parametrize(
    ("n", "fast", "classic"), [(1, 1, 1), (2, 2, 2), (3, 2, 2), (4, 3, 3), (5, 3, 3), (6, 4, 4), (7, 5, 4), (9, 6, 5)]
)
def test_quorums_are_minimal(n, fast, classic):
    story = EPaxosCluster(n)
    quorums = story[1].inner._state.quorums
    assert (quorums.fast_size, quorums.phase2_size) == (fast, classic)


def test_every_planted_bug_has_a_scenario():
    assert told == BUGS.keys()
    with pytest.raises(ValueError, match="no bug of the name"):
        planted("no such bug")
