"""Migration from a real etcd and back. The result is compared through etcd's API on both sides."""

import asyncio
import json
import shutil
import subprocess
from functools import partial

import pytest
from click.testing import CliRunner

from deploy.drivers.base import free_ports
from deploy.security.certificates import CertificateAuthority
from replica.client import connect_async
from replica.gateways.etcd.migration import Etcd, MigrationError, Synod, migrate, move
from replica.kv.auth.records import Permission, User
from replica.kv.operations import KEY_BYTES_MAX, VALUE_BYTES_MAX
from replica.rpc import Channel, RpcError, TlsFiles
from replica.wire.etcd import rpc_pb2 as pb
from synod.cli import main
from tests.support.etcd import StreamClient, call, running_etcd, until
from tests.support.etcd_auth import READ, WRITE, UsersClient
from tests.support.etcd_tools import dump, etcdctl, needs_etcd, new_etcd, save_snapshot, synod_migrate
from tests.support.nodes import nodes

pytestmark = [pytest.mark.peers, needs_etcd]

LEASE = 77


@pytest.fixture
async def synod(tmp_path):
    async with nodes(tmp_path, 1, protocol__name="null", etcd__enabled=True) as cluster:
        await cluster.start()
        await cluster.ready()
        yield cluster.members[1][1]


@pytest.fixture
async def etcd(tmp_path):
    async with new_etcd(tmp_path / "source") as address:
        yield address


async def put(address, key, value=b"", **fields):
    async with Channel(address, keepalive_s=None) as channel:
        request = pb.PutRequest(key=key, value=value, **fields)
        return (await call(channel, "KV/Put", request, pb.PutResponse)).header.revision


async def populate(address):
    """Large transactions, overwrites, leases, odd and long keys, a large value, and a deletion last."""
    async with Channel(address, keepalive_s=None) as channel:
        await call(channel, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=LEASE, TTL=1000), pb.LeaseGrantResponse)
        for prefix in (b"a", b"b", b"b", b"deleted"):
            puts = [pb.PutRequest(key=b"%s/%03d" % (prefix, n), value=b"v" * n) for n in range(120)]
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=each) for each in puts])
            await call(channel, "KV/Txn", request, pb.TxnResponse)
        for key in (b"\x00", b"\xff" * KEY_BYTES_MAX, b"b/007", b"k" * KEY_BYTES_MAX):
            await put(address, key, b"leased", lease=LEASE)
        await put(address, b"large", b"x" * (VALUE_BYTES_MAX * 2 // 3))
        deletion = pb.DeleteRangeRequest(key=b"deleted/", range_end=b"deleted0")
        await call(channel, "KV/DeleteRange", deletion, pb.DeleteRangeResponse)
    return await dump(address)


async def lease_of(address):
    async with Channel(address, keepalive_s=None) as channel:
        request = pb.LeaseTimeToLiveRequest(ID=LEASE, keys=True)
        lease = await call(channel, "Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)
        return lease.grantedTTL, sorted(lease.keys)


async def first_response(address, revision):
    """Create a watch from ``revision``, write a key, and return the watch's first response."""
    async with Channel(address, keepalive_s=None) as channel:
        watching = StreamClient(channel)
        watching.ask(create_request=pb.WatchCreateRequest(key=b"a", range_end=b"z", start_revision=revision))
        assert (await watching.next()).created
        await put(address, b"next")
        return await watching.next()


def no_progress(_done, _total):
    pass


@pytest.mark.parametrize("from_snapshot", [True, False], ids=["snapshot", "live"])
async def test_keys_arrive_with_their_revisions_and_old_watches_must_list_again(tmp_path, etcd, synod, from_snapshot):
    revision, items = await populate(etcd)
    source = await save_snapshot(etcd, tmp_path / "etcd.db") if from_snapshot else etcd
    done = await synod_migrate(synod, "etcd", source, "--json")
    assert json.loads(done.stdout) == {"keys": 244, "leases": 1, "counted": 244}
    assert await dump(synod) == (revision + 10**9 + 1, items)
    assert await lease_of(synod) == await lease_of(etcd)
    for start in (2, revision, revision + 1, revision + 5000):  # the last: a client that saw writes after the snapshot
        response = await first_response(synod, start)
        assert (response.canceled, response.compact_revision) == (True, revision + 10**9 + 1)


async def test_without_a_bump_a_watch_that_was_up_to_date_continues(tmp_path, etcd, synod):
    revision, items = await populate(etcd)
    await etcdctl("--endpoints", etcd, "compact", "--physical", revision)
    await synod_migrate(synod, "etcd", await save_snapshot(etcd, tmp_path / "etcd.db"), "--bump-revision", "0")
    assert await dump(synod) == (revision + 1, items)
    (event,) = (await first_response(synod, revision + 1)).events
    assert (event.kv.key, event.kv.mod_revision) == (b"next", revision + 2)
    assert (await first_response(synod, revision)).compact_revision == revision + 1


async def test_a_source_that_is_written_meanwhile_is_reported_and_its_watches_end(etcd, synod):
    class ConcurrentlyWrittenEtcd(Etcd):
        async def verify(self, stage):
            await put(etcd, b"late")
            await super().verify(stage)

    revision = await put(etcd, b"a")
    async with connect_async(synod) as store:
        source = ConcurrentlyWrittenEtcd([etcd])
        report = await migrate(source, Synod(store), no_progress, gap=0)
        await source.close()
    assert f"revisions {revision + 1} to {revision + 1} were not copied" in report.warnings[0]
    assert (await first_response(synod, revision + 2)).canceled


async def test_an_empty_etcd_is_migrated(etcd, synod):
    assert "0 keys and 0 leases of revision 1 copied" in (await synod_migrate(synod, "etcd", etcd)).stdout
    assert await put(synod, b"a") > 1


async def test_the_database_of_a_stopped_etcd_is_read_with_a_warning(tmp_path, synod):
    async with running_etcd(tmp_path) as etcd:
        _, items = await populate(etcd)
    copy = await asyncio.to_thread(shutil.copy, tmp_path / "etcd/member/snap/db", tmp_path / "copy")
    assert "no SHA-256" in (await synod_migrate(synod, "etcd", copy)).stderr
    assert (await dump(synod))[1] == items


async def test_a_round_trip_through_snapshots_keeps_revisions(tmp_path, etcd, synod):
    await populate(etcd)
    await synod_migrate(synod, "etcd", await save_snapshot(etcd, tmp_path / "there.db"))
    async with new_etcd(tmp_path / "back", await save_snapshot(synod, tmp_path / "back.db")) as back:
        revision, items = await dump(back)
        assert (revision, items) == await dump(synod)
        assert items == (await dump(etcd))[1]
        assert await lease_of(back) == await lease_of(etcd)
        assert (await first_response(back, revision + 1)).events[0].kv.mod_revision == revision + 1


async def test_a_live_migration_back_resumes_keeps_the_write_order_and_warns(etcd, synod):
    def in_order(items):
        return [(each.key, each.value, each.lease) for each in sorted(items, key=lambda each: each.mod_revision)]

    def interrupt(done, _total):
        if done == 100:
            raise InterruptedError

    _, items = await populate(synod)
    async with connect_async(synod) as store:
        target = Etcd([etcd])
        with pytest.raises(InterruptedError):
            await move(Synod(store), target, interrupt)
        await target.close()
    done = await synod_migrate(synod, "etcd", etcd, "--back")
    assert "(100 keys by an earlier attempt)" in done.stdout
    assert "restart every client" in done.stderr
    assert in_order((await dump(etcd))[1]) == in_order(items)
    assert await lease_of(etcd) == await lease_of(synod)


async def test_a_migration_back_is_rejected_before_any_write(etcd, synod):
    async with connect_async(synod) as store:
        await store.put("a", "small")
        await store.put("large", bytes(VALUE_BYTES_MAX))
    assert "key b'large' has" in (await synod_migrate(synod, "etcd", etcd, "--back", status=1)).stderr
    assert await dump(etcd) == (1, [])
    await put(etcd, b"a", b"theirs")
    assert "not empty" in (await synod_migrate(synod, "etcd", etcd, "--back", status=1)).stderr


async def add_accounts(etcd):
    async with Channel(etcd, keepalive_s=None) as channel:
        client = UsersClient(channel)
        await client("", "Put", key=b"a")
        await client.enable()
        # etcd keeps both permissions for the single key, and they add up.
        await client.add_user("ann", (READ, b"a", b"b"), (WRITE, b"a", b""), (READ, b"a", b""), password="secret")
        await client.add_user("bot", (WRITE, b"x", b"\x00"))


async def assert_accounts(store):
    records = await store.auth.describe(secrets=True)
    assert records.users == tuple(User(name, roles=(name,)) for name in ("ann", "bot", "root"))
    assert [set(role.permissions) for role in records.roles] == [
        {Permission("read", b"a", b"b"), Permission("readwrite", b"a")},
        {Permission("write", b"x", b"\x00")},
        set(),
    ]


async def test_users_and_roles_come_along_and_the_missing_passwords_are_named(tmp_path, etcd, synod):
    await add_accounts(etcd)
    await etcdctl("--endpoints", etcd, "--user", "root:secret", "snapshot", "save", tmp_path / "etcd.db")
    assert "nothing was changed" in (await synod_migrate(synod, "etcd", etcd, status=1)).stderr
    planned = await synod_migrate(synod, "etcd", etcd, "--user", "root:secret", "--dry-run", "--allow-anonymous")
    assert "for: ann, bot, root" in planned.stderr  # a running etcd does not say who has none
    async with connect_async(synod) as store:
        assert not (await store.auth.describe()).users
        done = await synod_migrate(synod, "etcd", tmp_path / "etcd.db", "--json", "--allow-anonymous")
        assert json.loads(done.stdout)["passwords_to_set"] == ["ann", "root"]
        await assert_accounts(store)


async def test_protected_keys_are_copied_only_into_a_protected_store(tmp_path, etcd, synod, monkeypatch):
    await add_accounts(etcd)
    await etcdctl("--endpoints", etcd, "--user", "root:secret", "snapshot", "save", tmp_path / "etcd.db")
    for source in ([tmp_path / "etcd.db"], [etcd, "--user", "root:secret", "--skip-users"]):
        assert "synod auth enable" in (await synod_migrate(synod, "etcd", *source, status=1)).stderr
    assert await dump(synod) == (1, [])
    async with connect_async(synod) as store:
        await store.auth.add_user("root", "another password")
        await store.auth.grant_role("root", "root")
        await store.auth.enable()
    monkeypatch.setenv("SYNOD_USER", "root")
    monkeypatch.setenv("SYNOD_PASSWORD", "another password")
    assert "for: ann, bot\n" in (await synod_migrate(synod, "etcd", etcd, "--user", "root:secret")).stderr
    async with new_etcd(tmp_path / "open") as open_etcd:
        assert "etcdctl auth enable" in (await synod_migrate(synod, "etcd", open_etcd, "--back", status=1)).stderr
        assert await dump(open_etcd) == (1, [])


async def test_partly_copied_accounts_are_completed_and_different_ones_stop_the_migration(etcd, synod):
    await add_accounts(etcd)
    source = Etcd([etcd], user="root:secret")
    copy = partial(migrate, source, allow_anonymous=True)
    async with connect_async(synod) as store:
        try:
            await store.auth.add_role("ann")
            await store.auth.grant_permission("ann", "read", "other")
            with pytest.raises(MigrationError, match="the role 'ann' exists here"):
                await copy(Synod(store), lambda *_: None)
            assert (await copy(Synod(store), lambda *_: None, dry_run=True, skip_users=True)).keys == 1
            assert (await dump(synod), (await store.auth.describe()).users) == ((1, []), ())
            await store.auth.revoke_permission("ann", "other")
            await copy(Synod(store), lambda *_: None)
        finally:
            await source.close()
        await assert_accounts(store)


async def test_a_live_source_resumes_at_its_first_revision_unless_that_is_compacted(etcd, synod):
    def interrupt(_done, _total):
        raise InterruptedError

    _, items = await populate(etcd)
    async with connect_async(synod) as store:
        source = Etcd([etcd])
        for compact in (True, False):
            with pytest.raises(InterruptedError):
                await migrate(source, Synod(store), interrupt)
            revision = await put(etcd, b"late")
            if compact:
                await etcdctl("--endpoints", etcd, "del", "late")
                await etcdctl("--endpoints", etcd, "compact", revision)
                with pytest.raises(MigrationError, match=r"(?s)has been compacted.*migrate abandon"):
                    await migrate(source, Synod(store), no_progress)
                await synod_migrate(synod, "abandon")
        report = await migrate(source, Synod(store), no_progress)
        await source.close()
    assert "were not copied" in report.warnings[0]
    assert (await dump(synod))[1] == items


@pytest.mark.skipif(not shutil.which("etcdutl"), reason="etcdutl is not on the PATH")
@pytest.mark.slow
async def test_an_etcd_that_was_restored_with_a_revision_bump_is_migrated(tmp_path, etcd, synod):
    await put(etcd, b"a")
    snapshot = await save_snapshot(etcd, tmp_path / "etcd.db")
    bump = ("--bump-revision", 1000, "--mark-compacted", "--data-dir", tmp_path / "etcd")
    await etcdctl("snapshot", "restore", snapshot, *bump, program="etcdutl")
    async with running_etcd(tmp_path) as bumped:
        for _ in range(2):  # the record of the bump outlives a compaction
            revision = await put(bumped, b"b")
        await etcdctl("--endpoints", bumped, "compact", "--physical", revision)
        _, items = await dump(bumped)
        await save_snapshot(bumped, snapshot)
    await synod_migrate(synod, "etcd", snapshot, "--bump-revision", "0")
    assert await dump(synod) == (revision + 1, items)


@pytest.mark.slow
async def test_a_copied_database_is_accepted_after_a_restore_and_after_defragmentation(tmp_path, etcd, synod):
    await populate(etcd)
    snapshot = await save_snapshot(etcd, tmp_path / "etcd.db")
    await etcdctl("--endpoints", etcd, "defrag")
    async with new_etcd(tmp_path / "restored", snapshot):
        pass
    for directory in ("source", "restored"):
        copy = await asyncio.to_thread(shutil.copy, tmp_path / directory / "etcd/member/snap/db", tmp_path / "copy")
        assert "244 keys" in (await synod_migrate(synod, "etcd", copy, "--dry-run")).stdout


@pytest.mark.parametrize("gap", [0, 1000])
async def test_a_watch_on_the_empty_target_ends_as_compacted(etcd, synod, gap):
    await put(etcd, b"a")
    async with Channel(synod, keepalive_s=None) as channel:
        watching = StreamClient(channel)
        watching.ask(create_request=pb.WatchCreateRequest(key=b"a", range_end=b"z"))
        assert (await watching.next()).created
        await synod_migrate(synod, "etcd", etcd, "--bump-revision", gap)
        await put(synod, b"next")
        response = await watching.next()
    assert response.canceled
    assert response.compact_revision


@pytest.fixture
async def secured_etcd(tmp_path):
    """The address of an etcd that demands client certificates, and the files of a client."""
    files = CertificateAuthority(tmp_path / "certificates").replica(1, ("127.0.0.1",))
    tls = TlsFiles(certificate=str(files.certificate), key=str(files.key), authority=str(files.authority))
    address, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    process = await asyncio.create_subprocess_exec(
        *("etcd", "--data-dir", tmp_path / "secured", "--listen-peer-urls", f"http://{peer}"),
        *("--listen-client-urls", f"https://{address}", "--advertise-client-urls", f"https://{address}"),
        *("--cert-file", tls.certificate, "--key-file", tls.key),
        *("--trusted-ca-file", tls.authority, "--client-cert-auth"),
        stderr=subprocess.DEVNULL,
    )

    async def written():
        async with Channel(address, tls, keepalive_s=None) as channel:
            try:
                return bool(await call(channel, "KV/Put", pb.PutRequest(key=b"a"), pb.PutResponse))
            except RpcError:
                return False

    try:
        await until(written)
        yield address, tls
    finally:
        process.terminate()
        await process.wait()


@pytest.mark.slow
async def test_a_live_etcd_is_reached_by_mutual_tls_in_both_directions(tmp_path, secured_etcd, synod):
    address, tls = secured_etcd
    client = ("--cert", tls.certificate, "--key", tls.key)
    other = CertificateAuthority(tmp_path / "other").replica(1, ("127.0.0.1",)).authority
    for flags in (("--cacert", other, *client), ("--cacert", tls.authority)):
        assert "nothing was changed" in (await synod_migrate(synod, "etcd", address, *flags, status=1)).stderr
    flags = ("--cacert", tls.authority, *client)
    assert "--allow-anonymous" in (await synod_migrate(synod, "etcd", address, *flags, status=1)).stderr
    copied = await synod_migrate(synod, "etcd", f"https://{address}", *flags, "--allow-anonymous")
    assert "1 key and 0 leases" in copied.stdout
    await put(synod, b"b", b"back")
    await synod_migrate(synod, "etcd", f"https://{address}", "--back", *flags)
    assert await etcdctl("--endpoints", f"https://{address}", *flags, "get", "b") == b"b\nback\n"


async def test_https_endpoints_are_never_called_without_tls(etcd, synod):
    assert "--cacert" in (await synod_migrate(synod, "etcd", f"https://{etcd}", status=1)).stderr


async def test_the_command_fails_if_the_source_was_written_meanwhile(etcd, synod, monkeypatch):
    verify = Etcd.verify

    async def write_and_verify(source, stage):
        await put(etcd, b"late")
        await verify(source, stage)

    monkeypatch.setattr(Etcd, "verify", write_and_verify)
    await put(etcd, b"a")
    result = await asyncio.to_thread(CliRunner().invoke, main, ["migrate", "etcd", etcd, "--endpoints", synod])
    assert (result.exit_code, "were not copied" in result.stderr) == (1, True)
