"""Tests that deleting and compacting frees a full disk while the replicas keep running."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest
from click.testing import CliRunner

from deploy import Cluster
from replica.client import StorageFull, Store, SynodError, connect
from synod.cli import main

pytestmark = pytest.mark.heavy

MIB = 1 << 20
DISK_MIB = 128
TIMEOUT_S = 60.0
VALUE = bytes(60_000)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    path = tmp_path / "disk"
    path.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "tmpfs", str(path)], capture_output=True, check=False
    )
    if mounted.returncode != 0:
        pytest.skip("mounting a file system is not allowed here")
    yield path
    subprocess.run(["umount", "--lazy", str(path)], check=True)


def free_mib(disk: Path) -> int:
    status = os.statvfs(disk)
    return status.f_bavail * status.f_frsize // MIB


def fill(store: Store, disk: Path) -> int:
    """Write until the disk is full and return the number of keys tried. A running snapshot may free some space."""
    for number in count():
        try:
            store.put(f"k{number:05d}", VALUE)
        except StorageFull:
            if free_mib(disk) < 12:
                return number
    raise AssertionError


def once_accepted(call, argument):
    """Retry a call while a running snapshot, which holds its data twice, uses up the test's small reserve."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return call(argument)
        except StorageFull:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


def writes_again(store: Store) -> bool:
    try:
        store.put("again", VALUE)
    except SynodError:
        return False
    return True


@pytest.mark.timeout(300)
@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
def test_a_replica_accepts_writes_again_after_its_disk_is_freed(small_disk: Path, protocol: str) -> None:
    node = {"limits": {"storage_reserve_bytes": 12 * MIB}, "snapshot": {"every_bytes": 4 * MIB}}
    cluster = Cluster.create(small_disk / "cluster", replicas=1, protocol=protocol, base_port=0, node=node)
    try:
        cluster.up()
        with connect(cluster.endpoints[0], timeout_s=60.0) as store:
            keys = fill(store, small_disk)
            for number in range(keys):
                once_accepted(store.delete, f"k{number:05d}")
            once_accepted(store.compact, store.status(timeout_s=TIMEOUT_S)[0].revision)
            deadline = time.monotonic() + TIMEOUT_S
            # The log may keep a fifth of the disk as free pages, and this loop's own writes take space too.
            while not writes_again(store) or free_mib(small_disk) < 0.65 * DISK_MIB:
                assert time.monotonic() < deadline, f"{free_mib(small_disk)} MiB are free"
                time.sleep(0.1)
            assert [item.key for item in store.range("")] == [b"again"]
            cluster.restart(1)
            assert [item.key for item in store.range("")] == [b"again"]
    finally:
        cluster.down(timeout_s=5.0)


@pytest.mark.timeout(300)
def test_defrag_frees_disk_space_at_once(tmp_path: Path) -> None:
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    try:
        cluster.up()
        endpoints = ",".join(cluster.endpoints)
        with connect(endpoints, timeout_s=60.0) as store:
            for number in range(300):
                store.put(f"k{number:05d}", VALUE)
            for number in range(300):
                store.delete(f"k{number:05d}")
            store.compact(store.put("left", "value").revision)
            done = CliRunner().invoke(main, ["defrag", "--endpoints", endpoints])
            assert done.exit_code == 0, done.output
            assert [line.split(":")[0] for line in done.output.splitlines()] == ["replica 1", "replica 2", "replica 3"]
            assert done.output.count("MiB freed") == 3
            assert store.get("left") is not None
            cluster.stop(3)
            others = CliRunner().invoke(main, ["defrag", "--endpoints", endpoints])
            assert others.exit_code == 1
            assert others.output.count("MiB freed") == 2
            assert "Error: replica 3: " in others.output
        refused = CliRunner().invoke(main, ["defrag", "7", "--endpoints", endpoints])
        assert refused.exit_code == 1
        assert "replica 7 is not a member" in refused.output
    finally:
        cluster.down(timeout_s=5.0)
