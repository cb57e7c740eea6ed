"""`synod backup --all` fetches only the keys that changed since its last snapshot."""

import random
import shutil
from contextlib import AsyncExitStack

import pytest

from replica.backup import online, streams
from replica.client import connect_async
from replica.kv import operations as kv
from replica.node.persistence import scans
from replica.storage.snapshots.backup import BackupReader
from synod.complete_backup.snapshots import CompleteBackups
from tests.integration.node.clients.auth_support import partition, ready
from tests.support.nodes import nodes

from .backup_support import DATA, start_with_data, synod, url_of

pytestmark = pytest.mark.heavy


@pytest.fixture
def back_up(tmp_path, monkeypatch):
    """Add a snapshot, compare it with a plain backup, and return the keys that were fetched for it."""
    fetched, decode = [], streams._decode_page

    def record_page(data):
        page = decode(data)
        fetched.extend(item.key for item, _ in page)
        return page

    async def run(cluster):
        connection = ("--endpoints", url_of(cluster), "--timeout", 30)
        await synod("backup", tmp_path / "plain", *connection)
        fetched.clear()
        await synod("backup", tmp_path / "all", "--all", *connection)
        backups = CompleteBackups(tmp_path / "all")
        with BackupReader(tmp_path / "plain") as plain:
            assert list(backups.newest_base().items()) == list(plain.items())
        header = backups.read(backups.names()[-1]).header
        for field in ("revision", "leases", "records", "system_keys"):
            assert getattr(header, field) == getattr(plain.header, field), field
        (tmp_path / "plain").unlink()
        return fetched

    monkeypatch.setattr(streams, "_decode_page", record_page)
    return run


async def test_only_changes_are_fetched_and_the_snapshot_is_whole(tmp_path, back_up, monkeypatch):
    rng = random.Random(1)
    async with nodes(tmp_path) as cluster, AsyncExitStack() as stack:
        await start_with_data(cluster)
        store = await stack.enter_async_context(connect_async(url_of(cluster), timeout_s=30))
        session = await stack.enter_async_context(await cluster.session())
        assert await back_up(cluster) == list(DATA)
        assert await back_up(cluster) == []
        for threshold in (1 << 40, 1 << 40, 0):
            monkeypatch.setattr(scans, "CHILD_SCAN_BYTES_MIN", threshold)
            written = [b"key %d" % rng.randrange(1000) for _ in range(500)]
            await session.run(*(kv.Put(key, rng.randbytes(4)) for key in written))
            for node in cluster.running.values():
                await node.snapshots.take()
            prefix = written[0][:5]
            deleted = [item.key async for item in store.range(prefix=prefix)]
            await session.run(kv.DeleteRange(prefix, kv.prefix_end(prefix)))
            assert await back_up(cluster) == sorted({*written, *deleted})


@pytest.mark.parametrize("cause", ["compaction", "many changes", "damage", "another cluster"])
async def test_all_keys_are_fetched_if_the_changes_would_not_do(tmp_path, back_up, monkeypatch, cause):
    async with nodes(tmp_path, 1) as cluster:
        await start_with_data(cluster)
        await back_up(cluster)
        if cause == "another cluster":  # with the same name and revision
            await cluster.stop()
            shutil.rmtree(tmp_path / "replica-1")
            await start_with_data(cluster)
        async with connect_async(url_of(cluster), timeout_s=30) as store:
            await store.put("brief", "")
            deleted = await store.delete("brief")
            if cause == "compaction":
                await store.compact(deleted.revision)
        if cause == "many changes":
            monkeypatch.setattr("replica.kv.export.CHANGED_KEYS_BYTES_MAX", 1)
        if cause == "damage":
            backups = CompleteBackups(tmp_path / "all")
            (digest,) = backups.read(backups.names()[-1]).keys
            (blob,) = (tmp_path / "all").rglob(digest.removeprefix("sha256:"))
            blob.chmod(0o600)
            blob.write_bytes(blob.read_bytes()[::-1])
        assert set(await back_up(cluster)) >= set(DATA)
        assert await back_up(cluster) == []


async def test_a_source_that_was_cut_off_does_not_hide_new_users(tmp_path, back_up, monkeypatch):
    """Users and leases take no revision, so that replica has the newest revision without them."""
    monkeypatch.setattr(online, "SOURCE_CATCH_UP_S", 0.2)
    async with nodes(tmp_path) as cluster:
        await start_with_data(cluster)
        await ready(cluster)
        await cluster.converge()
        await back_up(cluster)
        source = int(CompleteBackups(tmp_path / "all").newest_base().source.split("/")[0])
        partition(cluster, cluster.running[source])
        others = ",".join(client for replica, (_, client) in cluster.members.items() if replica != source)
        async with connect_async(others, timeout_s=30) as store:
            await store.auth.add_user("ada")
        assert await back_up(cluster) == list(DATA)


async def test_the_keys_of_a_lease_and_of_an_import_are_not_missed(tmp_path, back_up):
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await ready(cluster)
        async with await cluster.session() as session:
            await session.run(kv.Put(b"brief", b""), kv.Delete(b"brief"))
            assert await back_up(cluster) == []
            await session.run(kv.BeginImport(source=b"etcd", revision=1))
            await session.run(kv.ImportLeases(source=b"etcd", leases=((7, 3_600_000),)))
            items = (kv.KeyValue(b"kept", b"", 1, 1, 1, 0), kv.KeyValue(b"leased", b"", 1, 1, 1, 7))
            await session.run(kv.ImportKeys(source=b"etcd", position=0, items=items))
            await session.run(kv.FinishImport(source=b"etcd", keys=2))
            assert await back_up(cluster) == [b"kept", b"leased"]
            await session.run(kv.RevokeLease(7))
            assert await back_up(cluster) == [b"leased"]


async def test_all_large_values_are_fetched_and_system_keys_stay_in_the_header(tmp_path, back_up):
    async with nodes(tmp_path, 1) as cluster:
        await start_with_data(cluster)
        await back_up(cluster)
        await synod("retention", "on", "--keep-s", 5400, "--endpoints", url_of(cluster))
        async with await cluster.session() as session:
            for key in DATA:
                await session.put(key, bytes(600_000))  # a lookup of many keys ends after two of these
        assert await back_up(cluster) == list(DATA)
