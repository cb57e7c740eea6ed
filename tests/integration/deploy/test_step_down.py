"""Tests on real processes that a replica with a hung, slow or nearly full disk steps down, and the cluster serves."""

import os
import subprocess
import time
from contextlib import contextmanager, suppress

import pytest

from deploy import Cluster, ClusterError
from deploy.administration import admin
from deploy.emulation.disk_faults import HUNG
from replica.client import connect
from tests.support.disk_faults import cluster_with_disk_faults

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

TIMEOUT_S = 90.0
MIB = 1 << 20
SLOW_SYNC_S = 2.0
CLOUD_SYNC_S = 0.003
"""Long enough for commits to run on the writer thread, so that heartbeats continue during a stall."""

LEADER_BASED = [pytest.param(name, marks=pytest.mark.peers) for name in ("multipaxos", "raft")]
TOTAL_ORDER = [*LEADER_BASED, "fpaxos", "pigpaxos", "bodega", "n2paxos", "mencius", "sdpaxos", "chain", "craq"]
PER_KEY = ["epaxos", "wpaxos", "m2paxos", "kpaxos", "vpaxos", "wankeeper"]


def wait_for(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not (value := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return value


def status(cluster, replica):
    return admin.status(cluster.layout.replica(replica).client, timeout_s=TIMEOUT_S)


def leader_of(cluster):
    """The leader or, without one, replica 1: the head of a chain and the home of the first log."""
    return wait_for(lambda: cluster.leader() or (status(cluster, 1).accepting and 1))


def make_leader(cluster, replica):
    def leads():
        if (leader := leader_of(cluster)) != replica:
            with suppress(ClusterError):  # a leader abandons a transfer that takes an election timeout
                cluster.transfer_leadership(leader, replica)
        return leader == replica

    wait_for(leads)


def has_logged(cluster, replica, text):
    return any(text in line for line in cluster.log_tail(replica, 1000))


def connect_via(cluster, replica):
    """Connect to one replica. The client learns of the others from it."""
    return connect(cluster.layout.replica(replica).client, timeout_s=TIMEOUT_S)


def write_and_read(store, value, keys=6):
    for number in range(keys):
        store.put(f"key {number}", value)
        assert store.get(f"key {number}").value == value


@pytest.mark.parametrize("protocol", [*TOTAL_ORDER, *PER_KEY])
def test_a_leader_whose_syncs_hang_or_are_slow_steps_down_and_returns(tmp_path, protocol):
    with cluster_with_disk_faults(tmp_path, protocol=protocol, sync_delay_s=CLOUD_SYNC_S) as cluster:
        for delay_s in (HUNG, SLOW_SYNC_S):
            sick = leader_of(cluster)
            with connect_via(cluster, sick) as store:
                write_and_read(store, b"before")
                cluster.slow_disk(sick, delay_s)
                write_and_read(store, b"onset")
                wait_for(lambda sick=sick: "stepped down" in str(status(cluster, sick)))
                write_and_read(store, b"during")
                assert sick not in {replica.leader for replica in cluster.status() if replica.replica != sick}
                cluster.slow_disk(sick, CLOUD_SYNC_S)
                cluster.wait_ready(timeout_s=TIMEOUT_S)
                applied = max(replica.applied for replica in cluster.status())
                wait_for(lambda sick=sick, applied=applied: status(cluster, sick).applied >= applied)


@pytest.mark.parametrize("delay_s", [HUNG, SLOW_SYNC_S])
def test_a_leader_that_commits_inline_is_replaced(tmp_path, delay_s):
    with cluster_with_disk_faults(tmp_path, node={"sync_mode": "inline"}) as cluster:
        sick = leader_of(cluster)
        with connect_via(cluster, sick) as store:
            write_and_read(store, b"before")
            cluster.slow_disk(sick, delay_s)
            write_and_read(store, b"during")
            assert status(cluster, sick % 3 + 1).leader != sick


@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
def test_with_all_disks_slow_the_leader_stays_and_can_be_replaced(tmp_path, protocol):
    with cluster_with_disk_faults(tmp_path, protocol=protocol, sync_delay_s=CLOUD_SYNC_S) as cluster:
        leader = leader_of(cluster)
        with connect_via(cluster, leader) as store:
            write_and_read(store, b"before")
            for replica in sorted((1, 2, 3), key=lambda replica: replica == leader):
                cluster.slow_disk(replica, SLOW_SYNC_S)
            write_and_read(store, b"onset", keys=1)
            ballot = status(cluster, leader).ballot
            write_and_read(store, b"slow", keys=3)
            assert {replica.ballot for replica in cluster.status()} == {ballot}
            cluster.kill(leader)
            write_and_read(store, b"after an election", keys=1)


@contextmanager
def small_disk(path):
    path.mkdir(parents=True, exist_ok=True)
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", path], check=False).returncode:
        pytest.skip("mounting a file system is not allowed here")
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)


def leave_free(disk, free_bytes):
    space = os.statvfs(disk)
    with (disk / "ballast").open("wb") as ballast:
        os.posix_fallocate(ballast.fileno(), 0, space.f_bavail * space.f_frsize - free_bytes)


@pytest.mark.parametrize("protocol", [*LEADER_BASED, "mencius", "chain", "wpaxos"])
def test_writes_continue_with_40_mib_free_on_the_leader_alone(tmp_path, protocol):
    cluster = Cluster.create(tmp_path, protocol=protocol, base_port=0)
    with small_disk(tmp_path / "replica-1") as disk:
        try:
            cluster.up(timeout_s=TIMEOUT_S)
            make_leader(cluster, 1)
            with connect_via(cluster, 1) as store:
                write_and_read(store, b"before")
                leave_free(disk, 40 * MIB)
                wait_for(lambda: has_logged(cluster, 1, "stepping down: low disk space"))
                write_and_read(store, b"during")
                wait_for(lambda: status(cluster, 2).leader != 1)  # the writes' quorum need not include replica 2
                applied = status(cluster, 2).applied
                wait_for(lambda: status(cluster, 1).applied >= applied)  # so deletions can still free its disk
                (disk / "ballast").unlink()
                wait_for(lambda: has_logged(cluster, 1, "step-down ended"))
        finally:
            cluster.down()
