"""Calls by callbacks, as the store makes and serves them."""

import asyncio
import socket
import ssl
from contextlib import asynccontextmanager, suppress

import pytest
import uvloop

from deploy.certificates import CertificateAuthority
from replica.rpc import Channel, RpcError, Server, Status, TlsFiles
from replica.rpc.connection import Connection
from replica.rpc.headers import request_block
from replica.rpc.stream import Stream

from .pairs import on_both_loops

PATH = "/tests.Callbacks/Call"


class Recorder:
    """A receiver that remembers, and can be waited for."""

    def __init__(self, call=None):
        self.call = call
        self.messages = []
        self.events = []
        self._changed = asyncio.Event()

    def _note(self, *event):
        self.events.append(event)
        self._changed.set()

    def message(self, data):
        self.messages.append(data)
        self._changed.set()

    def half_closed(self):
        self._note("half-closed")

    def ended(self, status, details, trailers):
        self._note("ended", status, details, trailers)

    def writable(self):
        self._note("writable")

    async def until(self, condition):
        while not condition(self):
            self._changed.clear()
            await self._changed.wait()


@asynccontextmanager
async def calling(accept=Recorder, **options):
    """A call to a server whose receivers are ``accept(call)``: the call, our receiver, theirs."""
    accepted = asyncio.get_running_loop().create_future()

    def take(call):
        receiver = accept(call)
        accepted.set_result(receiver)
        return receiver

    server = Server(**options)
    server.add_stream(PATH, take)
    channel = Channel(f"127.0.0.1:{await server.listen('127.0.0.1:0')}")
    here = Recorder()
    call = channel.open(PATH, here, metadata=(("x-one", "1"),))
    try:
        yield call, here, await asyncio.wait_for(accepted, 10)
    finally:
        await channel.close()
        await server.stop()


@on_both_loops
async def test_messages_arrive_in_order_and_the_end_after_them():
    async with calling() as (call, here, there):
        for number in range(1000):
            call.send(b"%d" % number)
        call.half_close()
        await there.until(lambda its: its.events)
        assert there.messages == [b"%d" % number for number in range(1000)]
        assert there.events == [("half-closed",)]
        assert ("x-one", "1") in there.call.metadata
        there.call.send(b"all")
        there.call.end(Status.ABORTED, "enough", (("left", "0"),))
        await here.until(lambda its: its.events)
        assert here.messages == [b"all"]
        assert here.events == [("ended", Status.ABORTED, "enough", (("left", "0"),))]
        assert call.done
        assert there.events == [("half-closed",)], "who ends a call is not told that it ended"


@on_both_loops
async def test_nothing_is_sent_after_the_end():
    async with calling() as (call, here, there):
        call.send(b"first")
        call.half_close()
        call.send(b"late")
        await there.until(lambda its: its.events)
        there.call.end()
        there.call.send(b"late")
        await here.until(lambda its: its.events)
        assert (there.messages, here.messages) == ([b"first"], [])


@on_both_loops
async def test_a_paused_reader_holds_the_sender_back_and_gets_everything_later():
    async with calling() as (call, here, there):
        there.call.pause()
        message = bytes(1 << 20)
        sent = 0
        while not call.unsent:
            call.send(message)
            sent += 1
            await asyncio.sleep(0)
        assert not there.messages
        there.call.resume()
        await call.drained()
        assert call.unsent == 0
        await there.until(lambda its: len(its.messages) == sent)
        assert ("writable",) in here.events


@on_both_loops
async def test_a_cancelled_call_ends_on_the_other_side():
    async with calling() as (call, here, there):
        call.cancel()
        await there.until(lambda its: its.events)
        assert there.events == [("ended", Status.CANCELLED, "the client cancelled the call", ())]
        assert here.events == []


@on_both_loops
async def test_a_receiver_that_fails_ends_its_call_alone():
    class Failing(Recorder):
        def message(self, data):
            if data == b"refuse":
                raise RpcError(Status.NOT_FOUND, "no such thing", (("a", "b"),))
            super().message(data)

    async with calling(Failing) as (call, here, there):
        call.send(b"refuse")
        await here.until(lambda its: its.events)
        assert here.events == [("ended", Status.NOT_FOUND, "no such thing", (("a", "b"),))]
        assert there.events == here.events


@on_both_loops
async def test_a_guard_refuses_by_path_and_metadata():
    def guard(call):
        if ("x-one", "1") in call.metadata and call.path == PATH:
            raise RpcError(Status.PERMISSION_DENIED, "not you")

    server = Server(guard=guard)
    server.add_stream(PATH, Recorder)
    channel = Channel(f"127.0.0.1:{await server.listen('127.0.0.1:0')}")
    with pytest.raises(RpcError, match="permission denied: not you"):
        await channel.unary(PATH, b"", metadata=(("x-one", "1"),))
    await channel.close()
    await server.stop()


@on_both_loops
async def test_calls_learn_that_the_connection_is_gone():
    async with calling() as (_call, here, there):
        there.call.link.abort("for the test")
        await here.until(lambda its: its.events)
        assert here.events[0][1] is Status.UNAVAILABLE


@on_both_loops
async def test_a_channel_without_a_server_says_so():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        channel = Channel(address)
        with pytest.raises(RpcError, match=f"unavailable: {address}: Connection refused"):
            await channel.unary(PATH, b"")
        await channel.close()


@on_both_loops
async def test_a_name_that_is_none_fails_the_calls():
    channel = Channel(f"{'a' * 300}:1")
    with pytest.raises(RpcError, match="unavailable"):
        await channel.unary(PATH, b"")
    await channel.close()


@on_both_loops
async def test_a_channel_moves_on_when_a_server_leaves_and_in_the_end_closes_all():
    accepted = asyncio.Queue()

    def accept(call):
        accepted.put_nowait(Recorder(call))
        return Recorder(call)

    server = Server()
    server.add_stream(PATH, accept)
    channel = Channel(f"127.0.0.1:{await server.listen('127.0.0.1:0')}")
    here = [Recorder(), Recorder()]
    first = channel.open(PATH, here[0])
    there = await accepted.get()
    there.call.link.connection.shut_down()
    there.call.send(b"after the farewell")
    await here[0].until(lambda its: its.messages)
    second = channel.open(PATH, here[1])
    await accepted.get()
    assert first.link is not second.link
    assert not first.done
    await channel.close()
    assert [each.events[0][2] for each in here] == ["the channel was closed"] * 2
    await server.stop()


def connect(port, authority):
    end = socket.create_connection(("127.0.0.1", port))
    return (
        ssl.create_default_context(cafile=authority).wrap_socket(end, server_hostname="localhost") if authority else end
    )


@on_both_loops
@pytest.mark.parametrize("secured", [False, True])
async def test_what_is_sent_is_in_the_kernel_before_callbacks_that_are_scheduled_afterwards(secured, tmp_path):
    """So a replica may sync its log in a callback, without awaiting anything first."""
    loop = asyncio.get_running_loop()
    if secured and type(loop).__module__ == "uvloop" and uvloop.__version__ < "0.24":
        pytest.skip("this uvloop hands over at the end of a turn what TLS has encrypted")
    found: asyncio.Queue[bool] = asyncio.Queue()
    accepted = loop.create_future()

    class Sending(Recorder):
        def __init__(self, call):
            super().__init__(call)
            accepted.set_result(call)

        def message(self, data):
            send(data)

    def send(data):
        accepted.result().send(data)
        loop.call_soon(look, data)

    def look(data):
        there = b""
        end.setblocking(False)
        with suppress(BlockingIOError, ssl.SSLWantReadError):
            while True:
                there += end.recv(65536)
        end.setblocking(True)
        found.put_nowait(data in there)

    tls = None
    if secured:
        made = CertificateAuthority(tmp_path).replica(0, ["localhost"])
        tls = TlsFiles(certificate=str(made.certificate), key=str(made.key))
    server = Server()
    server.add_stream(PATH, Sending)
    port = await server.listen("127.0.0.1:0", tls)
    with await asyncio.to_thread(connect, port, tmp_path / "authority.pem" if secured else None) as end:
        # The client is a machine without a loop, so that its socket is read when the test wants.
        client = Connection(None, client=True, emit=end.sendall)
        client.open()
        stream = Stream(client, Recorder(), PATH, ())
        client.start(stream, request_block("http", "test", PATH, ()))
        await accepted
        for number in range(10):
            stream.send(b"answers %d" % number)
            assert await found.get()
        loop.call_soon(send, b"by a callback")
        assert await found.get()
        loop.call_later(0.001, send, b"by a timer")
        assert await found.get()
    await server.stop()
