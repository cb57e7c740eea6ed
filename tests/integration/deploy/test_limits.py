"""Tests of maximum-size keys and values under every protocol, across restart, snapshot and backup."""

import asyncio
import random

import pytest

from deploy import Cluster
from deploy.administration import admin
from deploy.commands.restore import restore_cluster
from replica.client import TooLarge, connect, connect_async
from replica.consensus.registry import available, find_protocol
from replica.kv.operations import KEY_BYTES_MAX, VALUE_BYTES_MAX

from .backup_support import synod

pytestmark = pytest.mark.heavy

LARGEST = random.Random(0).randbytes(VALUE_BYTES_MAX)
ZEROS, ONES = bytes(KEY_BYTES_MAX), b"\xff" * KEY_BYTES_MAX
PREFIX = b"\xe9\x00" * (KEY_BYTES_MAX // 2 - 2)
MANY = 1100
"""This many maximum-length keys exceed one peer message."""


def contents():
    edges = {b"p" * length: b"%d" % length for length in (250, 251, 500, 501, 502, 510, 511, 512, 990)}
    return {ZEROS: LARGEST, ONES: LARGEST[::-1], **edges, **{PREFIX + b"%04d" % n: b"%d" % n for n in range(MANY)}}


def write(endpoints, items):
    async def run():
        async with connect_async(",".join(endpoints), timeout_s=60) as store:
            await asyncio.gather(*(store.put(key, value) for key, value in items.items()))

    asyncio.run(run())


def assert_holds(endpoints, items, protocol):
    capabilities = find_protocol(protocol).capabilities
    options = {} if capabilities.linearizable else {"consistency": "stale"}

    async def run():
        async with connect_async(",".join(endpoints), timeout_s=60) as store:
            async with asyncio.timeout(120):
                while True:
                    found = await asyncio.gather(*(store.get(key, **options) for key in items))
                    same = [item and (item.key, item.value) for item in found] == list(items.items())
                    if same or capabilities.linearizable:
                        break
            assert same
            if capabilities.transactions:
                same = [(item.key, item.value) async for item in store.range(prefix=b"")] == sorted(items.items())
                assert same
                backwards = [item.key async for item in store.range(prefix=b"", reverse=True, keys_only=True)]
                assert backwards == sorted(items, reverse=True)

    asyncio.run(run())


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("protocol", available())
def test_the_longest_keys_and_largest_values_survive_everything(tmp_path, protocol):
    capabilities = find_protocol(protocol).capabilities
    replicas = 1 if protocol == "null" else 3
    cluster = Cluster.create(tmp_path / "cluster", replicas=replicas, protocol=protocol, base_port=0)
    items = contents()
    try:
        cluster.up()
        write(cluster.endpoints[:1], items)
        with connect(",".join(cluster.endpoints), timeout_s=60) as store:
            if capabilities.compare_and_set:
                swapped = store.put(ZEROS, LARGEST[::-1], if_revision=store.get(ZEROS).mod_revision, previous=True)
                assert swapped.previous.value == items[ZEROS]
                items[ZEROS] = LARGEST[::-1]
            assert store.delete(PREFIX + b"0007").count == 1
            del items[PREFIX + b"0007"]
        assert_holds(cluster.endpoints[-1:], items, protocol)

        for endpoint in () if capabilities.registers else cluster.endpoints:
            admin.take_snapshot(endpoint)
        later = {ONES[:-1]: LARGEST}
        write(cluster.endpoints, later)
        items |= later
        for entry in cluster.layout.replicas:
            cluster.kill(entry.replica)
        cluster.up()
        assert_holds(cluster.endpoints, items, protocol)

        if capabilities.reconfiguration and replicas > 1:
            cluster.replace(1, timeout_s=120)
            assert admin.status(cluster.endpoints[0]).feature_level >= 2
            assert_holds(cluster.endpoints[:1], items, protocol)
        if capabilities.total_order:
            synod("verify", "--endpoints", ",".join(cluster.endpoints))
            synod("backup", str(tmp_path / "backup"), "--endpoints", ",".join(cluster.endpoints))
    finally:
        cluster.down(timeout_s=5.0)
    if capabilities.total_order:
        restored = restore_cluster(tmp_path / "backup", tmp_path / "restored", protocol="raft", base_port=0)
        try:
            restored.up()
            assert_holds(restored.endpoints, items, "raft")
        finally:
            restored.down(timeout_s=5.0)


def test_a_store_on_a_file_takes_the_limits_and_no_more(tmp_path):
    with connect(f"file:{tmp_path}/data") as store:
        lease = store.lease(600)
        store.put(ZEROS, LARGEST, lease=lease.id)
        store.put(ONES, b"stays")
        for key, value in ((ZEROS + b"\x00", b""), (ZEROS, LARGEST + b"!")):
            with pytest.raises(TooLarge):
                store.put(key, value)
        assert [item.key for item in store.range(first=ZEROS, last=ZEROS + b"\x00")] == [ZEROS]
        assert [item.key for item in store.range(first=ZEROS + b"\x00")] == [ONES]
        lease.revoke()
    with connect(f"file:{tmp_path}/data") as store:
        assert [item.key for item in store.range(prefix=b"")] == [ONES]
