"""Factories for gRPC servers and channels, with the project's size limits, keepalives and TLS credentials.

Peers and clients have separate listeners, each a server of its own.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from replica.consensus.interface import ReplicaId
from replica.rpc import Call, Channel, ListenError, Server, Status
from replica.rpc.server import AcceptHttp
from replica.text.addresses import PORT_MAX, split_address, split_list
from replica.wire.typed import CompareRequest, SnapshotRequest

from .bounds import GRPC_MESSAGE_BYTES_MAX, KEEPALIVE_INTERVAL_S, KEEPALIVE_TIMEOUT_S
from .errors import AddressUnavailable
from .security import Credentials, certified, certified_as, replica_name


class Security(msgspec.Struct, frozen=True, kw_only=True):
    """TLS credentials of a listener, also used to connect to other replicas. None means plain text."""

    credentials: Credentials | None = None

    @property
    def mutual(self) -> bool:
        """Whether callers must present a certificate."""
        return self.credentials is not None and self.credentials.mutual


PLAIN = Security()


def create_server(
    message_bytes_max: int = GRPC_MESSAGE_BYTES_MAX,
    interceptors: Sequence[object] = (),
    *,
    guard: Callable[[Call], None] | None = None,
    http1: Callable[[], asyncio.Protocol] | None = None,
    http2: AcceptHttp | None = None,
) -> Server:
    """Create a server for peers or clients. Add services, then `bind` it.

    ``guard`` raises `RpcError` to reject a call. ``http1`` creates the handler of an HTTP/1.1 connection, and ``http2``
    accepts HTTP/2 requests that are not gRPC. Raises `ValueError` for grpcio interceptors, which are not supported.
    """
    if interceptors:
        raise ValueError("interceptors: grpcio's are not called here; give a guard, which sees each call first")
    return Server(
        message_bytes_max=message_bytes_max,
        guard=guard,
        http1=http1,
        http2=http2,
        keepalive_s=KEEPALIVE_INTERVAL_S,
        keepalive_timeout_s=KEEPALIVE_TIMEOUT_S,
    )


def bind(server: Server, address: str, security: Security = PLAIN) -> int:
    """Listen on ``address`` (``host:port``, port 0 for any; commas between several) and return the first port.

    Raises `AddressUnavailable`, with one line that says why. The caller then stops the server.
    """
    ports = []
    for each in split_list(address):
        try:
            ports.append(server.bind(each, None if security.credentials is None else security.credentials.files))
        except ListenError as error:
            raise AddressUnavailable(each, str(error).removeprefix(f"{each}: ")) from None
    return ports[0]


def open_channel(
    address: str,
    peer: ReplicaId,
    security: Security = PLAIN,
    *,
    message_bytes_max: int = GRPC_MESSAGE_BYTES_MAX,
    rotation: int = 0,
) -> Channel:
    """Open a dedicated channel to ``peer``, whose certificate must name it. Raises `ValueError` for a malformed
    address.
    """
    credentials = security.credentials
    return Channel(
        address,
        None if credentials is None else credentials.client,
        name=None if credentials is None else replica_name(peer),
        message_bytes_max=message_bytes_max,
        rotation=rotation,
        keepalive_s=KEEPALIVE_INTERVAL_S,
        keepalive_timeout_s=KEEPALIVE_TIMEOUT_S,
    )


def check_address(address: str) -> None:
    """Raise `AddressUnavailable`, with the system's reason, if the address cannot be bound now."""
    try:
        host, port = split_address(address)
    except ValueError:
        raise AddressUnavailable(address, f"expected host:port with a port from 0 to {PORT_MAX}") from None
    try:
        for family, kind, protocol, _, target in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
            with socket.socket(family, kind, protocol) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(target)
    except OSError as error:
        raise AddressUnavailable(address, getattr(error, "strerror", None) or str(error)) from None


async def authenticate_peer(
    request: CompareRequest | SnapshotRequest, context: Any, cluster: str, *, mutual: bool
) -> None:
    """Abort a call from another cluster or, with ``mutual``, with the certificate of another replica."""
    if request.cluster != cluster:
        await context.abort(
            Status.PERMISSION_DENIED, f"this is a replica of cluster {cluster!r}, not {request.cluster!r}"
        )
    if mutual and not certified(context.auth_context(), request.replica):
        await context.abort(
            Status.PERMISSION_DENIED,
            f"the certificate is that of {certified_as(context.auth_context())}, not of replica {request.replica}",
        )
