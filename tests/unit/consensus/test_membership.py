"""Tests of membership change planning: a change is allowed only if the resulting cluster can decide."""

import itertools
import random

import pytest

from replica.consensus.interface import Configuration, ConfigurationError, Member, ProtocolSpec
from replica.consensus.membership import (
    UnsafeChangeError,
    admissions_needed,
    find_obstacle,
    next_configuration,
    plan_change,
    quorums_of,
)
from replica.consensus.multipaxos.specification import FPAXOS
from replica.consensus.multipaxos.specification import PROTOCOL as MULTIPAXOS

NEW = 9


def cluster(size: int, spec: ProtocolSpec = MULTIPAXOS, **options: int) -> Configuration:
    return Configuration(1, tuple(map(Member, range(1, size + 1))), spec.name, options)


def can_decide(spec: ProtocolSpec, configuration: Configuration, up: frozenset[int], voting: frozenset[int]) -> bool:
    """Simulate admission: a live replica is admitted once enough live peers have recorded its disk."""
    members = frozenset(configuration.replicas)
    voters = up & voting & members
    for each in up & members:
        if len(up & members - {each}) >= admissions_needed(len(members)):
            voters |= {each}
    quorums = quorums_of(spec, configuration)
    return quorums.phase1(voters) and quorums.phase2(voters)


def test_with_one_of_three_down_a_live_member_is_replaced_in_two_steps() -> None:
    up = frozenset({1, 2})
    larger, smaller = plan_change(MULTIPAXOS, cluster(3), remove=2, newcomer=Member(NEW), up=up, voting=up)
    assert larger.replicas == (1, 2, 3, NEW)
    assert smaller.replicas == (1, 3, NEW)
    assert (larger.epoch, smaller.epoch) == (2, 3)


def test_with_two_of_five_down_a_live_member_is_replaced_in_two_steps() -> None:
    up = frozenset({1, 2, 3})
    larger, smaller = plan_change(MULTIPAXOS, cluster(5), remove=3, newcomer=Member(NEW), up=up, voting=up)
    assert larger.replicas == (1, 2, 3, 4, 5, NEW)
    assert smaller.replicas == (1, 2, 4, 5, NEW)


@pytest.mark.parametrize("size", [3, 5, 7])
def test_a_dead_member_is_replaced_in_one_step(size: int) -> None:
    up = frozenset(range(1, size // 2 + 2))
    (only,) = plan_change(MULTIPAXOS, cluster(size), remove=size, newcomer=Member(NEW), up=up, voting=up)
    assert set(only.replicas) == {*range(1, size), NEW}


def test_a_live_member_that_every_election_needs_is_not_replaced() -> None:
    up = frozenset({1, 2})
    with pytest.raises(UnsafeChangeError, match="it takes 3 to elect a leader and 1 to decide"):
        plan_change(FPAXOS, cluster(3, FPAXOS, q1=3, q2=1), remove=2, newcomer=Member(NEW), up=up, voting=up)


@pytest.mark.parametrize("size", range(1, 8))
def test_a_change_is_rejected_exactly_when_it_would_stall_the_cluster(size: int) -> None:
    draw = random.Random(size)
    members = range(1, size + 1)
    for down in range((size + 1) // 2):
        for lost in itertools.combinations(members, down):
            up = frozenset(members) - set(lost)
            remove = draw.choice(members)
            new = frozenset({NEW})
            one = next_configuration(MULTIPAXOS, cluster(size), remove=remove, newcomer=Member(NEW))
            possible = can_decide(MULTIPAXOS, one, up | new, up)
            assert possible == (not find_obstacle(MULTIPAXOS, one, up=up | new, voting=up))
            try:
                plan = plan_change(MULTIPAXOS, cluster(size), remove=remove, newcomer=Member(NEW), up=up, voting=up)
            except UnsafeChangeError:
                assert not possible
                continue
            assert len(plan) == 1 if possible else 2
            voting = up
            for configuration in plan:
                assert can_decide(MULTIPAXOS, configuration, up | new, voting)
                voting |= new


@pytest.mark.parametrize(("q1", "q2"), [(1, 3), (2, 2), (3, 1), (3, 3), (0, 1), (2, 0)])
def test_counted_quorums_follow_the_number_of_members(q1: int, q2: int) -> None:
    named = {name: size for name, size in (("q1", q1), ("q2", q2)) if size}
    before = cluster(3, FPAXOS, **named)
    assert next_configuration(FPAXOS, before, remove=1, newcomer=Member(NEW)).options == named
    larger = next_configuration(FPAXOS, before, newcomer=Member(NEW))
    quorums = quorums_of(FPAXOS, larger)
    assert quorums.phase1_size + quorums.phase2_size > 4
    assert next_configuration(FPAXOS, larger, remove=NEW).options == named
    smaller = next_configuration(FPAXOS, before, remove=1)
    assert next_configuration(FPAXOS, smaller, remove=2).replicas == (3,)


def test_quorum_sizes_can_be_set_with_the_change() -> None:
    larger = next_configuration(
        FPAXOS, cluster(3, FPAXOS, q1=2, q2=2), newcomer=Member(NEW), options={"q1": 4, "q2": 1}
    )
    assert larger.options == {"q1": 4, "q2": 1}
    with pytest.raises(ConfigurationError, match="need not intersect"):
        next_configuration(FPAXOS, cluster(3, FPAXOS, q1=2, q2=2), newcomer=Member(NEW), options={"q1": 2, "q2": 2})
