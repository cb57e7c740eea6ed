"""When the links postpone an election timeout."""

import random

import pytest

from replica.consensus.interface import Configuration, Context, Member
from replica.consensus.leader.elections import ElectionTimer
from replica.consensus.options import LogOptions
from replica.consensus.step import StepState

TICK_S = 0.125


@pytest.fixture
def state():
    configuration = Configuration(1, tuple(map(Member, (1, 2, 3))), "raft")
    return StepState(
        Context(
            replica=1, configuration=configuration, stable=None, randomness=random.Random(0), incarnation=1, applied=0
        )
    )


@pytest.fixture
def timer(state):
    timer = ElectionTimer(state, LogOptions(election_timeout_min_s=1, election_timeout_max_s=1))
    timer.heard_from = 2
    return timer


def wait_s(state, timer, *, campaigning=False, on_tick=lambda: None):
    """Return how long the timer waits, up to a minute."""
    began = state.now
    timer.reset()
    while timer.postpone_for_links(following=not campaigning, campaigning=campaigning) and state.now < began + 60:
        state.now += TICK_S
        on_tick()
    return state.now - began


def test_failed_campaigns_back_off_until_a_leader_is_heard(state, timer):
    waits = []
    for term in range(6):
        if term == 5:
            timer.heard_at = state.now
        timer.on_campaign(term)
        waits.append(wait_s(state, timer, campaigning=True))
    assert waits == [1, 1, 2, 4, 4, 1]


def test_only_the_leaders_distance_lengthens_a_followers_timeout(state, timer):
    state.links[3].round_trip_s = 1
    assert (wait_s(state, timer), wait_s(state, timer, campaigning=True)) == (1, 4)
    state.links[2].round_trip_s = 0.5
    assert wait_s(state, timer) == 2


@pytest.mark.parametrize(("peer", "one_message", "postponed"), [(2, True, True), (2, False, False), (3, True, False)])
def test_only_a_transfer_that_may_hold_up_the_heartbeats_postpones_an_election(
    state, timer, peer, one_message, postponed
):
    link = state.links[peer]

    def receive_part():
        link.contact_at = link.received_at = state.now
        link.transferred_s += 0 if one_message else TICK_S

    assert (wait_s(state, timer, on_tick=receive_part) > 4) is postponed
