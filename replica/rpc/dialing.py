"""Connects a client's `Link` to one of the addresses of a host name, with staggered starts as in RFC 8305.

`replica.rpc.resolver` resolves the name. The next address is tried when an attempt fails, or has not succeeded within
`ATTEMPT_DELAY_S`; earlier attempts go on meanwhile. An attempt succeeds only when the *server* has sent something,
because the kernel accepts connections for a process that is stopped. Until then, a server gets nothing but the HTTP/2
preface, so a request reaches at most one of them. With a single address there is no choice, and nothing is held back.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import ssl
import sys
from collections import deque
from collections.abc import Sequence
from itertools import zip_longest
from typing import Any, Final, NamedTuple, cast

from .link import Link, address_of
from .resolver import Address, Resolver

ATTEMPT_DELAY_S: Final = 0.25
"""The delay that RFC 8305 recommends."""


class ConnectFailed(OSError):
    """No address of a name accepted the connection."""


class ClientTls(NamedTuple):
    """How a server is verified: by ``name``, whatever its address."""

    context: ssl.SSLContext
    name: str


async def connect(
    link: Link, host: str, port: int, tls: ClientTls | None, *, rotation: int = 0, timeout_s: float | None = None
) -> None:
    """Connect a link that is open, but has no socket yet. Raises `ssl.SSLError` or another `OSError`.

    A server may answer and still be of no use, like a replica without a quorum. So the caller passes the number of its
    earlier connections to this name as ``rotation``, and each one starts at another address.
    ``timeout_s`` does not include the look-up, which the system's resolver bounds.
    """
    try:
        found = await Resolver.current().resolve(host, port)
    except OSError as error:
        raise ConnectFailed(f"the name {host} was not found: {error.strerror or error}") from None
    addresses = order_addresses(found, rotation)
    try:
        async with asyncio.timeout(timeout_s):
            if len(addresses) == 1:
                await _open(link.loop, addresses[0], link, tls)
            else:
                await _Race(link, tls).run(addresses)
    except BaseException:
        link.cancel_connect()
        raise


def order_addresses(addresses: Sequence[Address], rotation: int = 0) -> list[Address]:
    """Return the distinct addresses in the resolver's order, with the families alternating, rotated to the left."""
    families: dict[int, list[Address]] = {}
    for address in dict.fromkeys(addresses):
        families.setdefault(address.family, []).append(address)
    ordered = deque(address for row in zip_longest(*families.values()) for address in row if address is not None)
    ordered.rotate(-rotation)
    return list(ordered)


def describe_error(error: BaseException) -> str:
    """Describe why a connection attempt failed."""
    if isinstance(error, ConnectionRefusedError):
        return "Connection refused"
    if isinstance(error, ConnectionResetError | ConnectionAbortedError):
        return "the peer closed the connection at once"
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


async def _open(
    loop: asyncio.AbstractEventLoop, address: Address, protocol: asyncio.Protocol, tls: ClientTls | None
) -> None:
    """Connect ``protocol`` to one address. Raises `OSError`."""
    options: dict[str, Any] = {} if tls is None else {"ssl": tls.context, "server_hostname": tls.name}
    sock = socket.socket(address.family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setblocking(False)
        await _connect_socket(loop, sock, address)
        await loop.create_connection(lambda: protocol, sock=sock, **options)
    except BaseException:
        sock.close()
        raise


async def _connect_socket(loop: asyncio.AbstractEventLoop, sock: socket.socket, address: Address) -> None:
    """Connect a non-blocking socket without using a thread. Raises `OSError`.

    uvloop's ``sock_connect`` resolves even an IP address in libuv's thread pool, which two slow look-ups fill.
    """
    uvloop = sys.modules.get("uvloop")
    if uvloop is None or not isinstance(loop, uvloop.Loop):
        await loop.sock_connect(sock, address.target)
        return
    code = sock.connect_ex(address.target)
    if code in {errno.EINPROGRESS, errno.EINTR}:
        writable = asyncio.Event()
        loop.add_writer(sock, writable.set)
        try:
            await writable.wait()
        finally:
            loop.remove_writer(sock)
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    if code:
        raise OSError(code, os.strerror(code))


class _Race:
    """The attempts at several addresses. The first whose server sends something gets the link."""

    def __init__(self, link: Link, tls: ClientTls | None) -> None:
        self.link = link
        self.preface = link.take_preface()
        self.winner: _Attempt | None = None
        self._tls = tls
        self._closed_by = ""
        """A server that accepted the connection and closed it without a word, as one does that refuses a client."""

    async def run(self, addresses: Sequence[Address]) -> None:
        """Return when the link is connected. No other socket remains, whatever the outcome."""
        untried = deque(addresses)
        running: set[asyncio.Task[OSError | None]] = set()
        errors: list[OSError] = []
        try:
            while untried or running:
                if untried:
                    running.add(self.link.loop.create_task(self._attempt(untried.popleft())))
                delay_s = ATTEMPT_DELAY_S if untried else None
                done, running = await asyncio.wait(running, timeout=delay_s, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    if (error := task.result()) is None:
                        return
                    errors.append(error)
        finally:
            for task in running:
                task.cancel()
            if running:
                await asyncio.wait(running)
        for error in errors:
            if isinstance(error, ssl.SSLError):
                raise error
        if errors and all(isinstance(error, ConnectionRefusedError) for error in errors):
            raise errors[0]
        if self._closed_by:
            self.link.peer, self.link.closed_before_settings = self._closed_by, True
        raise ConnectFailed("; ".join(dict.fromkeys(map(describe_error, errors))) or "the name has no address")

    async def _attempt(self, address: Address) -> OSError | None:
        """Return None if this address has got the link, or else why it has not."""
        attempt = _Attempt(self)
        try:
            await _open(self.link.loop, address, attempt, self._tls)
            error = await attempt.outcome
        except OSError as failure:
            return failure
        finally:
            if self.winner is not attempt:
                attempt.abort()
        if error is not None:
            self._closed_by = attempt.peer
        return error


class _Attempt(asyncio.Protocol):
    """One connection of a race, until its server sends something."""

    def __init__(self, race: _Race) -> None:
        self._race = race
        self._transport: asyncio.Transport | None = None
        self.peer = ""
        self.outcome: asyncio.Future[OSError | None] = race.link.loop.create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self.peer = address_of(transport)
        self._transport.write(self._race.preface)

    def data_received(self, data: bytes) -> None:
        race, transport = self._race, self._transport
        if race.winner is not None or transport is None or self.outcome.done():
            return
        race.winner = self
        self.outcome.set_result(None)
        transport.set_protocol(race.link)
        race.link.connection_made(transport)
        race.link.data_received(data)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        if not self.outcome.done():
            self.outcome.set_result(error if isinstance(error, OSError) else ConnectionResetError())

    def abort(self) -> None:
        """Close the connection immediately."""
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.abort()
