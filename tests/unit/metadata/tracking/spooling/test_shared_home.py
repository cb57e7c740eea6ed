"""Stores and spools where locks are per host, or absent. `tests/faults/test_shared_homes.py` has real mounts."""

import errno
import fcntl
import json
import os
import random
import shlex
import shutil
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

import synod
from replica.client.port import PortOptions, open_port
from replica.client.session.connection import Connection
from replica.files.file_locks import best_effort_lock
from replica.node.process.preflight import warn_of_shared_file_system
from replica.ownership import mounts, process
from replica.ownership.directory_lock import DirectoryLock, DirectoryOwned
from replica.ownership.process import Kernel, Liveness, ProcessRecord
from synod.cli import main
from synod.metadata.runs.lifecycle.records import Begin, End, Header
from synod.metadata.tracking import local
from synod.metadata.tracking.spooling.records import Points
from synod.metadata.tracking.spooling.spool import LogWriter
from synod.metadata.tracking.upload.recovery import spooled_runs, upload_run

pytestmark = [pytest.mark.heavy, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

BEGIN = Begin(type="synod.run", name="run", external_id="k", contexts=["default"], time_ms=1)


@pytest.fixture(params=["per-host flock", "no flock"])
def shared(request, monkeypatch):
    """A network file system on which no lock excludes another."""
    error = OSError(errno.ENOSYS, "not implemented") if request.param == "no flock" else None
    monkeypatch.setattr(fcntl, "flock", Mock(side_effect=error))
    monkeypatch.setattr(mounts, "file_system_type", lambda _: "lustre")


@contextmanager
def on_another_host():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(process, "current_kernel", lambda: Kernel("another boot"))
        patch.setattr(socket, "gethostname", lambda: "node-7")
        yield


def command(*arguments, status=0):
    result = CliRunner().invoke(main, ["md", *map(str, arguments)])
    assert result.exit_code == status, result.output
    return result


def sync(*arguments, status=0):
    (row,) = json.loads(command("sync", "--json", *arguments, status=status).stdout)
    return row["status"], row["state"], row["points"]


@pytest.fixture
def foreign_log(shared, home):
    header = Header(key="k", url=f"file:{home}/data", prefix="md/", actor="tester", begin=BEGIN)
    with on_another_host():
        log = LogWriter(home / "spool" / "k", "owner", header)
    with closing(log):
        log.append(Points(0, 1, {"loss": 1.0}))
        yield log


@pytest.mark.parametrize(
    ("file_system", "changes", "expected"),
    [
        ("ext4", {"kernel": Kernel("before the reboot")}, Liveness.DEAD),
        ("ext4", {"kernel": Kernel("a client of this file server"), "local": False}, Liveness.UNKNOWN),
        ("nfs4", {"kernel": Kernel("another host of the same name")}, Liveness.UNKNOWN),
        ("nfs4", {"host": "renamed"}, Liveness.DEAD),
        ("nfs4", {"device": -1}, Liveness.ALIVE),
        ("nfs4", {"locked": False}, Liveness.ALIVE),
        ("nfs4", {"device": -1, "start_ticks": -1}, Liveness.DEAD),
        ("nfs4", {"device": -1, "pid": 1 << 30}, Liveness.DEAD),
        ("nfs4", {"device": -1, "kernel": replace(process.current_kernel(), pid_namespace="x")}, Liveness.UNKNOWN),
    ],
)
def test_what_a_free_lock_proves(tmp_path, monkeypatch, file_system, changes, expected):
    monkeypatch.setattr(mounts, "file_system_type", lambda _: file_system)
    record = replace(ProcessRecord.create(tmp_path, locked=True), **changes)
    assert record.liveness(tmp_path, lock_is_free=True) is expected


def test_a_record_of_format_1_is_read_and_a_cut_one_is_never_taken_over(shared, tmp_path):
    sample = b'{"host":"node-7","pid":7,"start_ticks":9,"kernel":{"boot_id":"b"},"local":false,"format":1}'
    with closing(DirectoryLock(tmp_path / "lock")) as lock:
        for size in range(len(sample) + 1):
            (tmp_path / "OWNER").write_bytes(sample[:size])
            with pytest.raises(DirectoryOwned) as refused:
                lock.claim()
    assert str(refused.value.owner) == "process 7 on the host node-7"


@pytest.mark.parametrize("stale", [False, True])
def test_one_of_many_claims_wins_without_locks(tmp_path, monkeypatch, stale):
    monkeypatch.setattr(fcntl, "flock", Mock(side_effect=OSError(errno.ENOLCK, "no locks")))
    barrier = threading.Barrier(6)

    def claim(lock):
        barrier.wait()
        try:
            lock.claim()
        except DirectoryOwned:
            return False
        return True

    with ThreadPoolExecutor(barrier.parties) as pool:
        for _ in range(10):
            if stale:
                (tmp_path / "OWNER").write_bytes(ProcessRecord.create(tmp_path, locked=False, pid=1 << 30).encode())
            locks = [DirectoryLock(tmp_path / "lock") for _ in range(barrier.parties)]
            assert sum(pool.map(claim, locks)) == 1
            for lock in locks:
                lock.close()
            assert not list(tmp_path.glob("OWNER*"))


def test_threads_exclude_each_other_without_flock(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.files.file_locks.fcntl", None)

    def enter(_):
        with best_effort_lock(tmp_path / "lock"):
            (tmp_path / "inside").mkdir()
            (tmp_path / "inside").rmdir()
        return True

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(enter, range(100)))


def test_a_second_host_spools_until_the_local_store_is_taken_over(shared, home, caplog):
    (home / "store").mkdir(parents=True)
    with closing(DirectoryLock(home / "store" / "lock")) as lock:
        with on_another_host():
            lock.claim()
        os.utime(home / "store" / "OWNER", (0, 0))
        with synod.start_run(endpoints="local:") as run:
            run.log_metrics({"loss": 1.0})
        assert run.pending
        assert sorted(os.listdir(home / "store")) == ["OWNER", "lock"]
        assert all(text in caplog.text for text in ("node-7", "SYNOD_ENDPOINTS", "synod md takeover local:"))
        assert "node-7" in command("takeover").output
        with local.LocalPort("local:", PortOptions()).stopped():
            lock.close()
            assert (home / "store" / "OWNER").exists()


def test_an_earlier_release_on_another_host_keeps_the_local_store(shared, tmp_path):
    (tmp_path / "address.json").write_text('{"host": "node-7", "pid": 7, "address": "", "token": ""}')
    with synod.connect(f"local:{tmp_path}") as store, pytest.raises(synod.Unavailable, match="node-7") as refused:
        store.get("key")
    assert "majority" not in str(refused.value)


def test_a_renamed_host_finds_its_replica(shared, tmp_path):
    record = json.loads(ProcessRecord.create(tmp_path, locked=True).encode())
    (tmp_path / "address.json").write_text(json.dumps(record | {"host": "before", "address": "a", "token": "t"}))
    assert local.LocalPort(f"local:{tmp_path}", PortOptions()).address() == ("a", "t")


async def test_a_file_store_passes_between_hosts_only_when_it_is_closed(shared, tmp_path):
    url = f"file:{tmp_path}/data"
    async with synod.connect_async(url, timeout_s=60) as first:
        with on_another_host():
            await first.put("key", "value")
        port = open_port(url, PortOptions())
        with pytest.raises(local.StreamLost, match=r"node-7.*synod md takeover file:"):
            await port.status(url)
        await port.close()
    async with synod.connect_async(url, timeout_s=60) as second:
        assert (await second.get("key")).value == b"value"


def test_takeover_refuses_a_live_owner_and_what_is_no_store(tmp_path):
    with closing(DirectoryLock(tmp_path / "lock")):
        assert "stop it first" in command("takeover", f"local:{tmp_path}", status=1).output
    assert "no store" in command("takeover", f"file:{tmp_path}/typo", status=1).output
    assert "expected local:" in command("takeover", tmp_path, status=1).output


def test_sync_leaves_an_offline_run_of_another_host_until_it_ends(foreign_log):
    assert sync() == sync("--discard", foreign_log.path.parent, status=5) == ("unknown", None, 0)
    foreign_log.append(Points(1, 1, {"loss": 1.0}))
    foreign_log.append(End("COMPLETE"))
    foreign_log.close()
    segment = foreign_log.reader.segment_path(0)
    content = segment.read_bytes()
    segment.write_bytes(content[:-1])  # this host's cache lags
    assert sync()[0] == "unknown"
    segment.write_bytes(content)
    assert sync() == ("uploaded", "COMPLETE", 2)
    assert not spooled_runs()


def test_a_run_that_died_on_another_host_is_ended_on_request(foreign_log):
    assert "--assume-dead" in command("sync").output
    command("sync", "--assume-dead", status=2)
    assert sync("--assume-dead", foreign_log.path.parent) == ("uploaded", "FAILED", 1)


@pytest.mark.usefixtures("foreign_log")
def test_the_advice_for_a_dead_job_repeats_the_store_that_was_named(home):
    named = ["--endpoints", f"file:{home}/another store"]
    command("sync", *shlex.split(command("sync", *named).stderr.rpartition("synod md sync ")[2]))
    assert "FAILED" in command("ls", *named).output


def test_the_advice_to_discard_repeats_that_the_job_is_dead(foreign_log, home):
    copy = shutil.copytree(foreign_log.path.parent, home / "copy")
    (row,) = json.loads(command("sync", "--json", "--assume-dead", foreign_log.path.parent).stdout)
    command("delete", row["id"], "--endpoints", f"file:{home}/data")
    advice = command("sync", "--assume-dead", copy).stderr.rpartition("synod md sync ")[2]
    assert sync(*shlex.split(advice))[0] == "discarded"


def test_a_log_of_an_earlier_release_is_finished_by_its_result(foreign_log):
    (foreign_log.path / "writer.json").unlink()
    assert sync()[0] == "unknown"
    foreign_log.append(End("COMPLETE"))
    assert sync() == ("uploaded", "COMPLETE", 1)


def test_a_copy_of_a_live_spool_is_not_ended(home, tmp_path):
    with synod.start_run(offline=True, endpoints="memory:"):
        assert sync("--assume-dead", shutil.copytree(home / "spool", tmp_path / "copy"))[0] == "running"


async def test_recovery_uploads_a_live_run_of_another_host_without_ending_it(shared):
    async with synod.connect_async("memory:") as store:
        md = synod.AsyncMetadata(store)
        await md.define_type("Train", kind="execution")
        async with md.execution("Train", ttl_s=600) as run:
            run.log_metrics({"loss": 1.0})
            with on_another_host():
                (spooled,) = spooled_runs()
                await upload_run(md.backend, spooled)
            assert (spooled.status, spooled.state) == ("unknown", "RUNNING")
            assert [point.step async for point in md.metric(run.id, "loss")] == [0]
            run.log_metrics({"loss": 1.0})
        assert run.execution.state == "COMPLETE"
        assert [point.step async for point in md.metric(run.id, "loss")] == [0, 1]


async def test_an_operation_outwaits_its_deadline_while_the_local_store_starts(tmp_path, monkeypatch):
    replica, sweep, sweeps = open_port("memory:", PortOptions()), Connection._sweep, []
    monkeypatch.setattr(local, "WARM_UP_S", 120)

    def sweep_once_the_start_has_begun(connection):
        if connection._port._starting_until:
            sweeps.append(sweep(connection))
        else:  # on a busy machine, the first sweep may precede the first connection attempt
            connection._sweeper = None
            connection._schedule_sweep()

    monkeypatch.setattr(Connection, "_sweep", sweep_once_the_start_has_begun)
    monkeypatch.setattr(local.LocalPort, "_find_or_start", lambda _: replica if len(sweeps) > 3 else None)
    try:
        async with synod.connect_async(f"local:{tmp_path}", timeout_s=0.001) as store:
            assert await store.get("key") is None
    finally:
        await replica.close()


async def test_a_start_that_never_ends_is_reported_with_the_log(tmp_path, monkeypatch):
    monkeypatch.setattr(local, "START_TIMEOUT_S", 0.01)
    with closing(DirectoryLock(tmp_path / "lock")):
        async with synod.connect_async(f"local:{tmp_path}", timeout_s=0.01) as store:
            with pytest.raises(synod.Unavailable, match=r"replica\.log"):
                await store.get("key")


@pytest.mark.parametrize(("file_system", "warnings"), [("xfs", 0), ("nfs", 1), ("unknown", 1)])
def test_serve_warns_unless_its_disk_is_local(tmp_path, monkeypatch, file_system, warnings):
    monkeypatch.setattr(mounts, "file_system_type", lambda _: file_system)
    log = Mock()
    warn_of_shared_file_system(tmp_path / "new" / "data", log)
    assert log.warning.call_count == warnings


def test_mount_tables_are_parsed():
    linux = (
        "1 0 8:1 / / rw shared:1 - btrfs /dev/sda1 rw\n"
        "2 1 0:40 / /my\\040home rw - autofs auto rw\n"
        "3 2 0:41 / /my\\040home rw - nfs4 server:/home rw\n"
    )
    macos = "/dev/disk3s1 on / (apfs, local)\n//me@nas/x on /Volumes/a (b) (smbfs, nodev)\n"
    for path, device, kind in [("/my home/a", "0:9", "nfs4"), ("/my homes", "0:9", "btrfs"), ("/", "0:41", "nfs4")]:
        assert mounts.type_at(mounts.parse_linux_mounts(linux), Path(path), device) == kind
    assert [mount[:2] for mount in mounts.parse_macos_mounts(macos)] == [("/", "apfs"), ("/Volumes/a (b)", "smbfs")]
    rng = random.Random(1)
    for _ in range(300):
        text = "".join(rng.choice(" \\\n-(7") if rng.random() < 0.05 else char for char in linux + macos)
        table = mounts.parse_linux_mounts(text) + mounts.parse_macos_mounts(text)
        assert mounts.type_at(table, Path("/my home"), "0:41") in text + "unknown"
