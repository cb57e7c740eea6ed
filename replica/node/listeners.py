"""The client addresses of the members, as each of a replica's client listeners advertises them.

Inside the replica a member has one client address, its *main* one (`Engine.address_of`). A further listener
(``listeners`` in the configuration) serves clients that reach the members elsewhere, such as through published ports.
Its addresses replace the main ones in responses as they leave, and are never stored or sent to a peer.

The socket that accepted a connection decides which addresses its client gets. Nothing in a request does.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Final

from replica.rpc.link import SocketAddress
from replica.text.addresses import host_of
from replica.wire import typed as wire

from .config import NodeConfig

_CALLED: Final[ContextVar[SocketAddress | None]] = ContextVar("called", default=None)
"""The local address of the connection on which the current task's call arrived."""


class ListenerAddresses:
    """What one further listener advertises. It follows reloads of the configuration."""

    def __init__(self, config: Callable[[], NodeConfig], index: int) -> None:
        self._config = config
        self._index = index

    def of(self, replica: int, main: str) -> str:
        """Return the address of a member whose main address is ``main``; that one if the listener names no other."""
        config = self._config()
        addresses = config.listeners[self._index].members
        if replica in addresses:
            return addresses[replica]
        if config.initial_ids and main:  # a replacement has the main address of the member whose place it took
            for member in config.members:
                if member.client == main:
                    return addresses.get(member.replica, main)
        return main

    def rewrite_frame(self, frame: wire.ServerFrame) -> bool:
        """Replace the main addresses in a frame to a client. Return False if it has none."""
        endpoints = list(frame.endpoints)
        hints: list[wire.Rejection | wire.ServerFrame.Welcome] = list(frame.rejections)
        if frame.HasField("welcome"):
            endpoints += frame.welcome.endpoints
            hints.append(frame.welcome)
        for endpoint in endpoints:
            endpoint.address = self.of(endpoint.replica, endpoint.address)
        for hint in hints:
            hint.leader_address = self.of(hint.leader, hint.leader_address)
        return bool(endpoints or hints)


class Listeners:
    """Finds the advertised addresses for a connection, by its local address."""

    def __init__(self, config: Callable[[], NodeConfig]) -> None:
        self._config = config
        self._by_socket: dict[SocketAddress, ListenerAddresses] = {}

    def add(self, index: int, sockets: Iterable[SocketAddress]) -> None:
        """Record the addresses to which ``listeners[index]`` is bound."""
        self._by_socket |= dict.fromkeys(sockets, ListenerAddresses(self._config, index))

    def at(self, local: SocketAddress | None) -> ListenerAddresses | None:
        """Return the further listener that accepted a connection; None for the main one."""
        if local is None or not self._by_socket:
            return None
        host, port = local
        wildcard = "::" if ":" in host else "0.0.0.0"  # noqa: S104 - compared, not listened on
        return self._by_socket.get(local) or self._by_socket.get((wildcard, port))

    def enter_call(self, local: SocketAddress | None) -> None:
        """Note where the current task's call arrived, for `for_caller`."""
        if self._by_socket:
            _CALLED.set(local)

    def for_caller(self, replica: int, main: str) -> str:
        """Return the address at which the client of the current call reaches a member."""
        listener = self.at(_CALLED.get())
        return main if listener is None else listener.of(replica, main)

    def rewrite_status(self, reply: wire.StatusReply) -> wire.StatusReply:
        """Replace the main addresses in a status for the client of the current call, and return it."""
        reply.leader_address = self.for_caller(reply.leader, reply.leader_address)
        for member in reply.members:
            member.client_address = self.for_caller(member.replica, member.client_address)
        return reply

    def advertises(self, host: str) -> bool:
        """Return True if a further listener has this host name for a member."""
        return any(host == host_of(each) for listener in self._config().listeners for each in listener.members.values())
