"""What a crash leaves of the tail is a prefix that holds whatever was acknowledged, or is refused."""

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

from .support import MIB, SPEC, TAIL_BYTES, Vote, abandon, anchor_of, new_log, reopened, slot, vote

SECTOR_BYTES = 512
"""What a disk writes whole or not at all."""

TAIL = 16 * BLOCK_BYTES
"""So short that a few commits go round it."""


def held(log: LogEnvironment) -> dict[int, Vote]:
    return {int(key): record for key, record in log.reader(SPEC).scan("votes", b"", LAST_KEY)}


def crashed(log: LogEnvironment) -> Path:
    """The log as the process leaves it that is killed."""
    abandon(log)
    return log.path


def changed_blocks(before: bytes, after: bytes) -> list[int]:
    """The sectors that the last flush wrote, by where they lie."""
    assert len(before) == len(after)
    return [
        place
        for place in range(0, len(after), SECTOR_BYTES)
        if before[place : place + SECTOR_BYTES] != after[place : place + SECTOR_BYTES]
    ]


class Crashing:
    """A log to which random groups are committed, beside what it must hold, through one power cut after the other."""

    def __init__(self, path: Path, seed: int) -> None:
        self.random = random.Random(seed)
        self.log = new_log(path, wal_bytes=TAIL)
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
        """In the middle of a commit: of its sectors, any may have arrived."""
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
            abandon(reopened(path, wal_bytes=TAIL))
            shutil.rmtree(path)
            image.rename(path)
        if self.random.random() < 0.3:
            abandon(reopened(path, wal_bytes=TAIL))  # after it has, and before anything else
        self.log = reopened(path, wal_bytes=TAIL)
        found = held(self.log)
        assert found in (self.model, self.before)
        self.model = found


@pytest.mark.parametrize("seed", range(12))
def test_whatever_sectors_of_the_last_flush_arrive_a_log_holds_what_was_acknowledged(tmp_path, seed):
    crashing = Crashing(tmp_path / "log", seed)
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
    tail = WalFile(wal_path(tmp_path), WalCheckpoint(b"saltsalt", 0, 0), sync=True)
    before = written()
    for _ in range(50):
        tail.append(b"x")
    assert written() - before < 50 * 16 * BLOCK_BYTES
    tail.close()


@pytest.mark.parametrize("seed", range(10))
def test_the_file_is_used_again_and_never_where_it_is_still_needed(tmp_path, seed):
    draw = random.Random(seed)
    assert create_wal(tmp_path, TAIL)
    mark = WalCheckpoint(b"saltsalt", 0, 0)
    tail = WalFile(wal_path(tmp_path), mark, sync=False)
    needed: list[tuple[WalCheckpoint, bytes]] = []
    refused = 0
    for _ in range(300):
        records = draw.randbytes(draw.choice((10, BLOCK_BYTES - HEAD_BYTES, 5000, 20_000)))
        if tail.append(records):
            needed.append((tail.checkpoint, records))
        else:
            refused += 1
            assert needed, "an empty tail takes whatever fits into the file"
        if needed and draw.random() < 0.3:
            taken = draw.randrange(len(needed))
            mark = needed[taken][0]
            tail.release(mark)
            del needed[: taken + 1]
        assert read_wal(tmp_path, mark) == [records for _, records in needed]
    assert 0 < refused < 200
    assert tail.append(bytes(TAIL)) == 0
    tail.close()


@pytest.mark.parametrize("damaged", ["head", "records"])
def test_damage_before_a_later_flush_refuses_the_log(tmp_path, damaged):
    log = new_log(tmp_path / "log")
    for number in range(5):
        log.commit([[vote(number)]])
    path = crashed(log)
    content = bytearray(wal_path(path).read_bytes())
    content[2 * BLOCK_BYTES + (10 if damaged == "head" else HEAD_BYTES + 5)] ^= 1
    wal_path(path).write_bytes(content)
    tables = (path / "data.mdb").read_bytes()
    for _ in range(2):
        with pytest.raises(CorruptStorage, match=r"flush 3 is damaged \(flush 5 was written after it") as error:
            reopened(path)
        assert "\n" not in str(error.value)
    assert (path / "data.mdb").read_bytes() == tables


def test_a_tail_that_is_missing_is_unknown_and_not_empty(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1)]])
    path = crashed(log)
    wal_path(path).unlink()
    with pytest.raises(CorruptStorage, match="replace the replica"):
        reopened(path)


def test_a_log_that_was_closed_needs_no_tail(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1)]])
    log.close()
    wal_path(log.path).unlink()
    log = reopened(log.path)
    assert list(held(log)) == [1]
    log.close()


def test_remains_of_earlier_runs_are_not_taken_for_the_log(tmp_path):
    log = new_log(tmp_path / "log", wal_bytes=TAIL)
    for number in range(10):
        log.commit([[vote(number)]])
    path = crashed(log)
    log = reopened(path, wal_bytes=TAIL)
    log.commit([[Discard("votes", b"", LAST_KEY), vote(100)]])  # lies where the first commit lay, others behind it
    log = reopened(crashed(log), wal_bytes=TAIL)
    assert list(held(log)) == [100]
    log.close()


def test_commits_go_on_while_the_tail_is_taken_over_and_its_place_is_used_again(tmp_path):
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


def test_a_commit_waits_for_a_take_over_that_has_fallen_behind(tmp_path, monkeypatch):
    log = new_log(tmp_path / "log", wal_bytes=TAIL)
    merge, begun, released = log._write_tables, threading.Event(), threading.Event()

    def held_merge(parts, mark):
        begun.set()
        assert released.wait(timeout=30)
        merge(parts, mark)

    monkeypatch.setattr(log, "_write_tables", held_merge)
    for number in range(TAIL // BLOCK_BYTES):
        log.commit([[vote(number)]])
    assert begun.is_set()
    threading.Timer(0.05, released.set).start()
    log.commit([[vote(100)]])
    assert log.checkpoints.count == 1
    assert list(held(log)) == [*range(TAIL // BLOCK_BYTES), 100]
    log.close()


def test_a_commit_that_is_too_large_for_the_tail_is_made_with_all_before_it(tmp_path):
    log = new_log(tmp_path / "log", wal_bytes=TAIL)
    log.commit([[vote(1)]])
    log.commit([[vote(2, value=bytes(TAIL))]])
    log.commit([[vote(3)]])
    assert list(held(log)) == [1, 2, 3]
    log = reopened(crashed(log), wal_bytes=TAIL)
    assert list(held(log)) == [1, 2, 3]
    log.close()


def test_an_anchor_in_the_tail_is_the_anchor_after_a_crash(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1), vote(2)]])
    log.commit([[Put(META_TABLE, MANIFEST_KEY, anchor_of(frontier=1, snapshot="one")), Discard("votes", b"", slot(2))]])
    log = reopened(crashed(log))
    assert log.manifest == anchor_of(frontier=1, snapshot="one")
    assert list(held(log)) == [2]
    log.close()


def test_an_epoch_begins_in_the_tables_with_all_that_was_before(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(1)]])
    log.commit([[vote(2), Put(META_TABLE, MANIFEST_KEY, anchor_of(2)), Discard("votes", b"", LAST_KEY), vote(3)]])
    assert log.pending_bytes == 0
    log.commit([[vote(4)]])
    log = reopened(crashed(log))
    assert log.epoch == 2
    assert list(held(log)) == [3, 4]
    log.close()


def test_a_take_over_that_fails_stops_the_log_and_loses_nothing(tmp_path, monkeypatch):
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

    with pytest.raises(SyncFailed, match="what was acknowledged is safe in its tail"):
        write_on()
    assert acknowledged * BLOCK_BYTES >= TAIL_BYTES * CHECKPOINT_SHARE
    log = reopened(crashed(log))
    assert list(held(log)) == list(range(acknowledged))
    log.close()


def test_what_might_not_fit_into_the_map_is_refused_before_it_is_acknowledged(tmp_path):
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


def test_without_room_for_a_wal_commits_go_into_the_tables(tmp_path, monkeypatch):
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


def test_a_reader_and_the_take_over_may_want_the_keys_in_order_at_once(tmp_path):
    log = new_log(tmp_path / "log")
    log.commit([[vote(number) for number in range(100)]])
    reading, sorting = threading.Event(), threading.Event()

    class Slow(SortedList):
        """Lets a reader in while the take-over puts the keys in order."""

        def update(self, iterable):
            keys = list(iterable)
            if threading.current_thread() is not threading.main_thread():
                sorting.set()
                reading.wait(timeout=0.2)  # a reader that has to wait for us never gets there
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
