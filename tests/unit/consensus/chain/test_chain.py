"""Scripted tests of chain replication and CRAQ: joins, view changes, rolled-back disks and broken links."""

from __future__ import annotations

import copy
from itertools import combinations

import pytest

from replica.consensus.chain import CRAQ
from replica.consensus.chain.messages import CopyRequest, CurrentView, JoinReady, Pass
from replica.consensus.interface import Command, Proposed, Received, SnapshotInstalled
from replica.simulation.story import Story


def started_chain(n: int = 3, **options: int) -> Story:
    """Return a chain of all replicas, ordered by id, that has decided one write."""
    story = Story(n, spec=CRAQ, options=dict(options))
    story.wait(1.5)
    story[1].propose(b"first")
    story.deliver_all()
    assert all(replica.log == [b"first"] for replica in story.replicas.values())
    return story


def roles(story: Story) -> list[str]:
    return [replica.driver.status().role for replica in story.replicas.values() if replica.up]


def cut_between(story: Story, one: int, other: int) -> None:
    story.cut |= {(one, other), (other, one)}


def test_a_newcomer_gets_entries_whose_decision_its_source_forgot_in_a_crash():
    story = started_chain()
    story.isolate(3)
    story.wait(1.5)
    story[1].propose(b"acknowledged")
    story.deliver_all()
    assert story[2].log[-1] == b"acknowledged"
    story[1].crash()
    story[2].crash(state_survives=False)
    story[2].start()
    story.heal()
    story.lose = lambda sender, to, message: isinstance(message, Pass)
    story.wait(4)
    assert roles(story) == ["head", "tail"]
    story[3].read(1)
    story.wait(0.5)
    assert story[3].granted[1] == 2


def test_a_removed_replica_does_not_treat_its_stale_entries_as_decided():
    story = started_chain()
    story.isolate(1)
    story[1].propose(b"left over")
    story.wait(3)
    story[2].propose(b"decided")
    story.deliver_all()
    story.heal()
    story.wait(3)
    assert story[1].log[:2] == [b"first", b"decided"]
    assert roles(story) == ["tail", "head", "middle"]


def test_a_head_with_a_rolled_back_disk_delivers_none_of_its_own_entries():
    story = started_chain()
    older = copy.deepcopy(story[1].disk.durable)
    story[1].propose(b"second")
    story.deliver_all()
    story[1].crash(state_survives=False)
    story[1].disk.durable = older
    story[1].disk.crash(0)
    story[1].incarnation -= 1
    story.cut = {(1, 2), (1, 3)}  # its peers refuse it
    story[1].start()
    story[1].propose(b"another second")
    story.wait(0.3)
    assert b"another second" not in story[1].log


def test_a_frozen_member_answers_no_read_since_its_newcomer_may_be_deciding():
    story = started_chain(5)
    story.isolate(5)
    story.wait(1.5)
    story[3].step(Received(5, CopyRequest(1, 2, True)))
    story[4].read(1)
    story.deliver_all()
    assert not story[4].granted


def test_a_snapshot_from_a_later_view_makes_a_replica_leave_its_view():
    story = started_chain(5)
    for one in (1, 2):
        for other in (3, 4, 5):
            cut_between(story, one, other)
    story[1].propose(b"left over")
    story.wait(3)
    story[3].propose(b"decided")
    story.deliver_all()
    mark = story[3].inner.snapshot_mark(2)
    story[2].applied = 2
    story[2].step(SnapshotInstalled(2, mark))
    story.wait(0.3)
    assert story[1].log == [b"first"]


def test_a_view_is_learned_although_the_first_reply_about_it_is_lost():
    story = started_chain(tail_slots=0)
    story.isolate(3)
    story.wait(1.5)
    story.heal()
    story.lose = lambda sender, to, message: isinstance(message, CurrentView)
    story.wait(0.5)
    story.lose = lambda sender, to, message: False
    story.wait(1)
    assert roles(story) == ["head", "middle", "tail"]


@pytest.mark.heavy
@pytest.mark.parametrize("hub", [1, 3, 5])
def test_a_chain_writes_and_reads_while_one_replica_reaches_the_others(hub):
    story = started_chain(5)
    for one, other in combinations(sorted(set(story.replicas) - {hub}), 2):
        cut_between(story, one, other)
    story.wait(4)
    story[2].propose(b"second")
    story.wait(1)
    story[4].read(1)
    story.wait(0.5)
    assert b"second" in story[4].log
    assert story[4].granted[1] >= 2


def test_entries_that_arrive_out_of_order_are_not_passed_again():
    story = started_chain()
    story[1].propose(b"second")
    story[1].propose(b"third")
    story.wires.reverse()
    story.deliver_all()
    assert story[3].log == [b"first", b"second", b"third"]


def test_a_command_in_flight_takes_no_second_position():
    story = started_chain()
    story.lose = lambda sender, to, message: isinstance(message, Pass)
    story[2].step(Proposed((Command(b"slow", session=1, sequence=1),)))
    story.wait(2)
    story.lose = lambda sender, to, message: False
    story.wait(1)
    assert story[3].log == [b"first", b"slow"]


def test_a_member_admits_no_newcomer_before_its_own_freeze_is_durable():
    story = started_chain(5)
    story.isolate(4)
    story.isolate(5)
    story.wait(1.5)
    number = int(story[3].driver.status().ballot)
    story.isolate(3)
    passes = story.tap(Pass)
    story[1].propose(b"second")
    story.deliver_all()
    late = passes[-1][2]
    story.wait(1)
    # Replica 4 freezes with 2, which holds more than 3.
    story.lose = lambda sender, to, message: isinstance(message, JoinReady | Pass)
    story.heal()
    story.isolate(3)
    story.isolate(5)
    story.wait(1)
    story.heal()
    story.isolate(5)
    story.wait(0.5)
    story[3].syncs = False
    story[3].step(Received(2, late), Received(5, CopyRequest(number, 2, True)), Received(4, JoinReady(number, 2)))
    story[3].crash()
    story[3].syncs = True
    story.lose = lambda sender, to, message: False
    story.deliver_all()
    story[3].start()
    story.wait(1)
    story[1].propose(b"third")
    story.wait(4)
    assert b"third" in story[3].log


def test_a_head_with_a_rolled_back_disk_reuses_no_position_over_a_detour():
    story = started_chain(5)
    story.isolate(5)
    story.wait(1.5)
    older = copy.deepcopy(story[1].disk.durable)
    story[1].propose(b"second")
    story.deliver_all()
    story[1].crash(state_survives=False)
    story[1].disk.durable = older
    story[1].disk.crash(0)
    story[1].incarnation -= 1
    story.heal()
    for other in (2, 3, 4):  # every replica that could detect the rollback and refuse it
        cut_between(story, 1, other)
    story[1].start()
    story[1].propose(b"another second")
    story.wait(2)
    assert story[1].state.get(2) == story[2].state[2]
