"""Tests of backups with and without a quorum, and of restoring each replica by itself, on in-process replicas."""

import asyncio
import json
from contextlib import suppress
from functools import partial
from importlib.metadata import entry_points
from pathlib import Path

import msgspec
import pytest

from replica.backup.offline import back_up_directory
from replica.backup.restore import restore_embedded, restore_replica
from replica.backup.summary import requires_login
from replica.client import MaybeCommitted, Unauthenticated, connect_async
from replica.kv.export import Entry
from replica.kv.history_origin import REVISION_GAP
from replica.kv.operations import KeyValue
from replica.kv.retention import Retention, read_retention
from replica.node.administration import backups
from replica.node.errors import WrongIdentity
from replica.rpc import RpcError
from replica.storage.data_directory import read_identity
from replica.storage.snapshots.backup import BackupHeader, BackupReader, write_backup
from replica.wire import typed as wire
from tests.integration.backup.backup_support import DATA, contents, start_with_data, synod, url_of
from tests.support.marks import slow
from tests.support.nodes import admin, eventually, failure_of, free_addresses, nodes, state_of

pytestmark = pytest.mark.heavy

NAMES = sorted(entry_points(group="synod.protocols").names - {"null"})
EACH_RUN = {"mencius", "epaxos", "abd"}
HEAVY = {"sdpaxos", "caspaxos"}
PROTOCOLS = [
    pytest.param(name, marks=() if name in EACH_RUN else pytest.mark.heavy if name in HEAVY else pytest.mark.slow)
    for name in NAMES
]
LONG_KEY = b"long" * 200


def files_in(directory: Path) -> dict[Path, tuple[int, int]]:
    return {path: (path.stat().st_mtime_ns, path.stat().st_size) for path in directory.rglob("*")}


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_one_survivor_is_backed_up_and_restored_under_its_protocol(tmp_path, protocol):
    settings = {"protocol__name": protocol, "protocol__options": "w=3" if protocol == "dynamo" else ""}
    async with nodes(tmp_path / "old", **settings) as old:
        await start_with_data(old)
        await eventually(lambda: all(node.engine.features.level > 1 for node in old.running.values()), "long keys")
        async with connect_async(url_of(old), timeout_s=30) as store:
            await store.put(LONG_KEY, b"long")
        await synod("backup", tmp_path / "all", "--endpoints", url_of(old), "--quorum", "--timeout", 30)
        expected = contents(tmp_path / "all")
        assert sorted(expected.values()) == [b"long", *DATA.values()]
        await wait_for_keys(old.running[1], expected)
        await old.stop(2, 3)
        result = await synod("backup", tmp_path / "live", "--endpoints", url_of(old), "--no-quorum")
        assert "possibly behind" in result.stderr
    before = files_in(old.root)
    result = await synod("backup", tmp_path / "stopped", "--data", old.root / "replica-1", "--json")
    assert json.loads(result.stdout)["possibly_behind"]
    assert contents(tmp_path / "live") == contents(tmp_path / "stopped") == expected
    assert files_in(old.root) == before

    async with nodes(tmp_path / "new", **settings) as new:
        for replica in new.members:
            restore_replica(tmp_path / "stopped", new.config(replica))
        await new.start()
        await new.ready()
        await eventually(lambda: all(node.engine.features.level > 1 for node in new.running.values()), "long keys")
        async with connect_async(url_of(new), timeout_s=30) as store:
            get = partial(store.get, consistency="stale" if protocol == "dynamo" else "linearizable")
            for key, value in {**DATA, LONG_KEY: b"long"}.items():
                assert (await get(key)).value == value
                await store.put(key, b"later")
                assert (await get(key)).value == b"later"
            assert await get(b"deleted") is None


async def wait_for_keys(node, expected: dict[bytes, bytes]) -> None:
    async with admin(node) as stub, asyncio.timeout(30):
        while True:
            pages = [chunk.entries async for chunk in stub.Backup(wire.BackupRequest()) if chunk.entries]
            entries = [entry for page in pages for entry in msgspec.msgpack.decode(page, type=list[Entry])]
            if {item.key: item.value for item, _ in entries if item.version} == expected:
                return
            await asyncio.sleep(0.02)


@pytest.mark.parametrize("protocol", ["raft", *(slow(name) for name in NAMES if name != "raft")])
async def test_the_log_is_replayed_if_a_power_cut_took_the_state(tmp_path, protocol):
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await start_with_data(cluster)
        # A decision becomes durable with a later write to its log. Under SDPaxos, each replica has a log of its own.
        endpoints = url_of(cluster).split(",")
        for number in range(6):
            async with connect_async(endpoints[number % 3 if protocol == "sdpaxos" else 0], timeout_s=30) as store:
                await store.put(b"later", b"%d" % number)
            await wait_for_keys(cluster.running[1], {**DATA, b"later": b"%d" % number})
    (tmp_path / "replica-1" / "state" / "STATE").unlink()
    assert "had to be rebuilt" in back_up_directory(tmp_path / "backup", tmp_path / "replica-1").header.behind
    rescued = contents(tmp_path / "backup")
    assert b"later" in rescued
    if protocol in {"multipaxos", "fpaxos", "pigpaxos", "raft", "bodega", "n2paxos"}:
        assert rescued == {**DATA, b"later": b"5"}
    elif protocol not in {"wpaxos", "m2paxos"}:  # there, only a later write of the same key records a decision
        assert DATA.items() <= rescued.items()


async def test_only_a_backup_with_a_quorum_is_unmarked_and_counts_as_the_last_one(tmp_path):
    async with nodes(tmp_path) as cluster:
        await start_with_data(cluster)
        result = await synod("backup", tmp_path / "a", "--endpoints", url_of(cluster), "--timeout", 30)
        assert not result.stderr
        await cluster.stop()
        await cluster.start(1)
        recorded = cluster.running[1].engine.metrics.gauges["backup_timestamp_seconds"]
        assert recorded > 0
        alone = ("--endpoints", url_of(cluster), "--timeout", 0.1)
        assert "pass --no-quorum" in (await synod("backup", tmp_path / "b", *alone, status=5)).stderr
        await synod("backup", tmp_path / "scheduled", *alone, "--keep", 1, status=5)
        assert "replica 1 without a quorum" in (await synod("backup", tmp_path / "b", *alone, "--no-quorum")).stderr
        assert "possibly behind" in (await synod("backup", tmp_path / "b", "--verify")).stderr
        assert cluster.running[1].disk.storage.directory.backup_time == recorded
        assert "in use" in (await synod("backup", tmp_path / "c", "--data", tmp_path / "replica-1", status=1)).stderr


@pytest.mark.replica_failure("from the same backup")
async def test_hosts_agree_on_the_identity_and_the_gap_and_refuse_other_members(tmp_path):
    async with nodes(tmp_path) as cluster:
        await start_with_data(cluster)
        await synod("backup", tmp_path / "a", "--endpoints", url_of(cluster), "--timeout", 30)
        await synod("backup", tmp_path / "b", "--endpoints", url_of(cluster), "--timeout", 30, "--revision", 2)
        assert len(contents(tmp_path / "b")) == 2
        await cluster.stop()
        restored = [
            restore_replica(tmp_path / "a", cluster.config(replica), replace=True, revision_gap=replica * REVISION_GAP)
            for replica in cluster.members
        ]
        (identity,) = {result.config.cluster for result in restored}
        assert identity.startswith("test+")
        await cluster.start()
        await cluster.ready()
        async with connect_async(url_of(cluster), timeout_s=30) as store:
            assert (await store.put("new", "")).revision > REVISION_GAP
        await cluster.converge()
        await cluster.stop(3)

        restore_replica(tmp_path / "b", cluster.config(3, data=str(tmp_path / "other")))
        restore_replica(tmp_path / "a", cluster.config(3, data=str(tmp_path / "again")), label="second")
        for data in (tmp_path / "other", tmp_path / "again"):
            await cluster.start(3, data=str(data))
            failure = await failure_of(cluster.running[3])
            assert isinstance(failure, WrongIdentity)
            assert "from the same backup" in str(failure)
            await cluster.stop(3)
        await cluster.start(3, data=str(restored[2].previous))
        original = cluster.running[3]
        await eventually(lambda: len(original.host._foreign_disks) == 2, "both refuse the original's member")
        assert not any(cluster.running[replica].failed.done() for replica in (1, 2))


async def test_streams_are_limited_and_one_that_is_not_read_does_not_hold_the_replica(tmp_path, monkeypatch):
    monkeypatch.setattr(backups, "CHUNKS_AHEAD_MAX", 1)
    async with nodes(tmp_path, 1) as cluster:
        await start_with_data(cluster)
        node = cluster.running[1]
        sender = backups.BackupSender(node.engine, node.disk, node.snapshots)
        abandoned, unread, surplus = (sender.stream(0) for _ in range(3))
        await anext(abandoned)
        await anext(unread)
        with pytest.raises(RpcError, match="already"):
            await anext(surplus)
        await node.snapshots.defragment()
        await abandoned.aclose()
        assert len([chunk async for chunk in sender.stream(0)]) == 2
    with pytest.raises(RpcError, match="has stopped"):
        await anext(unread)


@pytest.mark.parametrize("protocol", ["null", "abd"])
async def test_a_slow_client_loses_its_stream_when_it_stalls_or_the_disk_fills(tmp_path, monkeypatch, protocol):
    monkeypatch.setattr(backups, "CHUNKS_AHEAD_MAX", 1)
    async with nodes(tmp_path, 1, protocol__name=protocol) as cluster:
        await start_with_data(cluster)
        node = cluster.running[1]
        sender = backups.BackupSender(node.engine, node.disk, node.snapshots)
        await anext(slowly_read := sender.stream(0))
        monkeypatch.setattr(node.engine.availability, "nearly_full", lambda **_: "nearly full")
        with pytest.raises(RpcError, match="filled up"):
            await anext(slowly_read)
        assert len([chunk async for chunk in sender.stream(0)]) == 2, "a disk that is full already can be backed up"

        monkeypatch.setattr(backups, "STALL_TIMEOUT_S", 0)
        await anext(stalled := sender.stream(0))
        await eventually(lambda: not sender._readers, "the release of the stalled stream")
        with pytest.raises(RpcError, match="read nothing"):
            await anext(stalled)


async def test_a_backup_of_a_revision_before_the_retention_policy_is_restored(tmp_path):
    async with nodes(tmp_path, 1, protocol__name="null") as cluster:
        await start_with_data(cluster)
        async with admin(cluster.running[1]) as stub:
            await stub.SetRetention(wire.SetRetentionRequest(keep_s=600))
        await synod("backup", tmp_path / "backup", "--endpoints", url_of(cluster), "--timeout", 30, "--revision", 2)
        await cluster.stop()
        assert restore_replica(tmp_path / "backup", cluster.config(1), replace=True).backup.footer.keys == 2
        await cluster.start()
        assert read_retention(state_of(cluster.running[1])) == Retention(600)


@pytest.mark.parametrize("keep_s", [0, 60])
async def test_a_restore_keeps_the_retention_policy_and_never_starts_one(tmp_path, keep_s):
    async with nodes(tmp_path, 1, protocol__name="null", compaction__initial_keep_s=keep_s) as cluster:
        await start_with_data(cluster)
        await synod("backup", tmp_path / "backup", "--endpoints", url_of(cluster), "--timeout", 30)
        assert contents(tmp_path / "backup") == DATA
        await cluster.stop()
        cluster.settings["compaction.initial_keep_s"] = 5
        restore_replica(tmp_path / "backup", cluster.config(1), replace=True)
        await start_with_data(cluster)
        assert read_retention(state_of(cluster.running[1])) == (Retention(60, initial=True) if keep_s else None)


async def test_a_survivor_gives_its_users_to_an_administrator_only(tmp_path):
    async with nodes(tmp_path) as cluster:
        await start_with_data(cluster)
        async with connect_async(url_of(cluster), timeout_s=30) as store:
            await store.auth.add_user("root")
            await store.auth.add_role("root")
            await store.auth.grant_role("root", "root")
            tokens = {role: await store.auth.create_token(role, role) for role in ("admin", "write")}
            with suppress(MaybeCommitted):  # an anonymous retry, after a stall, is denied
                await store.auth.enable()
        await cluster.converge()
        await cluster.stop(2, 3)
        backup = ("backup", tmp_path / "backup", "--endpoints", url_of(cluster), "--no-quorum")
        await synod(*backup, status=1)
        await synod(*backup, f"--token={tokens['write']}", status=1)
        assert "possibly behind" in (await synod(*backup, f"--token={tokens['admin']}")).stderr
    with BackupReader(tmp_path / "backup") as reader:
        assert (reader.header.version, requires_login(reader.header)) == (2, True)


async def test_the_sample_of_format_2_is_restored(tmp_path):
    async with nodes(tmp_path, 1, protocol__name="null") as cluster:
        restore_replica(Path(__file__).parents[2] / "formats" / "backup-2.synod", cluster.config(1))
        await cluster.start()
        async with connect_async(url_of(cluster), user="root", password="sample", timeout_s=30) as store:
            assert (await store.get("key")).value == b"value"
            assert (await store.auth.status()).enabled


async def test_the_sample_of_format_3_keeps_the_limits_of_tokens_through_another_backup(tmp_path):
    sample = Path(__file__).parents[2] / "formats" / "backup-3.synod"
    async with nodes(tmp_path, 1, protocol__name="null") as cluster:
        restore_replica(sample, cluster.config(1))
        await cluster.start()
        for token, roles in (("job", ()), ("release", ("lead",))):
            async with connect_async(url_of(cluster), token=token, timeout_s=30) as store:
                account = await store.auth.account()
                assert (account.user, account.expires_at, account.explicit_roles) == ("sso:eve", 1e10, roles)
        assert state_of(cluster.running[1]).auth.strict_leases
        await synod("backup", str(tmp_path / "again"), "--endpoints", url_of(cluster), "--token=operator")
    with BackupReader(sample) as first, BackupReader(tmp_path / "again") as second:
        assert (second.header.version, second.header.records) == (3, first.header.records)


@pytest.mark.parametrize("version", [4, 5])
async def test_a_sample_from_format_4_on_keeps_people_out_through_another_backup(tmp_path, version):
    sample = Path(__file__).parents[2] / "formats" / f"backup-{version}.synod"
    async with nodes(tmp_path, 1, protocol__name="null") as cluster:
        restore_replica(sample, cluster.config(1))
        await cluster.start()
        async with connect_async(url_of(cluster), token="suspended", timeout_s=30) as store:
            with pytest.raises(Unauthenticated, match="is suspended"):
                await store.get("key")
        listed = await synod("user", "restrictions", "--endpoints", url_of(cluster), "--token=operator")
        assert listed.stdout.splitlines() == [
            "sso:ada@example.org (1 at idp; ada@example.org): blocked",
            "sso:eve@example.org (2 at idp; eve@example.org): without lead",
        ]
        listed = await synod("user", "list", "--endpoints", url_of(cluster), "--token=operator")
        assert "sso:local is a local user" in listed.stderr
        await synod("backup", str(tmp_path / "again"), "--endpoints", url_of(cluster), "--token=operator")
    with BackupReader(sample) as first, BackupReader(tmp_path / "again") as second:
        assert (second.header.version, second.header.records) == (version, first.header.records)


@pytest.mark.parametrize("backup_format", [2, 3, 4, 5])
def test_a_release_that_would_ignore_the_rights_in_a_backup_cannot_open_its_embedded_store(tmp_path, backup_format):
    restore_embedded(Path(__file__).parents[2] / "formats" / f"backup-{backup_format}.synod", f"file:{tmp_path}/store")
    assert read_identity(tmp_path / "store").format == 13


@pytest.mark.parametrize("protocol", [pytest.param("raft", marks=pytest.mark.heavy), slow("wpaxos"), slow("abd")])
async def test_a_member_that_joins_a_restored_cluster_gets_its_keys(tmp_path, protocol):
    items = [KeyValue(key, value, 1, 1, 1) for key, value in DATA.items()]
    write_backup(tmp_path / "backup", BackupHeader(1, "test", 1), items)
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        for replica in cluster.members:
            cluster.settings["cluster"] = restore_replica(tmp_path / "backup", cluster.config(replica)).config.cluster
        await cluster.start()
        await cluster.ready()
        peer, client = free_addresses(2)
        newcomer = await cluster.join(4, peer, client)
        await synod("member", "add", "--peer", peer, "--client", client, "--endpoints", url_of(cluster))
        await wait_for_keys(newcomer, DATA)
