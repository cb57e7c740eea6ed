"""Membership changes beside a member that is silent, although its connections are open."""

import socket

import grpc
import pytest

from replica.node.availability import Condition
from replica.node.maintenance.reachability import nominal_leader
from replica.transport import LinkFault
from tests.integration.node.administration.membership_support import assert_rejected, change
from tests.support.nodes import eventually, free_addresses, nodes

pytestmark = pytest.mark.heavy


@pytest.fixture
async def cluster(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        yield cluster


def cut(one, other):
    for source, target in ((one, other), (other, one)):
        source.links.transport.set_faults({target.config.replica: LinkFault(blocked=True)})


def mute(node):
    node.links.transport.set_faults(dict.fromkeys(range(1, 5), LinkFault(blocked=True)))


async def start_newcomer(cluster):
    peer, client = free_addresses(2)
    await cluster.join(4, peer, client)
    return {"add": 4, "peer_address": peer, "client_address": client}


@pytest.mark.parametrize("silence", [mute, lambda node: node.engine.availability.set(Condition.STALLED_DISK)])
async def test_a_removal_does_not_count_on_a_member_that_is_only_connected(cluster, silence):
    leader, (healthy, silent) = await cluster.leader(), await cluster.followers()
    silence(silent)
    assert leader.links.transport.peers()[silent.config.replica].connected
    await assert_rejected(leader, grpc.StatusCode.FAILED_PRECONDITION, "a majority", remove=healthy.config.replica)


async def test_a_replacement_beside_a_silent_member_adds_first(cluster):
    leader, (healthy, silent) = await cluster.leader(), await cluster.followers()
    mute(silent)
    reply = await change(leader, remove=healthy.config.replica, in_steps=True, **await start_newcomer(cluster))
    assert reply.unfinished
    async with await cluster.session() as session:
        await session.put(b"key", b"value")


async def test_a_member_that_missed_a_change_catches_up_from_the_newcomer_alone(cluster):
    leader, (healthy, behind) = await cluster.leader(), await cluster.followers()
    cut(behind, leader)
    cut(behind, healthy)
    await change(leader, **await start_newcomer(cluster))
    await eventually(lambda: behind.engine.driver.epoch == 2, "the new epoch")


async def test_a_newcomer_does_not_wait_for_a_silent_member(cluster, monkeypatch):
    await cluster.stop(1)
    leader = await cluster.leader()
    host, port = cluster.members[1][0].split(":")
    asked, transport = [], type(leader.links.transport)
    learn = transport.learn

    def record(self, peer, **arguments):
        asked.append(peer)
        return learn(self, peer, **arguments)

    monkeypatch.setattr(transport, "learn", record)
    with socket.create_server((host, int(port))):  # the kernel accepts connections, and nothing answers
        await change(leader, remove=1, **await start_newcomer(cluster))
    assert leader.config.replica in asked
    assert 1 not in asked


async def test_a_silent_member_is_not_the_nominal_leader_of_a_leaderless_protocol(tmp_path):
    async with nodes(tmp_path, protocol__name="epaxos") as cluster:
        await cluster.start()
        first, second, third = cluster.running.values()

        def leaders():
            return [nominal_leader(node.engine, node.links.transport) for node in (first, second, third)]

        await eventually(lambda: leaders() == [1, 1, 1], "the lowest id")
        cut(first, second)
        cut(first, third)
        await eventually(lambda: leaders() == [0, 2, 2], "the lowest id that answers")
        assert second.links.transport.peers()[1].connected
