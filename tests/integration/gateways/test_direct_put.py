"""A lone put at the leader has no session: it is applied at most once, and an unknown outcome is reported as such."""

import asyncio

import pytest

from replica.consensus.interface import Yield
from replica.node.telemetry.stages import SKIPPED_MAX
from replica.rpc import Channel, RpcError
from replica.transport import LinkFault
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.node.administration.membership_support import change
from tests.support.etcd import call
from tests.support.nodes import LONG_ELECTION_TIMEOUTS, nodes

pytestmark = pytest.mark.heavy


@pytest.fixture(params=["multipaxos", "raft"])
async def cluster(tmp_path, request):
    settings = {"protocol__name": request.param, "protocol__options": LONG_ELECTION_TIMEOUTS}
    async with nodes(tmp_path, etcd__enabled=True, sync_mode="inline", **settings) as made:
        await made.start()
        await made.ready()
        yield made


async def put(replica, **fields):
    async with Channel(f"127.0.0.1:{replica.client_port}") as channel:
        await call(channel, "Cluster/MemberList", pb.MemberListRequest(), pb.MemberListResponse)
        return await call(channel, "KV/Put", pb.PutRequest(key=b"k", **fields), pb.PutResponse)


def before_proposing(replica, monkeypatch, action):
    """Run ``action`` just before each session-less put is proposed. Return a list that records those puts."""
    propose, seen = replica.engine.propose_detached, []

    def proposing(operations, count, done, **options):
        if b"lone" in operations:
            seen.append(action())
        propose(operations, count, done, **options)

    monkeypatch.setattr(replica.engine, "propose_detached", proposing)
    return seen


async def test_a_direct_put_succeeds_and_fails_like_any_other(cluster, monkeypatch):
    leader = await cluster.leader()
    seen = before_proposing(leader, monkeypatch, lambda: None)
    await put(leader, value=b"lone 1")
    with pytest.raises(RpcError, match="requested lease not found"):
        await put(leader, value=b"lone 2", lease=5)
    before = (await put(leader, value=b"lone 3", prev_kv=True)).prev_kv
    assert (before.value, before.version, len(seen)) == (b"lone 1", 1, 3)


async def test_direct_puts_are_sampled_for_the_latency_by_stage(cluster, monkeypatch):
    leader = await cluster.leader()
    seen, stages = before_proposing(leader, monkeypatch, lambda: None), leader.engine.metrics.stages
    before = stages.histograms["total"].count
    for _ in range(SKIPPED_MAX):
        await put(leader, value=b"lone")
    assert len(seen) == SKIPPED_MAX
    assert stages.histograms["total"].count > before
    assert stages.command is None


async def test_a_put_rejected_during_leader_transfer_goes_to_the_next_leader(cluster, monkeypatch):
    leader = await cluster.leader()
    seen = before_proposing(leader, monkeypatch, lambda: leader.engine.loop.post(Yield()))
    await put(leader, value=b"lone")
    before = (await put(leader, prev_kv=True)).prev_kv
    assert (before.value, before.version, len(seen)) == (b"lone", 1, 1)


async def test_a_put_that_may_have_been_decided_is_not_retried(cluster, monkeypatch):
    leader, followers = await cluster.leader(), await cluster.followers()
    unheard = {leader.config.replica: LinkFault(blocked=True)}
    before_proposing(leader, monkeypatch, lambda: [each.links.transport.set_faults(unheard) for each in followers])
    with pytest.raises(RpcError, match="request timed out"):
        await put(leader, value=b"lone")
    for each in followers:
        each.links.transport.set_faults({}, heal=True)
    before = (await put(await cluster.leader(), prev_kv=True)).prev_kv
    assert (before.value, before.version) == (b"lone", 1)


async def test_a_put_at_a_stalled_leader_times_out(cluster, monkeypatch):
    leader = await cluster.leader()
    monkeypatch.setattr(leader._gateway.store._direct_put, "_timeout_s", 0.01)
    async with leader.engine.loop.quiesced():
        with pytest.raises(RpcError, match="request timed out"):
            await put(leader, value=b"lone")


async def test_a_put_between_two_epochs_is_answered_in_the_second(cluster, monkeypatch):
    leader, followers = await cluster.leader(), await cluster.followers()
    store, between, arrived = leader._gateway.store, asyncio.Event(), asyncio.Event()
    quiesce, put_for = leader.engine.loop.quiesce, store.put_for

    async def slow_quiesce(**options):
        await quiesce(**options)
        if leader.engine.loop.sealed:
            between.set()
            await arrived.wait()

    async def put_between():
        await between.wait()
        await put(leader, value=b"lone")

    monkeypatch.setattr(leader.engine.loop, "quiesce", slow_quiesce)
    monkeypatch.setattr(store, "put_for", lambda *args, **flags: (arrived.set(), put_for(*args, **flags)))
    await asyncio.gather(put_between(), change(leader, remove=followers[0].config.replica))
    before = (await put(leader, prev_kv=True)).prev_kv
    assert (before.value, before.version) == (b"lone", 1)
