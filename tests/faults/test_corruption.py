"""Corruption tests: replica processes never serve state that was modified or truncated on disk."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest
from click.testing import CliRunner
from grpc_health.v1 import health_pb2, health_pb2_grpc

from deploy import Cluster, ClusterError
from deploy.administration import admin
from replica.client import connect
from replica.kv.layout import HISTORY, prefix_of
from replica.storage.recovery import open_storage
from synod.cli import main
from tests.support.clusters import wait_caught_up
from tests.support.marks import slow

pytestmark = pytest.mark.heavy

TIMEOUT_S = 60.0

LARGE = 3000
"""Value size in bytes, too large for replicas to cache in memory."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    found = Cluster.create(
        tmp_path / "cluster",
        replicas=3,
        base_port=0,
        node={"integrity": {"scrub_every_s": 0}, "storage": {"state_commit_ms": 50}},
    )
    try:
        found.up()
        yield found
    finally:
        found.down(timeout_s=5.0)


def eventually(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, what
        time.sleep(0.05)


def value_of(number: int) -> bytes:
    return (b"<%06d>" % number) * (LARGE // 8)


def fill(cluster: Cluster) -> None:
    with connect(",".join(cluster.endpoints)) as store:
        for number in range(200):
            store.put(f"key/{number:03}", value_of(number))
    wait_caught_up(cluster)


def data_of(cluster: Cluster, replica: int) -> Path:
    return cluster.folder.resolve() / f"replica-{replica}" / "data"


def state_files(data: Path) -> list[Path]:
    """Return the state's files: the writable and frozen layers, then the snapshot layers."""
    return [*sorted((data / "state").glob("0*/data.mdb")), *sorted((data / "snapshots" / "layers").glob("*"))]


def change_value(data: Path, number: int) -> Path:
    """Change one character in every on-disk copy of a value, and return the last file changed."""
    wrong = value_of(number)[:-1] + b"!"
    for path in state_files(data):
        content = path.read_bytes()
        at = content.find(value_of(number))
        while at >= 0:
            with open(path, "r+b") as file:
                file.seek(at + len(wrong) - 1)
                file.write(wrong[-1:])
            found = path
            at = content.find(value_of(number), at + 1)
    return found


def is_on_disk(cluster: Cluster, replica: int, number: int) -> bool:
    return any(value_of(number) in path.read_bytes() for path in state_files(data_of(cluster, replica)))


def problem_of(cluster: Cluster, replica: int) -> str:
    return admin.status(cluster.layout.replica(replica).client).problem


def is_serving(cluster: Cluster, replica: int) -> bool:
    with grpc.insecure_channel(cluster.layout.replica(replica).client) as channel:
        reply = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=TIMEOUT_S)
    return bool(reply.status == health_pb2.HealthCheckResponse.SERVING)


def follower(cluster: Cluster) -> int:
    leader = cluster.leader()
    return next(replica.replica for replica in cluster.layout.replicas if replica.replica != leader)


def assert_quarantined(cluster: Cluster, victim: int) -> None:
    """Assert that the victim reports the corruption in status, health, metrics and log, and the others still serve."""
    eventually(lambda: "the state is damaged" in problem_of(cluster, victim), "the corruption was not detected")
    assert f"synod member replace {victim}" in problem_of(cluster, victim)
    eventually(lambda: not is_serving(cluster, victim), "the replica still reports healthy")
    assert "synod_damaged 1.0" in admin.metrics(cluster.layout.replica(victim).client)
    log = (data_of(cluster, victim).parent / "log").read_text()
    assert "stopped serving" in log
    with connect(",".join(cluster.endpoints)) as store:
        for number in range(200):
            assert store.get(f"key/{number:03}").value == value_of(number)
        store.put("later", b"is taken")


@pytest.mark.timeout(300)
@pytest.mark.parametrize("layered", [False, True], ids=["top", "layer"])
@pytest.mark.replica_failure("CorruptState|status 6")
def test_a_value_corrupted_on_disk_is_not_served(cluster: Cluster, layered: bool) -> None:
    fill(cluster)
    victim = follower(cluster)
    endpoint = cluster.layout.replica(victim).client
    eventually(lambda: is_on_disk(cluster, victim, 117), "the value is not in the state")
    if layered:
        admin.take_snapshot(endpoint)
    damaged = change_value(data_of(cluster, victim), 117)
    assert (damaged.parent.name == "layers") == layered

    with connect(endpoint, consistency="stale", timeout_s=5.0) as store:
        assert store.get("key/116").value == value_of(116)
        assert store.get("key/117").value == value_of(117), "another replica serves the correct value"
    assert_quarantined(cluster, victim)

    cluster.kill(victim)
    if layered:  # the log before the snapshot was truncated
        with pytest.raises(ClusterError, match="replace the replica"):
            cluster.start(victim)
    else:
        cluster.start(victim)
        wait_caught_up(cluster)
        with connect(endpoint, consistency="stale") as store:
            assert store.get("key/117").value == value_of(117)


@pytest.mark.timeout(300)
def test_the_scrubber_finds_a_corrupt_value_that_is_never_read(tmp_path: Path) -> None:
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0, node={"integrity": {"scrub_every_s": 0.5}})
    try:
        cluster.up()
        fill(cluster)
        victim = follower(cluster)
        admin.take_snapshot(cluster.layout.replica(victim).client)
        change_value(data_of(cluster, victim), 17)
        assert_quarantined(cluster, victim)
    finally:
        cluster.down(timeout_s=5.0)


@pytest.mark.timeout(300)
@pytest.mark.replica_failure("CorruptState")
def test_a_running_replica_reports_a_truncated_state_file(cluster: Cluster) -> None:
    fill(cluster)
    victim = follower(cluster)
    eventually(lambda: is_on_disk(cluster, victim, 199), "the value is not in the state")
    (top,) = state_files(data_of(cluster, victim))
    time.sleep(1.5)  # file sizes are polled once a second, and this one must have been seen
    os.truncate(top, top.stat().st_size - 4096)
    assert_quarantined(cluster, victim)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("share", [slow(None), slow(0.0), 0.5], ids=["missing", "empty", "half"])
def test_a_replica_rebuilds_a_truncated_state_at_startup(cluster: Cluster, share: float | None) -> None:
    fill(cluster)
    victim = follower(cluster)
    cluster.stop(victim)
    (top,) = state_files(data_of(cluster, victim))
    assert json.loads((data_of(cluster, victim) / "state" / "STATE").read_bytes())["clean"]
    if share is None:
        top.unlink()
    else:
        os.truncate(top, int(top.stat().st_size * share))
    cluster.start(victim)
    wait_caught_up(cluster)
    with connect(cluster.layout.replica(victim).client, consistency="stale") as store:
        assert store.get("key/117").value == value_of(117)
    log = (data_of(cluster, victim).parent / "log").read_text()
    assert "rebuilding the state from snapshot and log" in log


def make_diverge(data: Path, key: bytes, value: bytes) -> None:
    """Change a value on a stopped replica with valid checksums, so that only a comparison can detect it."""
    with open_storage(data, verify=False) as storage:
        record_key, record = storage.state.seek(HISTORY, prefix_of(key)) or (b"", b"")
        assert value in record
        storage.state.put(HISTORY, record_key, record.replace(value, value[:-1] + b"!"))


def verify(cluster: Cluster) -> tuple[int, str]:
    """Return the exit status and output of `synod verify`."""
    result = CliRunner().invoke(main, ["verify", "--endpoints", ",".join(cluster.endpoints)], prog_name="synod")
    return result.exit_code, result.output


@pytest.mark.timeout(300)
@pytest.mark.replica_failure("status 6")
def test_a_diverged_replica_is_identified_and_stops_serving(cluster: Cluster) -> None:
    fill(cluster)
    status, output = verify(cluster)
    assert (status, output.splitlines()[-1]) == (0, "all replicas hold the same")

    victim = follower(cluster)
    cluster.stop(victim)
    status, output = verify(cluster)
    assert status == 5, output
    assert f"replica {victim}  took no part" in output

    make_diverge(data_of(cluster, victim), b"key/117", value_of(117))
    cluster.start(victim)
    cluster.wait_ready()
    status, output = verify(cluster)
    assert status == 4, output
    assert output.splitlines()[-1] == "the replicas differ from revision 119 on"
    eventually(lambda: not is_serving(cluster, victim), "the replica still reports healthy")
    assert f"synod member replace {victim}" in problem_of(cluster, victim)
    cluster.kill(victim)
    with pytest.raises(ClusterError, match="differs from"):
        cluster.start(victim)
