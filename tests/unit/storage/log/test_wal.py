"""The WAL: after a crash it holds a prefix that includes every acknowledged commit, or the log is rejected."""

import os
import random
import shutil
import threading
from pathlib import Path

import pytest
from sortedcontainers import SortedList

from replica.consensus.interface import Discard, Put
from replica.driver.manifest import MANIFEST_KEY, META_TABLE
from replica.driver.protocol_driver import LAST_KEY
from replica.storage.errors import CorruptStorage, StorageFull, SyncFailed
from replica.storage.log.log import CHECKPOINT_SHARE, LogEnvironment
from replica.storage.log.records import WalCheckpoint
from replica.storage.log.wal import BLOCK_BYTES, HEAD_BYTES, WalFile, create_wal, read_wal, wal_path
from tests.unit.storage.support import MIB, SPEC, TAIL_BYTES, Vote, abandon, manifest_of, new_log, reopened, slot, vote

SECTOR_BYTES = 512
"""The unit that a disk writes atomically."""

SHORT_WAL_BYTES = 16 * BLOCK_BYTES
"""So small that a few commits wrap around."""


def held(log: LogEnvironment) -> dict[int, Vote]:
    return {int(key): record for key, record in log.reader(SPEC).scan("votes", b"", LAST_KEY)}


def crashed(log: LogEnvironment) -> Path:
    """Abandon the log as a killed process would, and return its path."""
    abandon(log)
    return log.path


def changed_blocks(before: bytes, after: bytes) -> list[int]:
    """Return the offsets of the sectors that the last commit wrote."""
    assert len(before) == len(after)
    return [
        place
        for place in range(0, len(after), SECTOR_BYTES)
        if before[place : place + SECTOR_BYTES] != after[place : place + SECTOR_BYTES]
    ]


class CrashModel:
    """A log with random commits and power cuts, and a model of what it must hold."""

    def __init__(self, path: Path, seed: int) -> None:
        self.random = random.Random(seed)
        self.log = new_log(path, wal_bytes=SHORT_WAL_BYTES)
        self.model: dict[int, Vote] = {}
        self.before: dict[int, Vote] = {}
        """Without the commit in which the power was cut, where that may have been lost."""
        self.ballot = 0

    def commit(self) -> None:
        """A random group, into the log and the model."""
        writes = []
        for _ in range(self.random.randrange(1, 5)):
            self.ballot += 1
            number = self.random.randrange(40)
            if self.random.random() < 0.2:
                last = number + self.random.randrange(10)
                writes.append(Discard("votes", slot(number), slot(last)))
                for key in [key for key in self.model if number <= key < last]:
                    del self.model[key]
            else:
                record = Vote(self.ballot, self.random.randbytes(self.random.choice((1, 300, 3000, 9000))))
                writes.append(Put("votes", slot(number), record))
                self.model[number] = record
        self.log.commit([writes])

    def cut_power(self) -> None:
        """Cut the power during a commit, keeping a random subset of its sectors."""
        self.log._join_checkpoint()
        path, tables = wal_path(self.log.path), self.log.path / "data.mdb"
        before, self.before, tables_before = path.read_bytes(), dict(self.model), tables.read_bytes()
        self.commit()
        self.log._join_checkpoint()
        after = path.read_bytes()
        abandon(self.log)
        if before == after:  # it went into the tables at once
            assert tables.read_bytes() != tables_before
            self.before = self.model
            return
        tables.write_bytes(tables_before)
        sectors = changed_blocks(before, after)
        arrived = self.random.sample(sectors, self.random.randrange(len(sectors) + 1))
        torn = bytearray(before)
        for place in arrived:
            torn[place : place + SECTOR_BYTES] = after[place : place + SECTOR_BYTES]
        path.write_bytes(torn)
        if len(arrived) == len(sectors):
            self.before = self.model
        elif not arrived:
            self.model = self.before

    def restart(self) -> None:
        """Open the log again; sometimes the power is cut in the middle of that, and it is opened once more."""
        path = self.log.path
        if self.random.random() < 0.3:
            # Before recovery has committed: it has changed nothing.
            image = path.with_name("image")
            shutil.copytree(path, image)
            abandon(reopened(path, wal_bytes=SHORT_WAL_BYTES))
            shutil.rmtree(path)
            image.rename(path)
        if self.random.random() < 0.3:
            abandon(reopened(path, wal_bytes=SHORT_WAL_BYTES))  # after it has, and before anything else
        self.log = reopened(path, wal_bytes=SHORT_WAL_BYTES)
        found = held(self.log)
        assert found in (self.model, self.before)
        self.model = found


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(12))
def test_a_torn_last_entry_loses_no_acknowledged_commit(tmp_path, seed):
    crashing = CrashModel(tmp_path / "log", seed)
    for _ in range(8):
        for _ in range(crashing.random.randrange(12)):
            crashing.commit()
        assert held(crashing.log) == crashing.model
        crashing.cut_power()
        crashing.restart()
    crashing.log.close()


@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="the system does not say what a process writes")
def test_a_small_flush_into_a_new_file_is_a_small_write(tmp_path):
    def written() -> int:
        return int(Path("/proc/self/io").read_text().split("write_bytes: ")[1].split()[0])

    assert create_wal(tmp_path, 24 * MIB)
    wal = WalFile(wal_path(tmp_path), WalCheckpoint(b"saltsalt", 0, 0), sync=True)
    before = written()
    for _ in range(50):
        wal.append(b"x")
    assert written() - before < 50 * 16 * BLOCK_BYTES
    wal.close()


@pytest.mark.heavy
@pytest.mark.parametrize("seed", range(10))
def test_the_file_is_reused_without_overwriting_live_entries(tmp_path, seed):
    draw = random.Random(seed)
    assert create_wal(tmp_path, SHORT_WAL_BYTES)
    checkpoint = WalCheckpoint(b"saltsalt", 0, 0)
    wal = WalFile(wal_path(tmp_path), checkpoint, sync=False)
    needed: list[tuple[WalCheckpoint, bytes]] = []
    refused = 0
    for _ in range(300):
        records = draw.randbytes(draw.choice((10, BLOCK_BYTES - HEAD_BYTES, 5000, 20_000)))
        if wal.append(records):
            needed.append((wal.checkpoint, records))
        else:
            refused += 1
            assert needed, "an empty WAL takes whatever fits into the file"
        if needed and draw.random() < 0.3:
            taken = draw.randrange(len(needed))
            checkpoint = needed[taken][0]
            wal.release(checkpoint)
            del needed[: taken + 1]
        assert read_wal(tmp_path, checkpoint) == [records for _, records in needed]
    assert 0 < refused < 200
    assert wal.append(bytes(SHORT_WAL_BYTES)) == 0
    wal.close()


@pytest.mark.parametrize("damaged", ["head", "records"])
def test_corruption_before_a_later_entry_rejects_the_log(tmp_path, damaged):
    log = new_log(tmp_path / "log")
    for number in range(5):
        log.commit([[vote(number)]])
    path = crashed(log)
    content = bytearray(wal_path(path).read_bytes())
    content[2 * BLOCK_BYTES + (10 if damaged == "head" else HEAD_BYTES + 5)] ^= 1
    wal_path(path).write_bytes(content)
    tables = (path / "data.mdb").read_bytes()
    for _ in range(2):
        with pytest.raises(CorruptStorage, match=r"entry 3 is damaged \(entry 5 was written after it") as error:
            reopened(path)
        assert "\n" not in str(error.value)
    assert (path / "data.mdb").read_bytes() == tables


def test_a_wal_that_is_missing_is_unknown_and_not_empty(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1)]])
    path = crashed(log)
    wal_path(path).unlink()
    with pytest.raises(CorruptStorage, match="replace the replica"):
        reopened(path)


def test_a_log_that_was_closed_needs_no_wal(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1)]])
    log.close()
    wal_path(log.path).unlink()
    log = reopened(log.path)
    assert list(held(log)) == [1]
    log.close()


def test_stale_entries_of_earlier_processes_are_ignored(tmp_path):
    log = new_log(tmp_path / "log", wal_bytes=SHORT_WAL_BYTES)
    for number in range(10):
        log.commit([[vote(number)]])
    path = crashed(log)
    log = reopened(path, wal_bytes=SHORT_WAL_BYTES)
    log.commit([[Discard("votes", b"", LAST_KEY), vote(100)]])  # overwrites the first entry; stale entries follow it
    log = reopened(crashed(log), wal_bytes=SHORT_WAL_BYTES)
    assert list(held(log)) == [100]
    log.close()


def test_commits_continue_during_checkpoints_and_reuse_the_space(tmp_path):
    log = new_log(tmp_path / "log")
    written = 0
    while log.checkpoints.count < 2 / CHECKPOINT_SHARE:
        log.commit([[vote(written, value=bytes(1000)), vote(1_000_000, ballot=written)]])
        written += 1
    assert written * BLOCK_BYTES > TAIL_BYTES
    assert log.reader(SPEC).get("votes", slot(1_000_000)) == Vote(written - 1, b"value 1000000")
    log = reopened(crashed(log))
    assert list(held(log)) == [*range(written), 1_000_000]
    log.close()


def test_a_commit_waits_for_a_checkpoint_that_has_fallen_behind(tmp_path, monkeypatch):
    log = new_log(tmp_path / "log", wal_bytes=SHORT_WAL_BYTES)
    merge, begun, released = log._write_tables, threading.Event(), threading.Event()

    def held_merge(parts, checkpoint):
        begun.set()
        assert released.wait(timeout=30)
        merge(parts, checkpoint)

    monkeypatch.setattr(log, "_write_tables", held_merge)
    for number in range(SHORT_WAL_BYTES // BLOCK_BYTES):
        log.commit([[vote(number)]])
    assert begun.wait(timeout=30)
    assert log.checkpoints.count == 0
    threading.Timer(0.05, released.set).start()
    log.commit([[vote(100)]])
    assert log.checkpoints.count in {1, 2}, "the commit starts the next checkpoint, which may be complete too"
    assert list(held(log)) == [*range(SHORT_WAL_BYTES // BLOCK_BYTES), 100]
    log.close()


def test_a_commit_too_large_for_the_wal_goes_to_the_tables_with_all_earlier_ones(tmp_path):
    log = new_log(tmp_path / "log", wal_bytes=SHORT_WAL_BYTES)
    log.commit([[vote(1)]])
    log.commit([[vote(2, value=bytes(SHORT_WAL_BYTES))]])
    log.commit([[vote(3)]])
    assert list(held(log)) == [1, 2, 3]
    log = reopened(crashed(log), wal_bytes=SHORT_WAL_BYTES)
    assert list(held(log)) == [1, 2, 3]
    log.close()


def test_a_manifest_in_the_wal_survives_a_crash(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1), vote(2)]])
    log.commit(
        [[Put(META_TABLE, MANIFEST_KEY, manifest_of(frontier=1, snapshot="one")), Discard("votes", b"", slot(2))]]
    )
    log = reopened(crashed(log))
    assert log.manifest == manifest_of(frontier=1, snapshot="one")
    assert list(held(log)) == [2]
    log.close()


def test_a_new_epoch_goes_to_the_tables_with_all_earlier_commits(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1)]])
    log.commit([[vote(2), Put(META_TABLE, MANIFEST_KEY, manifest_of(2)), Discard("votes", b"", LAST_KEY), vote(3)]])
    assert log.pending_bytes == 0
    log.commit([[vote(4)]])
    log = reopened(crashed(log))
    assert log.epoch == 2
    assert list(held(log)) == [3, 4]
    log.close()


def test_a_checkpoint_that_fails_stops_the_log_and_loses_nothing(tmp_path, monkeypatch):
    log = new_log(tmp_path / "log")

    def failing(*_arguments):
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(log, "_write_tables", failing)
    acknowledged = 0

    def write_on() -> None:
        nonlocal acknowledged
        while True:
            log.commit([[vote(acknowledged)]])
            acknowledged += 1

    with pytest.raises(SyncFailed, match="what was acknowledged is safe in the WAL"):
        write_on()
    assert acknowledged * BLOCK_BYTES >= TAIL_BYTES * CHECKPOINT_SHARE
    log = reopened(crashed(log))
    assert list(held(log)) == list(range(acknowledged))
    log.close()


def test_a_commit_that_might_not_fit_the_map_fails_before_it_is_acknowledged(tmp_path):
    log = new_log(tmp_path / "log", map_bytes=2 * MIB)
    acknowledged = 0

    def write_on() -> None:
        nonlocal acknowledged
        while True:
            log.commit([[vote(acknowledged, value=bytes(10_000))]])
            acknowledged += 1

    with pytest.raises(StorageFull, match="nothing of it was acknowledged"):
        write_on()
    assert acknowledged > 50
    log = reopened(crashed(log))
    assert list(held(log)) == list(range(acknowledged))
    log.close()


@pytest.mark.parametrize("key", [b"", bytes(512)])
def test_a_key_that_the_tables_would_refuse_is_refused_at_once(tmp_path, key):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1)]])
    with pytest.raises(ValueError, match=f"a key of {len(key)} bytes"):
        log.commit([[Put("votes", key, Vote(1))]])
    log = reopened(crashed(log))
    assert list(held(log)) == [1]
    log.close()


def test_without_space_for_a_wal_commits_go_into_the_tables(tmp_path, monkeypatch):
    real = os.fstatvfs

    def nearly_full(descriptor):
        status = list(real(descriptor))
        status[4] = 10  # free blocks
        return os.statvfs_result(status)

    monkeypatch.setattr("replica.storage.disk.files.os.fstatvfs", nearly_full)
    log = new_log(tmp_path / "log")
    log.commit([[vote(1)]])
    assert log.pending_bytes == 0
    log = reopened(crashed(log))
    assert list(held(log)) == [1]
    log.close()


def test_a_reader_and_the_checkpoint_may_sort_the_keys_concurrently(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(number) for number in range(100)]])
    reading, sorting = threading.Event(), threading.Event()

    class Slow(SortedList):
        """Lets a reader in while the checkpoint puts the keys in order."""

        def update(self, iterable):
            keys = list(iterable)
            if threading.current_thread() is not threading.main_thread():
                sorting.set()
                reading.wait(timeout=0.2)  # a reader blocked on the lock never sets it
            super().update(keys)

    log.memtables[0].tables["votes"]._ordered = Slow()
    log._start_checkpoint()
    assert sorting.wait(timeout=30)
    assert list(held(log)) == list(range(100))
    reading.set()
    log._join_checkpoint()
    assert log.failure is None
    log = reopened(crashed(log))
    assert list(held(log)) == list(range(100))
    log.close()
