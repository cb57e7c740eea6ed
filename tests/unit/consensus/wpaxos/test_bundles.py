"""Tests that WPaxos's bundles, its fast path for the proposals of one message, do not change behaviour."""

import random

import pytest

from replica.consensus.interface import Command, Footprint, Proposed, Reason, Received
from replica.consensus.wpaxos.bundles import BUNDLES_MAX
from replica.consensus.wpaxos.messages import Accepted, Decided, ObjectBallot, Prepare, Promised
from replica.kv.batches import encode_operations, pack_payload
from replica.kv.operations import Add
from tests.support.sweeps import sweep
from tests.unit.consensus.wpaxos_cluster import ObjectCluster

pytestmark = pytest.mark.heavy

KEYS = [b"a", b"b", b"c", b"d", b"e"]


def additions(story, replica, keys):
    """Submit a batch that adds one to each key."""
    commands = []
    for key in keys:
        story.sequence += 1
        payload = pack_payload(0, encode_operations([Add(key, 1)]))
        commands.append(Command(payload, replica, story.sequence, 1, Footprint(writes=(key,))))
    return Proposed(tuple(commands))


def owning(replicas=3, **arguments):
    """Return a cluster in which replica 1 owns all keys and has written each once."""
    story = ObjectCluster(replicas, **arguments)
    story[1].step(additions(story, 1, KEYS))
    story.deliver_all()
    story.wait(0.1)
    return story


def revisions(story, keys=KEYS):
    """Return how often each key was written, asserting that all live replicas agree."""
    [found] = {tuple(holder.revision(key) for key in keys) for holder in story.holders if holder.up}
    return list(found)


def deliver_together(story, to, chosen=lambda: True):
    """Deliver a replica's queued messages in one step."""
    taken = [wire for wire in story.wires if wire[1] == to and chosen()]
    for wire in taken:
        story.wires.remove(wire)
    if taken:
        story[to].step(*(Received(sender, story.codec.decode_message(data)) for sender, _, _, data in taken))


def test_a_batch_on_owned_keys_is_decided_without_log_entries():
    story = owning()
    story[1].step(additions(story, 1, [*KEYS, b"a"]))
    deliver_together(story, 2)
    assert not any(story[replica].held(key).entries for replica in (1, 2) for key in KEYS)
    assert (story[1].driver.status().queued, story[1].driver.status().in_flight) == (6, 5)
    story.deliver_all()
    assert revisions(story) == [3, 2, 2, 2, 2]
    assert (story.counters("bundles"), story.counters("untied")) == (1, 0)
    assert (story[1].driver.status().queued, story[1].driver.status().in_flight) == (0, 0)


def test_overlapping_batches_stay_bundled():
    story = owning()
    for _ in range(4):
        story[1].step(additions(story, 1, KEYS))
    story.deliver_all()
    assert revisions(story) == [5] * 5
    assert (story.counters("bundles"), story.counters("untied")) == (4, 0)


def test_batches_are_bundled_again_while_unpacked_ones_are_in_flight():
    story = owning()
    for _ in range(BUNDLES_MAX + 2):
        story[1].step(additions(story, 1, KEYS))
    story.deliver_all()
    assert revisions(story) == [BUNDLES_MAX + 3] * 5
    assert story.counters("bundles") == 1


def test_an_acceptor_delivers_in_the_step_after_its_vote():
    story = owning()
    story[1].step(additions(story, 1, KEYS))
    deliver_together(story, 2)
    deliver_together(story, 1)
    story[1].step(additions(story, 1, KEYS))
    story[2].syncs = False
    deliver_together(story, 2)
    assert story[2].revision(b"a") == 1
    story[2].step()
    assert story[2].revision(b"a") == 2


def test_a_bundle_counts_at_its_owner_when_it_is_durable_there():
    story = owning()
    story.isolate(3)
    story[1].syncs = False
    story[1].step(additions(story, 1, KEYS))
    story.deliver_all()
    assert story[1].revision(b"a") == 1
    assert not story[1].inner.patient
    story[1].sync()
    assert story[1].revision(b"a") == 2


def test_a_later_bundle_is_not_announced_before_an_earlier_one_is_decided():
    story = owning()
    story[1].step(additions(story, 1, KEYS))
    story.wires.clear()
    announced = story.tap(Decided)
    story[1].step(additions(story, 1, KEYS))
    story.deliver_all()
    assert not announced
    story.wait(1.0)
    assert revisions(story) == [3] * 5


def test_a_decision_covers_an_earlier_bundle_whose_own_was_lost():
    story = owning()
    story.lose = lambda sender, to, message: isinstance(message, Decided) and message.places[0].position == 2
    for _ in range(2):
        story[1].step(additions(story, 1, KEYS))
        story.deliver_all()
    assert revisions(story) == [3] * 5


def test_votes_for_a_part_of_a_bundle_count():
    story = owning()
    story[1].step(additions(story, 1, KEYS))
    story.wires = [wire for wire in story.wires if wire[1] == 2]
    deliver_together(story, 2)
    votes = story.codec.decode_message(story.wires.pop()[3]).votes
    story[1].step(Received(2, Accepted(votes[:2])))
    assert [story[1].revision(key) for key in KEYS] == [2, 2, 1, 1, 1]


def test_bundled_values_are_reported_to_a_claimant():
    story = owning()
    story[1].step(additions(story, 1, KEYS))
    deliver_together(story, 2)
    story.wires.clear()
    promised = story.tap(Promised)
    story[2].step(Received(3, Prepare((ObjectBallot("a", story[2].held(b"a").promised.successor(3)),))))
    story.deliver_all()
    [(_, _, message)] = promised
    assert [held.position for promise in message.promises for held in promise.held] == [2]


def test_bundled_operations_count_against_the_queue():
    story = owning(options={"queue_max": 7})
    story[1].step(additions(story, 1, KEYS))
    story[1].step(additions(story, 1, KEYS))
    assert [each.reason for each in story[1].rejections] == [Reason.OVERLOADED] * 3
    story.deliver_all()
    assert revisions(story) == [3, 3, 2, 2, 2]


def test_commands_on_one_key_share_no_position_beyond_batch_max():
    story = owning(options={"batch_max": 1})
    story[1].step(additions(story, 1, [b"a", b"a"]))
    story.deliver_all()
    assert [len(story.values["a", position]) for position in (2, 3)] == [1, 1]


@pytest.mark.parametrize("seed", range(sweep(40)))
def test_batches_are_applied_once_despite_lost_duplicated_and_batched_messages(seed):
    dice = random.Random(seed)
    story = owning(dice.choice([3, 5]), options={"steal_rest_s": 0.0, "steal_after": 2}, seed=seed)
    asked = []
    for _ in range(400):
        holder, draw = dice.choice(story.holders), dice.random()
        if draw < 0.15:
            owner = story[holder.owner_of(b"a") or 1] if dice.random() < 0.9 else holder
            keys = [key for key in KEYS if owner.owns(key)] or KEYS
            asked.append((owner, additions(story, owner.id, dice.choices(keys, k=dice.randint(1, 4)))))
            owner.step(asked[-1][1])
        elif draw < 0.17 and asked:
            owner, again = dice.choice(asked[-3:])
            owner.step(again)
        elif draw < 0.19 and story.wires:
            story.wires.append(dice.choice(story.wires))
        elif draw < 0.20 and story.wires:
            story.wires.remove(dice.choice(story.wires))
        elif draw < 0.25:
            holder.clock += 0.03
            holder.step()
        elif draw < 0.35:
            holder.syncs = dice.random() < 0.8
            holder.sync()
        else:
            deliver_together(story, holder.id, lambda: dice.random() < 0.95)
    for holder in story.holders:
        holder.syncs = True
        holder.sync()
    story.wait(5.0)
    written = [command.footprint.writes[0] for _, run in asked for command in run.commands]
    assert revisions(story) == [1 + written.count(key) for key in KEYS]
