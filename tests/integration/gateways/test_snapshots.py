"""Synod's etcd snapshots, checked by bbolt and by a real etcd."""

import asyncio
import hashlib
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from replica.client import connect_async
from replica.gateways.etcd import database
from replica.rpc import Channel
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import StreamClient, call, running_etcd
from tests.support.etcd_tools import dump, needs_etcd, new_etcd, save_snapshot, write_database
from tests.support.nodes import nodes

GO_PATH = Path("/usr/share/gocode")


@pytest.fixture(scope="module")
def boltcheck(tmp_path_factory):
    if shutil.which("go") is None or not (GO_PATH / "src/go.etcd.io/bbolt").exists():
        pytest.skip("no bbolt: apt-get install golang-go golang-github-coreos-bbolt-dev")
    program = tmp_path_factory.mktemp("go") / "boltcheck"
    environment = {**os.environ, "GO111MODULE": "off", "GOPATH": str(GO_PATH)}
    source = Path(__file__).parent / "boltcheck/main.go"
    subprocess.run(["go", "build", "-o", program, source], env=environment, check=True)
    return program


@pytest.fixture
async def synod(tmp_path):
    async with nodes(tmp_path, 1, protocol__name="null", etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        yield cluster.members[1][1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("padding", "value_bytes", "counts", "depths"),
    [
        (0, 3000, [*range(260), *range(15_252, 15_256)], {1, 2, 3, 4}),  # one item a leaf, 123 leaves a branch
        (0, 20, range(250), {1, 2}),
        (900, 3000, range(100), {1, 2, 3, 4, 5}),
        (5000, 0, range(40), {1, 2, 3, 4, 5, 6}),  # keys larger than a page
    ],
)
def test_every_tree_size_passes_bbolts_check_and_can_be_rebalanced(
    tmp_path, boltcheck, *, padding, value_bytes, counts, depths
):
    seen = set()
    for count in counts:
        items = [(database.encode_revision(2 + n) + bytes(padding), bytes(value_bytes)) for n in range(count)]
        path = write_database(tmp_path / "db", {b"key": items, b"lease": []})
        checked = subprocess.run([boltcheck, path], capture_output=True, text=True, check=False)
        assert not checked.returncode, (count, checked.stderr)
        found, depth, digest = checked.stdout.split()
        assert (int(found), digest) == (count, hashlib.sha256(b"".join(map(b"".join, items))).hexdigest())
        seen.add(int(depth))
    assert seen == depths


async def survives_writes(directory, snapshot, expected):
    """Restore, overwrite the keys at both edges of the tree, compact, and restart."""
    async with new_etcd(directory, snapshot) as etcd, Channel(etcd, keepalive_s=None) as channel:
        assert await dump(etcd) == expected
        by_revision = sorted(expected[1], key=lambda each: each.mod_revision)
        for key in [each.key for each in by_revision[-1:] + by_revision[:1]] or [b"new"]:
            written = await call(channel, "KV/Put", pb.PutRequest(key=key, value=b"new"), pb.PutResponse)
            compaction = pb.CompactionRequest(revision=written.header.revision, physical=True)
            await call(channel, "KV/Compact", compaction, pb.CompactionResponse)
        after = await dump(etcd)
    async with running_etcd(directory) as etcd:
        assert await dump(etcd) == after


@needs_etcd
@pytest.mark.parametrize(
    "counts",
    [
        pytest.param([124], marks=pytest.mark.peers),
        pytest.param([0, 1, 2, 3, 122, 123, 125, 126, 246, 247, 248], marks=pytest.mark.slow),
    ],
)
async def test_a_restored_etcd_survives_writes_compaction_and_a_restart(tmp_path, synod, counts):
    async with connect_async(synod) as store:
        for count in counts:
            for number in range(await store.count(b""), count):
                await store.put(b"%05d" % number, bytes(3000))
            snapshot = await save_snapshot(synod, tmp_path / f"{count}.db")
            await survives_writes(tmp_path / str(count), snapshot, await dump(synod))
            await asyncio.to_thread(shutil.rmtree, tmp_path / str(count))


@pytest.mark.peers
@needs_etcd
async def test_a_snapshot_keeps_revisions_leases_and_the_deletions_of_its_last_revision(tmp_path, synod):
    async with Channel(synod, keepalive_s=None) as channel:
        await call(channel, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=77, TTL=1000), pb.LeaseGrantResponse)
        for key in (b"z", b"gone", b"z", b"a"):
            await call(channel, "KV/Put", pb.PutRequest(key=key, value=key, lease=77), pb.PutResponse)
        writes = [pb.RequestOp(request_put=pb.PutRequest(key=b"%03d" % n)) for n in range(120)]
        writes.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"gone")))
        await call(channel, "KV/Txn", pb.TxnRequest(success=writes), pb.TxnResponse)
    revision, items = await dump(synod)
    snapshot = await save_snapshot(synod, tmp_path / "ours.db")
    async with new_etcd(tmp_path / "restored", snapshot) as etcd, Channel(etcd, keepalive_s=None) as channel:
        assert await dump(etcd) == (revision, items)
        request = pb.LeaseTimeToLiveRequest(ID=77, keys=True)
        lease = await call(channel, "Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)
        assert (lease.grantedTTL, sorted(lease.keys)) == (1000, [b"a", b"z"])
        watching = StreamClient(channel)
        watching.ask(create_request=pb.WatchCreateRequest(key=b"a", range_end=b"z", start_revision=revision))
        assert (await watching.next()).created
        (event,) = (await watching.next()).events
        assert (event.type, event.kv.key) == (event.DELETE, b"gone")
        watching.ask(create_request=pb.WatchCreateRequest(key=b"a", start_revision=revision - 1))
        assert (await watching.next()).created
        assert (await watching.next()).compact_revision == revision
