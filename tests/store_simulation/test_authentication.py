"""Clients with valid credentials, at a replica that has yet to learn that authentication is enabled."""

import asyncio

import pytest

import synod
from replica.client.errors import MaybeCommitted
from replica.kv.operations import Added

from . import faults
from .accounts import PASSWORD, enable_authentication
from .cluster import start_cluster
from .scripted import simulated
from .sick_members_support import THREADED

pytestmark = pytest.mark.heavy


@simulated
async def test_a_client_with_a_password_is_served_if_it_connects_while_authentication_is_being_enabled():
    cluster = await start_cluster(replicas=1, settings=THREADED)
    (node,) = cluster.nodes

    async def add():
        async with synod.connect_async(node.endpoint, user="service", password=PASSWORD) as store:
            return await store.add("count", 1)

    with faults.delay_syncs(node.machine, 0.05):
        enabling, writes = asyncio.create_task(enable_authentication(cluster.connect(), ["service"])), []
        while not enabling.done():
            writes.append(asyncio.create_task(add()))
            await asyncio.sleep(0.03)
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
    await enabling
    # A write that was proposed anonymously, but is ordered after the change, is in flight and may fail.
    assert {type(outcome) for outcome in outcomes} - {MaybeCommitted} == {Added}, outcomes
