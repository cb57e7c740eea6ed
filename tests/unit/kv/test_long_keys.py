"""The long-key store against a dict, on real layers, with keys that share long prefixes and contain zero bytes."""

import random

import pytest

from replica.kv.layout import CorruptState
from replica.kv.long_keys import CHUNK_BYTES, LONG_KEYS, ROW_BYTES, LongKeyReader, LongKeyStore
from replica.kv.memory import MemoryStore
from tests.support.sweeps import sweep
from tests.unit.storage.state.stack_support import take_snapshot
from tests.unit.storage.support import new_storage, opened

TABLES = ("a", "b")
EDGES = [3, *(ROW_BYTES + level * CHUNK_BYTES for level in (0, 1, 2, 16))]
"""Lengths at which a key enters another level of the trie."""

SUFFIX = 3


def some_key(rng):
    length = rng.choice(EDGES) + rng.randint(-2, 3)
    key = bytearray(rng.choice([b"\x00", b"\x00", b"\xff"]) * length)
    for _ in range(rng.randrange(3)):
        key[min(length - 1, rng.choice(EDGES) + rng.randint(-2, 1))] = rng.choice([0, 1, 255])
    return bytes(key)


def write(store, model, rng):
    for _ in range(rng.choice([5, 80])):
        table = rng.choice(TABLES)
        rows = model[table]
        match rng.randrange(6):
            case 0 | 1:
                items = [(some_key(rng), rng.choice([b"", rng.randbytes(3)])) for _ in range(4)]
                store.put_many(table, items)
                rows.update(items)
            case 2:
                key = some_key(rng)
                store.put(table, key, b"one")
                rows[key] = b"one"
            case 3 | 4:
                key = some_key(rng)
                assert store.delete(table, key) == (rows.pop(key, None) is not None)
            case _:
                keys = [*rng.sample(sorted(rows), min(len(rows), 6)), some_key(rng)]
                store.delete_many(table, keys)
                for key in keys:
                    rows.pop(key, None)


def assert_reads(reader, model, rng):
    for table, rows in model.items():
        items = sorted(rows.items())
        assert reader.count(table) == len(items)
        for _ in range(15):
            first, last = rng.choice([b"", some_key(rng), some_key(rng)]), rng.choice([b"", some_key(rng)])
            within = [item for item in items if first <= item[0] and (not last or item[0] < last)]
            assert list(reader.scan(table, first, last)) == within
            assert list(reader.scan(table, first, last, reverse=True)) == within[::-1]
            assert reader.seek(table, first) == next((item for item in items if item[0] >= first), None)
            before = [item for item in items if not last or item[0] < last]
            assert reader.seek_before(table, last) == (before[-1] if before else None)
            key = some_key(rng)
            assert reader.get(table, key) == rows.get(key)


@pytest.mark.parametrize("seed", range(sweep(6)))
@pytest.mark.heavy
def test_it_answers_as_a_dict_does_across_snapshots_and_restarts(tmp_path, seed):
    rng = random.Random(seed)
    model = {table: {} for table in TABLES}
    storage = new_storage(tmp_path / "data")
    try:
        store = LongKeyStore(storage.state)
        for _ in range(12):
            write(store, model, rng)
            assert_reads(store, model, rng)
            store.commit()
            match rng.randrange(3):
                case 0:
                    take_snapshot(storage)
                case 1:
                    storage.close()
                    storage = opened(tmp_path / "data")
                    store = LongKeyStore(storage.state)
                case _:
                    view = storage.state.view()
                    assert_reads(LongKeyReader(view), model, rng)
                    view.close()
        for table, rows in model.items():
            store.delete_many(table, rows)
        assert [storage.state.count(table) for table in (*TABLES, LONG_KEYS)] == [0, 0, 1], "no branch is left"
    finally:
        storage.close()


@pytest.mark.parametrize("length", [edge + offset for edge in EDGES[1:] for offset in range(-1, SUFFIX + 2)])
def test_seek_many_finds_suffixes_wherever_the_levels_cut_them(length):
    rng = random.Random(length)
    store, model = LongKeyStore(MemoryStore()), MemoryStore()

    def key():
        return bytes(length - SUFFIX - 1) + bytes(rng.choice([0, 1, 255]) for _ in range(SUFFIX + 1))

    items = [(key(), rng.randbytes(2)) for _ in range(15)] + [(b"short", b"")]
    starts = [key() for _ in range(60)] + [b"sh\x00\x00\x00"]
    for each in (store, model):
        each.put_many("t", items)
    assert store.seek_many("t", starts, SUFFIX) == model.seek_many("t", starts, SUFFIX)


class Counting(MemoryStore):
    rows_read = 0

    def scan(self, *arguments, **options):
        for item in super().scan(*arguments, **options):
            self.rows_read += 1
            yield item


def test_a_seek_reads_one_row_however_many_keys_share_the_prefix():
    rows = Counting()
    store = LongKeyStore(rows)
    keys = [bytes(4000) + b"%05d" % number for number in range(3000)]
    store.put_many("t", [(key, b"") for key in keys])
    levels = 2 + (4005 - ROW_BYTES) // CHUNK_BYTES
    assert store.seek("t", keys[1500] + b"\x00") == (keys[1501], b"")
    assert store.seek_before("t", keys[1500]) == (keys[1499], b"")
    assert rows.rows_read == 2
    assert store.seek("t", b"") == (keys[0], b"")
    assert rows.rows_read == 2 + levels
    assert rows.count(LONG_KEYS) <= len(keys) + levels, "the shared prefix is stored once"


def test_short_keys_are_stored_as_without_the_wrapper():
    rows = MemoryStore()
    LongKeyStore(rows).put_many("t", [(bytes(ROW_BYTES - 1), b"v")])
    assert rows.contents() == {"t": {bytes(ROW_BYTES - 1): b"v"}}


def test_a_branch_without_children_is_reported_as_damage():
    rows = MemoryStore()
    store = LongKeyStore(rows)
    store.put("t", bytes(600), b"v")
    rows.delete_many(LONG_KEYS, [key for key, _ in rows.scan(LONG_KEYS, b"", b"")])
    with pytest.raises(CorruptState):
        store.seek("t", b"")
