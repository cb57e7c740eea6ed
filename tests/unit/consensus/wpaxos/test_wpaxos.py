"""Scripted tests of WPaxos: grid quorums, ownership, forwarding, stealing, zone failures, restarts and catch-up."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from replica.consensus.interface import (
    Command,
    Configuration,
    ConfigurationError,
    Footprint,
    Member,
    Message,
    Proposed,
    ProtocolSpec,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
    SnapshotInstalled,
    parse_options,
    validate_configuration,
)
from replica.consensus.quorums import Grid, Quorums, checked, find_disjoint
from replica.consensus.slots.values import NOOP
from replica.consensus.wpaxos import PROTOCOL, compaction
from replica.consensus.wpaxos.messages import (
    Accept,
    Accepted,
    AcceptedList,
    Changes,
    Compare,
    Decided,
    EntryRecord,
    Fetch,
    FetchReply,
    Forward,
    Heartbeat,
    ListAccepted,
    ObjectBallot,
    ObjectRecord,
    Offer,
    Prepare,
    Promised,
    Proposal,
    Relay,
    Slot,
    VotesRecord,
    object_key,
)
from replica.consensus.wpaxos.options import WPaxosOptions, quorums_of
from replica.consensus.wpaxos.planted import BUGS, planted
from replica.consensus.wpaxos.policies import POLICIES, Consecutive, Majority, MovingAverage
from replica.consensus.wpaxos.state import ITEMS_MAX
from replica.kv.operations import Add, Added, Get, Written
from tests.unit.consensus.wpaxos_cluster import ObjectCluster

Scenario = Callable[[ProtocolSpec], None]

told: set[str] = set()

SUSPICION_S = WPaxosOptions().suspicion_timeout_s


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


def cluster(*zones: str, **options: float | str | bool) -> Configuration:
    members = tuple(Member(replica, zone=zone) for replica, zone in enumerate(zones, 1))
    return Configuration(1, members, "wpaxos", dict(options))


def grid(configuration: Configuration) -> Quorums:
    return quorums_of(configuration, parse_options(PROTOCOL, configuration.options))


# ------------------------------------------------------------------------------------------------------------ quorums


@pytest.mark.parametrize(
    ("zones", "options", "sizes"),
    [
        ("abc", {}, (2, 2)),
        ("abcde", {}, (4, 2)),
        ("aaabbbccc", {}, (4, 4)),
        ("aaabbbccc", {"f_z": 0}, (6, 2)),
        ("aaabbbccc", {"f_z": 0, "f_n": 0}, (9, 1)),
        ("ab", {}, (2, 1)),
        ("aaa", {}, (2, 2)),
        ("abcde", {"f_z": 2}, (3, 3)),
        ("aaaaabbbbbccccc", {}, (6, 6)),
    ],
)
def test_quorums_follow_from_the_zones(zones, options, sizes):
    found = grid(cluster(*zones, **options))
    assert (found.phase1_size, found.phase2_size) == sizes
    if len(zones) <= 12:
        assert find_disjoint(found) is None


@pytest.mark.parametrize(
    ("zones", "options", "complaint"),
    [
        ("aabbc", {}, "the same number of members"),
        ("aaabbbccc", {"f_n": 2}, "f_n: 2 failures in a zone need zones of 5"),
        ("abc", {"f_z": 2}, "f_z: losing 2 zones needs 5 zones"),
        ("ab", {"f_z": 1}, "f_z: losing 1 zones needs 3 zones"),
        ("abc", {"f_z": -2}, "f_z"),
        ("abc", {"zones": 3}, "zones: the members already have zones"),
        (("a", "b", ""), {}, "replica 3 has neither a zone nor a region"),
        (("", "", ""), {"zones": 4}, "zones: 4 zones cannot share 3 members"),
        (("", "", "", ""), {"zones": 3}, "the same number of members"),
        ("abc", {"policy": "never"}, "policy: 'never' is none of average, consecutive, immediate, majority"),
        ("abc", {"suspicion_timeout_s": 0.06}, "suspicion_timeout_s"),
        ("abc", {"window_slots": 0}, "window_slots"),
    ],
)
def test_an_invalid_configuration_is_rejected_naming_the_problem(zones, options, complaint):
    with pytest.raises(ConfigurationError, match=complaint):
        validate_configuration(PROTOCOL, cluster(*zones, **options))


@pytest.mark.parametrize(
    ("sizes", "q1", "q2"),
    [
        ((3, 3, 3), (2, 1), (2, 2)),  # the members of a shared zone need not be the same
        ((3, 3, 3), (1, 2), (2, 2)),  # nor need the zones
        ((5, 3, 3), (2, 2), (2, 2)),  # a larger zone fits two disjoint sets
    ],
)
def test_a_set_builder_whose_quorums_can_miss_each_other_is_refused(sizes, q1, q2):
    numbers = iter(range(1, 100))
    zones = [[next(numbers) for _ in range(size)] for size in sizes]
    with pytest.raises(ConfigurationError, match="need not meet"):
        Grid(zones, q1_zones=q1[0], q1_members=q1[1], q2_zones=q2[0], q2_members=q2[1])


def test_custom_quorums_are_checked_pairwise():
    story = ObjectCluster(5, spec=planted("quorums that do not intersect"))
    with pytest.raises(ConfigurationError, match="misses"):
        checked(story[1].inner._state.quorums)


def test_the_zone_defaults_to_the_region_and_then_to_one_per_member():
    regions = tuple(Member(number, region=region) for number, region in enumerate("vvvcccooo", 1))
    assert grid(Configuration(1, regions, "wpaxos", {})).phase2({1, 2, 4, 5})
    assert not grid(Configuration(1, regions, "wpaxos", {})).phase2({1, 2, 3, 4, 7})
    plain = tuple(Member(number) for number in range(1, 10))
    assert grid(Configuration(1, plain, "wpaxos", {})).phase2_size == 2
    assert grid(Configuration(1, plain, "wpaxos", {"zones": 3})).phase2({1, 4, 2, 5})


# ----------------------------------------------------------------------------------------------------------- policies


def moves(policy, accesses: str) -> str:
    return "".join(policy.accessed(zone) or "-" for zone in accesses)


def test_three_consecutive_accesses_move_an_object_and_alternating_ones_do_not():
    assert moves(Consecutive("a", 3), "bbabbabbb") == "--------b"
    assert moves(Consecutive("a", 3), "bcbcbcbcbc") == "----------"
    assert moves(Consecutive("a", 1), "ab") == "-b"


def test_a_majority_is_counted_over_whole_windows():
    assert moves(Majority("a", 4), "bbbabbaaabbb") == "---b-------b"
    assert moves(Majority("a", 4), "aabb") == "----"


def test_a_moving_average_requires_a_clear_lead():
    assert "b" not in moves(MovingAverage("a", 8), "ab" * 50)
    assert "b" in moves(MovingAverage("a", 8), "b" * 10)
    assert moves(MovingAverage("a", 8), "b" * 3).count("b") == 0


# ---------------------------------------------------------------------------------------------------- owners, forwards


def test_the_first_replica_asked_owns_the_key_and_then_decides_in_one_round():
    story = ObjectCluster(3)
    story[2].put(b"x", b"1")
    story.deliver_all()
    assert story[2].owns(b"x")
    assert [holder.owner_of(b"x") for holder in story.holders] == [2, 2, 2]
    prepares = story.tap(Prepare)
    done = story[2].put(b"x", b"2")
    story.deliver_all()
    assert story[2].results[done] == Written(2)
    assert story.value(b"x") == b"2"
    assert not prepares


def test_keys_have_owners_of_their_own():
    story = ObjectCluster(3)
    for holder, key in zip(story.holders, (b"a", b"b", b"c"), strict=True):
        holder.put(key, b"1")
    story.deliver_all()
    assert [story[1].owner_of(key) for key in (b"a", b"b", b"c")] == [1, 2, 3]


def test_a_command_at_a_non_owner_is_forwarded_and_answered_locally():
    story = ObjectCluster(3)
    story[1].put(b"x", b"1")
    story.deliver_all()
    forwards = story.tap(Forward)
    done = story[3].put(b"x", b"2")
    story.deliver_all()
    assert [(sender, to) for sender, to, _ in forwards] == [(3, 1)]
    assert story[3].results[done] == Written(2)
    assert story[1].owns(b"x")


def test_a_lost_forward_is_retransmitted():
    story = ObjectCluster(3)
    story[1].put(b"x", b"1")
    story.deliver_all()
    story.lose = lambda sender, to, message: isinstance(message, Forward)
    done = story[3].put(b"x", b"2")
    story.deliver_all()
    assert done not in story[3].results
    story.lose = lambda sender, to, message: False
    story.wait(0.5)
    assert story[3].results[done] == Written(2)


def test_a_command_that_is_decided_twice_is_applied_once():
    story = ObjectCluster(3)
    story[1].put(b"x", b"0")
    story.deliver_all()
    story[1].ask(Add(b"n", 5), 7, 1)
    story.deliver_all()
    story[2].ask(Add(b"n", 5), 7, 1)
    story.deliver_all()
    assert story[2].results[7, 1] == Added(1, 5)
    assert story.value(b"n") == b"5"


def test_a_write_without_a_session_is_forwarded_once_and_a_read_until_it_is_answered():
    story = ObjectCluster(3)
    story[1].ask(Add(b"n", 1), 7, 1)
    story.deliver_all()
    forwarded: list[int] = []

    def listen(sender: int, to: int, message: Message) -> bool:
        if isinstance(message, Forward):
            forwarded.extend(command.sequence for command in message.commands)
        return isinstance(message, Accept | Decided) and to == 3

    story.lose = listen
    story[3].ask(Add(b"n", 1), 0, 2)
    story[3].ask(Get(b"n"), 0, 3)
    story.wait(2.0)
    assert forwarded.count(2) == 1
    assert forwarded.count(3) > 1
    assert story.value(b"n") == b"2"


def test_two_concurrent_claimants_agree_on_one_owner():
    story = ObjectCluster(3)
    one, other = story[1].put(b"x", b"1"), story[2].put(b"x", b"2")
    story.wait(1.0)
    assert one in story[1].results
    assert other in story[2].results
    assert len({holder.owner_of(b"x") for holder in story.holders}) == 1
    assert sum(holder.owns(b"x") for holder in story.holders) == 1


class LookupOnlyDict(dict):
    """A table of objects that allows lookups but not iteration: there may be a million."""

    def __iter__(self):
        raise AssertionError("the table of all objects is iterated")

    keys = values = items = __iter__


def test_the_status_counts_positions_without_going_through_all_objects():
    story = ObjectCluster(3)
    for key in (b"a", b"b", b"c", b"a"):
        story[1].put(key, b"1")
        story.deliver_all()
    logs = story[1].inner._logs
    logs.by_name = LookupOnlyDict(logs.by_name)
    status = story[1].inner.status()
    assert (status.decided, status.delivered) == (4, 4)


def test_a_command_on_several_keys_is_rejected_without_effect():
    story = ObjectCluster(3)
    for touched in (Footprint(writes=(b"a", b"b")), Footprint(ranges=((b"a", b"b"),)), Footprint(), None):
        story[1].step(Proposed((Command(b"", 1, 1, 1, touched),)))
        refused = story[1].rejections.pop()
        assert refused.definite
        assert refused.reason == Reason.UNSUPPORTED
    story[1].step(ReadRequested(5), Reconfigure(6, story.configuration))
    assert [(each.token, each.reason) for each in story[1].refused_reads] == [
        (5, Reason.UNSUPPORTED),
        (6, Reason.UNSUPPORTED),
    ]


def test_commands_beyond_the_queue_limit_are_rejected():
    story = ObjectCluster(3, options={"queue_max": 2})
    for peer in (2, 3):
        story.isolate(peer)
    for number in range(4):
        story[1].put(b"k%d" % number, b"v")
    assert [(each.reason, each.definite) for each in story[1].rejections] == [(Reason.OVERLOADED, True)] * 2


# ----------------------------------------------------------------------------------------------------------- stealing


def use(story: ObjectCluster, replica: int, key: bytes, times: int) -> None:
    """Write a key repeatedly through one replica."""
    for number in range(times):
        story[replica].put(key, b"%d by %d" % (number, replica))
        story.deliver_all()


def test_an_object_moves_to_where_it_is_used_with_its_value_and_its_sessions():
    story = ObjectCluster(3)
    story[1].ask(Add(b"x", 40), 77, 1)
    story.deliver_all()
    story.wait(0.6)
    story[3].ask(Add(b"x", 1), 99, 1)
    story.deliver_all()
    use(story, 3, b"other", 1)
    for sequence in (2, 3):
        story[3].ask(Add(b"x", 1), 99, sequence)
        story.deliver_all()
    assert story[3].owns(b"x")
    assert not story[1].owns(b"x")
    assert story.value(b"x") == b"43"
    # The first client missed its reply, and retries at the new owner.
    story[3].ask(Add(b"x", 40), 77, 1)
    story.deliver_all()
    assert story[3].results[77, 1] == Added(1, 40)
    assert story.value(b"x") == b"43"


def test_an_object_that_has_just_moved_has_a_cooldown():
    story = ObjectCluster(3, options={"policy": "immediate", "steal_rest_s": 5.0})
    use(story, 1, b"x", 1)
    use(story, 2, b"x", 5)
    assert story[1].owns(b"x")
    story.wait(5.1)
    use(story, 2, b"x", 1)
    assert story[2].owns(b"x")
    use(story, 1, b"x", 5)
    assert story[2].owns(b"x")


def test_alternating_zones_do_not_duel():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.wait(1.0)
    claims = story.counters("claims")
    for _ in range(10):
        use(story, 2, b"x", 1)
        use(story, 3, b"x", 1)
        story.wait(0.2)
    assert story.counters("claims") == claims


@pytest.mark.heavy
@pytest.mark.parametrize("policy", sorted(POLICIES))
def test_by_every_policy_an_object_ends_up_where_it_is_used(policy):
    story = ObjectCluster(9, zones="aaabbbccc", options={"policy": policy})
    use(story, 1, b"x", 3)
    story.wait(0.6)
    for _ in range(20):
        use(story, 5, b"x", 4)
        story.wait(0.1)
    assert story[5].owns(b"x")


def test_accesses_within_a_zone_move_nothing():
    story = ObjectCluster(9, zones="aaabbbccc", options={"policy": "immediate"})
    use(story, 1, b"x", 1)
    story.wait(1.0)
    offers = story.tap(Offer)
    use(story, 2, b"x", 10)
    assert story[1].owns(b"x")
    assert not offers


@catches("steal drops the decided prefix")
def test_a_new_owner_that_missed_what_was_decided_learns_it_before_it_proposes(spec):
    story = ObjectCluster(3, spec=spec)
    use(story, 1, b"x", 1)
    story.isolate(3)
    use(story, 1, b"x", 3)
    assert story[1].value(b"x") == b"2 by 1"
    story.heal()
    # The messages that it missed are gone, and it gets a command before it has caught up.
    story.lose = lambda sender, to, message: isinstance(message, Accept | Decided) and to == 3 and sender == 1
    done = story[3].put(b"x", b"new")
    story[3].inner._detector.start()
    story[3].inner._stealer.claim(story[3].held(b"x"))
    story[3].step()
    story.wait(1.0)
    assert story[3].owns(b"x")
    assert story[3].results[done] == Written(5)
    assert story.value(b"x") == b"new"


@catches("steal leaves the sessions behind")
def test_a_retry_at_a_new_owner_that_fetched_the_object_is_applied_once(spec):
    story = ObjectCluster(3, spec=spec)
    story.isolate(3)
    story[1].ask(Add(b"x", 40), 77, 1)
    story.deliver_all()
    story.heal()
    # It missed the command, fetches the object's image, and only then owns it.
    claims = story.tap(Prepare)
    story[3].inner._stealer.claim(story[3].held(b"x"))
    story[3].step()
    story.wait(1.0)
    assert story[3].owns(b"x")
    assert claims
    assert story[3].driver.status().counters["images"] == 1
    story[3].ask(Add(b"x", 40), 77, 1)
    story.deliver_all()
    assert story[3].results[77, 1] == Added(1, 40)
    assert story.value(b"x") == b"40"


@catches("quorums that do not intersect")
def test_a_value_that_one_quorum_decided_is_found_by_the_next_owner(spec):
    story = ObjectCluster(5, spec=spec)
    use(story, 1, b"x", 1)
    # The owner and replica 2 decide alone, and no other replica learns of it.
    story.lose = lambda sender, to, message: isinstance(message, Accept | Decided) and to not in {1, 2}
    done = story[1].put(b"x", b"decided by two")
    story.deliver_all()
    assert story[1].results[done] == Written(2)
    story.lose = lambda sender, to, message: False
    story.isolate(1)
    story.lose = lambda sender, to, message: sender == 2
    story.wait(SUSPICION_S + 0.1)
    story[4].put(b"x", b"by the next")
    story.wait(0.5)
    story.lose = lambda sender, to, message: False
    story.wait(3.0)
    story.heal()
    story.wait(3.0)
    assert story.value(b"x") == b"by the next"
    assert story[4].revision(b"x") == 3


def test_a_value_that_may_have_been_decided_is_proposed_again_by_the_next_owner():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: isinstance(message, Accept) and to == 3
    story[1].put(b"x", b"half way")
    for index in reversed(range(len(story.wires))):
        if story.wires[index][1] == 2:
            story.deliver(index)
    story.wires.clear()
    story[1].crash()
    story.lose = lambda sender, to, message: False
    story.wait(SUSPICION_S + 0.1, only=(2, 3))
    story[3].put(b"x", b"after it")
    story.wait(1.0, only=(2, 3))
    assert story[3].value(b"x") == b"after it"
    assert story[3].revision(b"x") == 3
    assert story[2].value(b"x") == b"after it"


def test_a_late_handover_copy_changes_no_promise_of_a_serving_member():
    story = ObjectCluster(3)
    story.isolate(1)
    use(story, 2, b"x", 1)
    story.isolate(3)
    story[2].put(b"x", b"undecided")
    story.deliver_all()
    story.heal()
    story.lose = lambda sender, to, message: not isinstance(message, ListAccepted | AcceptedList)
    story[1].put(b"x", b"claimed at a lower ballot")
    story[1].inner._object_handover.copy(2, frozen=False)  # as if requested before it joined
    story[2].step(Received(1, ListAccepted(False, ("", 0))))
    story.deliver_all()
    assert story[1].owner_of(b"x") == 1


def test_a_claimant_immediately_fetches_an_object_already_known_to_lag():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: to == 3 and isinstance(message, Accept | Decided)
    use(story, 1, b"x", 1)
    while "x" not in story[3].inner._catchup._lagging:
        story.wait(0.01)
    story.lose = lambda sender, to, message: False
    story[3].step(Received(1, Offer((ObjectBallot("x", story[3].held(b"x").promised),))))
    story.deliver_all()
    assert story[3].owns(b"x")


def test_a_client_that_waits_behind_a_gap_is_answered_without_waiting_for_a_comparison():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: to == 3 and isinstance(message, Accept)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: False
    asked = story[3].put(b"x", b"behind the gap")
    story.deliver_all()
    assert story[3].results[asked] == Written(3)


def test_a_gap_is_filled_with_a_noop():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: (
        isinstance(message, Accept) and (to == 3 or message.proposals[0].position == 2)
    )
    story[1].put(b"x", b"lost")
    story[1].put(b"x", b"behind the gap")
    story.deliver_all()
    story[1].crash()
    story.lose = lambda sender, to, message: False
    story.wait(SUSPICION_S + 0.1, only=(2, 3))
    story[3].put(b"x", b"last")
    story.wait(1.0, only=(2, 3))
    assert story.counters("noops") == 1
    assert story.values["x", 2] == ()
    assert story[2].value(b"x") == story[3].value(b"x") == b"last"
    assert story[3].revision(b"x") == 3


def test_a_decision_does_not_apply_to_what_was_accepted_at_another_ballot():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    # Only replica 3 receives a value, which is never decided.
    story.lose = lambda sender, to, message: isinstance(message, Accept) and to == 2
    story.cut = {(3, 1)}
    story[1].put(b"x", b"never")
    story.deliver_all()
    story[1].crash()
    story.cut = set()
    story.isolate(3)
    story[1].start()
    story.lose = lambda sender, to, message: False
    story.wait(SUSPICION_S + 0.1)
    use(story, 2, b"x", 2)
    story.wait(2.0)
    story.heal()
    # It receives the decisions, but none of the values.
    story.lose = lambda sender, to, message: isinstance(message, Accept) and to == 3
    story[2].put(b"x", b"end")
    story.wait(2.0)
    assert story.value(b"x") == b"end"


@pytest.mark.heavy
def test_an_owner_that_installs_an_image_beyond_its_decisions_gives_up_the_object():
    story = ObjectCluster(9, zones="aaabbbccc")
    use(story, 1, b"x", 1)
    # Only replica 3 receives a value, and its zone is partitioned. The two other zones decide another value.
    story.lose = lambda sender, to, message: isinstance(message, Accept) and to != 3
    story[1].put(b"x", b"late")
    story.deliver_all()

    def crosses(sender: int, to: int) -> bool:
        return (sender <= 3) != (to <= 3)

    story.lose = lambda sender, to, message: crosses(sender, to)
    story.wait(SUSPICION_S + 0.1)
    story[6].put(b"x", b"other")
    story.wait(1.0)
    assert story[6].value(b"x") == b"other"
    # The owner receives only the object's image, and replica 3 nothing.
    story.lose = lambda sender, to, message: (
        (to == 3 and isinstance(message, FetchReply))
        or (crosses(sender, to) and not isinstance(message, Heartbeat | Compare | Changes | Fetch | FetchReply))
    )
    story.wait(2.0)
    assert story[1].value(b"x") == b"other"
    assert not story[1].owns(b"x")
    assert story[3].value(b"x") == b"0 by 1"
    story.lose = lambda sender, to, message: False
    story.wait(3.0)
    assert story.value(b"x") == b"late"
    assert story[3].revision(b"x") == 3


# ---------------------------------------------------------------------------------------------------------- lost zones


def test_a_lost_zone_blocks_its_own_objects_for_a_suspicion_timeout_and_no_others():
    story = ObjectCluster(9, zones="aaabbbccc")
    use(story, 1, b"lost", 1)
    use(story, 4, b"kept", 1)
    for replica in (1, 2, 3):
        story[replica].crash()
    alive = (4, 5, 6, 7, 8, 9)
    done = story[4].put(b"kept", b"at once")
    story.deliver_all()
    assert story[4].results[done] == Written(2)
    waits = story[7].put(b"lost", b"after a steal")
    story.wait(3 * SUSPICION_S, only=alive)
    assert story[7].results[waits] == Written(2)
    assert story[7].owns(b"lost")
    for replica in (1, 2, 3):
        story[replica].start()
    story.wait(3.0)
    assert story.value(b"lost") == b"after a steal"
    assert story.value(b"kept") == b"at once"


def test_with_more_than_f_z_zones_lost_nothing_is_stolen():
    story = ObjectCluster(5)
    use(story, 1, b"x", 1)
    story[1].crash()
    story[2].crash()
    claims = story.tap(Prepare)
    story[3].put(b"x", b"in vain")
    story.wait(3.0, only=(3, 4, 5))
    assert story[3].value(b"x") == b"0 by 1"
    assert not [claim for claim in claims if claim[0] == 3]
    # It was sent to the owner, which may or may not have received it.
    assert [(each.reason, each.definite) for each in story[3].rejections] == [(Reason.LOST, False)]
    story[3].put(b"x", b"waits")
    story[2].start()
    story.wait(3.0, only=(2, 3, 4, 5))
    assert story[3].value(b"x") == b"waits"


def test_an_owner_that_cannot_receive_is_suspected_too():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.cut = {(2, 1), (3, 1)}
    done = story[2].put(b"x", b"by another")
    story.wait(4 * SUSPICION_S)
    assert story[2].results[done] == Written(2)


def test_what_an_owner_left_undecided_is_finished_by_others():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: isinstance(message, Accepted | Decided)
    story[1].put(b"x", b"left lying")
    story.deliver_all()
    story[1].crash()
    story.lose = lambda sender, to, message: False
    story.wait(4 * SUSPICION_S, only=(2, 3))
    assert story[2].value(b"x") == story[3].value(b"x") == b"left lying"
    assert story.counters("rescues")


# --------------------------------------------------------------------------------------------------------- broken links


def star(hub: int) -> ObjectCluster:
    """Return three zones of three in which only the hub's links work. The replicas have not noticed yet."""
    story = ObjectCluster(9, zones="aaabbbccc")
    use(story, 9, b"owned by 9", 1)
    use(story, hub, b"owned by the hub", 1)
    story.cut = {(one, other) for one in range(1, 10) for other in range(1, 10) if hub not in {one, other}}
    return story


def test_a_claim_that_cannot_succeed_is_offered_to_a_replica_that_reaches_a_quorum():
    story = star(hub=5)
    claims = story.tap(Prepare)
    done = story[1].put(b"x", b"1")
    story.deliver_all()
    assert {sender for sender, _, _ in claims} == {1}
    story.wait(3 * SUSPICION_S)
    assert story[1].results[done] == Written(1)
    assert story[5].owns(b"x")
    assert story.counters("claims_given_up") == 1
    later = story[2].put(b"x", b"2")
    story.wait(0.1)
    assert story[2].results[later] == Written(2)


def test_an_abandoned_claim_does_not_block_others():
    story = star(hub=5)
    # Two replicas that cannot reach each other have claimed it, and the clients use neither.
    story[1].put(b"x", b"1")
    story[9].put(b"x", b"9")
    story.wait(3 * SUSPICION_S)
    done = [story[replica].put(b"x", b"by %d" % replica) for replica in (2, 5, 7)]
    story.wait(0.1)
    for replica, identity in zip((2, 5, 7), done, strict=True):
        assert identity in story[replica].results
    assert not any(holder.inner._stealer.campaigns for holder in story.holders)


def test_a_command_whose_owner_is_unreachable_is_relayed():
    story = star(hub=5)
    story.wait(2 * SUSPICION_S)
    relays = story.tap(Relay)
    done = story[1].put(b"owned by 9", b"by 1")
    story.wait(0.1)
    assert {(sender, to) for sender, to, _ in relays} == {(1, 5)}
    assert story[1].results[done] == Written(2)
    assert story[5].owns(b"owned by 9")
    assert not story[1].rejections


def test_an_owner_that_reaches_too_few_offers_its_objects_to_one_that_reaches_enough():
    story = star(hub=5)
    story.wait(2 * SUSPICION_S)
    done = story[9].put(b"owned by 9", b"at its owner")
    other = story[5].put(b"owned by 9", b"at the hub")
    story.wait(1.0)
    assert done in story[9].results
    assert other in story[5].results
    assert story[5].owns(b"owned by 9")


def test_an_isolated_replica_rejects_unsent_commands_and_reuses_no_ballot():
    story = ObjectCluster(3)
    use(story, 1, b"old", 1)
    assert story[3].driver.status().accepting
    story.isolate(3)
    claims = story.tap(Prepare)
    story[3].put(b"new", b"1")
    story[3].put(b"old", b"2")
    story.wait(2 * SUSPICION_S)
    assert [(each.command.sequence, each.reason, each.definite) for each in story[3].rejections] == [
        (2, Reason.NOT_LEADER, True)
    ]
    assert not story[3].driver.status().accepting
    story[3].put(b"new", b"3")
    assert (story[3].rejections[-1].reason, story[3].rejections[-1].definite) == (Reason.NOT_LEADER, True)
    story.wait(2 * SUSPICION_S)
    # What had been forwarded to its owner may have arrived there.
    assert [(each.command.sequence, each.definite) for each in story[3].rejections] == [
        (2, True),
        (4, True),
        (3, False),
    ]
    story.heal()
    story.wait(1.0)
    assert story[3].driver.status().accepting
    done = story[3].put(b"new", b"4")
    story.wait(0.1)
    assert story[3].results[done] == Written(1)
    # No peer received the first ballot, and it is not reused.
    assert {claim.ballot.round for sender, _, message in claims if sender == 3 for claim in message.claims} == {2}


def test_an_owner_that_is_cut_off_does_not_keep_its_clients_waiting():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.isolate(1)
    story[1].put(b"x", b"2")
    story.wait(4 * SUSPICION_S)
    assert [(each.reason, each.definite) for each in story[1].rejections] == [(Reason.LOST, False)]
    done = story[2].put(b"x", b"3")
    story.wait(0.1)
    assert done in story[2].results


def test_a_retransmitted_claim_does_not_count_as_progress():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: isinstance(message, Promised) and to == 1
    story[1].crash()
    story[1].start()
    story[1].put(b"x", b"never gets its promises")
    done = story[2].put(b"x", b"by 2")
    story.wait(8 * SUSPICION_S)
    assert done in story[2].results


# ----------------------------------------------------------------------------------------------------------- durability


def test_no_promise_or_vote_is_sent_before_it_is_durable():
    story = ObjectCluster(3)
    for holder in story.holders:
        holder.syncs = False
    told = story.tap(Prepare)
    story[1].put(b"x", b"1")
    story.deliver_all()
    assert not told
    story[1].sync()
    promised = story.tap(Promised)
    story.deliver_all()
    assert not promised
    story[2].sync()
    story.deliver_all()
    assert promised
    assert story[1].owns(b"x")
    accepted = story.tap(Accepted)
    story.deliver_all()
    assert not accepted
    story[2].sync()
    story.deliver_all()
    assert accepted
    assert story[1].value(b"x") is None
    # The owner's vote is the second one needed, and waits for its disk.
    story[1].sync()
    assert story[1].value(b"x") == b"1"


@catches("vote before its sync")
def test_a_vote_that_was_not_durable_does_not_count(spec):
    story = ObjectCluster(3, spec=spec)
    use(story, 1, b"x", 1)
    story[1].syncs = story[2].syncs = False
    story.lose = lambda sender, to, message: to == 3
    done = story[1].put(b"x", b"in memory")
    story.deliver_all()
    answered = done in story[1].results
    for replica in (1, 2):
        story[replica].crash(state_survives=False)
        story[replica].syncs = True
        story[replica].start()
    story.lose = lambda sender, to, message: False
    story.wait(4.0)
    use(story, 3, b"x", 1)
    story.wait(1.0)
    assert story[3].revision(b"x") == 2 + answered


@catches("promise lost on restart")
def test_a_member_that_restarted_does_not_vote_for_an_owner_that_it_helped_to_replace(spec):
    story = ObjectCluster(3, spec=spec)
    use(story, 1, b"x", 1)
    story.isolate(1)
    story.wait(SUSPICION_S + 0.1)
    # Replica 3 steals the object with replica 2's promise, and its proposal reaches no peer yet.
    story.lose = lambda sender, to, message: isinstance(message, Accept) and sender == 3
    story[3].put(b"x", b"by 3")
    story.deliver_all()
    assert story[3].owns(b"x")
    story[2].crash()
    story[2].start()
    story.heal()
    story.cut = {(1, 3), (3, 1)}
    story[1].inner._detector.start()  # otherwise it would still consider itself isolated
    done = story[1].put(b"x", b"by 1")
    story.deliver_all()
    decided = done in story[1].results
    story.lose = lambda sender, to, message: False
    story.heal()
    story.wait(3.0)
    assert not decided
    assert story.value(b"x") is not None


def test_a_restarted_owner_claims_again_with_a_new_ballot():
    story = ObjectCluster(3)
    claims = story.tap(Prepare)
    for number in range(4):
        done = story[1].put(b"x", b"%d" % number)
        story.deliver_all()
        assert done in story[1].results
        story[1].crash(state_survives=number % 2 == 0)
        story[1].start()
        story.deliver_all()
    minted = [claim.ballot for sender, to, message in claims if to == 2 for claim in message.claims]
    assert len(minted) == 4
    assert len(set(minted)) == 4
    assert minted == sorted(minted)


def test_all_lose_power_and_nothing_that_was_acknowledged_is_lost():
    story = ObjectCluster(3)
    for key in (b"a", b"b", b"c"):
        use(story, 2, key, 5)
    story[3].take_snapshot()
    use(story, 1, b"a", 2)
    for holder in story.holders:
        holder.crash(state_survives=False)
    for holder in story.holders:
        holder.start()
    story.wait(3.0)
    assert [story.value(key) for key in (b"a", b"b", b"c")] == [b"1 by 1", b"4 by 2", b"4 by 2"]


def test_a_replica_whose_disk_is_not_admitted_learns_and_neither_votes_nor_claims():
    story = ObjectCluster(3, voting=False)
    story[1].put(b"x", b"1")
    assert story[1].rejections[0].reason == Reason.NOT_LEADER
    assert story[1].rejections[0].definite


# ------------------------------------------------------------------------------------------------------------ catch-up


@pytest.mark.parametrize("remembered", [0, 30, compaction.RECENT_MAX])
def test_what_a_snapshot_covers_is_discarded(monkeypatch, remembered):
    monkeypatch.setattr(compaction, "RECENT_MAX", remembered)
    story = ObjectCluster(3)
    use(story, 1, b"x", 20)
    use(story, 1, b"y", 2)
    assert len(story[2].disk.view["votes"]) == 22
    story[2].take_snapshot()
    story.wait(0.1)
    assert not story[2].disk.view["votes"]
    use(story, 1, b"x", 1)
    assert len(story[2].disk.view["votes"]) == 1
    assert not story[2].held(b"x").entries


@pytest.mark.parametrize("remembered", [0, compaction.RECENT_MAX])
def test_votes_that_were_given_together_stay_until_all_are_covered(monkeypatch, remembered):
    monkeypatch.setattr(compaction, "RECENT_MAX", remembered)
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    use(story, 1, b"y", 1)
    ballot = story[2].held(b"x").promised
    together = (Proposal("x", ballot, 2, NOOP), Proposal("y", story[2].held(b"y").promised, 2, NOOP))
    story.isolate(2)
    story[2].step(Received(1, Accept(together)), Received(1, Decided((Slot("x", ballot, 2),))))
    story[2].take_snapshot()
    story.wait(0.1)
    assert len(story[2].disk.view["votes"]) == 1
    story[2].crash(state_survives=False)
    story[2].start()
    assert (list(story[2].held(b"x").entries), list(story[2].held(b"y").entries)) == ([], [2])


def test_a_vote_that_one_snapshot_did_not_cover_goes_with_the_next():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    ballot = story[2].held(b"x").promised
    story.isolate(2)
    story[2].step(Received(1, Accept((Proposal("x", ballot, 2, NOOP),))))
    story[2].take_snapshot()
    story.wait(0.1)
    assert len(story[2].disk.view["votes"]) == 1
    story[2].step(Received(1, Decided((Slot("x", ballot, 2),))))
    story[2].take_snapshot()
    story.wait(0.1)
    assert not story[2].disk.view["votes"]


def test_a_busy_object_does_not_keep_the_marks_of_others_from_being_written(monkeypatch):
    monkeypatch.setattr("replica.consensus.wpaxos.log.MARKS_MAX", 1)
    story = ObjectCluster(3)
    for key in (b"hot", b"quiet"):
        use(story, 1, key, 1)
    for _ in range(30):
        use(story, 1, b"hot", 1)
        story.wait(0.1)
    assert msgspec.msgpack.decode(story[2].disk.view["objects"][object_key("quiet")], type=ObjectRecord).decided == 1


def test_each_changed_object_is_reported_once_after_the_feed_is_compacted():
    story = ObjectCluster(3)
    for key in (b"x", b"y"):
        use(story, 1, key, 1)
    changes = story.tap(Changes)
    for _ in range(3):
        story[1].inner._catchup.changed(["y", "x"] * ITEMS_MAX)
        story[1].step(Received(2, Compare(story[1].inner._state.incarnation, 0)))
        story.deliver_all()
        assert [each.name for each in changes.pop()[2].reached] == ["y", "x"]


def test_a_large_compaction_takes_several_steps_that_do_not_wait_for_a_heartbeat(monkeypatch):
    monkeypatch.setattr(compaction, "STEP_ITEMS_MAX", 8)
    story = ObjectCluster(3, options={"heartbeat_s": 0.4})
    use(story, 1, b"x", 20)
    story[2].take_snapshot()
    left = set()
    for _ in range(50):
        story.wait(0.01)
        left.add(len(story[2].disk.view["votes"]))
    assert left - {20} == {12, 4, 0}


def test_votes_of_an_earlier_format_count_until_they_are_replaced_or_covered():
    story = ObjectCluster(3)
    use(story, 1, b"x", 3)
    for holder in story.holders:
        holder.crash(state_survives=False)
        singly = {}
        for data in holder.disk.durable.pop("votes").values():
            record = msgspec.msgpack.decode(data, type=VotesRecord)
            ((vote, decided),) = record.votes(b"")
            entry = EntryRecord(vote.name, vote.position, vote.ballot, vote.value, decided)
            singly[object_key(vote.name) + vote.position.to_bytes(8)] = msgspec.msgpack.encode(entry)
        holder.disk.durable["log"] = singly
        holder.disk.crash(0)
    for holder in story.holders:
        holder.start()
    use(story, 2, b"x", 1)
    story.wait(3)
    assert [holder.revision(b"x") for holder in story.holders] == [4, 4, 4]
    story[3].crash(state_survives=False)
    story[3].start()
    assert story[3].revision(b"x") == 4
    story[3].take_snapshot()
    story.wait(0.1)
    assert not story[3].disk.view["log"]


def test_a_replica_that_missed_everything_fetches_every_object():
    story = ObjectCluster(3)
    story.isolate(3)
    for number in range(40):
        use(story, 1, b"k%d" % number, 3)
    for replica in (1, 2):
        story[replica].take_snapshot()
    story.heal()
    story.wait(2.0)
    assert all(story[3].value(b"k%d" % number) == b"2 by 1" for number in range(40))
    # The images survive a restart that loses the state, until a snapshot holds them.
    story[3].crash(state_survives=False)
    story[3].start()
    assert story[3].value(b"k7") == b"2 by 1"
    story[3].take_snapshot()
    story.wait(0.1)
    assert not story[3].disk.view["images"]


def test_a_missed_decision_is_found_by_comparing():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: to == 3 and isinstance(message, Accept | Decided)
    use(story, 1, b"x", 1)
    assert story[2].value(b"x") != story[3].value(b"x") or story[3].revision(b"x") == 1
    story.lose = lambda sender, to, message: to == 3 and isinstance(message, Accept | Decided)
    story.wait(2.0)
    assert story[3].revision(b"x") == 2


def test_a_state_that_was_replaced_by_that_of_a_peer_delivers_the_rest_again():
    story = ObjectCluster(3)
    use(story, 1, b"x", 3)
    use(story, 2, b"y", 3)
    held = story[3]
    inner = held.inner
    inner._state.begin(held.clock)
    inner._logs.reset_to({"x": 2})
    effects = inner._finish_step()
    again = [(each.object, each.position) for each in effects.deliveries]
    assert again == [("x", 3), ("y", 1), ("y", 2), ("y", 3)]
    inner.check()


def test_an_object_that_a_peers_snapshot_completed_is_not_claimed_from_its_owner():
    story = ObjectCluster(3)
    use(story, 1, b"x", 1)
    story.lose = lambda sender, to, message: to == 3 and isinstance(message, Decided)
    use(story, 1, b"x", 1)
    story[3].machine.install("x", *story[1].export("x"))
    story[3].step(SnapshotInstalled({"x": 2}, b""))
    story.wait(10.0)
    assert story.counters("rescues") == 0
    assert story[1].owns(b"x")


def test_every_planted_bug_has_a_scenario():
    assert told == set(BUGS)
