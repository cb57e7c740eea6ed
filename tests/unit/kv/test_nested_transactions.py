"""The limits and the decoding of nested transactions. The differential tests against etcd check their semantics."""

import random
from contextlib import suppress

import pytest

from replica.kv import evaluation
from replica.kv import operations as kv
from replica.kv.batches import MalformedOperation, encode_operations, footprint, validate_batch

EVERY_KEY_EXISTS = kv.CompareAll(b"a", b"z", "version", ">", 0)


def transaction(*writes, conditions=()):
    return kv.NestedTransaction((kv.Fork(0, True, conditions),), (kv.Block(0, True, writes),))


@pytest.mark.parametrize(("values", "fits"), [([b""] * 3, True), ([b""] * 4, False), ([bytes(4096)] * 2, False)])
def test_a_comparison_beyond_the_budget_is_refused_without_effect(replica, monkeypatch, values, fits):
    monkeypatch.setattr(evaluation, "COMPARED_KEYS_MAX", 3)
    replica.do(*(kv.Put(b"k%d" % number, value) for number, value in enumerate(values)))
    result = replica.one(transaction(kv.Put(b"done", b""), conditions=(EVERY_KEY_EXISTS,)))
    assert result.revision == len(values) + fits
    assert fits or result.detail == kv.ReasonCode.RANGE_TOO_WIDE


def test_a_small_request_cannot_rewrite_many_large_values(replica):
    for key in (b"a", b"b"):
        replica.one(kv.Put(key, bytes(kv.VALUE_BYTES_MAX)))
    refused = replica.one(transaction(kv.Update(b"a", None, 0), kv.Update(b"b", None, 0)))
    assert (refused.revision, refused.detail) == (2, kv.ReasonCode.RANGE_TOO_WIDE)


def test_a_batch_shares_the_limit_on_kept_values(replica):
    replica.one(kv.Put(b"a", bytes(kv.VALUE_BYTES_MAX)))
    keep = transaction(kv.Update(b"a", None, 0))
    first, second, other = replica.do(keep, keep, transaction(kv.Update(b"a", b"new", None)))
    assert (first.revision, second.revision, other.revision) == (2, 2, 3)
    assert second.detail == kv.ReasonCode.RANGE_TOO_WIDE


def test_kept_values_count_towards_the_backlog_that_starts_a_flush(replica):
    replica.one(kv.Put(b"a", bytes(kv.VALUE_BYTES_MAX)))
    replica.machine.commit()
    for _ in range(2):
        replica.one(transaction(kv.Update(b"a", None, 0)))
    assert not replica.machine.history.deferred_done


def test_the_footprint_has_what_is_compared_and_written():
    touched = footprint([transaction(kv.Update(b"u", None, 0), conditions=(EVERY_KEY_EXISTS,))])
    assert (touched.ranges, touched.writes) == (((b"a", b"z"),), (b"u",))


def test_many_puts_in_one_transaction_do_what_single_ones_do(replica):
    keys = [b"%02d" % number for number in range(40)]
    replica.do(kv.GrantLease(5000, 9), *(kv.Put(key, bytes(2000), 9) for key in keys[:10]), kv.Delete(keys[0]))
    replica.machine.commit()
    replica.do(*(kv.Put(key, b"queued") for key in keys[5:20]))
    before = {each.key: each for each in replica.one(kv.Range(b"", b"")).items}
    replica.do(kv.Put(keys[19], b"queued again"))
    assert replica.one(kv.Transaction((), tuple(kv.Put(key, b"", if_revision=0) for key in keys))).code == "condition"
    revision = replica.one(transaction(*(kv.Put(key, b"new") for key in keys))).revision
    for key, item in zip(keys, replica.one(kv.Range(b"", b"")).items, strict=True):
        old = before.get(key, kv.KeyValue(key, b"", revision, 0, 0))
        assert item == kv.KeyValue(key, b"new", old.create_revision, revision, old.version + 1 + (key == keys[19]))
    assert replica.one(kv.DescribeLease(9)).count == 0


def test_whatever_decodes_can_be_applied(replica):
    forks = (kv.Fork(0, True, (EVERY_KEY_EXISTS,)), kv.Fork(0, True, (kv.CompareAll(b"k", None, "value", "<", b"v"),)))
    blocks = (kv.Block(1, True, (kv.Update(b"k", None, 0),), (1,)), kv.Block(0, False, (kv.DeleteRange(b"a", b"b"),)))
    encoded, draw, kinds = encode_operations([kv.NestedTransaction(forks, blocks)]), random.Random(1), set()
    replica.one(kv.Put(b"k", b""))
    for _ in range(3000):
        mutated = bytearray(encoded)
        mutated[draw.randrange(len(encoded))] = draw.choice([0, 1, 2, 0x90, 0xC0, 0xC2, 0xFF, draw.randrange(256)])
        with suppress(MalformedOperation):
            kinds.add(type(replica.one(*validate_batch(bytes(mutated), 1))))
    assert kinds >= {kv.NestedTransacted, kv.Failed}
