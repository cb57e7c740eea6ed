"""Tests of reconfiguration: rejected changes have no effect, and a learner catches up before it votes."""

import asyncio
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from replica.node.administration import reconfiguration
from replica.transport import LinkRefused, RefusalCode
from replica.wire import typed as wire
from tests.integration.node.administration.membership_support import assert_rejected, change
from tests.support.nodes import attach, eventually, free_addresses, nodes

pytestmark = pytest.mark.heavy

STABLE_LEADER = "election_timeout_min_s=4.0,election_timeout_max_s=6.0"
"""Election timeouts that keep the leader in place throughout a learner's catch-up on a busy machine."""


async def test_the_last_member_cannot_be_removed(tmp_path: Path) -> None:
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        node = await cluster.leader()
        await assert_rejected(node, grpc.StatusCode.INVALID_ARGUMENT, "is the last member", remove=1)
        await assert_rejected(node, grpc.StatusCode.INVALID_ARGUMENT, "name a replica to remove or one to add")
        await assert_rejected(node, grpc.StatusCode.INVALID_ARGUMENT, "replica 7 is not a member", remove=7)
        session = await cluster.session()
        await session.close()


async def test_a_removal_that_would_leave_no_live_majority_is_rejected(tmp_path: Path) -> None:
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        up, down = (node.config.replica for node in await cluster.followers())
        await cluster.stop(down)
        await eventually(
            lambda: not leader.links.transport.peers()[down].connected, "the leader notices the disconnect"
        )
        await assert_rejected(leader, grpc.StatusCode.FAILED_PRECONDITION, "2 are a majority", remove=up)
        reply = await change(leader, remove=down)
        assert reply.epoch == 2
        assert set(leader.engine.driver.configuration.replicas) == {leader.config.replica, up}


async def test_another_replica_leads_after_the_leader_is_removed(tmp_path: Path) -> None:
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        await change(leader, remove=leader.config.replica)
        await leader.failed
        await cluster.stop(leader.config.replica)
        assert (await cluster.leader()) is not leader
        session = await cluster.session()
        await session.close()


async def test_a_replica_that_never_requests_the_state_is_not_added(tmp_path: Path) -> None:
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        peer, client = free_addresses(2)
        await assert_rejected(
            leader,
            grpc.StatusCode.FAILED_PRECONDITION,
            "replica 4 did not catch up within 0.2 s .it never asked for the state.*a longer --timeout",
            remove=(await cluster.followers())[0].config.replica,
            add=4,
            peer_address=peer,
            client_address=client,
            catch_up_s=0.2,
        )
        await assert_rejected(
            leader,
            grpc.StatusCode.INVALID_ARGUMENT,
            "catch_up_s: -1",
            add=4,
            peer_address=peer,
            client_address=client,
            catch_up_s=-1.0,
        )
        async with await cluster.session() as session:
            await session.put(b"key", b"as before")


@pytest.mark.parametrize("protocol", ["multipaxos", "fpaxos", "raft"])
async def test_a_learner_catches_up_before_it_votes(tmp_path: Path, protocol: str, monkeypatch: Any) -> None:
    async with nodes(tmp_path, protocol__name=protocol, protocol__options=STABLE_LEADER) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        session = await attach(leader)
        for number in range(20):
            await session.put(b"before %d" % number, b"value")
        peer, client = free_addresses(2)
        held, release = asyncio.Event(), asyncio.Event()
        caught_up = reconfiguration.wait_until_caught_up

        async def hold_when_caught_up(learners: Any, learner: int) -> None:
            await caught_up(learners, learner)
            held.set()
            await release.wait()
            await caught_up(learners, learner)

        monkeypatch.setattr(reconfiguration, "wait_until_caught_up", hold_when_caught_up)
        new = await cluster.join(4, peer, client)

        async def never_fetch(*_: Any) -> bool:
            return False

        # Disable the snapshot fetch at the seal, so that all of its state comes from learner catch-up.
        monkeypatch.setattr(new.fetcher, "fetch", never_fetch)
        removed = (await cluster.followers())[0]
        changing = asyncio.create_task(
            change(leader, remove=removed.config.replica, add=4, peer_address=peer, client_address=client)
        )
        await held.wait()
        for number in range(20):
            await session.put(b"during %d" % number, b"value")
        reached = leader.engine.state.machine.applied
        await eventually(
            lambda: new.engine.state.machine.applied == reached, "the learner applies the concurrent writes"
        )
        assert leader.engine.driver.epoch == 1
        assert 4 not in leader.engine.driver.configuration.replicas
        assert not new.engine.started
        assert "learns from replica" in new.links.readiness_problem()
        assert new.disk.storage.manifest is None, "a learner must not be recoverable as a member"
        release.set()
        assert (await changing).epoch == 2
        await removed.failed
        await cluster.stop(removed.config.replica)
        await cluster.ready()
        await session.close()
        assert new.engine.metrics.snapshots_installed == 0
        # Make the new member necessary for a majority.
        other = next(node for node in await cluster.followers() if node is not new)
        await cluster.stop(other.config.replica)
        async with await cluster.session() as again:
            assert await again.get(b"during 19") == b"value"
            await again.put(b"after", b"value")
        await cluster.converge()


async def test_an_interrupted_learner_catch_up_changes_nothing_and_is_retried(tmp_path: Path, monkeypatch: Any) -> None:
    async with nodes(tmp_path, protocol__options=STABLE_LEADER) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        async with await attach(leader) as session:
            await session.put(b"key", b"value")
        learners = leader.engine.learners
        feeds = []
        begin = learners.begin

        def abort_first(learner: int, start: int) -> Any:
            feed = begin(learner, start)
            feeds.append(feed)
            if len(feeds) == 1:
                feed.abort("injected failure")
            return feed

        monkeypatch.setattr(learners, "begin", abort_first)
        peer, client = free_addresses(2)
        await cluster.join(4, peer, client)
        reply = await change(leader, add=4, peer_address=peer, client_address=client)
        assert reply.epoch == 2
        assert len(feeds) >= 2
        await cluster.ready()
        await cluster.converge()
        await eventually(lambda: not learners.feeds, "the end of the catch-up")


async def test_a_leader_change_during_learner_catch_up_changes_nothing(tmp_path: Path, monkeypatch: Any) -> None:
    async with nodes(tmp_path, protocol__options=STABLE_LEADER) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        peer, client = free_addresses(2)
        never = asyncio.Event()
        caught_up = reconfiguration.wait_until_caught_up

        async def not_yet(learners: Any, learner: int) -> None:
            await (never.wait() if learners is leader.engine.learners else caught_up(learners, learner))

        monkeypatch.setattr(reconfiguration, "wait_until_caught_up", not_yet)
        await cluster.join(4, peer, client)
        changing = asyncio.create_task(change(leader, add=4, peer_address=peer, client_address=client))
        await eventually(lambda: leader.engine.learners.feeds, "the start of the catch-up")
        async with grpc.aio.insecure_channel(f"127.0.0.1:{leader.client_port}") as channel:
            await wire.admin_stub(channel).Yield(wire.YieldRequest())
        with pytest.raises(grpc.aio.AioRpcError, match="the configuration was not changed: not leader"):
            await changing
        await eventually(lambda: not leader.engine.learners.feeds, "the end of the catch-up")
        assert await change(await cluster.leader(), add=4, peer_address=peer, client_address=client)
        await cluster.ready()
        await cluster.converge()


async def test_a_stale_refusal_from_before_a_replica_joined_does_not_stop_it(tmp_path: Path) -> None:
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        node = await cluster.leader()
        node.host.notified(LinkRefused(2, RefusalCode.NOT_A_MEMBER, "replica 1 is not a member of epoch 0", 0))
        assert not node.failed.done()
        node.host.notified(LinkRefused(2, RefusalCode.NOT_A_MEMBER, "replica 1 is not a member of epoch 2", 1))
        assert "epoch 2" in str(await node.failed)
