"""The callback API (`Call` and `Receiver`) over real sockets."""

import asyncio
import socket
import ssl
from contextlib import asynccontextmanager, suppress

import pytest
import uvloop

from deploy.security.certificates import CertificateAuthority
from replica.rpc import Channel, RpcError, Server, Status, TlsFiles
from replica.rpc.connection import Connection
from replica.rpc.headers import request_block
from replica.rpc.stream import Stream
from tests.integration.rpc.callbacks_support import PATH, Recorder

from .pairs import on_both_loops


@asynccontextmanager
async def calling(accept=Recorder, **options):
    """Open a call to a server that uses ``accept``. Yield the call and the client's and server's receivers."""
    accepted = asyncio.get_running_loop().create_future()

    def take(call):
        receiver = accept(call)
        accepted.set_result(receiver)
        return receiver

    server = Server(**options)
    server.add_stream(PATH, take)
    channel = Channel(f"127.0.0.1:{await server.listen('127.0.0.1:0')}")
    client_side = Recorder()
    call = channel.open(PATH, client_side, metadata=(("x-one", "1"),))
    try:
        yield call, client_side, await asyncio.wait_for(accepted, 10)
    finally:
        await channel.close()
        await server.stop()


@on_both_loops
async def test_messages_arrive_in_order_and_the_end_after_them():
    async with calling() as (call, client_side, server_side):
        for number in range(1000):
            call.send(b"%d" % number)
        call.half_close()
        await server_side.until(lambda receiver: receiver.events)
        assert server_side.messages == [b"%d" % number for number in range(1000)]
        assert server_side.events == [("half-closed",)]
        assert ("x-one", "1") in server_side.call.metadata
        server_side.call.send(b"all")
        server_side.call.end(Status.ABORTED, "enough", (("left", "0"),))
        await client_side.until(lambda receiver: receiver.events)
        assert client_side.messages == [b"all"]
        assert client_side.events == [("ended", Status.ABORTED, "enough", (("left", "0"),))]
        assert call.done
        assert server_side.events == [("half-closed",)], "the side that ends a call gets no callback"


@on_both_loops
async def test_nothing_is_sent_after_the_end():
    async with calling() as (call, client_side, server_side):
        call.send(b"first")
        call.half_close()
        call.send(b"late")
        await server_side.until(lambda receiver: receiver.events)
        server_side.call.end()
        server_side.call.send(b"late")
        await client_side.until(lambda receiver: receiver.events)
        assert (server_side.messages, client_side.messages) == ([b"first"], [])


@on_both_loops
async def test_pausing_applies_backpressure_and_loses_nothing():
    async with calling() as (call, client_side, server_side):
        server_side.call.pause()
        message = bytes(1 << 20)
        sent = 0
        while not call.unsent:
            call.send(message)
            sent += 1
            await asyncio.sleep(0)
        assert not server_side.messages
        server_side.call.resume()
        await call.drained()
        assert call.unsent == 0
        await server_side.until(lambda receiver: len(receiver.messages) == sent)
        assert ("writable",) in client_side.events


@on_both_loops
async def test_a_cancelled_call_ends_on_the_other_side():
    async with calling() as (call, client_side, server_side):
        call.cancel()
        await server_side.until(lambda receiver: receiver.events)
        assert server_side.events == [("ended", Status.CANCELLED, "the client cancelled the call", ())]
        assert client_side.events == []


@on_both_loops
async def test_a_receiver_that_fails_ends_its_call_alone():
    class FailingReceiver(Recorder):
        def message(self, data):
            if data == b"refuse":
                raise RpcError(Status.NOT_FOUND, "no such thing", (("a", "b"),))
            super().message(data)

    async with calling(FailingReceiver) as (call, client_side, server_side):
        call.send(b"refuse")
        await client_side.until(lambda receiver: receiver.events)
        assert client_side.events == [("ended", Status.NOT_FOUND, "no such thing", (("a", "b"),))]
        assert server_side.events == client_side.events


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
async def test_calls_fail_when_the_connection_is_lost():
    async with calling() as (_call, client_side, server_side):
        server_side.call.link.abort("for the test")
        await client_side.until(lambda receiver: receiver.events)
        assert client_side.events[0][1] is Status.UNAVAILABLE


@on_both_loops
async def test_a_refused_connection_is_reported():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        channel = Channel(address)
        with pytest.raises(RpcError, match=f"unavailable: {address}: Connection refused"):
            await channel.unary(PATH, b"")
        await channel.close()


@on_both_loops
async def test_an_invalid_host_name_fails_the_call():
    channel = Channel(f"{'a' * 300}:1")
    with pytest.raises(RpcError, match="unavailable"):
        await channel.unary(PATH, b"")
    await channel.close()


@on_both_loops
async def test_a_channel_reconnects_after_goaway_and_closes_both_connections():
    accepted = asyncio.Queue()

    def accept(call):
        accepted.put_nowait(Recorder(call))
        return Recorder(call)

    server = Server()
    server.add_stream(PATH, accept)
    channel = Channel(f"127.0.0.1:{await server.listen('127.0.0.1:0')}")
    client_side = [Recorder(), Recorder()]
    first = channel.open(PATH, client_side[0])
    server_side = await accepted.get()
    server_side.call.link.connection.shut_down()
    server_side.call.send(b"after GOAWAY")
    await client_side[0].until(lambda receiver: receiver.messages)
    second = channel.open(PATH, client_side[1])
    await accepted.get()
    assert first.link is not second.link
    assert not first.done
    await channel.close()
    assert [each.events[0][2] for each in client_side] == ["the channel was closed"] * 2
    await server.stop()


def connect(port, authority):
    end = socket.create_connection(("127.0.0.1", port))
    return (
        ssl.create_default_context(cafile=authority).wrap_socket(end, server_hostname="localhost") if authority else end
    )


@on_both_loops
@pytest.mark.parametrize("secured", [False, True])
async def test_output_reaches_the_kernel_before_callbacks_scheduled_later(secured, tmp_path):
    """So a replica may sync its log in a callback, without awaiting anything first."""
    loop = asyncio.get_running_loop()
    if secured and type(loop).__module__ == "uvloop" and uvloop.__version__ < "0.24":
        pytest.skip("this uvloop flushes TLS output at the end of the iteration")
    found: asyncio.Queue[bool] = asyncio.Queue()
    accepted = loop.create_future()

    class Responder(Recorder):
        def __init__(self, call):
            super().__init__(call)
            accepted.set_result(call)

        def message(self, data):
            send(data)

    def send(data):
        accepted.result().send(data)
        loop.call_soon(look, data)

    def look(data):
        received = b""
        end.setblocking(False)
        with suppress(BlockingIOError, ssl.SSLWantReadError):
            while True:
                received += end.recv(65536)
        end.setblocking(True)
        found.put_nowait(data in received)

    tls = None
    if secured:
        made = CertificateAuthority(tmp_path).replica(0, ["localhost"])
        tls = TlsFiles(certificate=str(made.certificate), key=str(made.key))
    server = Server()
    server.add_stream(PATH, Responder)
    port = await server.listen("127.0.0.1:0", tls)
    with await asyncio.to_thread(connect, port, tmp_path / "authority.pem" if secured else None) as end:
        # The client does not use the event loop, so the test controls when its socket is read.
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
