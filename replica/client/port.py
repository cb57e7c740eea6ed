"""Selects the client's transport (a `Port`, unrelated to TCP ports) for a URL, and exports that interface.

``synod://host:port,host:port`` and plain ``host:port,host:port`` use gRPC. Other schemes are looked up in the
entry-point group ``synod.ports``, whose entries are `PortFactory` callables. `replica.client.transport.interface`
states the rules for custom transports.
"""

from __future__ import annotations

from typing import Final

from replica.client.errors import InvalidArgument
from replica.client.transport.interface import (
    CallbackStream,
    ClientStream,
    Listener,
    Port,
    PortFactory,
    PortOptions,
    StreamLost,
)
from replica.plugins import entry_points
from replica.system.platforms import RUNS_REPLICAS

__all__ = [
    "ENTRY_POINT_GROUP",
    "ClientStream",
    "StreamLost",
    "CallbackStream",
    "Listener",
    "Port",
    "PortFactory",
    "PortOptions",
    "open_port",
    "scheme_of",
]

ENTRY_POINT_GROUP: Final = "synod.ports"
"""The entry-point group that maps the scheme of a URL to a `PortFactory`."""


def open_port(url: str, options: PortOptions) -> Port:
    """Return the port for ``url``, without connecting.

    Raises:
        InvalidArgument: the URL is malformed, or no installed port handles its scheme.
    """
    if not isinstance(url, str):
        raise InvalidArgument(f"the URL must be a string such as host:port,host:port, not a {type(url).__name__}")
    from replica.client.transport.grpc import GrpcPort  # lazy: an embedded store does not need it

    scheme = scheme_of(url)
    if scheme in {"", "synod"}:
        return GrpcPort(url, options)
    if scheme in {"file", "memory"} and not RUNS_REPLICAS:
        raise InvalidArgument(f"a {scheme}: store needs Linux or macOS; connect to the address of a cluster")
    found = {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}
    if scheme not in found:
        if url.partition(":")[2][:1] in {*":0123456789"}:
            # Malformed endpoints: their parser gives the better error message.
            return GrpcPort(url, options)
        if scheme in {"http", "https"}:  # as etcd's clients write endpoints
            raise InvalidArgument(
                f"unknown URL scheme {scheme}: write the replicas' addresses without {scheme}://, "
                "as host:port,host:port"
            )
        known = ", ".join(f"{name}:" for name in sorted({"synod", *found}))
        raise InvalidArgument(f"unknown URL scheme {scheme}: (known: {known} and plain host:port)")
    factory: PortFactory = found[scheme].load()
    return factory(url, options)


def scheme_of(url: str) -> str:
    """Return the scheme of ``url``; empty for a list of ``host:port``.

    A colon alone does not make a scheme (``localhost:7001``): what follows it must not be a port number.
    """
    head, colon, tail = url.partition(":")
    if not colon or not head.replace("-", "").replace("+", "").replace("_", "").isalnum() or not head[0].isalpha():
        return ""
    if tail.startswith("//"):
        return head.lower()
    number = tail.partition(",")[0].strip()
    return "" if number.isdecimal() else head.lower()
