"""Adapts an awaitable `ClientStream` to the `CallbackStream` interface, for transports that lack it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from replica.client.transport.interface import CallbackStream, ClientStream, Listener, StreamLost
from replica.wire.typed import ClientFrame


def as_callback_stream(stream: ClientStream) -> CallbackStream:
    """Return ``stream`` with a callback interface."""
    return stream if isinstance(stream, CallbackStream) else CallbackAdapter(stream)


class CallbackAdapter:
    """Drives a `ClientStream` with a reader task and a writer task."""

    def __init__(self, stream: ClientStream) -> None:
        self._stream = stream
        self._listener: Listener | None = None
        self._outgoing: asyncio.Queue[ClientFrame] = asyncio.Queue()
        self._tasks: list[asyncio.Task[None]] = []

    def listen(self, listener: Listener, /) -> None:
        """Start reading and writing."""
        self._listener = listener
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(self._guard(self._read)), loop.create_task(self._guard(self._write))]

    def put(self, frame: ClientFrame, /) -> bool:
        """Queue a frame. Always returns False: only one frame is buffered at a time."""
        self._outgoing.put_nowait(frame)
        return False

    async def close(self) -> None:
        """End the stream."""
        self._listener = None
        await self._stream.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _guard(self, work: Callable[[Listener], Awaitable[None]]) -> None:
        assert self._listener is not None
        try:
            await work(self._listener)
        except StreamLost as lost:
            listener, self._listener = self._listener, None
            if listener is not None:
                listener.lost(lost)

    async def _read(self, listener: Listener) -> None:
        while True:
            listener.received(await self._stream.receive())

    async def _write(self, listener: Listener) -> None:
        while True:
            await self._stream.send(await self._outgoing.get())
            listener.writable()
