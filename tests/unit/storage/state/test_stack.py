"""The layered state behaves like a single store across freezes, merges and restarts."""

import os
import random
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from replica.kv.memory import MemoryStore
from replica.storage.recovery import Storage
from replica.storage.state.layers import Layer, layers_to_merge
from tests.support.sweeps import sweep
from tests.unit.storage.state.stack_support import TABLES, assert_equal, take_snapshot, write
from tests.unit.storage.support import MIB, commit_manifest, manifest_of, new_storage, opened


def test_a_page_of_neighbours_is_found_whether_or_not_other_records_lie_between(tmp_path: Path) -> None:
    storage, memory = new_storage(tmp_path / "data"), MemoryStore()
    starts = [bytes((number, 1)) for number in range(20)]
    try:
        for extra in ([bytes((number, 2)) for number in range(19)], [b"\x13\x01"], [b"\x05\x00"], [b"\x07\x03"]):
            for store in (storage.state, memory):
                store.put_many("a", [(key, key * 2) for key in extra])
            for asked in (starts, starts[::-1], starts[:1] * 10):
                assert storage.state.seek_many("a", asked, 1) == memory.seek_many("a", asked, 1)
    finally:
        storage.close()


def snapshot(storage: Storage, rng: random.Random) -> None:
    """Take a snapshot with a random outcome."""
    task = storage.begin_snapshot(manifest_of(frontier=1))
    if rng.random() < 0.2:
        task.cancel()
        return
    task.write()
    if rng.random() < 0.8:
        commit_manifest(storage, task.manifest)
        storage.snapshot_taken(task.manifest)


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(sweep(8)))
def test_it_matches_the_in_memory_store(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    memory = MemoryStore()
    storage = new_storage(tmp_path / "data")
    try:
        for _ in range(25):
            write(storage.state, memory, rng)
            assert_equal(storage.state, memory, rng)
            match rng.randrange(4):
                case 0 | 1:
                    snapshot(storage, rng)
                case 2:
                    storage.close()
                    storage = opened(tmp_path / "data")
                    assert not storage.state_rebuilt
                case _:
                    storage.state.commit()
                    view = storage.state.view()
                    for table in TABLES:
                        assert list(view.items(table)) == list(memory.scan(table, b"", b""))
                    view.close()
            assert_equal(storage.state, memory, rng)
    finally:
        storage.close()


def test_unchanged_data_is_stored_once(tmp_path: Path) -> None:
    path = tmp_path / "data"
    size = 0
    with new_storage(path) as storage:
        for number in range(20):
            items = [(b"%02d/%05d" % (number, index), random.Random(index).randbytes(500)) for index in range(500)]
            storage.state.put_many("t", items)
            size += sum(len(key) + len(value) for key, value in items)
            take_snapshot(storage)
    files = [file for part in ("state", "snapshots") for file in (path / part).rglob("*") if file.is_file()]
    assert sum(file.stat().st_size for file in files) < 1.2 * size + MIB // 4


def test_a_snapshot_costs_as_much_as_has_changed_and_layers_stay_few(tmp_path: Path) -> None:
    with new_storage(tmp_path / "data") as storage:
        written = 0
        most = 0
        for number in range(32):
            storage.state.put_many("t", [(b"%02d/%03d" % (number, index), bytes(500)) for index in range(100)])
            before = {layer.name for layer in storage.states.marker.layers}
            take_snapshot(storage)
            layers = storage.states.marker.layers
            written += sum(layer.items for layer in layers if layer.name not in before)
            most = max(most, len(layers))
    assert sum(layer.items for layer in layers) == 3200
    assert most <= 9
    assert written <= 3200 * 3.5


def test_a_layer_with_many_tombstones_absorbs_the_layer_that_they_mask(tmp_path: Path) -> None:
    with new_storage(tmp_path / "data") as storage:
        storage.state.put_many("t", [(b"%05d" % index, bytes(500)) for index in range(2000)])
        take_snapshot(storage)
        storage.state.delete_many("t", [b"%05d" % index for index in range(100)])
        take_snapshot(storage)
        assert [layer.items for layer in storage.states.marker.layers] == [100, 2000]
        storage.state.delete_many("t", [b"%05d" % index for index in range(1200)])
        take_snapshot(storage)
        assert [layer.items for layer in storage.states.marker.layers] == [800]
        assert storage.state.count("t") == 800


def test_gradual_deletions_also_free_space(tmp_path: Path) -> None:
    with new_storage(tmp_path / "data") as storage:
        storage.state.put_many("t", [(b"%05d" % index, bytes(500)) for index in range(10_000)])
        take_snapshot(storage)
        for part in range(4):
            assert not storage.needs_compaction
            storage.state.delete_many("t", [b"%05d" % (part * 800 + index) for index in range(800)])
            take_snapshot(storage)
        assert [layer.items for layer in storage.states.marker.layers] == [6800]


def test_deleted_data_is_freed_even_when_disk_space_is_short(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with new_storage(tmp_path / "data") as storage:
        storage.state.put_many("t", [(b"%05d" % index, bytes(500 + 10 * (index // 1000))) for index in range(4000)])
        take_snapshot(storage)
        (layer,) = storage.states.marker.layers
        status = SimpleNamespace(f_bavail=layer.bytes // 2, f_frsize=1)
        monkeypatch.setattr("replica.storage.snapshots.store.os.statvfs", lambda _path: status)
        storage.state.delete_many("t", [b"%05d" % index for index in range(2000)])
        task = storage.begin_snapshot(manifest_of())
        task.write()
        assert task.space_limited
        assert storage.snapshots.layers_named(task.manifest.snapshot)[1:] == (layer,), "half of it needs too much"
        commit_manifest(storage, task.manifest)
        storage.snapshot_taken(task.manifest)
        assert storage.needs_compaction
        storage.state.delete_many("t", [b"%05d" % index for index in range(2000, 3500)])
        take_snapshot(storage)
        assert [each.items for each in storage.states.marker.layers] == [500]


def test_a_merge_that_exceeds_the_free_space_is_abandoned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with new_storage(tmp_path / "data") as storage:
        storage.state.put_many("t", [(b"%05d" % index, b"") for index in range(5000)])
        storage.state.put_many("u", [(b"%05d" % index, bytes(9000)) for index in range(100)])
        take_snapshot(storage)
        (layer,) = storage.states.marker.layers
        status = SimpleNamespace(f_bavail=layer.bytes // 4, f_frsize=1)
        monkeypatch.setattr("replica.storage.snapshots.store.os.statvfs", lambda _path: status)
        storage.state.delete_many("t", [b"%05d" % index for index in range(5000)])  # nearly all records, but few bytes
        take_snapshot(storage)
        assert storage.states.marker.layers[1:] == (layer,)
        assert list((tmp_path / "data" / "snapshots" / "staging").iterdir()) == []
        assert storage.state.count("u") == 100


def test_a_layers_space_is_freed_off_the_main_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    close, closed, closers = os.close, threading.Event(), []

    def noting(descriptor: int) -> None:
        closers.append(threading.current_thread())
        close(descriptor)
        closed.set()

    with new_storage(tmp_path / "data") as storage:
        take_snapshot(storage)
        (layer,) = storage.states.marker.layers
        with monkeypatch.context() as patch:
            patch.setattr(os, "close", noting)
            storage.snapshots.layers.remove(layer.name)
            assert storage.snapshots.layers.names() == []
            assert closed.wait(timeout=30)
        assert threading.current_thread() not in closers
        storage.snapshots.layers.remove(layer.name)  # removing it again is harmless


def test_layers_are_chosen_for_merging_by_size_or_by_tombstones(tmp_path: Path) -> None:
    with new_storage(tmp_path / "data") as storage:
        storage.state.put_many("t", [(b"%05d" % index, bytes(500)) for index in range(1000)])
        storage.state.commit()
        fresh = storage.state.view()
        size = sum(part.used_bytes for part in fresh.parts)
        small, large = Layer("small", size // 2, 0, 500), Layer("large", 10 * size, 0, 10_000)
        assert layers_to_merge(fresh.parts, ()) == 0
        assert layers_to_merge(fresh.parts, (small, small, large)) == 0
        assert layers_to_merge(fresh.parts, (small, small, small, large)) == 3
        assert layers_to_merge(fresh.parts, (large, small, small, small)) == 0
        assert layers_to_merge(fresh.parts, (small, small, small, Layer("next", 4 * size, 0, 1), large)) == 3
        fresh.close()


def test_layers_are_merged_only_with_enough_space_for_old_and_new(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    free = [0]
    monkeypatch.setattr(
        "replica.storage.snapshots.store.os.statvfs", lambda _path: SimpleNamespace(f_bavail=free[0], f_frsize=1)
    )
    with new_storage(tmp_path / "data") as storage:

        def layers_after_one_more() -> int:
            storage.state.put_many("t", [(b"%03d" % index, bytes(500)) for index in range(100)])
            take_snapshot(storage)
            return len(storage.states.marker.layers)

        assert [layers_after_one_more() for _ in range(5)] == [1, 2, 3, 4, 5]
        held = sum(layer.bytes for layer in storage.states.marker.layers)
        free[0] = held
        assert layers_after_one_more() == 4  # two of the five
        free[0] = 3 * held
        assert layers_after_one_more() == 1
        assert storage.state.count("t") == 100


def test_a_state_may_outgrow_the_map_of_a_layer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("state.layers", "snapshots.store"):
        monkeypatch.setattr(f"replica.storage.{module}.STATE_MAP_BYTES", MIB // 2)
    with new_storage(tmp_path / "data") as storage:
        for number in range(30):
            storage.state.put_many("t", [(b"%02d/%03d" % (number, index), bytes(500)) for index in range(100)])
            take_snapshot(storage)
        assert sum(layer.bytes for layer in storage.states.marker.layers) > MIB
        assert storage.state.count("t") == 3000
