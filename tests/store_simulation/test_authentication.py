"""Clients with valid credentials, at a replica that has yet to learn that authentication is enabled."""

import asyncio

import pytest

import synod
from replica.client.errors import MaybeCommitted, Unauthenticated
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


@pytest.mark.parametrize("password", [PASSWORD, "", "wrong"])
@simulated
async def test_a_write_that_is_ordered_just_after_enabling_counts_with_its_clients_password(password):
    cluster = await start_cluster(replicas=1)
    (node,) = cluster.nodes
    admin = cluster.connect()
    store = synod.connect_async(node.endpoint, **{"user": "root", "password": password} if password else {})
    await admin.auth.add_user("root", PASSWORD)
    await admin.auth.grant_role("root", "root")
    await store.add("count", 1)
    with faults.pause(node.process):
        enabling = asyncio.create_task(admin.auth.enable())
        await asyncio.sleep(0.1)
        write = store.add("count", 1)
        await asyncio.sleep(0.1)
    await enabling
    if password == PASSWORD:
        assert (await write).value == 2
    else:
        with pytest.raises(Unauthenticated):
            await write
