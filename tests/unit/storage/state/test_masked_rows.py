"""Reads pass over a layer's deleted rows once, and are charged for it."""

import random

import pytest

from replica.kv import operations as kv
from replica.kv.long_keys import LongKeyStore
from replica.kv.memory import MemoryStore
from replica.kv.steps import CostMeter
from tests.unit.kv.support import Replica
from tests.unit.storage.support import new_storage

from .stack_support import assert_equal, take_snapshot, write

ROWS = 1000
WALK_COST = ROWS // 5


@pytest.fixture
def storage(tmp_path):
    storage = new_storage(tmp_path / "data")
    # Enough other rows that the tombstones cause no merge.
    storage.state.put_many("other", [(b"%06d" % number, bytes(200)) for number in range(8 * ROWS)])
    yield storage
    storage.close()


@pytest.mark.heavy
@pytest.mark.parametrize("key_bytes", [3, 505, 700])
def test_a_get_at_the_compacted_revision_of_a_hot_key_walks_its_removed_versions_once(storage, key_bytes):
    replica, key = Replica(LongKeyStore(storage.state)), b"k" * key_bytes
    replica.one(kv.RaiseFeatureLevel(2), system=True)
    for _ in range(ROWS // 100):
        replica.do(*[kv.Put(key, bytes(2100))] * 100)
    replica.machine.commit()
    take_snapshot(storage)
    history, revision = replica.machine.history, replica.one(kv.Delete(key)).revision
    replica.do(kv.Compact(revision), kv.Put(key, b"again"))
    while history.collect_garbage(ROWS):
        pass

    def cost_of_get():
        history.meter.take()
        assert history.at(key, revision) is None
        return history.meter.take()

    assert cost_of_get() >= WALK_COST
    assert cost_of_get() <= 10
    replica.machine.commit()
    take_snapshot(storage)
    assert storage.state.tombstones_below >= ROWS
    assert cost_of_get() <= 10


READS = {
    "seek": lambda store: store.seek("a", b"0001")[0] == b"0999",
    "seek_many": lambda store: store.seek_many("a", [b"0001"], 3)[0][0] == b"0999",
    "seek_before": lambda store: store.seek_before("a", b"0999")[0] == b"0000",
    "scan": lambda store: list(dict(store.scan("a", b"", b"1"))) == [b"0000", b"0999"],
    "reverse scan": lambda store: list(dict(store.scan("a", b"", b"", reverse=True))) == [b"0999", b"0000"],
}


@pytest.mark.heavy
@pytest.mark.parametrize("first", READS)
def test_no_kind_of_read_repeats_the_walk_of_another(storage, first):
    store, meter, keys = storage.state, CostMeter(), [b"%04d" % number for number in range(ROWS)]
    store.put_many("a", [(key, b"") for key in keys])
    take_snapshot(storage)
    store.delete_many("a", keys[1:-1])
    store.charge_to(meter)
    assert READS[first](store)
    assert meter.take() >= WALK_COST
    for name, read in READS.items():
        assert read(store)
        assert meter.take() <= 20, name
    store.put("a", b"0500", b"again")
    assert store.seek("a", b"0001") == store.seek_before("a", b"0999") == (b"0500", b"again")


def test_more_ranges_than_can_be_remembered_cost_few_comparisons_and_the_longest_stays(storage, monkeypatch):
    compared = []
    monkeypatch.setattr("replica.storage.state.masked.RANGE_ROWS_MIN", 1)
    monkeypatch.setattr("replica.storage.state.masked.RANGES_MAX", 64)
    monkeypatch.setattr("replica.storage.state.masked._rows", lambda known: compared.append(known) or known.rows)
    store, meter, keys = storage.state, CostMeter(), [b"%04d" % number for number in range(ROWS)]
    store.put_many("a", [(key, b"") for key in keys])
    take_snapshot(storage)
    store.delete_many("a", keys[:100] + keys[102::2])
    store.charge_to(meter)
    for key in keys:
        store.seek("a", key)
    assert 0 < len(compared) <= 2 * ROWS
    meter.take()
    assert store.seek("a", b"")[0] == keys[100]
    assert meter.records == 0


def test_a_long_walk_ends_a_batch_of_seeks_and_is_forgotten_with_its_layer(storage, monkeypatch):
    monkeypatch.setattr("replica.storage.state.cursors.READ_CHUNK_BYTES", 100 * ROWS)
    store, keys = storage.state, [b"%04d" % number for number in range(ROWS)]
    store.put_many("a", [(key, b"") for key in keys])
    take_snapshot(storage)
    store.delete_many("a", keys)
    assert store.seek_many("a", [b"0000", b"1000"], 3) == [None]
    assert store.seek_many("a", [b"0000", b"1000"], 3) == [None, None]
    store.clear()
    take_snapshot(storage)
    assert not store._cursors._masked, "a later layer may get the identity of a merged one"


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(4))
def test_remembered_ranges_never_change_a_result(storage, monkeypatch, seed):
    monkeypatch.setattr("replica.storage.state.masked.RANGE_ROWS_MIN", 1)
    monkeypatch.setattr("replica.storage.state.masked.RANGES_MAX", 4)
    monkeypatch.setattr("replica.storage.state.stack.ITEMS_AT_ONCE_MIN", 1)
    rng, memory = random.Random(seed), MemoryStore()
    for store in (storage.state, memory):
        store.put_many("a", [(bytes(int(digit) for digit in f"{number:04o}"), b"") for number in range(0, 2400, 5)])
    for round_ in range(12):
        if round_ % 3 == 0:
            take_snapshot(storage)
        write(storage.state, memory, rng)
        assert_equal(storage.state, memory, rng)
