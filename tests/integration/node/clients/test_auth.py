"""Tests of replicated users, roles and tokens on running replicas."""

import asyncio
import json
from unittest.mock import Mock

import grpc
import msgspec
import pytest

from deploy.security.certificates import CertificateAuthority
from replica.access.passwords import password_token
from replica.client import PermissionDenied, Unauthenticated, Unsupported, connect_async
from replica.kv import operations as kv
from replica.kv.auth.records import Proof, Token
from replica.node.availability import Condition
from replica.node.clients import access
from replica.node.maintenance import housekeeping
from replica.node.telemetry.health_state import Check
from replica.wire import typed as wire
from tests.integration.node.clients.auth_support import partition, ready, secure, single, synod
from tests.integration.node.clients.stream_forwarding_support import behind_nat, follower_address, write_tokens
from tests.integration.node.security_support import client, client_tls, start
from tests.support.nodes import RawSession, RequestRejected, admin, attach, eventually, free_addresses, nodes, state_of

pytestmark = pytest.mark.heavy

DENIED = wire.Code.PERMISSION_DENIED


def bearer(token):
    return (("authorization", f"Bearer {token}"),)


def majority_client(cluster, node, token):
    others = [f"127.0.0.1:{other.client_port}" for other in cluster.running.values() if other is not node]
    return connect_async(",".join(others), token=token, timeout_s=60.0)


async def test_passwords_logins_and_certificates_identify_a_user_also_through_a_follower(tmp_path):
    authority = CertificateAuthority(tmp_path / "certs")
    tls = client_tls(authority.client("stranger"))
    async with behind_nat(tmp_path) as cluster:
        await start(cluster, authority)
        root, _ = await secure(cluster, "secret", **tls)
        follower = (await cluster.followers())[0]
        login = await follower.engine.access.login("ada", "secret")
        by_password = [{"user": "ada", "password": "secret", **tls}, {"token": login, **tls}]
        for options in (*by_password, client_tls(authority.client("ada"))):
            async with connect_async(await follower_address(cluster), timeout_s=30, **options) as store:
                await store.put("app/key", "value")
                assert (await store.auth.whoami()).rights.writable.intervals == [(b"app/", b"app0")]
                with pytest.raises(PermissionDenied, match="the user 'ada' may write"):
                    await store.put("other", "value")
        async with client(cluster, token=root, **tls) as store:
            await store.auth.set_password("ada", None)
        for options in (*by_password, tls):
            async with connect_async(await follower_address(cluster), timeout_s=30, **options) as store:
                with pytest.raises(Unauthenticated):
                    await store.get("app/key")


@pytest.mark.parametrize(
    "protocol",
    [
        "multipaxos",
        *(pytest.param(name, marks=pytest.mark.heavy) for name in ("raft", "bodega", "n2paxos", "mencius", "chain")),
    ],
)
async def test_a_revocation_holds_at_once_on_every_path(tmp_path, protocol):
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        root, ada = await secure(cluster)
        async with client(cluster, token=root) as operator, client(cluster, token=ada) as store:
            written = await store.put("app/key", "value")
            async with store.watch(prefix="app/", revision=written.revision) as watch:
                await anext(watch)
                modes = ("linearizable", *store.read_modes)
                for mode in modes:
                    assert await store.get("app/key", consistency=mode)
                await operator.auth.revoke_role("ada", "app")
                attempts = [store.put("app/key", "late"), *(store.get("app/key", consistency=mode) for mode in modes)]
                assert set(map(type, await asyncio.gather(*attempts, return_exceptions=True))) == {PermissionDenied}
                await operator.put("app/key", "secret")
                with pytest.raises(PermissionDenied):
                    await anext(watch)
            await cluster.converge()
            for attempt in (store.get("app/key", consistency="stale"), store.read_nearby(kv.Get(b"app/key"))):
                with pytest.raises(PermissionDenied):
                    await attempt
            # Every replica can catch up, and a new right is usable at once.
            await operator.auth.grant_role("ada", "app")
            async with store.watch(prefix="app/", revision=written.revision) as watch:
                assert (await anext(watch)).revision == written.revision
            for node in cluster.running.values():
                status = await operator.auth.add_role(f"role-{node.config.replica}")
                async with asyncio.timeout(30):
                    while not await node.engine.access.try_catch_up():
                        await cluster.ready()
                assert state_of(node).auth.changes == status.changes


@pytest.mark.parametrize("protocol", ["multipaxos", pytest.param("bodega", marks=pytest.mark.heavy)])
async def test_a_lagging_follower_authorizes_a_read_after_its_barrier(tmp_path, monkeypatch, protocol):
    monkeypatch.setattr(housekeeping, "ISOLATED_S", 1000)
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        root, ada = await secure(cluster)
        follower = (await cluster.followers())[0]
        async with await attach(follower, token=ada, nonce=b"", follower_reads=True) as reader:
            partition(cluster, follower)
            async with majority_client(cluster, follower, root) as operator:
                await operator.auth.revoke_role("ada", "app")
            assert await reader.get(b"app/key", wire.Consistency.STALE) is None, "it has not applied the revocation"
            read = asyncio.ensure_future(reader.get(b"app/key"))
            await eventually(lambda: follower.engine.sessions.reads.waiting or read.done(), "the read has arrived")
            partition(cluster, follower, blocked=False)
            with pytest.raises(RequestRejected) as rejected:
                await read
            assert rejected.value.code in {DENIED, wire.Code.NOT_LEADER, wire.Code.UNAVAILABLE}


async def test_a_write_that_was_accepted_before_a_revocation_is_denied_after_it(tmp_path, monkeypatch):
    async with single(tmp_path) as (cluster, node):
        root, ada = await secure(cluster)
        async with await attach(node, token=root) as operator, await attach(node, token=ada) as session:
            held = []
            with monkeypatch.context() as patch:
                patch.setattr(node.engine.sessions.writes, "_submit", lambda *batch: held.append(batch))
                write = asyncio.ensure_future(session.run(kv.Put(b"app/key", b"late")))
                await eventually(lambda: held, "the write was accepted")
            await operator.run(kv.RevokeRole("ada", "app"))
            node.engine.sessions.writes._submit(*held[0])
            assert (await write)[0].code == kv.Failure.PERMISSION_DENIED


async def test_a_deposed_leader_serves_no_revoked_file_token_and_ends_its_streams(tmp_path, monkeypatch):
    monkeypatch.setattr(housekeeping, "ISOLATED_S", 1000)
    file = tmp_path / "tokens.toml"
    write_tokens(file)
    root = await synod("", f"token {file} --name ops --role admin")
    async with nodes(tmp_path, security__tokens=str(file)) as cluster:
        await cluster.start()
        await ready(cluster)
        async with client(cluster, token=root) as operator:
            await operator.auth.add_role("unused")
        await cluster.converge()
        async with await cluster.session(token="app") as session:
            old = cluster.running[session.welcome.replica]
            partition(cluster, old)
            async with majority_client(cluster, old, root) as operator:
                assert await operator.auth.revoke_token("app") == 1
            for attempt in (session.put(b"app/key", b"late"), session.get(b"app/key")):
                with pytest.raises(RequestRejected):
                    await attempt
            monkeypatch.setattr(housekeeping, "ISOLATED_S", 0)
            await old.housekeeper.poll()
            await eventually(lambda: old.engine.access.cut_off, "the replica is cut off")
            monkeypatch.setattr(housekeeping, "ISOLATED_S", 1000)
            assert "cannot verify" in (await session.ended()).message
        with pytest.raises(RequestRejected, match="cannot verify"):
            await attach(old, token="app", nonce=b"")
        async with admin(old) as stub:
            assert not (await stub.Status(wire.StatusRequest(), metadata=bearer(root))).ready
        partition(cluster, old, blocked=False)
        await eventually(lambda: all(state_of(node).auth.revoked for node in cluster.running.values()), "caught up")
        for node in cluster.running.values():
            assert state_of(node).revision == 0
            with pytest.raises(RequestRejected, match="revoked"):
                await attach(node, token="app", nonce=b"")


async def test_with_only_token_files_a_replica_without_a_quorum_serves_stale_reads(tmp_path, monkeypatch):
    async with nodes(tmp_path, security__tokens=write_tokens(tmp_path / "tokens.toml")) as cluster:
        await cluster.start()
        await ready(cluster)
        follower = (await cluster.followers())[0]
        partition(cluster, follower)
        monkeypatch.setattr(housekeeping, "ISOLATED_S", 0)
        await eventually(lambda: Condition.ISOLATED in follower.engine.availability, "the replica is cut off")
        async with await attach(follower, token="app", nonce=b"") as reader:
            assert await reader.get(b"app/key", wire.Consistency.STALE) is None
            with pytest.raises(RequestRejected, match="may read"):
                await reader.get(b"other", wire.Consistency.STALE)


async def test_the_rights_survive_a_protocol_switch_and_reach_a_member_without_a_token_file(tmp_path):
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        root, ada = await secure(cluster)
        async with admin(cluster.running[1]) as stub:
            switch = wire.SwitchProtocolRequest(protocol="raft")
            with pytest.raises(grpc.aio.AioRpcError, match="needs the role root"):
                await stub.SwitchProtocol(switch, metadata=bearer(ada))
            await stub.SwitchProtocol(switch, metadata=bearer(root))
            peer, address = free_addresses(2)
            newcomer = await cluster.join(2, peer, address)
            member = {"add": 2, "peer_address": peer, "client_address": address}
            await stub.ReplaceMember(wire.ReplaceMemberRequest(**member), metadata=bearer(root))
        await cluster.ready()
        with pytest.raises(RequestRejected, match="a token is required"):
            await attach(newcomer, nonce=b"")
        async with client(cluster, token=ada) as store:
            await store.put("app/key", "value")
        await cluster.converge()


async def test_enabling_ends_anonymous_streams_and_denials_are_audited_without_secrets(tmp_path):
    async with single(tmp_path) as (cluster, node), await attach(node) as anonymous:
        log = node.engine.log = Mock()
        _, ada = await secure(cluster, "secret")
        assert (await anonymous.ended()).code == wire.Code.UNAUTHENTICATED
        with pytest.raises(RequestRejected, match="password is wrong"):
            await attach(node, token=password_token("ada", "secret?"))
        async with client(cluster, token=ada) as store:
            await asyncio.gather(store.put("other", "secret"), store.get("other"), return_exceptions=True)
        denials = {
            call.kwargs["action"]: call.kwargs["by"] for call in log.warning.mock_calls if call.args == ("audit",)
        }
        assert denials.pop("Authenticate").endswith("127.0.0.1 as ada")
        assert denials == {"Put": "token ada's", "Get": "token ada's"}
        assert "AddUser" in str(log.mock_calls)
        assert not any(secret in str(log.mock_calls) for secret in ("secret'", "secret?", "scrypt", ada))


async def test_a_client_can_use_neither_another_session_nor_another_principal(tmp_path):
    async with single(tmp_path) as (cluster, node):
        root, ada = await secure(cluster)
        async with await attach(node, token=root) as owner, RawSession(owner.address, ada) as other:
            await other.send(wire.ClientFrame(hello=wire.Hello(wire_version=wire.WIRE_VERSION, session=owner.session)))
            assert (await other.ended()).code == wire.Code.SESSION_UNKNOWN
            await owner.put(b"key", b"value")
        # Trailing bytes that, with the replica's own, would parse as a payload of the system.
        trailer = b"\xc2" + msgspec.msgpack.encode(node.engine.access.identify(ada).principal)
        principal = msgspec.msgpack.encode([Proof.SYSTEM, "", 0, None, trailer])
        batch = msgspec.msgpack.encode([0, [[1, b"key", b"other"]], False, principal])[2 : -len(trailer)]
        async with await attach(node, token=ada) as session:
            with pytest.raises(RequestRejected, match="cannot be parsed"):
                await session.run_encoded(batch, 1)


async def test_a_sliced_read_is_checked_again_when_it_ends(tmp_path, monkeypatch):
    async with single(tmp_path) as (cluster, node):
        root, ada = await secure(cluster)
        async with client(cluster, token=root) as operator, await attach(node, token=ada) as session:
            reserve = node.engine.responses.reserve

            async def revoke_first():
                await operator.auth.revoke_role("ada", "app")
                return await reserve()

            monkeypatch.setattr("replica.node.clients.reads.SLICE_COST", 0)
            monkeypatch.setattr(node.engine.responses, "reserve", revoke_first)
            with pytest.raises(RequestRejected, match="may read"):
                await session.get(b"app/key", wire.Consistency.STALE)


async def test_a_token_expires_on_its_open_stream(tmp_path):
    async with single(tmp_path) as (cluster, node):
        root, _ = await secure(cluster)
        async with client(cluster, token=root) as operator:
            token = await operator.auth.create_token("brief", "read", ttl_s=3600)
        async with await attach(node, token=token) as session:
            node.engine.access._wall = lambda: 1e11
            assert "expired at" in (await session.ended()).message


async def test_a_prefix_token_inspects_and_revokes_its_own_lease(tmp_path):
    async with (
        single(tmp_path, security__tokens=write_tokens(tmp_path / "tokens.toml")) as (_, node),
        await attach(node, token="app") as session,
    ):
        await session.run(kv.GrantLease(600_000, 7), kv.Put(b"app/key", b"", 7))
        assert (await session.read(kv.DescribeLease(7, True)))[0].names == (b"app/key",)
        assert await session.run(kv.RevokeLease(7)) == [kv.LeaseRevoked(2, 1)]
        for put in (kv.Put(b"other", b""), (1, b"other", b"")):
            with pytest.raises(RequestRejected) as rejected:
                await session.run(put)
            assert rejected.value.code == DENIED


async def test_a_token_file_that_cannot_be_reloaded_shows_in_the_health(tmp_path, monkeypatch):
    monkeypatch.setattr(access, "RELOAD_INTERVAL_S", 0)
    file = tmp_path / "tokens.toml"
    async with single(tmp_path, security__tokens=write_tokens(file)) as (_, node), admin(node) as stub:
        for change, failing in (
            (file.unlink, True),
            (lambda: file.write_text("["), True),
            (lambda: write_tokens(file), False),
        ):
            change()
            status = await stub.Status(wire.StatusRequest(), metadata=bearer("app"))
            assert (Check.TOKENS in [problem.check for problem in status.health]) == failing


async def test_a_per_key_protocol_has_token_files_only(tmp_path):
    async with nodes(tmp_path, protocol__name="epaxos", security__tokens=write_tokens(tmp_path / "t.toml")) as cluster:
        await cluster.start()
        await ready(cluster)
        async with client(cluster, token="app") as store:
            await store.put("app/key", "value")
            assert (await store.auth.whoami()).name == "app"
            for attempt in (store.put("other", "value"), store.get("other")):
                with pytest.raises(PermissionDenied):
                    await attempt
            with pytest.raises(Unsupported, match="token file"):
                await store.auth.status()


async def test_an_embedded_store_keeps_full_access(tmp_path):
    async with connect_async(f"file:{tmp_path / 'store'}") as store:
        await store.auth.add_user("root")
        await store.auth.grant_role("root", "root")
        await store.auth.enable()
        await store.put("before", "a restart")
    async with connect_async(f"file:{tmp_path / 'store'}") as store:
        assert (await store.put("after", "it")).revision == 2
        assert (await store.auth.status()).enabled


async def test_the_commands_secure_a_cluster_and_a_token_file_is_the_way_back_in(tmp_path):
    async with single(tmp_path) as (cluster, _):
        at = cluster.members[1][1]
        assert "add the user 'root'" in await synod(at, "auth enable", status=5)
        assert "pass --password-stdin" in await synod(at, "user add root", "only once\n", status=1)
        await synod(at, "user add root", "forgotten\nforgotten\n")
        await synod(at, "user grant-role root root")
        await synod(at, "auth enable")
        assert "a token is required" in await synod(at, "user list", status=5)

        file = tmp_path / "rescue.toml"
        rescue = await synod(at, f"token {file} --name rescue --role admin --expires 1h")
        await cluster.stop()
        await cluster.start(security__tokens=str(file))
        await synod(at, "user passwd root --password-stdin", "new\n", token=rescue)
        await synod(at, "token --name rescue --revoke", token=rescue)
        assert "revoked" in await synod(at, "user list", token=rescue, status=5)

        root = await synod(at, "auth login root --password-stdin", "new\n")
        await synod(at, "role add app", user="root", password="new")
        for line in (
            "role grant-permission app readwrite app/ --prefix",
            "role grant-permission app read m ''",
            "role grant-permission app write k",
            "role grant-permission app read --all",
            "role revoke-permission app '' --prefix",
            "role revoke-permission app k",
            "user add ada --no-password",
            "user grant-role ada app",
        ):
            await synod(at, line, token=root)
        assert "END and --prefix" in await synod(at, "role revoke-permission app app/", token=root, status=5)
        assert await synod(at, "role list", token=root) == "app\n  readwrite prefix app/\n  read from m"
        assert await synod(at, "user list", token=root) == "ada: app (no password)\nroot: root"
        first = await synod(at, "token --name ci --user ada", token=root)
        second = await synod(at, "token --name ci --rotate", token=root)
        assert "revoked" in await synod(at, "auth whoami", token=first, status=5)
        assert json.loads(await synod(at, "auth whoami --json", token=second))["user"] == "ada"

        async with client(cluster, token=root) as store:
            await store.auth.import_token(Token("past", "0" * 64, "read", (), 1.0))
        assert "add --expires" in await synod(at, "token --name past --rotate", token=root, status=1)
        await synod(at, "token --name past --revoke", token=root)

        old = await synod(at, f"token {file} --name old --role write --prefix old/")
        assert await synod(at, f"token {file} --import", token=root) == "rescue: skipped: it was revoked\nold: imported"
        await cluster.stop()
        await cluster.start()
        await synod(at, "put old/key value", token=old)
        await synod(at, "token --name old --update --role read", token=root)
        assert "needs the role write" in await synod(at, "put old/key value", token=old, status=5)
        await synod(at, f"token {file} --name old --revoke", token=root)
        assert await synod(at, "token --list", token=root) == "ci: source cluster; user ada"
        await synod(at, "auth disable", token=root)
        assert "is disabled" in await synod(at, "auth status")
