"""The fast path for plain puts gives the same results as the general path."""

import random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from replica.consensus.interface import Command
from replica.kv import history_records
from replica.kv.batches import encode_results, unpack
from replica.kv.layout import decode_versions
from replica.kv.machine import StateMachine
from replica.kv.memory import MemoryStore
from replica.kv.objects import PlainRegisters
from replica.kv.operations import KEY_BYTES_MAX, REVISION_MAX, SYSTEM_PREFIX, VALUE_BYTES_MAX, Put, Written
from replica.kv.plain_puts import PlainPuts, encode_written, lone_put_in, plain_puts_in

encode = msgspec.msgpack.encode


@pytest.mark.parametrize("acknowledged", [0, 300, REVISION_MAX])
@pytest.mark.parametrize("count", [1, 16, 70_000])
def test_the_puts_of_the_client_library_are_plain(acknowledged, count):
    payload = encode([acknowledged, [(1, b"\x00key", b"value")] * count])
    assert plain_puts_in(payload) == PlainPuts([b"\x00key"] * count, [b"value"] * count, acknowledged)


@pytest.mark.parametrize(
    "other",
    [
        (1, SYSTEM_PREFIX + b"key", b""),
        (1, b"", b""),
        (1, bytes(KEY_BYTES_MAX + 1), b""),
        (1, b"key", bytes(VALUE_BYTES_MAX + 1)),
        (1, b"key", b"", 7),
        (1, "key", b""),
        (True, b"key", b""),
        (1.0, b"key", b""),
        (2, b"key", b""),
        Put(b"key", b"", if_revision=0),
    ],
    ids=range(10),
)
def test_a_batch_with_any_other_operation_is_not_plain(other):
    assert plain_puts_in(encode([0, [(1, b"a", b""), other]])) is None
    assert lone_put_in(encode([0, [other]])) is None


def test_a_system_batch_is_not_plain():
    assert plain_puts_in(encode([0, [(1, b"a", b"")], True])) is None
    assert lone_put_in(encode([0, [(1, b"a", b"")], True])) is None


@pytest.mark.parametrize(("count", "found"), [(0, None), (1, b""), (2, None)])
def test_a_lone_put_is_recognised(count, found):
    assert lone_put_in(encode([0, [(1, b"a", b"")] * count])) == found


@pytest.mark.parametrize("key", [b"key", SYSTEM_PREFIX + b"key"])
@pytest.mark.parametrize("value", [b"", b"value"])
@pytest.mark.parametrize("count", [1, 2])
def test_a_register_treats_the_shortest_encoding_of_a_put_alike(key, value, count):
    short, spelled_out = encode([0, [(1, key, value)]]), encode([0, [(1, key, value, 0)]])
    assert lone_put_in(spelled_out) is None
    transition = PlainRegisters().transition
    assert transition(None, Command(short, 1, 1, count)) == transition(None, Command(spelled_out, 1, 1, count))


def test_the_fast_parser_agrees_with_the_full_parser():
    draw = random.Random(1)
    sound = encode([300, [(1, b"a", b"one"), (1, b"bb", b""), (1, b"\x00c", b"\x93\x01")]])
    taken = 0
    for _ in range(20_000):
        data = bytearray(sound)
        for _ in range(draw.randint(1, 3)):
            at = draw.randrange(len(data))
            data[at : at + draw.randint(0, 2)] = draw.randbytes(draw.randint(0, 2))
        if (plain := plain_puts_in(bytes(data))) is not None:
            taken += 1
            parsed = unpack(bytes(data))
            assert (parsed.acknowledged, parsed.system) == (plain.acknowledged, False)
            assert parsed.operations == list(map(Put, plain.keys, plain.values))
    assert taken > 1000


@pytest.mark.parametrize("first", [1, 120, 65_530, REVISION_MAX - 20])
def test_the_fast_encoding_of_results_equals_the_general_one(first):
    assert encode_written(first, 20) == encode_results([Written(first + each) for each in range(20)])


@settings(max_examples=200, derandomize=True, deadline=None)
@given(sizes=st.lists(st.sampled_from([0, 10, 128, 1900, 5000]), min_size=1, max_size=80))
def test_versions_of_any_sizes_become_records_that_hold_each_once_and_fit_a_page(sizes):
    versions = [(number, 1, number, 0, bytes(size)) for number, size in enumerate(sizes, 1)]
    made = [(data, decode_versions(key, data)) for key, data in history_records.as_records(b"key\x00\x01", versions)]
    assert [version for _, held in made for version in held] == versions
    assert all(len(data) <= history_records.RECORD_BYTES_MAX or len(held) == 1 for data, held in made)


def test_puts_of_uncached_keys_are_looked_up_together(monkeypatch):
    lookups, seek_many = [], MemoryStore.seek_many
    monkeypatch.setattr(MemoryStore, "seek_many", lambda *given: lookups.append(given) or seek_many(*given))
    history = StateMachine(MemoryStore()).history
    keys = [b"key %d" % number for number in range(200)]
    lookups.clear()
    history.enqueue_puts(PlainPuts(keys, keys))
    assert [history.latest(key).value for key in keys] == keys
    assert len(lookups) == 1
