"""Why a client leaves an attachment, and where it goes next."""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping
from types import MappingProxyType
from typing import Final

import msgspec

from replica.client.errors import NotCommitted, PermissionDenied, Unauthenticated, WrongCluster
from replica.client.transport.interface import StreamLost
from replica.wire.typed import Code, Endpoint, ServerFrame


class Reconnect(msgspec.Struct, frozen=True):
    """Leave this attachment and make another: at ``hint`` if it names an endpoint, else wherever is next."""

    reason: str
    hint: str = ""
    stay: bool = False
    """The replica is the right one, only the attachment is not."""
    mismatch: type[NotCommitted] | None = None
    """The replica will never serve this client, and what that is to whoever waits: another cluster, another version of
    the interface, no admittance."""


MISMATCHES: Final[Mapping[int, type[NotCommitted]]] = MappingProxyType(
    {
        Code.WRONG_CLUSTER: WrongCluster,
        Code.WIRE_VERSION: WrongCluster,
        Code.UNAUTHENTICATED: Unauthenticated,
        Code.PERMISSION_DENIED: PermissionDenied,
    }
)
"""What ends every attempt at a replica, and what it is to whoever waits."""


def reconnect_after(errors: Iterable[BaseException | None]) -> Reconnect:
    """Where to go after a stream ended with these errors: wherever is next."""
    error = next((error for error in errors if error is not None), None)
    if error is None:
        return Reconnect("the stream ended")
    return Reconnect(str(error), mismatch=error.mismatch if isinstance(error, StreamLost) else None)


def nearer_endpoint(welcome: ServerFrame.Welcome, region: str, zone: str, tried: Container[str]) -> str:
    """An endpoint nearer than the replica that says welcome, and not tried yet; empty when there is none."""

    def distance(endpoint: Endpoint) -> int:
        if zone and (endpoint.region, endpoint.zone) == (region, zone):
            return 0
        return 1 if region and endpoint.region == region else 2

    here = min((distance(each) for each in welcome.endpoints if each.replica == welcome.replica), default=2)
    nearer = [
        (distance(each), each.address)
        for each in welcome.endpoints
        if each.address and distance(each) < here and each.address not in tried
    ]
    return min(nearer)[1] if nearer else ""
