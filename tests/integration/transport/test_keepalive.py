"""Keepalive detects and replaces a connection that fails silently."""

import asyncio

import pytest

from replica.rpc.link import Link
from replica.transport import LinkDown, PeerArrived
from tests.support.transports import Peer, eventually, link_up_events, running

from .snapshots_support import Sink, Source

pytestmark = pytest.mark.heavy


class BlackholeProxy:
    """A TCP proxy whose first connection can be made to drop all bytes silently."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._tasks: set[asyncio.Task[None]] = set()
        self._server: asyncio.Server | None = None
        self.connections = 0
        self.blackholed = False

    async def __aenter__(self) -> str:
        self._server = await asyncio.start_server(self._forward, "127.0.0.1", 0)
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None
        self._server.close()
        await asyncio.sleep(0)  # the last connection accepted starts in the next iteration
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def blackhole(self) -> None:
        """Drop all further bytes of the first connection. Later connections are forwarded."""
        self.blackholed = True

    async def _forward(self, here: asyncio.StreamReader, back: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._tasks.add(task)
        self.connections += 1
        first = self.connections == 1
        ends = [back]
        try:
            there, forth = await asyncio.open_connection("127.0.0.1", self._port)
            ends.append(forth)
            await asyncio.gather(self._copy(here, forth, first), self._copy(there, back, first))
        finally:
            for writer in ends:
                writer.transport.abort()

    async def _copy(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, first: bool) -> None:
        while data := await source.read(65536):
            if not (first and self.blackholed):
                sink.write(data)
        # A blackholed connection does not forward its EOF either.
        if first and self.blackholed:
            await asyncio.Event().wait()
        sink.close()


@pytest.fixture
def short_keepalive(monkeypatch):
    """Detect a dead connection within a second."""
    monkeypatch.setattr("replica.transport.channels.KEEPALIVE_INTERVAL_S", 0.2)
    monkeypatch.setattr("replica.transport.channels.KEEPALIVE_TIMEOUT_S", 0.2)


async def test_a_silent_connection_is_closed_and_replaced(short_keepalive):
    one, two = Peer(1), Peer(2)
    async with running(two, connected=False), running(one, connected=False):
        proxy = BlackholeProxy(two.transport.port)
        async with proxy as address:
            one.transport.set_peers({2: address})
            await one.host.until(lambda: one.link_up(2))
            proxy.blackhole()
            one.transport.send((2,), b"into the void")
            await one.host.until(lambda: one.host.events_of(LinkDown))
            await one.host.until(lambda: len(link_up_events(one, 2)) == 2)
            one.transport.send((2,), b"over the new one")
            await two.host.until(lambda: two.host.messages)
            assert two.host.messages == [b"over the new one"]
            # The receiver never saw the first connection end; the second replaced it.
            assert len(two.host.events_of(PeerArrived)) == 2
            one.transport.set_peers({})
            await eventually(lambda: not one.transport.peers())


class SlowProxy(BlackholeProxy):
    """Passes 50 kB a second."""

    async def _copy(self, source, sink, first):
        while data := await source.read(1000):
            sink.write(data)
            await asyncio.sleep(0.02)
        sink.close()


@pytest.mark.slow
async def test_a_snapshot_chunk_may_take_longer_than_the_keepalive_and_the_stall_timeout(monkeypatch):
    monkeypatch.setattr("replica.transport.channels.KEEPALIVE_INTERVAL_S", 0.2)
    monkeypatch.setattr("replica.transport.channels.KEEPALIVE_TIMEOUT_S", 4.0)
    one, two, content, sink, aborts = Peer(1), Peer(2), bytes(500_000), Sink(), []
    two.host.source = lambda _: Source(content)
    abort = Link.abort
    monkeypatch.setattr(Link, "abort", lambda link, text: (aborts.append(text), abort(link, text)))
    async with running(one, two, connected=False), SlowProxy(two.transport.port) as address:
        one.transport.set_peers({2: address})
        await one.transport.fetch_snapshot(2, frontier=1, epoch=1, sink=sink, stall_s=4.0)
        await one.transport.stop()
    assert sink.content == content
    assert not [text for text in aborts if "silent" in text]
