"""Reconnect requests: why a client closes its stream, and which replica it tries next."""

from __future__ import annotations

from collections.abc import Container, Mapping
from types import MappingProxyType
from typing import Final

import msgspec

from replica.client.errors import NotCommitted, PermissionDenied, Unauthenticated, WrongCluster
from replica.client.transport.interface import StreamLost
from replica.wire.typed import Code, Endpoint, ServerFrame

_ELSEWHERE: Final = 2
"""The distance of another region. The client's zone has 0, and the rest of its region 1."""


class Reconnect(msgspec.Struct, frozen=True):
    """A request to close the stream and open another, at ``hint`` if given, else at the next endpoint."""

    reason: str
    hint: str = ""
    stay: bool = False
    """Reconnect to the same replica."""
    mismatch: type[NotCommitted] | None = None
    """The error class if the replica rejects the client permanently: wrong cluster, wire version or credentials."""
    nearer: bool = False
    """``hint`` is a nearer replica, not the leader."""
    superseded: bool = False
    """The replica is silent, and the one at ``hint`` knows a newer leader or has found it gone."""
    silent: bool = False
    """The replica did not respond within ``stall_s``."""
    broken: bool = False
    """The connection was refused or has failed."""

    def describe(self, endpoint: str) -> str:
        """Return the reason, prefixed with the endpoint."""
        return self.reason if self.reason.startswith(endpoint) else f"{endpoint}: {self.reason}"


MISMATCHES: Final[Mapping[int, type[NotCommitted]]] = MappingProxyType(
    {
        Code.WRONG_CLUSTER: WrongCluster,
        Code.WIRE_VERSION: WrongCluster,
        Code.UNAUTHENTICATED: Unauthenticated,
        Code.PERMISSION_DENIED: PermissionDenied,
    }
)
"""Codes with which a replica permanently rejects a client, with their exceptions."""


def reconnect_after(error: BaseException) -> Reconnect:
    """Return the request that follows a stream error."""
    mismatch = error.mismatch if isinstance(error, StreamLost) else None
    return Reconnect(str(error) or type(error).__name__, mismatch=mismatch, broken=mismatch is None)


def nearer_endpoint(welcome: ServerFrame.Welcome, region: str, zone: str, tried: Container[str]) -> str:
    """Return an untried endpoint that is nearer than the connected replica; empty if there is none."""
    return next((each for each in nearer_endpoints(welcome, region, zone) if each not in tried), "")


def nearer_endpoints(welcome: ServerFrame.Welcome, region: str, zone: str) -> list[str]:
    """Return the endpoints that are nearer than the connected replica, the nearest first."""
    here, others = _distances(welcome, region, zone)
    return [address for distance, address in others if distance < here]


def equally_near_endpoints(welcome: ServerFrame.Welcome, region: str, zone: str) -> list[str]:
    """Return the other endpoints that are as near as the connected replica. Distances between regions are unknown."""
    here, others = _distances(welcome, region, zone)
    return [address for distance, address in others if distance == here < _ELSEWHERE]


def _distances(welcome: ServerFrame.Welcome, region: str, zone: str) -> tuple[int, list[tuple[int, str]]]:
    """Return the distance of the connected replica, and that of each other with its address, the nearest first."""

    def distance(endpoint: Endpoint) -> int:
        if zone and (endpoint.region, endpoint.zone) == (region, zone):
            return 0
        return 1 if region and endpoint.region == region else _ELSEWHERE

    here = min((distance(each) for each in welcome.endpoints if each.replica == welcome.replica), default=_ELSEWHERE)
    others = [each for each in welcome.endpoints if each.address and each.replica != welcome.replica]
    return here, sorted((distance(each), each.address) for each in others)
