"""Tests of a client that has an endpoint for every replica, and cannot reach the one of a healthy leader."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

from replica.client import SynodError, connect_async
from tests.integration.node.clients.stream_forwarding_support import behind_nat
from tests.support.nodes import eventually, free_addresses
from tests.support.relays import relay


@pytest.mark.heavy
@pytest.mark.parametrize("advertised", [True, False], ids=["advertised", "behind NAT"])
@pytest.mark.parametrize("fault", ["drop", "refuse"])
async def test_a_client_goes_through_a_follower_and_returns(tmp_path, fault, advertised):
    seeds = free_addresses(3)
    async with behind_nat(tmp_path, seeds if advertised else None) as cluster, AsyncExitStack() as stack:
        relays = {
            seed: await stack.enter_async_context(relay(seed, client))
            for seed, (_, client) in zip(seeds, cluster.members.values(), strict=True)
        }
        await cluster.start()
        await cluster.ready()
        async with connect_async(",".join(seeds), timeout_s=30, stall_s=1.5) as store:
            async with store.lock("job", ttl_s=60) as lock:
                leader = seeds[store._main.engine.replica - 1]
                getattr(relays[leader], fault)()
                async with asyncio.timeout(30):  # like the renewals of a short lease, these time out before `stall_s`
                    while store._main._endpoint == leader:
                        with suppress(SynodError):
                            await lock.lease.keep_alive(timeout_s=0.2)
                assert (await store.add("count", 1)).value == 1
                await lock.transaction([])
            relays[leader].heal()
            await eventually(lambda: store._main._endpoint == seeds[store._main.engine.replica - 1], "a direct stream")
            assert (await store.add("count", 1)).value == 2

            getattr(relays[leader], fault)()
            assert (await store.add("count", 1)).value == 3
            async with connect_async(",".join(seeds), timeout_s=30, stall_s=1.5) as newcomer:
                assert (await newcomer.add("count", 1)).value == 4
            relays[leader].heal()  # delivers the first transmission of the third addition
            assert (await store.add("count", 1)).value == 5
