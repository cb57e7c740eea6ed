"""Tests that reads go to the nearest replica and need no quorum where they can, by the replicas' counters."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import pytest

from replica.client import AsyncStore, Compacted, FutureRevision, InvalidArgument, Options, connect_async
from replica.client.session import routing
from replica.client.session.reads import LOCAL
from replica.kv.operations import Get, ListLeases, Put
from replica.node.availability import Condition
from replica.transport.faults import LinkFault
from replica.wire import typed as wire
from replica.wire.v1.admin_pb2 import SwitchProtocolRequest
from tests.integration.client.nearby_reads_support import DistantPort
from tests.support.nodes import WAIT_TIMEOUT_S, RequestRejected, admin, attach, eventually, nodes


def address_of(node):
    return f"127.0.0.1:{node.client_port}"


class Scene:
    """A cluster, and a store beside one of its followers that knows only the leader's address."""

    def __init__(self, cluster, leader, followers):
        self.cluster, self.leader = cluster, leader
        self.near, self.far = followers
        self.port = DistantPort(address_of(leader), address_of(self.near))
        self.store = AsyncStore("distant", Options(timeout_s=60, stall_s=60), opener=lambda *_: self.port)

    def take_counts(self):
        """Return the read batches since the last call, by replica and method."""
        counts = Counter()
        for name in ("leader", "near", "far"):
            methods = getattr(self, name).engine.metrics.reads_by_method
            counts.update({(name, method): count for method, count in methods.items() if count})
            methods.clear()
        return counts

    async def until_reads_at(self, name):
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            while not self.take_counts()[name, "read-index"]:
                await self.store.get("key")

    def cut_off(self):
        for node in (self.leader, self.far):
            node.links.transport.set_faults({self.near.engine.config.replica: LinkFault(blocked=True)})
        self.near.links.transport.set_faults({peer: LinkFault(blocked=True) for peer in self.cluster.members})


@asynccontextmanager
async def open_scene(root, **settings):
    async with nodes(root, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        scene = Scene(cluster, await cluster.leader(), await cluster.followers())
        async with scene.store:
            scene.revision = (await scene.store.put("key", "old")).revision
            await eventually(lambda: scene.near.engine.serves_follower_reads, "feature level 3")
            yield scene


@pytest.fixture(autouse=True)
def no_timeouts(monkeypatch):
    monkeypatch.setattr(routing, "FALLBACK_MIN_S", 60)
    monkeypatch.setattr(routing, "AVOID_S", 60)
    monkeypatch.setattr(routing, "SURVEY_INTERVAL_FIRST_S", 0.05)
    monkeypatch.setattr(routing, "SURVEY_INTERVAL_MAX_S", 0.2)
    monkeypatch.setattr(routing, "LINEARIZABLE_SHARE", 1)  # a busy machine makes the near replica seem farther


@pytest.fixture
async def scene(tmp_path):
    async with open_scene(tmp_path) as scene:
        await scene.until_reads_at("near")
        yield scene


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["multipaxos", "raft", "bodega"])
async def test_only_the_read_that_chooses_the_revision_is_linearizable(tmp_path, monkeypatch, protocol):
    monkeypatch.setattr("replica.client.ranges.PAGE_KEYS", 1)
    async with open_scene(tmp_path, protocol__name=protocol) as scene:
        store = scene.store
        await store.transaction([], [Put(b"key", b"new"), Put(b"key2", b"")])
        await scene.until_reads_at("near")
        assert len(await store.range("key").all()) == 2
        assert (await store.get("key", revision=scene.revision)).value == b"old"
        assert (await store.read_nearby(Get(b"key"))).item.value == b"new"
        assert scene.take_counts() == {("near", "read-index"): 1, ("near", "local"): 3}


@pytest.mark.heavy
async def test_a_store_near_the_leader_opens_no_other_stream(tmp_path, monkeypatch):
    monkeypatch.setattr(routing, "GAIN_MIN_S", 60)
    async with open_scene(tmp_path) as scene:
        for _ in range(5):
            assert (await scene.store.read_nearby(Get(b"key"))).item.value == b"old"
        assert (scene.take_counts(), scene.port.read_streams) == ({("leader", "local"): 5}, 0)


@pytest.mark.heavy
async def test_a_follower_that_knows_no_leader_reports_no_lease_ttls(scene, monkeypatch):
    async with await attach(scene.near, nonce=b"", follower_reads=True) as session:
        monkeypatch.setattr(scene.near.engine, "leader", lambda hint=None: (0, ""))
        with pytest.raises(RequestRejected) as rejected:
            await session.read(ListLeases())
    assert rejected.value.code == wire.Code.NOT_LEADER


@pytest.mark.heavy
async def test_errors_and_leases(scene):
    store = scene.store
    with pytest.raises(FutureRevision):
        await store.get("key", revision=scene.revision + 1)
    assert scene.take_counts() == {("near", "read-index"): 1}
    await store.leases()
    assert scene.take_counts() == {("leader", "read-index"): 1}
    async with await attach(scene.near, nonce=b"", follower_reads=True) as session:
        with pytest.raises(RequestRejected) as rejected:
            await session.read(ListLeases())
    assert rejected.value.code == wire.Code.NOT_LEADER
    with pytest.raises(InvalidArgument, match="a Get or a Range"):
        store.read_nearby(ListLeases())
    await store.compact((await store.put("key", "new")).revision)
    await scene.cluster.converge()
    with pytest.raises(Compacted):
        await store.get("key", revision=scene.revision)


@pytest.mark.heavy
@pytest.mark.parametrize("source", ["write", "watch", "argument"])
async def test_a_replica_that_lacks_a_known_revision_does_not_answer(scene, monkeypatch, source):
    store = scene.store
    monkeypatch.setattr(routing, "FALLBACK_MIN_S", 0.05)
    scene.cut_off()
    async with await scene.cluster.session() as other:
        revision = await other.put(b"key", b"new")
    if source == "write":
        await store.put("another", "")
    elif source == "watch":
        async with store.watch(key="key", revision=revision) as watch:
            await anext(watch)
    read = store.read(Get(b"key", revision)) if source == "argument" else store.read_nearby(Get(b"key"))
    assert (await read).item.value == b"new"


@pytest.mark.heavy
async def test_a_waiting_read_is_answered_when_its_revision_is_applied(scene, monkeypatch):
    ungranted = []
    monkeypatch.setattr(scene.near.engine.loop, "request_read", ungranted.append)
    read = scene.store.read(Get(b"key", scene.revision + 1))
    await eventually(lambda: ungranted, "the read waits")
    await scene.store.put("key", "new")
    assert (await read).item.value == b"new"
    assert scene.take_counts() == {("near", "read-index"): 1}


@pytest.mark.heavy
@pytest.mark.parametrize("fault", ["paused", "stopped", "damaged"])
async def test_a_failing_replica_is_left_and_avoided(scene, monkeypatch, fault):
    monkeypatch.setattr(routing, "NEARER_SHARE", 0.3)  # noise must not select the other follower
    if fault == "paused":
        monkeypatch.setattr(routing, "FALLBACK_MIN_S", 0.05)
        scene.port.paused = scene.port.near
    elif fault == "stopped":
        await scene.cluster.stop(scene.near.engine.config.replica)
    else:
        scene.near.engine.availability.set(Condition.DAMAGED)
    assert (await scene.store.get("key", revision=scene.revision)).value == b"old"
    assert scene.take_counts()["leader", "local"] == 1
    scene.port.paused = ""
    for _ in range(10):
        await scene.store.read_nearby(Get(b"key"))
    assert scene.take_counts() == {("leader", "local"): 10}


@pytest.mark.heavy
async def test_a_replica_is_left_even_if_callers_cancel_before_the_fallback(scene, monkeypatch):
    monkeypatch.setattr(routing, "FALLBACK_MIN_S", 0.05)
    scene.port.paused = scene.port.near
    scene.store.read_nearby(Get(b"key")).cancel()
    nearby = scene.store._router.nearby
    await eventually(lambda: scene.store._router.nearby is not nearby, "the replica is left")


@pytest.mark.parametrize(
    ("timeout_s", "level", "attempt_s"), [(10, LOCAL, 0.29), (0.25, LOCAL, 0.125), (0.1, LOCAL, 0.1), (0.25, 0, 0.25)]
)
def test_a_local_read_keeps_time_for_the_leader_if_its_deadline_allows(monkeypatch, timeout_s, level, attempt_s):
    monkeypatch.setattr(routing, "FALLBACK_MIN_S", 0.25)
    assert routing.attempt_timeout(timeout_s, level, main_round_trip_s=0.02) == pytest.approx(attempt_s)


@pytest.mark.heavy
async def test_a_store_sees_its_own_compaction_beside_a_lagging_replica(scene, monkeypatch):
    monkeypatch.setattr(routing, "FALLBACK_MIN_S", 0.05)
    scene.cut_off()
    await scene.store.compact((await scene.store.put("key", "new")).revision)
    with pytest.raises(Compacted):
        await scene.store.get("key", revision=scene.revision)


@pytest.mark.heavy
async def test_reads_follow_a_change_of_distances(scene):
    scene.port.near = address_of(scene.far)
    await scene.until_reads_at("far")


@pytest.mark.heavy
async def test_closing_completes_the_reads_at_the_nearby_replica(scene):
    scene.port.paused = scene.port.near
    read = scene.store.read_nearby(Get(b"key"))
    await scene.store.close()
    assert (await read).item.value == b"old"


@pytest.mark.heavy
async def test_reads_return_to_the_nearby_replica_after_a_protocol_switch(scene, monkeypatch):
    monkeypatch.setattr(routing, "AVOID_S", 0)
    async with admin(scene.leader) as stub:
        await stub.SwitchProtocol(SwitchProtocolRequest(protocol="raft"))
    await scene.store.put("key", "new")
    assert (await scene.store.read_nearby(Get(b"key"))).item.value == b"new"
    assert (await scene.store.get("key", revision=scene.revision)).value == b"old"
    scene.take_counts()
    await scene.until_reads_at("near")


@pytest.mark.heavy
async def test_a_nearer_replica_of_another_history_is_not_used(tmp_path):
    async with nodes(tmp_path / "former", 1, cluster="former") as former, open_scene(tmp_path / "current") as scene:
        await former.start()
        async with await former.session() as session:
            assert await session.put(b"key", b"lost") == scene.revision
        survivor = address_of(await former.leader())
        port = DistantPort(f"{address_of(scene.leader)},{survivor}", survivor)
        async with AsyncStore("distant", scene.store.options, opener=lambda *_: port) as store:
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                while port.read_streams <= 4:  # until the second survey of the four endpoints
                    assert (await store.get("key", revision=scene.revision)).value == b"old"
        assert former.running[1].engine.metrics.sessions_opened == 1


async def test_a_nearby_read_is_linearizable_without_a_total_order(tmp_path):
    async with nodes(tmp_path, protocol__name="epaxos") as cluster:
        await cluster.start()
        await cluster.ready()
        async with connect_async(cluster.members[1][1], timeout_s=60) as store:
            await store.put("key", "value")
            assert (await store.read_nearby(Get(b"key"))).item.value == b"value"
        methods = sum((node.engine.metrics.reads_by_method for node in cluster.running.values()), Counter())
        assert methods.total()
        assert not methods.keys() & {"local", "stale"}
