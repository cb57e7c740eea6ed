"""Slow, silent, half-open and non-HTTP/2 connections are closed without affecting other clients."""

import asyncio
import socket
from contextlib import asynccontextmanager, suppress

import pytest

from replica.rpc import Channel, RpcError, Server, connection, detection, frames, link
from replica.rpc import server as serving
from replica.rpc.frames import PREFACE

from .callbacks_support import PATH, Recorder
from .pairs import on_both_loops, our_server
from .services import path

pytestmark = pytest.mark.heavy

SOON_S = 0.05


@asynccontextmanager
async def raw_connection(address):
    """A connection to the server, as a reader and a writer."""
    host, _, port = address.partition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        yield reader, writer
    finally:
        writer.transport.abort()


async def assert_still_serving(address):
    channel = Channel(address)
    assert await channel.unary(path("Echo"), b"still there?") == b"still there?"
    await channel.close()


@on_both_loops
async def test_http1_gets_a_505_response():
    async with our_server() as served:
        async with raw_connection(served.address) as (reader, writer):
            writer.write(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
            answer = await reader.read()
        assert answer.startswith(b"HTTP/1.1 505 ")
        head, _, body = answer.partition(b"\r\n\r\n")
        assert f"content-length: {len(body)}".encode() in head
        await assert_still_serving(served.address)


@on_both_loops
async def test_http1_goes_to_its_handler_where_there_is_one():
    class Handler(asyncio.Protocol):
        def connection_made(self, transport):
            self.transport = transport

        def data_received(self, data):
            self.transport.write(data.upper())
            self.transport.close()

    async with our_server(http1=Handler) as served:
        async with raw_connection(served.address) as (reader, writer):
            writer.write(b"P")  # also the first byte of the HTTP/2 preface
            await asyncio.sleep(SOON_S)
            writer.write(b"ost /x")
            assert await reader.read() == b"POST /X"
        await assert_still_serving(served.address)


@on_both_loops
@pytest.mark.parametrize("sent", [b"", PREFACE[:5], PREFACE])
async def test_a_client_that_does_not_complete_the_preface_is_disconnected(monkeypatch, sent):
    monkeypatch.setattr(detection, "HANDSHAKE_TIMEOUT_S", SOON_S)
    monkeypatch.setattr(link, "HANDSHAKE_TIMEOUT_S", SOON_S)
    async with our_server() as served, raw_connection(served.address) as (reader, writer):
        writer.write(sent)
        with suppress(ConnectionResetError):
            await reader.read()


@on_both_loops
async def test_a_client_that_vanishes_is_noticed():
    """It stops acknowledging pings, as after a host or network failure."""
    ended = asyncio.get_running_loop().create_future()

    class EndWaiter(Recorder):
        def ended(self, *event):
            ended.set_result(event)

    server = Server(keepalive_s=SOON_S, keepalive_timeout_s=SOON_S)
    server.add_stream(PATH, EndWaiter)
    port = await server.listen("127.0.0.1:0")
    async with raw_connection(f"127.0.0.1:{port}") as (_, writer):
        from replica.rpc.headers import request_block

        block = request_block("http", "x", PATH, ())
        writer.write(PREFACE + frames.settings({}) + frames.frame(frames.HEADERS, frames.END_HEADERS, 1, block))
        assert "was silent" in (await ended)[1]
    await server.stop()


@on_both_loops
async def test_a_server_that_vanishes_is_noticed():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        channel = Channel(address, keepalive_s=SOON_S, keepalive_timeout_s=SOON_S)
        call = asyncio.create_task(channel.unary(PATH, b""))
        end, _ = await asyncio.to_thread(listener.accept)
        with end:
            end.sendall(frames.settings({}))
            with pytest.raises(RpcError, match="was silent"):
                await call
        await channel.close()


@on_both_loops
async def test_a_channel_without_calls_does_not_ping():
    """Some servers would close the connection."""
    async with our_server() as served:
        channel = Channel(served.address, keepalive_s=SOON_S / 10, keepalive_timeout_s=SOON_S)
        assert await channel.unary(path("Echo"), b"") == b""
        link = channel._link
        pinged = asyncio.Event()
        link.connection.ping = pinged.set
        await asyncio.sleep(SOON_S)
        assert not pinged.is_set()
        call = channel.open(path("Chat"), Recorder())
        await pinged.wait()
        call.cancel()
        await channel.close()


@on_both_loops
async def test_a_client_that_sends_and_does_not_read_is_cut_off(monkeypatch):
    monkeypatch.setattr(connection, "CONTROL_FRAMES_MAX", 1 << 40)
    monkeypatch.setattr(link, "UNREAD_BYTES_MAX", 1 << 16)
    async with our_server() as served, raw_connection(served.address) as (_, writer):
        transport = writer.transport
        end = transport.get_extra_info("socket")
        end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        transport.pause_reading()
        writer.write(PREFACE + frames.settings({}))
        pings = frames.frame(frames.PING, 0, 0, bytes(8)) * 1000

        async def flood():
            for _ in range(3000):
                writer.write(pings)
                await writer.drain()

        with pytest.raises(ConnectionError):
            await flood()
        await assert_still_serving(served.address)


@on_both_loops
async def test_a_stalled_tls_handshake_is_disconnected(monkeypatch, tmp_path):
    from deploy.security.certificates import CertificateAuthority
    from replica.rpc import TlsFiles

    monkeypatch.setattr(serving, "HANDSHAKE_TIMEOUT_S", SOON_S)
    made = CertificateAuthority(tmp_path).replica(0, ["localhost"])
    server = Server()
    port = await server.listen("127.0.0.1:0", TlsFiles(certificate=str(made.certificate), key=str(made.key)))
    async with raw_connection(f"127.0.0.1:{port}") as (reader, writer):
        writer.write(b"\x16\x03\x01\x02")
        assert await reader.read() == b""
    await server.stop()


@on_both_loops
async def test_listen_errors_name_the_address_and_reason():
    async with our_server() as served:
        with pytest.raises(OSError, match=f"{served.address}: .*in use"):
            await Server().listen(served.address)
    for address in ("nowhere", "x:y", "127.0.0.1:99999"):
        with pytest.raises(OSError, match="expected host:port"):
            await Server().listen(address)
