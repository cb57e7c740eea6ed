"""Tests of early failover from a silent leader, against fake replicas and in virtual time."""

import asyncio
import functools

import pytest

from replica.client import MaybeCommitted, Unavailable
from replica.client.options import make_options
from replica.client.store import AsyncStore, count_failovers
from replica.client.transport.failover import FALSE_ALARM_S, compare_ballots
from replica.node.leader.changes import HOLD_S, LeaderChanges
from replica.wire.typed import ServerFrame, SilentReplica, StatusReply, WatchNews
from tests.support.doubles import ClusterDouble, DoublePort, StreamDouble
from tests.support.virtual_time import run_in_virtual_time

ELECTION_S = 0.6
STALL_S = 3.0


def in_virtual_time(test):
    @functools.wraps(test)
    def run(*arguments, **keywords):
        run_in_virtual_time(test(*arguments, **keywords))

    return run


def now():
    return asyncio.get_running_loop().time()


class Stream(StreamDouble):
    """Adds ballots, pongs and watches. A paused replica executes what it receives, and sends nothing."""

    cluster: "Cluster"

    def put(self, frame):
        if frame.HasField("welcome"):
            frame.welcome.ballot = self.cluster.ballot if self.cluster.holds_queries else ""
            frame.welcome.local_reads = True
        if self.replica.number not in self.cluster.paused:
            asyncio.get_running_loop().call_later(self.cluster.latency_s, super().put, frame)

    def end(self):
        if self.replica.number not in self.cluster.paused:
            asyncio.get_running_loop().call_later(self.cluster.latency_s + 1e-3, super().end)

    def serve(self, frame):
        super().serve(frame)
        if frame.ping:
            self.put(ServerFrame(pong=ServerFrame.Pong()))
        for watch in frame.watches:
            self.cluster.watched_at.append((self.replica.number, watch.revision))
            self.put(ServerFrame(watch_news=[WatchNews(ids=[watch.id], started=watch.revision or 7)]))


class Cluster(DoublePort):
    """Three replicas with elections, and the port to them."""

    def __init__(self, *, holds_queries=True, seeds=None, exactly_once=True):
        self.state = ClusterDouble(3, exactly_once=exactly_once)
        self.state.limits.watches_max = 10
        super().__init__(self.state, seeds)
        self.holds_queries = holds_queries
        self.ballot, self.paused, self.latency_s = "1.9.1", set(), 0.001
        self.queries, self.watched_at = [], []
        self.stale = {}
        """The fields in which a replica's status differs from the truth, by address."""
        self.changes = LeaderChanges()
        self.changes.publish(1, "replica-1")
        for replica in self.state.replicas:
            replica.attach = functools.partial(self._attach_at, replica)
        if holds_queries:
            self.await_successor = self._await_successor

    def _attach_at(self, replica):
        stream = Stream(replica)
        stream.cluster = self
        return stream

    def connect(self, **options):
        return AsyncStore("double:", make_options({"stall_s": STALL_S, **options}), opener=lambda *_: self)

    def pause_leader(self, election_s=ELECTION_S):
        self.paused.add(self.state.leader)
        asyncio.get_running_loop().call_later(election_s, self.elect, 3)

    def elect(self, leader):
        self.state.leader, self.ballot = leader, f"1.10.{leader}"
        self.changes.publish(leader, f"replica-{leader}")

    async def _await_successor(self, endpoint, silent):
        self.queries.append(endpoint)
        if endpoint not in self.stale:
            await self.changes.wait_for_successor(silent)
        return await self._status(endpoint)

    async def status(self, endpoint):
        self.queries.append(endpoint)
        return await self._status(endpoint)

    async def _status(self, endpoint):
        number, leader = int(endpoint[-1]), self.state.leader
        if number in self.paused:
            await asyncio.Future()
        fields = {"cluster": "double", "replica": number, "leader": leader, "leader_address": f"replica-{leader}"}
        fields |= {"ballot": self.ballot, "revision": self.state.machine.revision}
        members = [{"replica": each.number, "client_address": each.address} for each in self.state.replicas]
        return StatusReply(**fields | self.stale.get(endpoint, {}), members=members)


both_kinds_of_port = pytest.mark.parametrize("holds_queries", [True, False], ids=["held", "polled"])


@both_kinds_of_port
@pytest.mark.parametrize("election_s", [0.4, 0.6, 0.8, 2.0])
@in_virtual_time
async def test_a_write_follows_the_election_and_is_applied_once(holds_queries, election_s):
    cluster = Cluster(holds_queries=holds_queries)
    async with cluster.connect() as store:
        await store.add("count", 1)
        began = now()
        cluster.pause_leader(election_s)
        assert (await store.add("count", 1)).value == 2
        assert now() - began < (election_s + 0.02 if holds_queries else 1.2 * election_s + 0.1)
        assert len(cluster.state.executed) == 3, "both leaders have ordered the second write"
        assert count_failovers(store) == (1, 1)
    if holds_queries:
        assert sorted(cluster.queries) == ["replica-2", "replica-3"]


@both_kinds_of_port
@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
@in_virtual_time
async def test_a_read_follows_the_election(holds_queries, consistency):
    cluster = Cluster(holds_queries=holds_queries, seeds=["replica-1"])
    async with cluster.connect(consistency=consistency) as store:
        await store.get("key")
        began = now()
        cluster.pause_leader()
        await store.get("key")
        assert now() - began < 1.3 * ELECTION_S


@both_kinds_of_port
@in_virtual_time
async def test_a_new_client_does_not_wait_for_the_handshake_of_a_replaced_leader(holds_queries):
    cluster = Cluster(holds_queries=holds_queries)
    cluster.pause_leader()
    async with cluster.connect() as store:
        await store.put("key", "value")
        assert now() < 1.3 * ELECTION_S


@in_virtual_time
async def test_operations_with_short_timeouts_follow_the_election_as_keepalives_must():
    cluster = Cluster()
    async with cluster.connect() as store:
        await store.put("key", "value")
        began = now()
        cluster.pause_leader()
        while True:
            try:
                await store.put("key", "value", timeout_s=0.1)
                break
            except (MaybeCommitted, Unavailable):
                await asyncio.sleep(0.1)
        assert now() - began < ELECTION_S + 0.2


@in_virtual_time
async def test_silence_is_noticed_after_a_sweep_between_a_response_and_the_next_operation():
    cluster = Cluster()
    async with cluster.connect() as store:
        await store.put("key", "value")
        store._main._sweeper.cancel()
        store._main._sweep()
        store._main._stream.put = lambda _frame: True  # as over gRPC, which reports no `writable` either
        cluster.pause_leader()
        await store.put("key", "value")
        assert now() < 2 * ELECTION_S


@both_kinds_of_port
@pytest.mark.parametrize(("latency_s", "probes"), [(0.2, 0), (0.4, 1), (0.9, 2), (1.4, 3), (2.5, 4)])
@in_virtual_time
async def test_a_slow_leader_is_kept_and_its_followers_are_soon_left_alone(holds_queries, latency_s, probes):
    cluster = Cluster(holds_queries=holds_queries)
    async with cluster.connect() as store:
        await store.put("key", "value")
        cluster.latency_s = latency_s
        for _ in range(min(20, int(FALSE_ALARM_S / latency_s))):
            await store.put("key", "value")
        assert cluster.attempts == ["replica-1"]
        assert count_failovers(store) == (0, probes)


@pytest.mark.parametrize(
    ("holds_queries", "stale"),
    [
        (True, {"leader": 2, "ballot": "1.8.2"}),
        (False, {"leader": 2, "revision": 0}),
        (True, {"leader": 2, "ballot": "1.20.2", "cluster": "another"}),
        (True, {"leader": 0, "ballot": "1.20.2"}),
        (True, {"leader": 1, "ballot": "1.20.1"}),
    ],
    ids=["former leader", "former leader without a ballot", "another cluster", "no leader", "elected again"],
)
@in_virtual_time
async def test_only_a_newer_leader_ends_the_wait(holds_queries, stale):
    cluster = Cluster(holds_queries=holds_queries)
    cluster.stale["replica-2"] = stale
    async with cluster.connect() as store:
        await store.put("key", "value")
        cluster.latency_s = STALL_S - 0.2
        await store.put("key", "value")
        assert "replica-2" in cluster.queries
        assert cluster.attempts == ["replica-1"]


@in_virtual_time
async def test_a_write_that_cannot_be_resent_is_not_given_up_for_a_newer_leader():
    cluster = Cluster(exactly_once=False)
    async with cluster.connect() as store:
        await store.put("key", "value")
        cluster.latency_s = 2.0
        asyncio.get_running_loop().call_later(ELECTION_S, cluster.elect, 3)
        await store.put("key", "value")
        assert count_failovers(store) == (0, 0)


@in_virtual_time
async def test_two_replicas_that_report_each_other_do_not_keep_a_client_from_the_third():
    async def report(endpoint, silent):
        if {endpoint, silent.address} != {"replica-1", "replica-2"}:
            await asyncio.Future()
        return StatusReply(cluster="double", replica=int(endpoint[-1]), epoch=9, gone=int(silent.address[-1]))

    cluster = Cluster()
    cluster.state.routing, cluster.await_successor = "nearest", report
    cluster.status = lambda _endpoint: asyncio.Future()  # no replica looks nearer
    async with cluster.connect() as store:
        await store.put("key", "value")
        cluster.paused |= {1, 2}
        await store.put("key", "value", timeout_s=4 * STALL_S)
        assert store._main.engine.replica == 3


@in_virtual_time
async def test_without_a_leader_a_replica_that_no_other_finds_gone_is_kept_for_stall_s():
    cluster = Cluster()
    cluster.state.routing = "nearest"
    async with cluster.connect(region="here") as store:
        await store.put("key", "value")
        began = now()
        cluster.paused.add(1)
        await store.put("key", "value")
        assert STALL_S <= now() - began < STALL_S + 0.1
        assert sorted(cluster.queries) == ["replica-2", "replica-3"]


@both_kinds_of_port
@pytest.mark.parametrize(("replica", "bound_s"), [(1, 1.5), (2, STALL_S + 1.2)], ids=["leader", "follower"])
@in_virtual_time
async def test_a_watch_leaves_a_silent_replica_and_resumes(holds_queries, replica, bound_s):
    cluster = Cluster(holds_queries=holds_queries, seeds=[f"replica-{replica}"])
    async with cluster.connect() as store, store.watch("key", revision=7):
        await asyncio.sleep(20.1)
        assert cluster.watched_at == [(replica, 7)]
        assert not cluster.queries
        if replica == 1:
            cluster.pause_leader()
        cluster.paused.add(replica)
        await asyncio.sleep(bound_s)
        (_, (moved_to, revision)) = cluster.watched_at
        assert moved_to != replica
        assert revision == 7
    if holds_queries:
        assert len(cluster.queries) == 2, "each other replica holds one query"


@in_virtual_time
async def test_a_silent_follower_that_has_become_the_leader_does_not_make_its_clients_poll():
    cluster = Cluster(seeds=["replica-3"])
    async with cluster.connect() as store, store.watch("key"):
        cluster.elect(3)
        cluster.paused.add(3)
        await asyncio.sleep(STALL_S)
        assert sorted(cluster.queries) == ["replica-1", "replica-1", "replica-2", "replica-2"]


@in_virtual_time
async def test_a_held_query_ends_without_an_election():
    changes = LeaderChanges()
    changes.publish(1, "one")
    await changes.wait_for_successor(SilentReplica(replica=2, address="one"))  # a stream that replica 1 forwarded
    assert now() < HOLD_S
    await changes.wait_for_successor(SilentReplica(address="one"))
    assert now() == pytest.approx(HOLD_S, abs=0.01)


@pytest.mark.parametrize(
    ("ballot", "other", "order"),
    [("1.10.1", "1.9.3", 1), ("1.2", "1.2", 0), ("1.9", "2.1", -1), ("", "1.2", None), ("1.2", "view 3", None)],
)
def test_ballots_compare_as_numbers(ballot, other, order):
    assert compare_ballots(ballot, other) == order
