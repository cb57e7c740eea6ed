"""An attachment that is waited on, made to work by plain calls: two tasks do the waiting.

For ports that do not offer `replica.client.transport.interface.CallbackStream` themselves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from replica.client.transport.interface import CallbackStream, ClientStream, Listener, StreamLost
from replica.wire.typed import ClientFrame


def as_callback_stream(attachment: ClientStream) -> CallbackStream:
    """The same attachment, by plain calls."""
    return attachment if isinstance(attachment, CallbackStream) else CallbackAdapter(attachment)


class CallbackAdapter:
    """Reads and writes an `ClientStream` for whoever listens."""

    def __init__(self, attachment: ClientStream) -> None:
        self._attachment = attachment
        self._listener: Listener | None = None
        self._outgoing: asyncio.Queue[ClientFrame] = asyncio.Queue()
        self._tasks: list[asyncio.Task[None]] = []

    def listen(self, listener: Listener, /) -> None:
        """Begin to read and write."""
        self._listener = listener
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(self._guard(self._read)), loop.create_task(self._guard(self._write))]

    def put(self, frame: ClientFrame, /) -> bool:
        """One frame at a time: there is room when it has been taken."""
        self._outgoing.put_nowait(frame)
        return False

    async def close(self) -> None:
        """End the stream."""
        self._listener = None
        await self._attachment.close()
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
            listener.received(await self._attachment.receive())

    async def _write(self, listener: Listener) -> None:
        while True:
            await self._attachment.send(await self._outgoing.get())
            listener.writable()
