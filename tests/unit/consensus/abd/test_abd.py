"""Scripted tests of ABD: quorums, stamps, write-backs and durability."""

from __future__ import annotations

from typing import Any

import pytest

from replica.consensus.abd import PROTOCOL, registers
from replica.consensus.abd.messages import Query, QueryReply, Stamp, Store, StoreAck
from replica.consensus.codec import Codec
from replica.consensus.interface import (
    Admitted,
    Command,
    Configuration,
    ConfigurationError,
    Footprint,
    Member,
    Message,
    Proposed,
    ReadRequested,
    Reason,
    Received,
    validate_configuration,
)
from replica.kv import operations as kv
from replica.transport.bounds import MESSAGE_BYTES_MAX
from tests.unit.consensus import register_cluster
from tests.unit.consensus.register_cluster import GET, Site, put


class Cluster(register_cluster.Cluster):
    """An ABD cluster."""

    def __init__(self, count: int = 3, **options: Any) -> None:
        super().__init__(PROTOCOL, count, **options)


def test_a_write_is_read_through_every_replica():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    cluster.deliver_all()
    for replica in (1, 2, 3):
        cluster[replica].ask(GET)
        cluster.deliver_all()
        assert cluster[replica].values == [b"one"]


def test_an_unwritten_key_is_read_in_one_round():
    cluster = Cluster()
    cluster[2].ask(GET)
    cluster.deliver()
    cluster.deliver()
    assert cluster[2].values == [None]
    assert not cluster.wire


def test_a_unanimous_quorum_skips_the_write_back():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    cluster.deliver_all()
    cluster[3].ask(GET)
    cluster.deliver_all()
    assert cluster[3].values == [b"one"]
    assert all(site.stamp(b"k") == Stamp(1, 1, 1) for site in cluster.sites.values())
    cluster[3].ask(GET)
    cluster.deliver()
    assert all(isinstance(message, QueryReply) for _, _, message in cluster.wire)


def test_a_read_that_finds_disagreement_writes_back_before_it_answers():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    cluster.deliver(lambda sender, to, message: isinstance(message, Query))
    cluster.deliver(lambda sender, to, message: isinstance(message, QueryReply))
    cluster.cut.add(2)
    cluster.deliver()  # the store reaches replica 3 alone
    cluster.wire.clear()
    cluster.cut.clear()
    cluster.cut.add(1)
    assert (cluster[2].stamp(b"k"), cluster[3].stamp(b"k")) == (None, Stamp(1, 1, 1))
    cluster[2].ask(GET)
    cluster.deliver()
    cluster.deliver()
    assert cluster[2].values == []
    cluster.deliver_all()
    assert cluster[2].values == [b"one"]
    assert cluster[2].stamp(b"k") == Stamp(1, 1, 1)


def test_concurrent_writers_choose_different_stamps_and_all_agree_on_the_highest():
    cluster = Cluster()
    for replica in (1, 2, 3):
        cluster[replica].ask(put(b"%d" % replica))
    cluster.deliver_all()
    assert [site.written for site in cluster.sites.values()] == [1, 1, 1]
    assert {site.stamp(b"k") for site in cluster.sites.values()} == {Stamp(1, 3, 1)}
    cluster[1].ask(GET)
    cluster.deliver_all()
    assert cluster[1].values == [b"3"]


def test_two_writes_through_one_replica_never_share_a_stamp():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    cluster[1].ask(put(b"two"))
    seen: dict[Stamp, bytes] = {}
    while cluster.wire:
        for _, _, message in cluster.wire:
            if isinstance(message, Store):
                for kept in message.kept:
                    assert seen.setdefault(kept.stamp, kept.record) == kept.record
        cluster.deliver()
    assert len(seen) == 2


def test_a_write_that_queried_before_another_stored_does_not_take_its_stamp():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    cluster.deliver(lambda _, to, message: to == 2)
    cluster[1].ask(put(b"two"))
    # Replica 3 answers the second with its state from before the first was stored.
    cluster.deliver(lambda _, to, message: to == 3 and isinstance(message, Query))
    cluster.deliver(lambda sender, to, message: sender == 2)
    cluster.deliver(lambda _, to, message: to == 2 and isinstance(message, Store))
    cluster.deliver(lambda sender, to, message: isinstance(message, StoreAck))
    assert cluster[1].written == 1
    cluster.deliver_all()
    assert cluster[1].written == 2
    assert cluster[1].stamp(b"k") == Stamp(2, 1, 1)


def test_a_stamp_is_not_used_again_after_a_crash():
    cluster = Cluster()
    cluster[1].syncs = False
    cluster[1].ask(put(b"one"))
    cluster.deliver(lambda _, to, message: isinstance(message, Query) and to == 2)
    cluster.deliver(lambda _, to, message: isinstance(message, Query) and to == 3)
    cluster.deliver(lambda _, to, message: isinstance(message, QueryReply))
    late = [each for each in cluster.wire if isinstance(each[2], Store)]
    cluster.wire.clear()
    cluster[1].syncs = True
    cluster[1].start()
    cluster[1].ask(put(b"two"))
    cluster.deliver_all()
    assert cluster[1].stamp(b"k") == Stamp(1, 1, 2)
    cluster.wire.extend(late)
    cluster.deliver_all()
    assert {site.stamp(b"k") for site in cluster.sites.values()} == {Stamp(1, 1, 2)}


def test_nothing_is_acknowledged_before_it_is_on_disk():
    cluster = Cluster()
    for site in cluster.sites.values():
        site.syncs = False
    cluster[1].ask(put(b"one"))
    cluster.deliver_all()
    assert cluster[1].written == 0
    cluster[1].sync()
    cluster.deliver_all()
    assert cluster[1].written == 0
    cluster[2].sync()
    cluster.deliver_all()
    assert cluster[1].written == 1


def test_a_query_does_not_report_a_write_that_is_not_durable():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    cluster.deliver()
    cluster.deliver()
    cluster[2].syncs = False
    cluster.cut.add(1)
    cluster.cut.add(3)
    cluster.cut.discard(1)
    cluster.deliver()
    cluster.cut.clear()
    cluster.cut.add(1)
    cluster[3].ask(GET)
    cluster.deliver()
    cluster.deliver()
    assert cluster[3].values == []
    cluster[2].sync()
    cluster.deliver_all()
    assert cluster[3].values == [b"one"]


def test_lost_requests_are_retransmitted():
    cluster = Cluster(repeat_s=0.2)
    cluster[1].ask(put(b"one"))
    cluster.wire.clear()
    cluster[1].wait(0.1)
    assert not cluster.wire
    cluster[1].wait(0.2)
    cluster.deliver()
    cluster.deliver()
    cluster.wire.clear()
    cluster[1].wait(0.3)
    cluster.deliver_all()
    assert cluster[1].written == 1


def test_a_duplicate_reply_counts_once_and_a_late_one_not_at_all():
    cluster = Cluster(5)
    cluster[1].ask(put(b"one"))
    cluster.cut.update((3, 4, 5))
    cluster.deliver()
    (holding,) = [each for each in cluster.wire if isinstance(each[2], QueryReply)]
    cluster.wire.extend([holding] * 3)
    cluster.deliver()
    assert not any(isinstance(message, Store) for _, _, message in cluster.wire)
    cluster.cut.clear()
    cluster[1].wait(1.0)
    cluster.deliver_all()
    assert cluster[1].written == 1
    cluster[1].step(Received(2, holding[2]))
    assert cluster[1].written == 1


def test_an_unadmitted_replica_neither_replies_nor_stores_nor_creates_stamps():
    cluster = Cluster()
    cluster.sites[3] = fresh = Site(cluster, 3, voting=False)
    fresh.ask(put(b"one"))
    assert [(each.reason, each.definite) for each in fresh.rejections] == [(Reason.NOT_LEADER, True)]
    cluster.cut.add(2)
    cluster[1].ask(put(b"two"))
    cluster.deliver_all()
    assert cluster[1].written == 0
    fresh.step(Admitted())
    cluster[1].wait(1.0)
    cluster.deliver_all()
    assert cluster[1].written == 1


def test_unanimity_of_a_small_read_quorum_is_not_enough():
    cluster = Cluster(3, q1=1, q2=3)
    cluster[1].ask(put(b"one"))
    cluster.deliver_all()
    cluster[2].ask(GET)
    assert cluster[2].values == []
    cluster.deliver_all()
    assert cluster[2].values == [b"one"]


def test_a_command_on_other_than_one_key_is_rejected():
    cluster = Cluster()
    for touched in (None, Footprint(writes=(b"a", b"b")), Footprint(ranges=((b"a", b"b"),), read_only=True)):
        cluster[1].step(Proposed((Command(b"", 1, 1, 1, touched),)))
    assert [(each.reason, each.definite) for each in cluster[1].rejections] == [(Reason.UNSUPPORTED, True)] * 3


def test_commands_beyond_the_queue_limit_are_rejected():
    cluster = Cluster(queue_max=2)
    for number in range(3):
        cluster[1].ask(put(b"%d" % number))
    assert [(each.reason, each.definite) for each in cluster[1].rejections] == [(Reason.OVERLOADED, True)]


def test_operations_in_flight_are_also_bounded_in_bytes():
    cluster = Cluster(queue_bytes_max=1500)
    for number in range(3):
        cluster[1].ask(put(bytes(500), b"%d" % number))
    assert [(each.reason, each.definite) for each in cluster[1].rejections] == [(Reason.OVERLOADED, True)]
    cluster.deliver_all()
    cluster[1].ask(put(bytes(5000)))
    cluster.deliver_all()
    assert cluster[1].written == 3


@pytest.mark.heavy
def test_no_message_exceeds_a_frame_however_much_a_step_sends():
    cluster = Cluster()
    codec, sizes = Codec(PROTOCOL), []
    post = cluster.post

    def measure(sender: int, to: tuple[int, ...], message: Message) -> None:
        sizes.append(len(codec.encode(message)))
        post(sender, to, message)

    cluster.post = measure  # type: ignore[method-assign]
    keys = [b"%d" % number for number in range(8)]
    large = bytes(kv.VALUE_BYTES_MAX)
    proposed = [put(large, key) for key in keys]
    cluster[1].step(Proposed(tuple(cluster.command(each) for each in proposed)))
    cluster.deliver()
    cluster[1].wait(1)
    cluster.deliver_all()
    assert cluster[1].written == 8
    cluster[2].step(Proposed(tuple(cluster.command(kv.Get(key)) for key in keys)))
    cluster.deliver_all()
    assert cluster[2].values == [large] * 8
    long = [put(b"", b"%0*d" % (kv.KEY_BYTES_MAX, number)) for number in range(10_000)]
    cluster[3].step(Proposed(tuple(cluster.command(each) for each in long)))
    cluster.deliver_all()
    assert cluster[3].written == 10_000
    assert max(sizes) <= MESSAGE_BYTES_MAX


def test_read_index_requests_are_rejected():
    cluster = Cluster()
    effects = cluster[1].protocol.step(0.0, [ReadRequested(7)])
    assert [(each.token, each.reason) for each in effects.refused_reads] == [(7, Reason.UNSUPPORTED)]


def test_a_single_replica_answers_by_itself():
    cluster = Cluster(1)
    cluster[1].ask(put(b"one"))
    cluster[1].ask(GET)
    assert (cluster[1].written, cluster[1].values) == (1, [b"one"])


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"q1": 1, "q2": 1}, "q1"),
        ({"repeat_s": 0.0}, "repeat_s"),
        ({"queue_max": 0}, "queue_max"),
        ({"q2": 9}, "q2"),
        ({"chunk_bytes_max": 0}, "chunk_bytes_max"),
    ],
)
def test_an_invalid_configuration_is_rejected(options, named):
    members = tuple(Member(each) for each in (1, 2, 3))
    with pytest.raises(ConfigurationError, match=named):
        validate_configuration(PROTOCOL, Configuration(epoch=1, members=members, protocol="abd", options=options))


def spare_without(cluster, absent, operation):
    cluster.cut = {absent}
    cluster[1].ask(operation)
    cluster.deliver_all()
    cluster.cut = set()
    return set(cluster[1].protocol.spare)


@pytest.mark.parametrize("operation", [put(b"one"), GET], ids=["put", "get"])
def test_a_replica_outside_the_last_quorums_is_spare(operation):
    cluster = Cluster()
    assert not cluster[1].protocol.spare
    assert [spare_without(cluster, absent, operation) for absent in (3, 2, 3)] == [{3}, {2}, {3}]


def test_a_replica_that_either_phase_needs_is_not_spare():
    cluster = Cluster(q1=1, q2=3)
    cluster[1].ask(put(b"one"))
    cluster.deliver_all()
    assert not cluster[1].protocol.spare


def test_a_replica_is_spare_only_while_it_has_no_clients():
    cluster = Cluster()
    assert spare_without(cluster, 3, put(b"one")) == {3}
    cluster[3].ask(GET)
    cluster.deliver_all()
    assert not cluster[1].protocol.spare
    cluster[1].wait(2)
    assert set(cluster[1].protocol.spare) == {3}


def test_no_replica_is_spare_during_a_reconfiguration():
    cluster = Cluster()
    assert spare_without(cluster, 3, put(b"one")) == {3}
    cluster[1].protocol._handover.active = True
    assert not cluster[1].protocol.spare


def test_a_reply_can_wait_only_while_no_operation_is_in_flight():
    cluster = Cluster()
    cluster[1].ask(put(b"one"))
    assert not cluster[1].protocol.can_wait(StoreAck((1,)))
    cluster.deliver_all()
    assert cluster[1].protocol.can_wait(StoreAck((1,)))
    assert not cluster[1].protocol.can_wait(Query(()))


def test_the_cache_never_hides_a_later_record():
    cluster = Cluster()
    for value in [b"small", bytes(5000), b"small again", b"and again"]:
        cluster[1].ask(put(value))
        cluster.deliver_all()
        cluster[2].ask(GET)
        cluster.deliver_all()
        assert cluster[2].values[-1] == value


def test_the_cache_is_bounded_and_holds_no_large_record(monkeypatch):
    monkeypatch.setattr(registers, "RECENT_MAX", 2)
    cluster = Cluster(1)
    site = cluster[1]
    keys = [b"%d" % number for number in range(10)]
    for key in keys:
        site.ask(put(b"small", key))
    site.ask(put(bytes(5000), b"large"))
    site.disk.clear()
    remembered = [key for key in (*keys, b"large") if site.protocol.stamp_of(key).counter]
    assert remembered == keys[-1:]


def test_a_dropped_record_is_evicted_from_the_cache():
    """Dynamo drops records that it stored for another replica."""
    site = Cluster(1)[1]
    site.ask(put(b"one"))
    site.protocol._storage.drop(b"k", site.stamp(b"k"))
    site.disk.clear()
    assert site.protocol.stamp_of(b"k") == Stamp(0, 0, 0)
