"""Tests of WPaxos on running replicas: key stealing, zone loss, per-key catch-up and unsupported operations.

By default each replica is its own zone. Three replicas give f_z = 1 and f_n = 0; three zones of three give f_n = 1.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from replica.client import AsyncStore, connect_async
from replica.client.errors import Unsupported
from tests.support.nodes import Nodes, eventually, nodes

from .per_key_protocols_support import converge, ready, state, urls, value

pytestmark = pytest.mark.heavy

WRITERS = 6
WRITES = 20

ACCESSES = 5
"""Enough consecutive accesses from one zone for the owner to offer the key to that zone."""


def owner_of(cluster: Nodes, replica: int, key: str) -> int | None:
    """Return the owner of ``key`` according to ``replica``."""
    protocol: Any = cluster.running[replica].engine.driver.protocol
    owner: int | None = protocol.owner_of(key)
    return owner


def owned_by(cluster: Nodes, owner: int, key: str) -> Callable[[], bool]:
    return lambda: all(owner_of(cluster, replica, key) == owner for replica in cluster.running)


async def test_many_writers_of_one_key_on_all_replicas_get_one_order(tmp_path):
    async with nodes(tmp_path, protocol__name="wpaxos") as cluster:
        await cluster.start()
        await ready(cluster)

        async def writer(number: int) -> None:
            async with connect_async(urls(cluster, 1 + number % 3)) as store:
                for write in range(WRITES):
                    await store.add("counter", 1)
                    await store.put("last", f"{number}-{write}")

        await asyncio.gather(*(writer(number) for number in range(WRITERS)))
        await converge(cluster)
        async with connect_async(urls(cluster)) as store:
            assert await value(store, "counter") == b"%d" % (WRITERS * WRITES)
            last = await store.get("last")
        assert last is not None
        assert last.mod_revision == WRITERS * WRITES


async def test_a_key_moves_to_where_it_is_used_with_its_value_and_its_sessions(tmp_path):
    async with nodes(tmp_path, protocol__name="wpaxos", protocol__options={"steal_rest_s": 0.0}) as cluster:
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster, 1)) as first:
            for _ in range(ACCESSES):
                await first.add("n", 1)
            sessions = dict(state(cluster, 1).find(b"n").sessions)  # type: ignore[union-attr]
            total = ACCESSES
            async with asyncio.timeout(60):
                # Retry on a busy machine: a missed offer is repeated while the key is in use, and a client that failed
                # over to another replica returns when it reconnects.
                while total == ACCESSES or not owned_by(cluster, 3, "n")():
                    async with connect_async(urls(cluster, 3)) as other:
                        for _ in range(ACCESSES):
                            total += 1
                            assert (await other.add("n", 1)).value == total
            await converge(cluster)
            record = state(cluster, 3).find(b"n")
            assert record is not None
            assert sessions.keys() < record.sessions.keys()
            assert await value(first, "n") == b"%d" % total


@pytest.mark.parametrize(("count", "options", "lost"), [(3, {}, (1,)), (9, {"zones": 3}, (1, 4, 7))], ids=str)
async def test_keys_of_a_lost_zone_become_writable_again_and_other_keys_stay_available(tmp_path, count, options, lost):
    async with nodes(tmp_path, count, protocol__name="wpaxos", protocol__options=options) as cluster:
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster, 1)) as here, connect_async(urls(cluster, 2)) as there:
            await here.put("lost", b"1")
            await there.put("kept", b"1")
        async with connect_async(urls(cluster, 2)) as store:
            # A replica that stalls on a busy machine may have lost the key, so move it back to its first owner.
            async with asyncio.timeout(60):
                while not owned_by(cluster, 1, "lost")():
                    async with connect_async(urls(cluster, 1)) as here:
                        for _ in range(ACCESSES):
                            await here.put("lost", b"1")
            await asyncio.gather(*(cluster.stop(replica) for replica in lost))
            await store.put("kept", b"2")
            await store.put("lost", b"2")
            assert owner_of(cluster, 2, "lost") not in lost
            assert await value(store, "lost") == b"2"
            await cluster.start(*lost)
            await ready(cluster)
            await converge(cluster)
            assert await value(store, "lost") == b"2"
            assert await value(store, "kept") == b"2"


async def test_a_replica_that_missed_everything_receives_every_key(tmp_path):
    async with nodes(tmp_path, protocol__name="wpaxos", snapshot__every_positions=20) as cluster:
        await cluster.start()
        await ready(cluster)
        await cluster.stop(3)
        async with connect_async(urls(cluster, 1, 2)) as store:
            await asyncio.gather(*(store.put(f"k{write % 30}", str(write)) for write in range(300)))
        await cluster.start(3)
        await ready(cluster)
        await converge(cluster)
        async with connect_async(urls(cluster, 3)) as store:
            assert await value(store, "k7") is not None


async def test_an_isolated_replica_reports_too_few_members_rather_than_no_leader(tmp_path):
    async with nodes(tmp_path, protocol__name="wpaxos") as cluster:
        await cluster.start()
        await ready(cluster)
        await cluster.stop(1, 2)
        left = cluster.running[3]
        await eventually(left.links.readiness_problem, "the replica is not ready")
        assert "too few members" in left.links.readiness_problem()


async def write_two(store: AsyncStore) -> None:
    async with store.txn() as transaction:
        transaction.put("a", b"1")
        transaction.put("b", b"1")


async def test_multi_key_transactions_are_rejected_with_a_reason(tmp_path):
    async with nodes(tmp_path, protocol__name="wpaxos") as cluster:
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster)) as store:
            with pytest.raises(Unsupported, match="one by one"):
                await write_two(store)
            assert await store.put("a", b"1", if_revision=0) is not None
