"""State checksums: any flipped bit in a record, its key or its checksum is detected, singly and in bulk."""

import random

import pytest

from replica.kv.layout import CorruptState
from replica.storage.state.checksums import CHECKSUM_MARKER, add_checksum, add_checksums, first_corrupt, is_intact
from replica.storage.state.stack import StackedStore
from replica.storage.state.store import LmdbStore
from tests.unit.storage.support import MIB


def some_items(draw: random.Random) -> list[tuple[bytes, bytes]]:
    return [(draw.randbytes(draw.randrange(1, 12)), draw.randbytes(draw.randrange(20))) for _ in range(30)]


def flipped(data: bytes, bit: int) -> bytes:
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def test_each_flipped_bit_is_found():
    stored = add_checksum(b"key", b"value")
    assert is_intact(b"key", stored)
    assert not any(is_intact(b"key", flipped(stored, bit)) for bit in range(8 * len(stored)))
    assert not any(is_intact(flipped(b"key", bit), stored) for bit in range(24))


def test_a_bulk_check_names_the_corrupt_item():
    draw = random.Random(5)
    for _ in range(100):
        items = add_checksums(some_items(draw))
        assert first_corrupt(items) is None
        at = draw.randrange(len(items))
        key, stored = items[at]
        items[at] = key, flipped(stored, draw.randrange(8 * len(stored)))
        assert first_corrupt(items) == key


def test_a_state_of_an_earlier_release_is_read_and_written_as_it_is(tmp_path):
    store = LmdbStore(tmp_path, map_bytes=64 * MIB)
    store.put("t", b"a", b"1")
    store.commit()
    with store._environment.begin(write=True) as transaction:  # as a release without checksums wrote it
        transaction.drop(store._environment.open_db(CHECKSUM_MARKER.encode(), transaction))
        transaction.put(b"a", b"1", db=store._tables["t"])
    store.close()
    store = LmdbStore(tmp_path, map_bytes=64 * MIB)
    store.put("t", b"b", b"2")
    store.commit()
    assert list(store.scan("t", b"", b"")) == [(b"a", b"1"), (b"b", b"2")]
    view = store.view()
    assert view.get("t", b"b") == b"2"
    assert view.verify() > 0
    view.close()
    store.close()


def test_no_read_method_serves_a_corrupt_record(tmp_path):
    store = LmdbStore(tmp_path, map_bytes=64 * MIB)
    store.put_many("t", [(b"a", b"first"), (b"b", b"second"), (b"c", b"third")])
    store.commit()
    with store._environment.begin(write=True) as transaction:
        transaction.put(b"b", flipped(transaction.get(b"b", db=store._tables["t"]), 3), db=store._tables["t"])
    stack = StackedStore(store)
    reads = [
        lambda: stack.get("t", b"b"),
        lambda: stack.seek("t", b"aa"),
        lambda: stack.seek_before("t", b"c"),
        lambda: list(stack.scan("t", b"", b"")),
        lambda: list(stack.scan("t", b"", b"", reverse=True)),
    ]
    for read in reads:
        with pytest.raises(CorruptState, match="not what was written"):
            read()
    view = store.view()
    with pytest.raises(CorruptState, match="not what was written"):
        view.verify()
    view.close()
    assert stack.get("t", b"a") == b"first"
    stack.close()
