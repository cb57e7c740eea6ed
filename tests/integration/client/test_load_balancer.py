"""Tests of a client whose only endpoint is a load balancer, and which reaches no advertised address."""

import asyncio
from collections import deque
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from replica.client import Unauthenticated, connect_async
from replica.client.artifact_roots import RootRecord, read_root, write_root
from replica.client.transport.grpc import GrpcPort
from tests.integration.node.clients.stream_forwarding_support import behind_nat, write_tokens
from tests.support.nodes import eventually, free_addresses
from tests.support.relays import relay

pytestmark = pytest.mark.heavy


class Balancer:
    """Gives each connection to the next replica, even to a dead one, as before a health check has failed."""

    def __init__(self, relays):
        self.relays = relays
        (self.address,) = free_addresses(1)
        self._order = deque(relays)

    def continue_with(self, node):
        self._order.rotate(-self._order.index(node.config.replica))

    def accept(self, reader, writer):
        self.relays[self._order[0]].accept(reader, writer)
        self._order.rotate(-1)


@asynccontextmanager
async def balanced(directory, **settings):
    """Yield a cluster and its `Balancer`, whose first connection goes to the leader."""
    async with behind_nat(directory) as cluster, AsyncExitStack() as stack:
        await cluster.start(**settings)
        await cluster.ready()
        relays = {n: await stack.enter_async_context(relay("127.0.0.1:0", at[1])) for n, at in cluster.members.items()}
        balancer = Balancer(relays)
        balancer.continue_with(await cluster.leader())
        server = await asyncio.start_server(balancer.accept, *balancer.address.split(":"))
        stack.callback(server.close)
        yield cluster, balancer


@pytest.mark.parametrize("first", ["leader", "follower"])
@pytest.mark.parametrize("fault", ["drop", "refuse"])
async def test_writes_locks_and_watches_survive_the_leader(tmp_path, fault, first):
    async with balanced(tmp_path) as (cluster, balancer):
        if first == "follower":
            balancer.continue_with((await cluster.followers())[0])
        async with (
            connect_async(balancer.address, timeout_s=60, stall_s=1) as store,
            store.lock("job", ttl_s=120) as lock,
            store.watch(key="count", revision=1) as watch,
        ):
            await store.add("count", 1)
            assert (await watch.next()).events
            leader = await cluster.leader()
            getattr(balancer.relays[leader.config.replica], fault)()
            await cluster.stop(leader.config.replica)
            assert (await store.add("count", 1)).value == 2
            assert (await watch.next()).events
            await lock.transaction([])
            balancer.continue_with(leader)
            assert await read_root(store, "md/") == RootRecord()


async def test_a_call_that_only_the_leader_answers_finds_it(tmp_path):
    async with balanced(tmp_path) as (cluster, balancer), connect_async(balancer.address, timeout_s=60) as store:
        await store.get("key")
        balancer.continue_with((await cluster.followers())[0])
        await write_root(store, "md/", RootRecord("s3://files/"))
        await store.get("key")
        assert await read_root(store, "md/") == RootRecord("s3://files/")


async def test_a_failover_waits_for_no_advertised_address(tmp_path, monkeypatch):
    async with balanced(tmp_path) as (cluster, balancer), connect_async(balancer.address, timeout_s=60) as store:
        await store.add("count", 1)
        await eventually(lambda: store._view.forwarded, "the probe of the advertised addresses")
        attach, tried = GrpcPort.attach, set()
        monkeypatch.setattr(GrpcPort, "attach", lambda port, at, hello: tried.add(at) or attach(port, at, hello))
        await cluster.stop((await cluster.leader()).config.replica)
        assert (await store.add("count", 1)).value == 2
        assert tried == {balancer.address}


async def test_a_revoked_token_is_not_reported_as_an_outage(tmp_path, monkeypatch):
    monkeypatch.setattr("replica.node.clients.access.RELOAD_INTERVAL_S", 0)
    tokens = tmp_path / "tokens.toml"
    async with (
        balanced(tmp_path, security__tokens=write_tokens(tokens)) as (_, balancer),
        connect_async(balancer.address, token="app", timeout_s=30) as store,
    ):
        await store.put("app/key", "value")
        tokens.write_text(f'[[tokens]]\nname = "other"\nsha256 = "{"0" * 64}"\nrole = "read"\n')
        await eventually(lambda: not store._main.engine.attached, "the end of the stream")
        with pytest.raises(Unauthenticated):
            await store.get("app/key")
