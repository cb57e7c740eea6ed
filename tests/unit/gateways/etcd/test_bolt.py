"""The bbolt writer and reader, etcd's records in them, and damaged files."""

import io
import random
import struct

import pytest

from replica.gateways.etcd.bolt import BRANCH, PAGE_BYTES, CorruptFile, Reader
from replica.gateways.etcd.database import encode_revision, records_of
from replica.gateways.etcd.sorting import RUN_ENTRIES, RevisionSorter
from replica.wire.etcd import kv_pb2
from tests.support.etcd_tools import write_database

SIZES = [0, 1, 7, 100, 4000, 4096, 9000, 70_000]


def contents(path, bucket):
    with path.open("rb") as file:
        return list(Reader(file).items(bucket))


@pytest.mark.parametrize("count", [0, 1, 2, 100, 5000])
def test_written_items_are_read_back(tmp_path, count):
    dice = random.Random(count)
    items = [(b"%08d" % number, bytes(dice.choice(SIZES[:5]))) for number in range(count)]
    path = write_database(tmp_path / "db", {b"key": items, b"lease": [], b"meta": [(b"a", b"b")]})
    assert contents(path, b"key") == items
    assert contents(path, b"lease") == []
    assert contents(path, b"meta") == [(b"a", b"b")]
    assert contents(path, b"none") == []
    assert path.stat().st_size % PAGE_BYTES == 0


def test_items_larger_than_a_page_are_kept_whole(tmp_path):
    items = [(b"%d" % number, b"v" * size) for number, size in enumerate(SIZES)]
    assert contents(write_database(tmp_path / "db", {b"key": items}), b"key") == items


@pytest.mark.parametrize("key_bytes", [17, 900, 5000])
def test_no_branch_has_a_single_child(tmp_path, key_bytes):
    for count in range(120, 128) if key_bytes == 17 else range(30):
        items = [(number.to_bytes(key_bytes, "big"), bytes(3000)) for number in range(count)]
        data = write_database(tmp_path / "db", {b"key": items}).read_bytes()
        assert all(data[at + 10] >= 2 for at in range(0, len(data), PAGE_BYTES) if data[at + 8] == BRANCH), count
        assert contents(tmp_path / "db", b"key") == items


def test_a_branch_with_a_single_child_from_an_earlier_release_is_read(tmp_path):
    items = [(b"%d" % number, bytes(3000)) for number in range(2)]
    data = bytearray(write_database(tmp_path / "db", {b"key": items}).read_bytes())
    assert data[5 * PAGE_BYTES + 8] == BRANCH
    data[5 * PAGE_BYTES + 10 : 5 * PAGE_BYTES + 33] = struct.pack("<HIIIQc", 1, 0, 16, 1, 3, b"0")
    (tmp_path / "db").write_bytes(data)
    assert contents(tmp_path / "db", b"key") == items[:1]


def test_keys_must_ascend(tmp_path):
    with pytest.raises(ValueError, match="does not follow"):
        write_database(tmp_path / "db", {b"key": [(b"b", b""), (b"a", b"")]})


def test_only_the_length_of_a_revision_marks_a_tombstone(tmp_path):
    def put(index):
        return kv_pb2.KeyValue(key=b"%d" % index, create_revision=2, mod_revision=2, version=1).SerializeToString()

    items = [(encode_revision(2, index), put(index)) for index in range(400)]
    items.append((encode_revision(3, ord("t"), tombstone=True), kv_pb2.KeyValue(key=b"7").SerializeToString()))
    with write_database(tmp_path / "db", {b"key": items}).open("rb") as file:
        assert [record.deleted for record in records_of(Reader(file))] == [False] * 400 + [True]


def test_the_sorter_is_stable_across_runs(tmp_path):
    dice = random.Random(1)
    values = [(dice.randrange(500), b"%d" % number) for number in range(2 * RUN_ENTRIES + 5)]
    with (tmp_path / "scratch").open("wb+") as file:
        sorter = RevisionSorter(file)
        for revision, value in values:
            sorter.add(revision, value)
        assert list(sorter.sorted()) == sorted(values, key=lambda each: each[0])


@pytest.fixture
def intact(tmp_path):
    items = [(b"%05d" % number, b"v" * 300) for number in range(40)]
    return write_database(tmp_path / "db", {b"key": items, b"meta": [(b"a", b"b")]}).read_bytes(), items


def read_all(data):
    reader = Reader(io.BytesIO(data))
    reader.check()
    return list(reader.items(b"key"))


def test_every_truncation_is_refused(intact):
    data, _ = intact
    for size in [*range(0, len(data), 509), *range(0, len(data), PAGE_BYTES), len(data) - 1]:
        with pytest.raises(CorruptFile):
            read_all(data[:size])


def test_no_flipped_bit_in_a_page_header_loses_a_key_silently(intact):
    data, items = intact
    refused = 0
    for page in range(3 * PAGE_BYTES, len(data), PAGE_BYTES):
        for bit in range(32 * 8):  # the page header and the first item header
            damaged = bytearray(data)
            damaged[page + bit // 8] ^= 1 << bit % 8
            try:
                assert read_all(damaged) == items, (page // PAGE_BYTES, bit)
            except CorruptFile:
                refused += 1
    assert refused > 1500


@pytest.mark.parametrize("page", [0, 1])
def test_a_damaged_meta_page_is_refused(intact, page):
    data = bytearray(intact[0])
    data[page * PAGE_BYTES + 40] ^= 1
    with pytest.raises(CorruptFile, match=f"meta page {page}"):
        read_all(data)


@pytest.mark.heavy
def test_random_damage_raises_nothing_but_corrupt_file(intact):
    data, _ = intact
    dice = random.Random(1)
    refused = 0
    for _ in range(2000):
        damaged = bytearray(data)
        for _ in range(dice.choice([1, 3, 20])):
            at = dice.randrange(0, len(data), PAGE_BYTES) + dice.randrange(dice.choice([32, 256, PAGE_BYTES]))
            damaged[at] = dice.choice([0, 1, 2, 255, dice.randrange(256)])
        try:
            read_all(damaged)
        except CorruptFile:
            refused += 1
    assert refused > 1000


def test_a_page_that_points_to_itself_is_rejected(tmp_path):
    path = write_database(tmp_path / "db", {b"key": [(b"%05d" % n, b"v" * 50) for n in range(2000)]})
    data = bytearray(path.read_bytes())
    branch = next(at for at in range(3 * PAGE_BYTES, len(data), PAGE_BYTES) if data[at + 8] == 1)
    data[branch + 16 + 8 : branch + 16 + 16] = (branch // PAGE_BYTES).to_bytes(8, "little")
    path.write_bytes(data)
    with pytest.raises(CorruptFile, match="referred to wrongly"):
        contents(path, b"key")
