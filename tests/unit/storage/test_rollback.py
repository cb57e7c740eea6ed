"""Rollback detection: how a peer checks the disk history that a replica reports."""

import random

import pytest

from replica.storage.errors import DiskRolledBack
from replica.storage.inspection import inspect_directory
from replica.storage.log.records import PeerDisk
from replica.storage.markers import Marker
from replica.storage.peer_disks import PeerDisks
from replica.storage.rollback import STARTS_MAX, DiskHistory, RollbackVerdict, Start, append_start, check_rollback
from tests.unit.storage.support import abandon, new_log, new_storage, opened, reopened, vote


class ModelDisk:
    """A model of a disk that is started, committed to and copied."""

    def __init__(self, starts: tuple[Start, ...] = (), commits: int = 0) -> None:
        self.starts, self.commits = starts, commits

    def start(self, draw: random.Random) -> None:
        number = self.starts[-1].number + 1 if self.starts else 1
        self.starts = append_start(self.starts, Start(number, draw.randbytes(8), self.commits))
        self.commits += 1

    def copy(self) -> "ModelDisk":
        return ModelDisk(self.starts, self.commits)

    @property
    def past(self) -> DiskHistory:
        return DiskHistory(self.starts, self.commits)


def started(times: int) -> ModelDisk:
    disk, draw = ModelDisk(), random.Random(1)
    for _ in range(times):
        disk.start(draw)
    return disk


@pytest.mark.parametrize("seed", range(30))
def test_a_copy_is_detected_if_the_peer_saw_later_progress_and_the_original_never_is(seed):
    draw = random.Random(seed)
    disk = ModelDisk()
    disk.start(draw)
    peers = PeerDisks({})
    copy, heard_since = disk.copy(), False
    for _ in range(200):
        match draw.choice(("start", "commit", "commit", "handshake", "message", "crash", "copy", "compare")):
            case "start":
                disk.start(draw)
            case "commit":
                disk.commits += draw.randrange(1, 4)
            case "handshake":
                assert peers.check(3, disk.past) in {RollbackVerdict.SAME, RollbackVerdict.LATER}
                peers.learn(3, "disk", disk.past)
                heard_since |= disk.past != copy.past
            case "message":
                if peers.get(3) is not None and peers.check(3, disk.past) is RollbackVerdict.SAME:
                    peers.reported_commits[3] = disk.commits
                    heard_since |= disk.past != copy.past
            case "crash":
                peers.take_updates()
                known = peers.get(3)
                peers = PeerDisks({} if known is None else {3: known})
            case "copy":
                copy, heard_since = disk.copy(), False
            case "compare":
                back = copy.copy()
                for _ in range(draw.randrange(1, 4)):
                    back.start(draw)
                    back.commits += draw.randrange(1000)  # it may have gone far without this peer
                assert (peers.check(3, back.past) is RollbackVerdict.ROLLED_BACK) == heard_since


def test_a_late_handshake_from_a_dead_process_raises_no_alarm():
    disk = started(2)
    late = disk.past
    disk.start(random.Random(2))
    assert check_rollback(disk.past, late) is RollbackVerdict.ENDED


def test_a_disk_that_loses_its_recorded_starts_counts_as_rolled_back():
    assert check_rollback(DiskHistory(), started(1).past) is RollbackVerdict.LATER
    assert check_rollback(DiskHistory(), DiskHistory()) is RollbackVerdict.SAME
    assert check_rollback(started(1).past, DiskHistory()) is RollbackVerdict.ROLLED_BACK


def test_a_peer_that_knows_none_of_the_retained_starts_admits_the_replica():
    disk = started(3)
    known, copy, draw = disk.past, started(2), random.Random(2)
    for _ in range(STARTS_MAX - 1):
        disk.start(draw)
        copy.start(draw)
    assert check_rollback(known, disk.past) is RollbackVerdict.LATER
    assert check_rollback(known, copy.past) is RollbackVerdict.ROLLED_BACK
    disk.start(draw)
    assert len(disk.starts) == STARTS_MAX
    assert check_rollback(known, disk.past) is RollbackVerdict.LATER


def test_an_alarm_is_raised_once_and_cleared_when_the_original_disk_returns():
    disk = started(2)
    peers = PeerDisks({3: PeerDisk("disk", disk.starts, disk.commits)})
    condemned = peers.mark_rolled_back(3)
    assert condemned is not None
    assert condemned.rolled_back
    assert peers.mark_rolled_back(3) is None
    peers.reported_commits[3] = 1000
    assert not peers.take_updates(), "a rolled-back disk's progress is ignored"
    assert not peers.learn(3, "disk", disk.past).rolled_back


@pytest.mark.parametrize("wal_bytes", [0, 64 << 10], ids=["without a tail", "with a tail"])
@pytest.mark.parametrize("killed", [True, False])
def test_the_commit_count_survives_any_shutdown_and_includes_commits_that_bypass_the_wal(tmp_path, wal_bytes, killed):
    log = new_log(tmp_path / "log", wal_bytes=wal_bytes)
    done = 0
    for round_ in range(4):
        assert log.commits == log.last_promise == done
        for number in range(3):
            log.commit([[vote(10 * round_ + number)]])
        log.commit([[vote(99, value=bytes(100 << 10))]])  # too large for the WAL
        log.commit([[vote(98)]])
        done += 5
        assert log.commits == log.last_promise == done
        log.commit([log.peer_disk_writes(2, PeerDisk("disk-2", commits=done))])
        done += 1
        assert (log.commits, log.last_promise) == (done, done - 1), "a commit of only peer records is no promise"
        if killed:
            abandon(log)
        else:
            log.close()
        log = reopened(tmp_path / "log", wal_bytes=wal_bytes)
        assert log.peers == {2: PeerDisk("disk-2", commits=done - 1)}
    log.close()


def test_a_start_is_remembered_before_anything_else_happens(tmp_path):
    storage = new_storage(tmp_path / "data")
    tokens = [start.token for start in storage.log.starts]
    for _ in range(3):
        abandon(storage.log)
        storage.state.close()
        storage.directory.close()
        storage = opened(tmp_path / "data")
        assert [start.token for start in storage.log.starts[:-1]] == tokens
        tokens.append(storage.log.starts[-1].token)
    assert len(set(tokens)) == 4
    assert [start.number for start in storage.log.starts] == [1, 2, 3, 4]
    storage.close()


def test_a_rolled_back_directory_cannot_be_opened_and_inspection_says_why(tmp_path):
    new_storage(tmp_path / "data").close()
    Marker.ROLLED_BACK.write(tmp_path / "data", "replica 2 says: it lacks start 7")
    with pytest.raises(
        DiskRolledBack, match=r"is an older copy of what this disk held.*: replica 2 says: it lacks start 7"
    ):
        opened(tmp_path / "data")
    assert inspect_directory(tmp_path / "data").problems == ["rolled back: replica 2 says: it lacks start 7"]
    Marker.ROLLED_BACK.clear(tmp_path / "data")
    opened(tmp_path / "data").close()
