"""The peer handshake: refusals, stale streams, epochs and malformed input."""

import asyncio
import gc
from contextlib import asynccontextmanager
from functools import partial
from typing import Any
from unittest.mock import Mock

import grpc
import grpc.aio
import msgspec
import pytest

from replica.kv.features import SUPPORTED_LEVEL
from replica.rpc import Channel
from replica.storage.rollback import STARTS_MAX, TOKEN_BYTES, DiskHistory, Start
from replica.transport import (
    Accept,
    EpochSeen,
    LinkRefused,
    LinkUp,
    PeerArrived,
    RefusalCode,
    Refuse,
)
from replica.wire.typed import PEER, WIRE_VERSION, Greeting, Messages, PeerFrame, PeerReply, method_path
from replica.wire.typed import Start as WireStart
from tests.support.transports import TIMEOUT_S, Peer, all_links_up, eventually, running

pytestmark = pytest.mark.heavy


class RawStream:
    """A peer stream on which the test sends arbitrary bytes."""

    def __init__(self, call) -> None:
        self._call = call

    async def send(self, data: bytes) -> None:
        await self._call.write(data)

    async def receive(self) -> PeerReply | None:
        """The next reply, or None when the stream has ended."""
        async with asyncio.timeout(TIMEOUT_S):
            answer = await self._call.read()
        return None if answer is grpc.aio.EOF else PeerReply.FromString(answer)

    async def handshake(self, **fields) -> PeerReply | None:
        await self.send(PeerFrame(greeting=handshake_message(**fields)).SerializeToString())
        return await self.receive()

    async def send_messages(self, *messages: bytes, epoch: int = 1) -> None:
        await self.send(PeerFrame(messages=Messages(epoch=epoch, messages=messages)).SerializeToString())


def handshake_message(**fields) -> Greeting:
    """Return a valid handshake from replica 2 to replica 1, with ``fields`` overridden."""
    valid: dict[str, Any] = {
        "wire_version": WIRE_VERSION,
        "cluster": "test",
        "replica": 2,
        "recipient": 1,
        "disk": "disk-2",
        "incarnation": 1,
        "connection": 1,
        "epoch": 1,
        "protocol": "none",
        "admitted": True,
        "supported_feature_level": SUPPORTED_LEVEL,
        "release_feature_level": SUPPORTED_LEVEL,
    }
    return Greeting(**(valid | fields))


@asynccontextmanager
async def raw_stream(node: Peer):
    async with grpc.aio.insecure_channel(node.address) as channel:
        call: Any = channel.stream_stream(method_path(PEER, "Connect"))()
        try:
            yield RawStream(call)
        finally:
            call.cancel()


# --------------------------------------------------------------------------------------------------------- refusals


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"wire_version": WIRE_VERSION + 1}, "VERSION"),
        ({"cluster": "another"}, "WRONG_CLUSTER"),
        ({"recipient": 3}, "WRONG_RECIPIENT"),
        ({"replica": 1}, "NOT_A_MEMBER"),
        ({"replica": 0}, "NOT_A_MEMBER"),
        ({"starts": [WireStart(token=bytes(TOKEN_BYTES + 1))]}, "VERSION"),
        ({"starts": [WireStart()] * (STARTS_MAX + 1)}, "VERSION"),
    ],
)
async def test_an_invalid_handshake_is_refused_before_it_reaches_the_host(fields, code):
    one = Peer(1)
    async with running(one, connected=False), raw_stream(one) as stream:
        reply = await stream.handshake(**fields)
        assert reply is not None
        assert RefusalCode(reply.refusal.code).name == code
        assert reply.refusal.message
        assert await stream.receive() is None, "the stream ends"
        assert not one.host.handshakes
        assert one.transport.inbound.refused == 1


@pytest.mark.parametrize("code", [RefusalCode.NOT_A_MEMBER, RefusalCode.DIFFERENT_DISK, RefusalCode.PROTOCOL])
async def test_a_refused_peer_reports_the_reason_and_retries_until_accepted(code):
    one, two = Peer(1), Peer(2)
    one.host.verdict = lambda _: Refuse(code, "not today")
    async with running(one, two, connected=False):
        two.transport.set_peers({1: one.address})
        await two.host.until(lambda: len(two.host.events_of(LinkRefused)) >= 2)
        assert two.host.events_of(LinkRefused)[0] == LinkRefused(1, code, "not today", two.host.epoch(), "disk-1")
        assert "not today" in two.transport.peers()[1].problem
        assert not two.host.events_of(LinkUp)
        assert not one.host.events_of(PeerArrived)
        one.host.verdict = lambda _: Accept()
        await two.host.until(lambda: two.link_up(1))


async def test_the_handshake_exchanges_identity_and_admission():
    one, two = Peer(1), Peer(2, disk="brand-new")
    two.host.is_admitted = False
    one.host.verdict = lambda handshake: Accept(admitted=handshake.disk == "brand-new")
    async with running(one, two):
        (received,) = one.host.handshakes
        assert (received.replica, received.disk, received.incarnation, received.epoch) == (2, "brand-new", 1, 1)
        assert (received.protocol, received.admitted) == ("none", False)
        (up,) = two.host.events_of(LinkUp)
        assert (up.peer, up.disk, up.incarnation, up.epoch, up.admitted) == (1, "disk-1", 1, 1, True)


async def test_no_reply_is_sent_before_the_host_decides():
    one = Peer(1)
    decided = asyncio.Event()

    async def undecided(handshake):
        one.host.handshakes.append(handshake)
        await decided.wait()
        return Accept()

    one.host.check_handshake = undecided  # type: ignore[method-assign]
    async with running(one, connected=False), raw_stream(one) as stream:
        answer = asyncio.create_task(stream.handshake())
        await eventually(lambda: one.host.handshakes)
        assert not answer.done()
        decided.set()
        reply = await answer
        assert reply is not None
        assert reply.welcome.admitted


async def test_an_older_stream_is_refused_and_a_newer_one_ends_it():
    one = Peer(1)
    async with running(one, connected=False), raw_stream(one) as middle, raw_stream(one) as old, raw_stream(one) as new:
        assert (await middle.handshake(connection=5)) is not None
        reply = await old.handshake(connection=4)
        assert reply is not None
        assert reply.refusal.code == RefusalCode.STALE_CONNECTION
        reply = await new.handshake(connection=6)
        assert reply is not None
        assert reply.HasField("welcome")
        with pytest.raises(grpc.aio.AioRpcError, match="newer stream"):
            await middle.receive()
        await new.send_messages(b"from the new one")
        await one.host.until(lambda: one.host.messages == [b"from the new one"])


async def test_a_lower_incarnation_is_stale_whatever_its_connection():
    one = Peer(1)
    async with running(one, connected=False), raw_stream(one) as new, raw_stream(one) as old:
        assert (await new.handshake(incarnation=3, connection=1)) is not None
        reply = await old.handshake(incarnation=2, connection=900)
        assert reply is not None
        assert reply.refusal.code == RefusalCode.STALE_CONNECTION


async def test_unread_messages_of_a_replaced_stream_are_dropped():
    one = Peer(1)
    one.host.gate = asyncio.Event()
    async with running(one, connected=False), raw_stream(one) as old, raw_stream(one) as new:
        await old.handshake(connection=1)
        await old.send_messages(b"old, taken")
        await one.host.until(lambda: one.host.messages == [b"old, taken"])
        # The host pauses the stream, so this one stays in it.
        await old.send_messages(b"old, left behind")
        await new.handshake(connection=2)
        one.host.gate.set()
        await new.send_messages(b"new")
        await one.host.until(partial(one.host.received_frames, 2))
        assert one.host.messages == [b"old, taken", b"new"]


# ------------------------------------------------------------------------------------------------------------ epochs


async def test_messages_of_another_epoch_never_reach_the_host():
    one = Peer(1)
    async with running(one, connected=False), raw_stream(one) as stream:
        one.host.current_epoch = 5
        await stream.handshake(epoch=5)
        await stream.send_messages(b"of the past", epoch=4)
        reply = await stream.receive()
        assert reply is not None
        assert reply.epoch_notice.epoch == 5
        await stream.send_messages(b"of the future", epoch=6)
        await stream.send_messages(b"of today", epoch=5)
        await one.host.until(lambda: one.host.messages)
        assert one.host.messages == [b"of today"]
        assert one.transport.inbound.dropped_epoch == 2


async def test_a_lagging_replica_learns_the_epoch_from_the_handshake_reply():
    one, two = Peer(1), Peer(2)
    one.host.current_epoch = 3
    async with running(one, two):
        await two.host.until(lambda: EpochSeen(1, 3) in two.host.events)
        assert not one.host.events_of(EpochSeen)


async def test_a_lagging_replica_learns_the_epoch_when_it_sends():
    one, two = Peer(1), Peer(2)
    async with running(one, two):
        one.host.current_epoch = 2
        two.transport.send((1,), b"of epoch 1")
        await two.host.until(lambda: EpochSeen(1, 2) in two.host.events)


async def test_a_lagging_replica_learns_the_epoch_when_it_receives():
    one, two = Peer(1), Peer(2)
    async with running(one, two):
        one.host.current_epoch = 2
        one.transport.send((2,), b"of epoch 2")
        await two.host.until(lambda: EpochSeen(1, 2) in two.host.events)
        assert not two.host.messages


async def test_the_first_message_of_an_epoch_drops_queued_messages_of_the_previous_one():
    one, two = Peer(1), Peer(2)
    async with running(one, two):
        one.transport.send((2,), b"void")
        one.host.current_epoch = two.host.current_epoch = 2
        one.transport.send((2,), b"valid")
        await two.host.until(lambda: two.host.messages == [b"valid"])
        assert one.transport.peers()[2].counters.dropped_epoch == 1


# ----------------------------------------------------------------------------------------------------------- garbage


async def test_a_stream_without_a_handshake_is_refused():
    one = Peer(1)
    async with running(one, connected=False):
        for first in (b"\xff\xff\xff not a frame", b"", PeerFrame(messages=Messages(epoch=1)).SerializeToString()):
            async with raw_stream(one) as stream:
                await stream.send(first)
                reply = await stream.receive()
                assert reply is not None
                assert reply.refusal.code == RefusalCode.VERSION
        assert one.transport.inbound.malformed_frames == 3
        assert not one.host.handshakes


async def test_malformed_frames_are_counted_and_dropped_and_the_stream_goes_on():
    one = Peer(1)
    async with running(one, connected=False), raw_stream(one) as stream:
        await stream.handshake()
        await stream.send(b"\xff\xff\xff not a frame")
        await stream.send(b"")
        await stream.send(PeerFrame(greeting=handshake_message(connection=9)).SerializeToString())
        await stream.send_messages(b"sound")
        await one.host.until(lambda: one.host.messages == [b"sound"])
        assert one.transport.inbound.malformed_frames == 3


async def test_a_malformed_message_is_dropped_and_the_others_of_its_frame_are_not():
    one = Peer(1)
    async with running(one, connected=False), raw_stream(one) as stream:
        await stream.handshake()
        await stream.send_messages(b"malformed alone")
        await stream.send_messages(b"before", b"malformed", b"after")
        await one.host.until(lambda: one.host.frames)
        assert one.host.frames == [(2, [b"before", b"after"])]
        assert one.transport.inbound.malformed_messages == 2


async def test_a_silent_stream_is_closed_after_the_handshake_timeout(monkeypatch):
    monkeypatch.setattr("replica.transport.inbound.HANDSHAKE_TIMEOUT_S", 0.05)
    one = Peer(1)
    async with running(one, connected=False), raw_stream(one) as stream:
        assert await stream.receive() is None


async def test_a_stream_cancelled_right_after_its_handshake_causes_no_warning(recwarn):
    one = Peer(1)
    async with running(one, connected=False), Channel(one.address) as channel:
        await channel.open(method_path(PEER, "Nothing"), Mock()).answered()  # now there is a connection
        call = channel.open(method_path(PEER, "Connect"), Mock())
        call.send(PeerFrame(greeting=handshake_message()).SerializeToString())
        call.cancel()
        await channel.open(method_path(PEER, "Nothing"), Mock()).answered()
    gc.collect()
    assert not recwarn.list


async def test_an_unanswered_handshake_times_out_and_is_retried(monkeypatch):
    monkeypatch.setattr("replica.transport.links.HANDSHAKE_TIMEOUT_S", 0.05)
    one, two = Peer(1), Peer(2)
    silent = asyncio.Event()

    async def undecided(handshake):
        two.host.handshakes.append(handshake)
        await silent.wait()
        return Accept()

    two.host.check_handshake = undecided  # type: ignore[method-assign]
    async with running(one, two, connected=False):
        one.transport.set_peers({2: two.address})
        await eventually(lambda: len(two.host.handshakes) >= 2)
        await eventually(lambda: "the handshake timed out" in one.transport.peers()[2].problem)
        silent.set()
        await one.host.until(lambda: one.link_up(2))


async def test_a_link_to_a_server_of_another_protocol_never_comes_up():
    handlers: list[Any] = []

    async def serve_smtp(reader, writer):
        handlers.append(asyncio.current_task())
        try:
            writer.write(b"220 mail.example ready\r\n")
            await writer.drain()
            await reader.read()
        finally:
            writer.transport.abort()

    server = await asyncio.start_server(serve_smtp, "127.0.0.1", 0)
    one = Peer(1)
    async with server, running(one, connected=False):
        one.transport.set_peers({2: f"127.0.0.1:{server.sockets[0].getsockname()[1]}"})
        await eventually(lambda: one.transport.peers()[2].counters.connections >= 2)
        assert not one.link_up(2)
    # The handlers end once the transport has disconnected. The last one accepted starts in the next iteration.
    await asyncio.sleep(0)
    await asyncio.gather(*handlers, return_exceptions=True)


async def test_both_directions_complete_the_handshake():
    one, two = Peer(1), Peer(2)
    async with running(one, two):
        await all_links_up(one, two)
        await eventually(lambda: one.transport.peers()[2].heard)
        await eventually(lambda: two.transport.peers()[1].heard)


async def test_the_handshake_and_each_frame_report_the_senders_commit_count():
    one, two = Peer(1), Peer(2)
    two.identity = msgspec.structs.replace(two.identity, starts=(Start(7, b"12345678", 40),))
    two.transport = two.make("127.0.0.1:0")
    two.host.durable_commits = 41
    async with running(one, two):
        (handshake,) = [handshake for handshake in one.host.handshakes if handshake.replica == 2]
        assert handshake.past == DiskHistory((Start(7, b"12345678", 40),), 41)
        two.host.durable_commits = 42
        two.transport.send([1], b"vote")
        await one.host.until(lambda: one.host.messages)
        assert one.host.peer_commits[2] == 42


async def test_the_host_decides_whether_another_start_is_newer():
    """A rolled-back data directory reuses start numbers, so the numbers alone cannot decide."""
    one = Peer(1)
    one.host.verdict = lambda handshake: (
        Refuse(RefusalCode.WENT_BACK, "rolled back") if handshake.start == b"on copy" else Accept()
    )
    async with (
        running(one, connected=False),
        raw_stream(one) as present,
        raw_stream(one) as copy,
        raw_stream(one) as on,
    ):
        assert (await present.handshake(incarnation=9, starts=[WireStart(number=9, token=b"present")])) is not None
        reply = await copy.handshake(incarnation=3, starts=[WireStart(number=3, token=b"on copy")])
        assert reply is not None
        assert RefusalCode(reply.refusal.code) is RefusalCode.WENT_BACK
        reply = await on.handshake(incarnation=9, connection=2, starts=[WireStart(number=9, token=b"present")])
        assert reply is not None
        assert reply.HasField("welcome")
