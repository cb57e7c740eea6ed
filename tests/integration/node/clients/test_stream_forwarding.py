"""Tests of followers that forward the streams of clients which cannot reach the leader."""

from __future__ import annotations

import contextlib
import socket
from functools import partial
from unittest.mock import AsyncMock

import pytest

from deploy.security.certificates import CertificateAuthority
from replica.access.passwords import password_token
from replica.client import PermissionDenied, Unauthenticated, Unavailable, connect_async
from replica.node.clients import service
from replica.node.clients.access import hash_token
from replica.node.clients.forwarding import ForwardedStream
from replica.transport import LinkFault
from replica.wire import typed as wire
from tests.integration.node.clients.auth_support import ready, secure
from tests.integration.node.clients.stream_forwarding_support import behind_nat, follower_address, write_tokens
from tests.integration.node.security_support import client_tls, start
from tests.support.nodes import RawSession, attach, eventually, nodes, state_of

pytestmark = pytest.mark.heavy

PASSWORD = "a long password"


def streams_at(node):
    return node.engine.sessions.attached


def reject_next_handshake(node):
    def overloaded(*_arguments):
        del node.engine.sessions.check_hello
        return wire.Code.OVERLOADED, "too many clients"

    node.engine.sessions.check_hello = overloaded


def lag_behind_auth_change(cluster, follower, logins, monkeypatch):
    """Make the follower miss the last `auth enable` or `auth disable`, until five of its streams have been refused."""
    state, refused = state_of(follower).auth, []
    enabled, state.enabled = state.enabled, not state.enabled
    monkeypatch.setattr(state.logins, "get", logins.get)  # `auth disable` deletes them

    async def authenticate_then_catch_up(authenticate, credentials):
        if credentials.forwarded:
            refused.append(credentials)
            if len(refused) == 5:
                state.enabled = enabled
        return await authenticate(credentials)

    for access in (node.engine.access for node in cluster.running.values()):
        monkeypatch.setattr(
            access, "authenticate_client", partial(authenticate_then_catch_up, access.authenticate_client)
        )
    return refused


async def test_the_leader_enforces_the_token_of_a_forwarded_client(tmp_path, monkeypatch):
    authority = CertificateAuthority(tmp_path / "certs")
    tls = client_tls(authority.client("app"))
    async with behind_nat(tmp_path) as cluster:
        await start(cluster, authority, security__tokens=write_tokens(tmp_path / "tokens.toml"))
        address = await follower_address(cluster)
        async with connect_async(address, token="app", **tls) as store:
            await store.put("app/key", "value")
            with pytest.raises(PermissionDenied):
                await store.put("other", "value")
            with pytest.raises(PermissionDenied):
                await store.get("other")
            streams = [stream for node in cluster.running.values() for stream in node.engine.sessions._streams]
            monkeypatch.setattr("replica.node.clients.access.RELOAD_INTERVAL_S", 0)  # all replicas reload together
            write_tokens(tmp_path / "tokens.toml", role="read")
            await eventually(lambda: all(stream.ended for stream in streams), "the old streams have ended")
            await store.get("app/key")  # reconnects: a write on the closed stream would have an unknown outcome
            with pytest.raises(PermissionDenied):
                await store.put("app/key", "other")
        async with connect_async(address, **tls) as store:
            with pytest.raises(Unauthenticated):
                await store.get("app/key")


@pytest.mark.parametrize("secured", ["leader", "follower"])
async def test_nothing_is_forwarded_while_only_one_end_requires_tokens(tmp_path, secured):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start(security__tokens=write_tokens(tmp_path / "tokens.toml"))
        address = await follower_address(cluster)
        other = (await cluster.followers())[0] if secured == "leader" else await cluster.leader()
        other.engine.access.tokens = None
        async with connect_async(address, token="app") as store:
            with pytest.raises(Unauthenticated, match="only some replicas require tokens"):
                await store.put("other", "value")


@pytest.mark.parametrize("change", ["enable", "disable"])
@pytest.mark.parametrize("secret", ["password", "token", "login"])
async def test_a_client_is_served_through_a_follower_that_lags_behind_an_auth_change(
    tmp_path, monkeypatch, change, secret
):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start()
        root_token, token = await secure(cluster, PASSWORD)
        address, follower = await follower_address(cluster), (await cluster.followers())[0]
        if secret == "login":
            async with connect_async(address, user="ada", password=PASSWORD) as ada:
                token = await ada.auth.login()
            await eventually(lambda: state_of(follower).auth.logins, "the login")
        logins = dict(state_of(follower).auth.logins)
        if change == "disable":
            async with connect_async(address, token=root_token) as root:
                await root.auth.disable()
            await eventually(lambda: not state_of(follower).auth.enabled, "no authentication")
        refused = lag_behind_auth_change(cluster, follower, logins, monkeypatch)
        credentials = {"user": "ada", "password": PASSWORD} if secret == "password" else {"token": token}
        async with connect_async(address, timeout_s=60.0, **credentials) as store:
            assert await store.get("app/key") is None
        assert len(refused) >= 5


async def test_a_client_is_served_if_authentication_is_disabled_while_its_password_is_verified(tmp_path, monkeypatch):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start()
        root_token, _ = await secure(cluster, PASSWORD)
        address, follower = await follower_address(cluster), (await cluster.followers())[0]
        leader, verify = await cluster.leader(), follower.engine.access.passwords.verify

        async def disable_then_verify(*arguments):
            async with connect_async(address, token=root_token) as root:
                await root.auth.disable()
            await eventually(lambda: not state_of(follower).auth.enabled, "no authentication")
            return await verify(*arguments)

        monkeypatch.setattr(follower.engine.access.passwords, "verify", disable_then_verify)
        secret = password_token("ada", PASSWORD)
        async with await RawSession.open(address, secret, unreachable=leader.engine.leader()[1]) as session:
            assert not state_of(follower).auth.enabled
            assert await session.get(b"app/key") is None


async def test_a_token_file_at_only_the_follower_is_not_taken_for_lag(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start(security__tokens=write_tokens(tmp_path / "tokens.toml"))
        address, leader = await follower_address(cluster), await cluster.leader()
        leader.engine.access.tokens = None
        await ready(cluster)
        async with connect_async(f"127.0.0.1:{leader.client_port}") as store:
            await store.auth.add_user("ada", PASSWORD)
        async with connect_async(address, user="ada", password=PASSWORD) as store:
            with pytest.raises(Unauthenticated, match="only some replicas require tokens"):
                await store.get("app/key")


async def test_enabling_authentication_asks_a_forwarded_client_to_try_again(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start()
        address, leader = await follower_address(cluster), await cluster.leader()
        async with await RawSession.open(address, unreachable=leader.engine.leader()[1]) as session:
            await secure(cluster)
            # A client that was still waiting for its welcome would take UNAUTHENTICATED as final.
            assert (await session.ended()).code == wire.Code.UNAVAILABLE
        async with connect_async(address) as anonymous:
            with pytest.raises(Unauthenticated):
                await anonymous.get("app/key")


async def test_a_forwarded_session_survives_the_leader_and_leaves_no_stream(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start()
        async with connect_async(await follower_address(cluster), timeout_s=60.0) as store:
            await store.add("count", 1)
            await cluster.stop((await cluster.leader()).config.replica)
            await store.add("count", 1)
            assert (await store.get("count")).value == b"2"
        await eventually(lambda: not any(n.engine.sessions.attached for n in cluster.running.values()), "no stream")


async def test_a_partition_cuts_a_forwarded_stream(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start()
        async with connect_async(await follower_address(cluster)) as store:
            await store.put("key", "value")
            follower = (await cluster.followers())[0]
            follower.links.transport.set_faults({peer: LinkFault(blocked=True) for peer in cluster.members})
            with pytest.raises(Unavailable):
                await store.get("key", timeout_s=0.3)


async def test_a_stream_is_forwarded_only_to_the_leader_that_the_client_cannot_reach(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start()
        address, leader = await follower_address(cluster), await cluster.leader()
        for unreachable, forwarded in ((leader.engine.leader()[1], True), ("earlier-leader:7001", False)):
            async with await RawSession.open(address, nonce=b"", unreachable=unreachable) as session:
                assert (session.welcome.replica == leader.config.replica) is forwarded
        async with await attach(leader, unreachable=leader.engine.leader()[1]) as session:
            await session.put(b"key", b"value")


async def test_a_first_write_does_not_follow_a_redirect_into_another_cluster(tmp_path):
    async with nodes(tmp_path / "other", count=1, cluster="other") as other:
        await other.start()
        await other.ready()
        async with behind_nat(tmp_path, [other.members[1][1]] * 3) as cluster:
            await cluster.start()
            async with connect_async(await follower_address(cluster)) as store:
                await store.put("key", "value")
        async with await other.session() as session:
            assert await session.get(b"key") is None


async def test_a_redirect_does_not_bind_the_client_to_a_cluster_that_was_replaced(tmp_path):
    async with behind_nat(tmp_path / "old") as old, nodes(tmp_path / "new", count=1, cluster="new") as new:
        await old.start()
        await new.start()
        await new.ready()
        async with connect_async(f"{await follower_address(old)},{new.members[1][1]}") as store:
            await store.put("key", "value")
        async with await new.session() as session:
            assert await session.get(b"key") == b"value"


async def test_a_client_returns_to_the_leader_after_a_moment_of_overload(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        address, follower = await follower_address(cluster), (await cluster.followers())[0]
        reject_next_handshake(leader := await cluster.leader())
        async with connect_async(address) as store:
            await store.add("count", 1)
            await eventually(lambda: streams_at(leader) and not streams_at(follower), "a direct stream")
            assert (await store.add("count", 1)).value == 2


async def test_a_client_returns_to_the_leader_during_a_forwarded_handshake(tmp_path, monkeypatch):
    monkeypatch.setattr(ForwardedStream, "send", lambda _self, _data: None)
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        address = await follower_address(cluster)
        reject_next_handshake(await cluster.leader())
        async with connect_async(address, timeout_s=20.0, stall_s=60.0) as store:
            await store.put("key", "value")


async def test_a_client_returns_to_a_leader_whose_release_accepts_no_forwarded_streams(tmp_path, monkeypatch):
    monkeypatch.setattr(service, "ATTACH_FORWARDED", "/earlier/release")
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        address = await follower_address(cluster)
        reject_next_handshake(await cluster.leader())
        async with connect_async(address, timeout_s=20.0) as store:
            await store.put("key", "value")


async def test_a_forwarded_client_does_not_wait_at_silent_addresses_after_the_leader_stops(tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        silent = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(3)]
        ports = [sock.getsockname()[1] for sock in silent]
        cluster = await stack.enter_async_context(behind_nat(tmp_path, [f"127.0.0.1:{port}" for port in ports]))
        await cluster.start()
        address = await follower_address(cluster)
        store = await stack.enter_async_context(connect_async(address, timeout_s=60.0, stall_s=1.0))
        await store.add("count", 1)
        store._port.attach = attach_to = AsyncMock(wraps=store._port.attach)
        await cluster.stop((await cluster.leader()).config.replica)
        await store.add("count", 1)
        assert {call.args[0] for call in attach_to.call_args_list} == {address}


async def test_a_token_revoked_at_the_follower_ends_the_stream_that_it_forwards(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        for replica in cluster.members:
            await cluster.start(replica, security__tokens=write_tokens(tmp_path / f"{replica}.toml"))
        address, follower = await follower_address(cluster), (await cluster.followers())[0]
        async with connect_async(address, token="app") as store:
            await store.put("app/key", "value")
            tokens = tmp_path / f"{follower.config.replica}.toml"
            tokens.write_text(tokens.read_text().replace(hash_token("app"), hash_token("another")) + "\n")
            leader = await cluster.leader()
            await eventually(lambda: not streams_at(leader), "no stream")
            with pytest.raises(Unauthenticated):
                await store.get("app/key")


async def test_a_watch_through_one_port_survives_a_change_of_its_token(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start(security__tokens=write_tokens(tmp_path / "tokens.toml"))
        async with connect_async(await follower_address(cluster), token="app") as store:
            await store.put("app/key", "before")
            async with store.watch(key="app/key") as watch:
                streams = [each for node in cluster.running.values() for each in node.engine.sessions._streams]
                tokens = tmp_path / "tokens.toml"
                tokens.write_text(tokens.read_text().replace('["app/"]', '["app/", "more/"]'))
                await eventually(lambda: all(each.ended for each in streams), "the end of the streams")
                with contextlib.suppress(Unauthenticated):  # the client may not have noticed that end yet
                    await store.get("app/key")
                await store.put("app/key", "after")
                assert len((await watch.next()).events) == 1


async def test_a_forwarded_stream_is_not_taken_for_the_followers_gateway(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start()
        async with connect_async(await follower_address(cluster)) as store:
            await store.put("key", "value")
            await store.get("key")
            assert not (await cluster.leader()).links._gateways
