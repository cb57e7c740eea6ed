"""Tests of early failover on real replicas. No client's ``stall_s`` can pass, so only a named successor frees it."""

import asyncio
from contextlib import nullcontext

import pytest

from deploy import Cluster
from deploy.security.certificates import CertificateAuthority
from replica.client import connect, connect_async
from tests.integration.node.clients.stream_forwarding_support import behind_nat, follower_address, write_tokens
from tests.integration.node.security_support import client_tls, start
from tests.support.nodes import nodes
from tests.support.releases import PREVIOUS, released_sources, using_release

NO_STALL = {"stall_s": 3600.0, "timeout_s": 60.0}

SHORT_ELECTIONS = "election_timeout_min_s=0.4,election_timeout_max_s=0.8"


def silence(node):
    """Make an in-process replica behave like a paused one: its connections stay open, and nothing is answered."""
    node.engine.loop.suspend()
    node.engine.sessions.receive = lambda _stream, _frame: None
    node.engine.await_successor = lambda _silent: asyncio.Future()
    node.engine.watches.end_all = lambda _code, _message: None


@pytest.mark.heavy
async def test_writes_leases_and_watches_follow_the_election_with_tls_and_a_token(tmp_path):
    authority = CertificateAuthority(tmp_path / "certs")
    async with nodes(tmp_path, protocol__options=SHORT_ELECTIONS) as cluster:
        await start(cluster, authority, security__tokens=write_tokens(tmp_path / "tokens.toml"))
        await cluster.ready()
        leader = await cluster.leader()
        options = {"token": "app", **client_tls(authority.client("app")), **NO_STALL}
        async with (
            connect_async(f"127.0.0.1:{leader.client_port}", **options) as store,
            store.watch("app/count") as changes,
            store.lease(60.0) as lease,
        ):
            await store.add("app/count", 1)
            silence(leader)
            added, _ = await asyncio.gather(store.add("app/count", 1), lease.keep_alive())
            assert added.value == 2
            async with asyncio.timeout(60):
                assert [(await anext(changes)).events[0].item.value for _ in range(2)] == [b"1", b"2"]


@pytest.mark.heavy
async def test_a_forwarded_stream_follows_the_election(tmp_path):
    async with behind_nat(tmp_path) as cluster:
        await cluster.start(protocol__options=SHORT_ELECTIONS)
        async with connect_async(await follower_address(cluster), **NO_STALL) as store:
            await store.add("count", 1)
            silence(await cluster.leader())
            assert (await store.add("count", 1)).value == 2


@pytest.mark.heavy
@pytest.mark.timeout(300)
@pytest.mark.parametrize("release", ["", PREVIOUS], ids=["current", "last release"])
def test_a_client_leaves_a_paused_process(tmp_path, release):
    cluster = Cluster.create(tmp_path / "cluster", base_port=0)
    try:
        with using_release(released_sources(tmp_path / "release", release)) if release else nullcontext():
            cluster.up(timeout_s=200)
        leader = cluster.leader(timeout_s=60)
        with connect(cluster.layout.replica(leader).client, **NO_STALL) as store, store.watch("count") as changes:
            store.add("count", 1)
            cluster.pause(leader)
            try:
                assert store.add("count", 1).value == 2
                assert [next(changes).events[0].item.value for _ in range(2)] == [b"1", b"2"]
            finally:
                cluster.resume(leader)
    finally:
        cluster.down(timeout_s=5.0)
