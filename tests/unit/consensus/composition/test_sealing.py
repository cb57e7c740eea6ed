"""Scripted tests of epoch sealing in protocols that are composed of several logs."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from replica.consensus.composition.sealing import (
    LINGER_HEARTBEATS,
    SEAL_RETRIES_MAX,
    deliverable,
    seal_command,
    sealed_configuration,
)
from replica.consensus.interface import Command, Configuration, Reason
from replica.consensus.mencius import PROTOCOL as MENCIUS
from replica.consensus.options import LogOptions
from replica.consensus.sdpaxos import PROTOCOL as SDPAXOS
from replica.simulation.story import Story, payloads

HEARTBEAT_S = LogOptions().heartbeat_s


def started_cluster(spec) -> Story:
    """Three replicas, each leading its own log."""
    story = Story(spec=spec)
    story.wait(5.0)
    story[1].propose(b"first")
    story.wait(0.5)
    assert all(replica.log == [b"first"] for replica in story.replicas.values())
    return story


def next_of(story: Story) -> Configuration:
    return replace(story.configuration, epoch=story.configuration.epoch + 1)


def test_commands_in_the_slot_of_the_seal_are_not_delivered():
    story = Story(spec=MENCIUS)
    word = seal_command(next_of(story))
    asked, filler = Command(b"asked"), Command(b"filler", 0, 0, 0)
    assert deliverable((asked, asked)) == (asked, asked)
    assert deliverable((asked, filler)) == (asked,)
    assert deliverable((asked, word, asked, filler)) == (word,)
    assert sealed_configuration((asked, word)) == next_of(story)
    assert sealed_configuration((asked, filler)) is None


@pytest.mark.heavy
@pytest.mark.parametrize("spec", [MENCIUS, SDPAXOS], ids=lambda spec: spec.name)
def test_all_replicas_seal_at_one_position_and_continue_from_it(spec):
    story = started_cluster(spec)
    story[2].propose(b"before")
    story[2].reconfigure(7, next_of(story))
    story[2].propose(b"behind")
    story.wait(1.0)
    sealed = [replica.driver.sealed for replica in story.replicas.values()]
    assert sealed[0] is not None
    assert sealed == [sealed[0]] * 3
    assert all(replica.log == [b"first", b"before"] for replica in story.replicas.values())
    for replica in story.replicas.values():
        assert replica.applied + 1 == sealed[0].frontier
        replica.next_epoch()
    story.wait(5.0)
    story[3].propose(b"behind")
    story.wait(0.5)
    assert [payloads(story.decided[sealed[0].frontier + 1])] == [[b"behind"]]
    assert all(replica.log[-1] == b"behind" for replica in story.replicas.values())


@pytest.mark.parametrize("spec", [MENCIUS, SDPAXOS], ids=lambda spec: spec.name)
def test_a_replica_that_restarts_before_the_next_epoch_reaches_the_seal_again(spec):
    story = started_cluster(spec)
    story[1].reconfigure(7, next_of(story))
    story.wait(1.0)
    sealed = story[3].driver.sealed
    assert sealed is not None
    story[3].crash()
    story[3].start()
    assert story[3].driver.sealed is None
    story.wait(1.0, only=[3])
    assert story[3].driver.sealed == sealed


def test_a_sealed_replica_lingers_so_that_its_peers_learn_of_the_seal():
    story = started_cluster(SDPAXOS)
    story[1].reconfigure(7, next_of(story))
    story.deliver_all()
    story[1].step()
    assert all(replica.driver.sealed is None for replica in story.replicas.values())
    story[1].propose(b"too late")
    story.wait((LINGER_HEARTBEATS + 2) * HEARTBEAT_S)
    assert all(replica.driver.sealed is not None for replica in story.replicas.values())


def test_a_change_to_the_wrong_epoch_or_during_another_is_rejected():
    story = started_cluster(MENCIUS)
    wanted = next_of(story)
    story[1].reconfigure(1, replace(wanted, epoch=5))
    story.isolate(1)
    story[1].reconfigure(2, wanted)
    story[1].reconfigure(3, wanted)
    assert [(each.token, each.reason) for each in story[1].refused_reads] == [
        (1, Reason.UNSUPPORTED),
        (3, Reason.SEALED),
    ]


def test_an_undecided_change_times_out_and_may_still_take_effect():
    story = started_cluster(MENCIUS)
    story.isolate(1)
    story[1].reconfigure(2, next_of(story))
    story.wait((SEAL_RETRIES_MAX + 2) * LogOptions().retransmit_s, only=[1])
    (refused,) = story[1].refused_reads
    assert (refused.token, refused.definite) == (2, False)
    story[1].reconfigure(3, next_of(story))
    assert len(story[1].refused_reads) == 1
