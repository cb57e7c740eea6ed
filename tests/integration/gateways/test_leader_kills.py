"""Counters kept by get and compare-and-swap through all replicas, on real processes, while leaders are killed."""

import asyncio
import itertools

import pytest

from deploy import Cluster
from replica.rpc import Channel, RpcError, Status
from tests.integration.gateways.gateway_support import get
from tests.integration.gateways.single_key_support import swap
from tests.support.nodes import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

KEYS = [b"a", b"b", b"c"]


class Counters:
    """Each value is unique, and each swap names the revision it read: so a key's versions form one chain."""

    def __init__(self):
        self.seen = dict.fromkeys(KEYS, 0)
        """The highest version that any finished request has written or read."""
        self.values = {}
        """By key and version."""
        self.refused = set()
        self.succeeded = self.unknown = 0
        self.running = True
        self._names = itertools.count()

    def observe(self, key, version, value):
        assert self.values.setdefault((key, version), value) == value, "two writes of one version"
        self.seen[key] = max(self.seen[key], version)

    async def read(self, channel, key):
        floor = self.seen[key]
        found = (await get(channel, key)).kvs
        version, revision = (found[0].version, found[0].mod_revision) if found else (0, 0)
        assert version >= floor, "a stale read"
        if found:
            self.observe(key, version, found[0].value)
        return version, revision

    async def increment(self, channel, key):
        version, revision = await self.read(channel, key)
        value = b"%d" % next(self._names)
        self.unknown += 1
        response = await swap(channel, key, revision, value)
        self.unknown -= 1
        if response.succeeded:
            self.succeeded += 1
            self.observe(key, version + 1, value)
        else:
            self.refused.add(value)
            (found,) = response.responses[0].response_range.kvs
            assert found.version > version
            self.observe(key, found.version, found.value)

    async def work(self, address, key):
        async with Channel(address) as channel:
            while self.running:
                try:
                    await self.increment(channel, key)
                except RpcError as error:
                    if error.status is not Status.UNAVAILABLE:
                        raise
                    await asyncio.sleep(0.05)

    async def progress(self, workers):
        goal = self.succeeded + 60
        await eventually(lambda: self.succeeded >= goal or any(each.done() for each in workers), "progress", 120)


async def under_load(cluster, disruptions):
    counters = Counters()
    workers = [asyncio.ensure_future(counters.work(address, key)) for address in cluster.endpoints for key in KEYS]
    try:
        await counters.progress(workers)
        for disrupt in disruptions:
            await asyncio.to_thread(disrupt)
            await counters.progress(workers)
    finally:
        counters.running = False
        await asyncio.gather(*workers)
    async with Channel(cluster.endpoints[0]) as channel:
        total = sum([(await counters.read(channel, key))[0] for key in KEYS])
    assert counters.succeeded <= total <= counters.succeeded + counters.unknown
    assert counters.refused
    assert not counters.refused & set(counters.values.values()), "a swap took effect and was reported as failed"


@pytest.fixture
def cluster(tmp_path):
    made = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0, node={"etcd": {"enabled": True}})
    yield made
    made.down()


def kill_and_restart(cluster, replica):
    cluster.kill(replica)
    cluster.start(replica, timeout_s=120)


def leader_of(cluster):
    cluster.wait_ready(timeout_s=120)
    return cluster.leader()


async def test_no_read_is_stale_and_no_swap_is_lost_or_repeated(cluster):
    await asyncio.to_thread(cluster.up, timeout_s=120)
    await under_load(cluster, [lambda: kill_and_restart(cluster, leader_of(cluster))] * 3)
