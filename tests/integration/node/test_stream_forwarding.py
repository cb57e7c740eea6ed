"""Tests of followers that forward the streams of clients which cannot reach the leader."""

from __future__ import annotations

import contextlib

import pytest

from deploy.certificates import CertificateAuthority
from replica.client import PermissionDenied, Unauthenticated, Unavailable, connect_async
from replica.node.clients.access import hash_token
from replica.transport import LinkFault
from tests.integration.node.test_security import client_tls, start
from tests.support.nodes import RawSession, attach, eventually, free_addresses, nodes


@contextlib.asynccontextmanager
async def behind_nat(directory, advertised=None):
    """Yield three replicas, not yet started, that advertise addresses at which nothing listens."""
    async with nodes(directory) as cluster:
        outside = dict(zip(cluster.members, advertised or free_addresses(3), strict=True))
        cluster.settings["members"] = ",".join(f"{n}={at[0]}/{outside[n]}" for n, at in cluster.members.items())
        yield cluster


async def follower_address(cluster):
    await cluster.ready()
    return f"127.0.0.1:{(await cluster.followers())[0].client_port}"


def write_tokens(path, *, role="write"):
    path.write_text(f'[[tokens]]\nname = "app"\nsha256 = "{hash_token("app")}"\nrole = "{role}"\nprefixes = ["app/"]\n')
    return str(path)


async def test_the_leader_enforces_the_token_of_a_forwarded_client(tmp_path):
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
            write_tokens(tmp_path / "tokens.toml", role="read")
            await eventually(lambda: not any(n.engine.sessions.attached for n in cluster.running.values()), "no stream")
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
        other.engine.sessions.callers._tokens = None
        async with connect_async(address, token="app") as store:
            with pytest.raises(Unauthenticated, match="only some replicas require tokens"):
                await store.put("other", "value")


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
