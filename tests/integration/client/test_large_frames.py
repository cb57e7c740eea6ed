"""Tests of the keep-alives that tell a client that a large frame is still crossing its link."""

import asyncio

import pytest

from replica.client import connect_async
from replica.client.session.writes import WriteTracker
from replica.client.transport.grpc import GrpcPort
from replica.client.transport.interface import PortOptions
from replica.kv.batches import encode_operations
from replica.kv.operations import Get, Put
from replica.rpc import arrival
from replica.wire.typed import WIRE_VERSION, ClientFrame, Hello, Read, Run
from tests.integration.node.clients.stream_forwarding_support import behind_nat, follower_address
from tests.support.nodes import nodes

pytestmark = pytest.mark.heavy

PUT = encode_operations([Put(b"key", bytes(2 << 20))])


@pytest.fixture
async def attached(tmp_path, monkeypatch):
    """A replica and a stream to it, on which every frame that needs several reads counts as slow."""
    monkeypatch.setattr(arrival, "REPORT_INTERVAL_S", 0.0)
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await cluster.ready()
        address = cluster.members[1][1]
        hello = Hello(wire_version=WIRE_VERSION, nonce=bytes(range(16)))
        stream = await GrpcPort(address, PortOptions()).attach(address, hello)
        try:
            async with asyncio.timeout(60):
                assert (await stream.receive()).welcome.session
            yield cluster.running[1], stream
        finally:
            await stream.close()


async def count_keep_alives(stream, frame):
    """Send a frame, and count the empty frames before its response."""
    await stream.send(frame)
    count = 0
    while not (await stream.receive()).ByteSize():
        count += 1
    return count


def upload(sequence, **fields):
    return ClientFrame(runs=[Run(first_sequence=sequence, count=1, operations=PUT)], **fields)


async def test_a_large_request_and_a_large_response_both_cause_keep_alives(attached):
    _, stream = attached
    assert await count_keep_alives(stream, upload(1))
    read = Read(id=1, count=1, operations=encode_operations([Get(b"key")]))
    assert await count_keep_alives(stream, ClientFrame(reads=[read]))


async def test_a_replica_that_cannot_commit_stays_silent_while_further_frames_arrive(attached, monkeypatch):
    node, stream = attached
    monkeypatch.setattr(node.engine.sessions.writes, "_submit", lambda _stream, _commands: None)
    assert await count_keep_alives(stream, upload(1, ping=True))
    assert not await count_keep_alives(stream, upload(2, ping=True))


async def test_a_follower_that_forwards_sends_keep_alives_too(tmp_path, monkeypatch):
    keep_alives = []
    async with behind_nat(tmp_path) as cluster:
        await cluster.start()
        async with connect_async(await follower_address(cluster), timeout_s=60) as store:
            await store.put("first", "v")
            monkeypatch.setattr(arrival, "REPORT_INTERVAL_S", 0.0)
            monkeypatch.setattr(WriteTracker, "keep_alive_received", lambda _self, now: keep_alives.append(now))
            for node in cluster.running.values():  # the leader's own would come only after the slow link
                for stream in node.engine.sessions._streams:
                    monkeypatch.setattr(type(stream), "put_progress", lambda _self: None)
            await store.put("key", bytes(2 << 20))
    assert keep_alives
