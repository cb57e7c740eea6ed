"""One port for several clients on one event loop. A process can open an embedded store only once."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from replica.client.transport.interface import ClientStream, Port, PortFactory, PortOptions, StreamLost

if TYPE_CHECKING:
    from replica.wire.typed import Hello, StatusReply


class SharedPort:
    """The port of the first client that connects, which stays open until the last one closes."""

    def __init__(self, opener: PortFactory) -> None:
        self._opener = opener
        self._port: Port | None = None
        self._users: set[_Handle] = set()
        self._closing = asyncio.Lock()

    def open(self, url: str, options: PortOptions) -> Port:
        """Return a client's handle of the port, without connecting. This is a `PortFactory`."""
        return _Handle(self, self._opener(url, options))

    async def _acquire(self, user: _Handle) -> Port:
        async with self._closing:
            if user.is_closed:
                raise StreamLost("the port was closed")
            self._users.add(user)
            self._port = self._port or user.own_port
            return self._port

    async def _release(self, user: _Handle) -> None:
        async with self._closing:
            self._users.discard(user)
            if self._port is not None and not self._users:
                port, self._port = self._port, None
                await port.close()


class _Handle:
    """Implements `Port` for one client, which closes its own streams."""

    def __init__(self, shared: SharedPort, own_port: Port) -> None:
        self._shared, self.own_port = shared, own_port
        self.is_closed = False
        if hasattr(own_port, "advice"):
            self.advice = own_port.advice

    @property
    def endpoints(self) -> Sequence[str]:
        return self.own_port.endpoints

    async def attach(self, endpoint: str, hello: Hello) -> ClientStream:
        return await (await self._shared._acquire(self)).attach(endpoint, hello)

    async def status(self, endpoint: str) -> StatusReply:
        return await (await self._shared._acquire(self)).status(endpoint)

    async def close(self) -> None:
        self.is_closed = True
        await self._shared._release(self)
