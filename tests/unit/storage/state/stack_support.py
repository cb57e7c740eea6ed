"""The helpers that `test_stack` shares with other tests."""

import random

from replica.kv.memory import MemoryStore
from replica.storage.recovery import Storage
from replica.storage.state.stack import StackedStore
from tests.unit.storage.support import commit_manifest, manifest_of

TABLES = ("a", "b")


def assert_equal(store: StackedStore, memory: MemoryStore, rng: random.Random) -> None:
    """Every way to read, with keys that are there and keys that are not."""
    for table in TABLES:
        assert store.count(table) == memory.count(table)
        for _ in range(20):
            first, last = some_key(rng), rng.choice([b"", some_key(rng)])
            reverse = rng.random() < 0.5
            assert store.get(table, first) == memory.get(table, first)
            assert store.seek(table, first) == memory.seek(table, first)
            starts = [
                key.ljust(4, b"\x00")
                for key in (first, *(first[:2] + some_key(rng)[:2] for _ in range(rng.choice([1, 9]))))
            ]
            assert store.seek_many(table, starts, 1) == memory.seek_many(table, starts, 1)
            assert store.seek_before(table, last) == memory.seek_before(table, last)
            found = list(store.scan(table, first, last, reverse=reverse))
            assert found == list(memory.scan(table, first, last, reverse=reverse))


def some_key(rng: random.Random) -> bytes:
    return bytes(rng.randrange(5) for _ in range(rng.randrange(1, 5)))


def write(store: StackedStore, memory: MemoryStore, rng: random.Random) -> None:
    """Apply the same random write to both stores."""
    for _ in range(rng.choice([0, 5, 200])):
        table = rng.choice(TABLES)
        match rng.randrange(4):
            case 0 | 1:
                items = [(some_key(rng), rng.choice([b"", rng.randbytes(3)])) for _ in range(3)]
                store.put_many(table, items)
                memory.put_many(table, items)
            case 2:
                key = some_key(rng)
                assert store.delete(table, key) == memory.delete(table, key)
            case _:
                keys = [key for key, _ in memory.scan(table, some_key(rng), b"")][:40]
                store.delete_many(table, keys)
                memory.delete_many(table, keys)
    if rng.random() < 0.03:
        store.clear()
        memory.clear()


def take_snapshot(storage: Storage) -> None:
    task = storage.begin_snapshot(manifest_of())
    task.write()
    commit_manifest(storage, task.manifest)
    storage.snapshot_taken(task.manifest)
