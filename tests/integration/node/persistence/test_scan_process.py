"""Tests of the scans and merges of a large state, which run in a child process."""

import asyncio
import os
import signal
import zlib
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import psutil
import pytest

from replica.client import connect_async
from replica.kv.features import LEVEL_3
from replica.kv.layout import CorruptState
from replica.node.errors import NodeFailure
from replica.node.persistence import scans
from replica.rpc import Channel
from replica.storage.snapshots import store as snapshot_store
from replica.storage.state import scan_process
from replica.system.children import package_environment, python_command
from replica.wire import typed as wire
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.backup.backup_support import contents, synod, url_of
from tests.support import scan_jobs
from tests.support.etcd import call
from tests.support.nodes import admin, eventually, free_addresses, nodes, state_of


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    """One replica that counts as large, with keys and deletions in two layers and above them."""
    monkeypatch.setattr(scans, "CHILD_SCAN_BYTES_MIN", 0)
    monkeypatch.setattr(snapshot_store, "CHILD_MERGE_BYTES_MIN", 1)
    async with nodes(tmp_path, 1, etcd__enabled=True, integrity__scrub_every_s=0) as cluster:
        await cluster.start()
        node = await cluster.leader()
        await eventually(lambda: node.engine.features.level >= LEVEL_3, "long keys and users")
        async with connect_async(url_of(cluster), timeout_s=30) as store:
            for part in range(3):
                if part:
                    await node.snapshots.take()
                for key in ("shared", f"kept\0{part}", f"deleted {part}", f"long {part}" * 200):
                    await store.put(key, f"value {part}")
                await store.delete(f"deleted {part - 1}")
                if part == 0:  # only the order of the layers says that this user is gone
                    await store.auth.add_user("ada")
                elif part == 1:
                    await store.auth.delete_user("ada")
        await eventually(lambda: not len(state_of(node).sessions), "the end of the session, which a digest covers")
        yield cluster


async def started_child(marker: Path) -> int:
    await eventually(lambda: marker.exists() and marker.read_text(), "the start of the job")
    return int(await asyncio.to_thread(marker.read_text))


def has_ended(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.heavy
async def test_a_child_gives_the_results_of_a_thread_and_the_replica_decodes_no_key(cluster, tmp_path, monkeypatch):
    node = cluster.running[1]

    async def results(name: str) -> list[object]:
        await synod("backup", tmp_path / name, "--endpoints", url_of(cluster), "--timeout", 30)
        async with Channel(url_of(cluster)) as channel:
            download = channel.unary_stream(
                "/etcdserverpb.Maintenance/Snapshot",
                pb.SnapshotRequest.SerializeToString,
                pb.SnapshotResponse.FromString,
            )
            etcd_snapshot = b"".join([reply.blob async for reply in download(pb.SnapshotRequest())])
        assert b"value 2" in etcd_snapshot
        return [contents(tmp_path / name), etcd_snapshot]

    with monkeypatch.context() as patch:
        patch.setattr(scans, "CHILD_SCAN_BYTES_MIN", 1 << 40)
        expected = await results("thread")
    with monkeypatch.context() as patch:
        patch.setattr("replica.kv.history_records._newest_records", None)
        assert await results("child") == expected
        async with admin(node) as stub:
            (compared,) = (await stub.Verify(wire.VerifyRequest())).replicas
        await eventually(lambda: not len(state_of(node).sessions), "the end of the backup's session")
        digest = await node.snapshots.digest()
    assert compared.digest
    assert digest == state_of(node).digest()
    assert not list(node.snapshots.scratch_directory().iterdir())


@pytest.mark.heavy
async def test_etcds_hash_covers_what_a_range_reads_at_each_revision(cluster, monkeypatch):
    async with connect_async(url_of(cluster), timeout_s=30) as store, Channel(url_of(cluster)) as channel:
        for revision in range(state_of(cluster.running[1]).revision - 1, 0, -1):
            items = [msgspec.msgpack.encode(item) async for item in store.range(prefix=b"", revision=revision)]
            request = pb.HashKVRequest(revision=revision + 1)
            reply = await call(channel, "Maintenance/HashKV", request, pb.HashKVResponse)
            assert reply.hash == zlib.crc32(b"".join(items))
            monkeypatch.setattr(scans, "CHILD_SCAN_BYTES_MIN", 1 << 40)  # one child is enough


@pytest.mark.heavy
async def test_a_child_keeps_its_view_while_another_merges_its_files_away(cluster, tmp_path, monkeypatch):
    node, marker = cluster.running[1], tmp_path / "marker"
    before, files = state_of(node).digest(), node.disk.storage.layer_files()
    scan = asyncio.ensure_future(node.snapshots.scan(partial(scan_jobs.digest_when_released, marker)))
    assert await started_child(marker) != os.getpid()
    async with await cluster.session() as session:
        await session.put(b"shared", b"later")
    after = state_of(node).digest()
    monkeypatch.setattr(snapshot_store, "merge_parts", partial(scan_jobs.merge_outside, os.getpid()))
    await node.snapshots.defragment()
    assert not any(file.exists() for file in files)
    marker.with_name("released").touch()
    assert await scan == before
    assert state_of(node).digest() == after


@pytest.mark.heavy
@pytest.mark.parametrize("end", ["killed", "cancelled", "stopped"])
async def test_an_interrupted_scan_leaves_no_child(cluster, tmp_path, end):
    node, marker = cluster.running[1], tmp_path / "marker"
    scan = asyncio.ensure_future(node.snapshots.scan(partial(scan_jobs.digest_when_released, marker)))
    child = await started_child(marker)
    assert child != os.getpid()
    if end == "killed":
        os.kill(child, signal.SIGKILL)
        with pytest.raises(NodeFailure, match="killed by signal 9"):
            await scan
        assert not node.failed.done()
    elif end == "cancelled":
        scan.cancel()
        await asyncio.wait([scan])
    else:
        await cluster.stop()
        with pytest.raises(NodeFailure, match="shutting down"):
            await scan
    assert not psutil.pid_exists(child)


async def test_a_child_does_not_outlive_a_killed_parent(tmp_path):
    program = f"from tests.support.scan_jobs import run_parent; run_parent({str(tmp_path)!r})"
    parent = await asyncio.create_subprocess_exec(*python_command("-c", program), env=package_environment())
    try:
        child = await started_child(tmp_path / "marker")
    finally:
        parent.kill()
        await parent.wait()
    await eventually(lambda: has_ended(child), "the child's exit")


async def test_corruption_that_a_child_finds_is_raised_in_the_replica(cluster):
    node = cluster.running[1]
    await node.snapshots.checkpointer.checkpoint()
    layer = node.disk.storage.layer_files()[-1]
    with layer.open("r+b") as file:
        file.write(layer.read_bytes().replace(b"value 0", b"value !"))
    scan = scans.ViewScan(node.disk.storage, node.engine.state.digest, pytest.fail)
    with pytest.raises(CorruptState, match="table 'history'"):
        await asyncio.to_thread(scan.run)


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("name", "value"),
    [("FREE_BYTES_MIN", 1 << 60), ("__version__", "0.0.1"), ("python_command", lambda *_: ["false"])],
    ids=["full disk", "upgraded package", "no interpreter"],
)
async def test_the_replica_scans_by_itself_if_no_child_can(cluster, monkeypatch, name, value):
    node, warnings = cluster.running[1], []
    monkeypatch.setattr(scan_process, name, value)
    await node.snapshots.checkpointer.checkpoint()
    scan = scans.ViewScan(node.disk.storage, node.engine.state.digest, lambda event, **_: warnings.append(event))
    assert state_of(node).digest() == await asyncio.to_thread(scan.run)
    assert warnings == ["scanning the state without a child process"]


async def test_a_new_member_does_not_wait_for_a_merge(cluster, tmp_path, monkeypatch):
    node, marker = cluster.running[1], tmp_path / "marker"
    monkeypatch.setattr("replica.node.persistence.snapshots.URGENT_MERGE_BYTES_MAX", 0)
    monkeypatch.setattr(snapshot_store, "merge_parts", partial(scan_jobs.merge_when_released, marker, os.getpid()))
    defragmenting = asyncio.ensure_future(node.snapshots.defragment())
    child, url = await started_child(marker), url_of(cluster)
    peer, client = free_addresses(2)
    await cluster.join(2, peer, client)
    await synod("member", "add", "--peer", peer, "--client", client, "--endpoints", url)
    assert has_ended(child)
    marker.with_name("released").touch()
    with suppress(NodeFailure):  # its second attempt may have met the change of epoch
        assert not (await defragmenting).space_limited
