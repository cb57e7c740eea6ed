"""The lease of a key with ``ttl_s`` ends with the key."""

import time

import pytest

from replica.client import Conflict, InvalidArgument, connect_async
from replica.client.coordination.expiring import EXPIRY_LEASES
from replica.kv.operations import GrantLease, KeyBoundLeaseGranted, RevokeLease
from tests.support.etcd import until
from tests.support.restores import restorable_store


def await_key_bound_leases(store):
    """Wait until a new cluster has recorded its feature level."""
    granted = None
    while not isinstance(granted, KeyBoundLeaseGranted):
        time.sleep(0.01)
        granted = store.execute(GrantLease(60_000, key_bound=True))
        store.execute(RevokeLease(granted.lease))


def test_only_a_users_lease_outlives_its_key_also_after_a_restore(tmp_path):
    with restorable_store(tmp_path) as site:
        store = site.connect()
        await_key_bound_leases(store)
        own = store.execute(GrantLease(3_600_000, EXPIRY_LEASES.start)).lease
        store.put("refreshed", "", lease=own)
        for key in ("refreshed", "refreshed", "deleted"):
            store.put(key, "", ttl_s=3600)
        store.delete("deleted")
        assert len(store.leases()) == 2
        site.restore(site.back_up())
        store = site.connect()
        store.delete("refreshed")
        assert [each.lease for each in store.leases()] == [own]


async def test_a_put_in_a_transaction_expires_and_leaves_no_other_lease():
    async with connect_async("memory:") as store:
        async with store.txn() as txn:
            with pytest.raises(InvalidArgument, match="not both"):
                txn.put("kept", "v", lease=1, ttl_s=1)
            txn.put("kept", "replaced", ttl_s=60)
            txn.put("kept", "v", ttl_s=3600)
            txn.put("brief", "v", ttl_s=0.5)
        with pytest.raises(Conflict):  # noqa: PT012 - the end of the block raises
            async with store.txn() as txn:
                await txn.get("other")
                txn.put("lost", "v", ttl_s=3600)
                await store.put("other", "v")

        async def has_one_lease():
            return len(await store.leases()) == 1

        await until(has_one_lease)
        leases = await store.leases()
        assert [(each.lease, each.ttl_ms) for each in leases] == [((await store.get("kept")).lease, 3_600_000)]
        assert [item.key async for item in store.range("")] == [b"kept", b"other"]
