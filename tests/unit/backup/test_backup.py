"""Backup files: round trips, corruption detection, and restoring a state from one."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from replica.consensus.registry import find_protocol
from replica.kv import operations as kv
from replica.kv.export import Entry
from replica.kv.machine import StateMachine
from replica.kv.memory import MemoryStore
from replica.kv.restore import restore
from replica.node.persistence.export import export_state
from replica.storage.snapshots.backup import BackupError, BackupHeader, BackupReader, write_backup
from replica.storage.state.stack import StackView
from replica.storage.state.store import LmdbStore
from tests.support.calls import count_calls

HEADER = BackupHeader(version=1, cluster="test", revision=900, leases=((5, 60_000),))
ITEMS = [
    kv.KeyValue(b"key %04d" % n, b"value %d" % n * 200, n + 1, n + 2 + n // 2, 2, 5 if n == 7 else 0)
    for n in range(500)
]


def test_a_backup_round_trips_and_its_digest_covers_the_keys(tmp_path: Path) -> None:
    footer = write_backup(tmp_path / "a", HEADER, ITEMS)
    with BackupReader(tmp_path / "a") as reader:
        assert reader.header == HEADER
        assert list(reader.items()) == ITEMS
        assert reader.footer == footer
    other = write_backup(tmp_path / "b", BackupHeader(version=1, cluster="other", revision=900), ITEMS)
    assert other.digest == footer.digest
    assert write_backup(tmp_path / "c", HEADER, ITEMS[:-1]).digest != footer.digest


def test_no_file_is_overwritten_and_a_failed_backup_leaves_none(tmp_path: Path) -> None:
    write_backup(tmp_path / "a", HEADER, ITEMS)
    before = (tmp_path / "a").read_bytes()
    with pytest.raises(BackupError, match="exists already"):
        write_backup(tmp_path / "a", HEADER, [])
    assert (tmp_path / "a").read_bytes() == before

    def interrupted() -> Iterator[kv.KeyValue]:
        yield from ITEMS[:100]
        raise KeyError

    with pytest.raises(KeyError):
        write_backup(tmp_path / "b", HEADER, interrupted())
    assert [each.name for each in tmp_path.iterdir()] == ["a"]


@pytest.mark.parametrize("place", [0, 3, 20, 400, 5000, 90_000, -30, -1])
def test_a_byte_that_changed_is_noticed_wherever_it_is(tmp_path: Path, place: int) -> None:
    write_backup(tmp_path / "a", HEADER, ITEMS)
    data = bytearray((tmp_path / "a").read_bytes())
    data[place] ^= 1
    (tmp_path / "a").write_bytes(data)
    with pytest.raises(BackupError), BackupReader(tmp_path / "a") as reader:
        reader.verify()


@pytest.mark.parametrize("length", [0, 7, 8, 12, 100, 70_000])
def test_a_truncated_file_is_detected(tmp_path: Path, length: int) -> None:
    write_backup(tmp_path / "a", HEADER, ITEMS)
    (tmp_path / "a").write_bytes((tmp_path / "a").read_bytes()[:length])
    with pytest.raises(BackupError), BackupReader(tmp_path / "a") as reader:
        reader.verify()


def test_a_restored_state_keeps_revisions_versions_and_leases() -> None:
    store = MemoryStore()
    assert restore(store, revision=900, pages=[ITEMS], leases=HEADER.leases) == 500
    machine = StateMachine(store)
    assert (machine.applied, machine.revision, machine.compacted) == (0, 900, 900)
    got, ranged = machine.query([kv.Get(b"key 0007"), kv.Range(b"", b"", 3)])
    assert isinstance(got, kv.Got)
    assert got.item == ITEMS[7]
    assert isinstance(ranged, kv.Ranged)
    assert list(ranged.items) == ITEMS[:3]
    assert machine.leases.keys_of(5) == [b"key 0007"]
    again = MemoryStore()
    restore(again, revision=900, pages=[ITEMS], leases=HEADER.leases)
    assert StateMachine(again).digest() == machine.digest()


def test_keys_with_impossible_revisions_are_rejected() -> None:
    with pytest.raises(ValueError, match="impossible revisions"):
        restore(MemoryStore(), revision=3, pages=[[kv.KeyValue(b"k", b"v", 2, 4, 1)]])


def small_items(count: int) -> list[kv.KeyValue]:
    return [kv.KeyValue(b"key %05d" % number, b"value", 1, 1, 1) for number in range(count)]


def test_a_restore_makes_no_call_for_each_key(tmp_path: Path) -> None:
    items = small_items(5000)
    with closing(LmdbStore(tmp_path)) as store:
        assert count_calls(lambda: restore(store, revision=1, pages=[items])) < 200


def test_an_export_passes_each_key_through_only_one_generator(tmp_path: Path) -> None:
    items, pages, spec = small_items(5000), list[list[Entry]](), find_protocol("raft")
    with closing(LmdbStore(tmp_path)) as store:
        restore(store, revision=1, pages=[items])
        with closing(StackView([store.view()])) as view:
            calls = count_calls(lambda: pages.extend(export_state("test", spec, view)[1]))
    assert [item for page in pages for item, _ in page] == items
    assert calls < 2 * len(items)


def test_keys_with_zero_bytes_are_restored() -> None:
    items = [kv.KeyValue(key, b"value", 1, 2, 1) for key in (b"a", b"a\x00", b"a\x00\xff", b"b")]
    restore(store := MemoryStore(), revision=2, pages=[items])
    assert [StateMachine(store).history.latest(item.key) for item in items] == items
