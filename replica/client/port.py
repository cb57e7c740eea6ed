"""The port for a URL, and all that one needs who writes another.

``synod://host:port,host:port`` and a bare ``host:port,host:port`` go over gRPC; other schemes are found in the
entry-point group ``synod.ports``, whose entries are callables of the type `PortFactory`. What a port owes the client
stands in `replica.client.transport.interface`.
"""

from __future__ import annotations

from importlib.metadata import entry_points
from typing import Final

from replica.client._compat import Attachment, AttachmentLost, DirectAttachment  # noqa: F401 - released names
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
    """The port for ``url``. Nothing is contacted yet.

    Raises:
        InvalidArgument: the URL cannot be understood, or nothing installed serves its scheme.
    """
    if not isinstance(url, str):
        raise InvalidArgument(f"a URL is text, host:port,host:port for one, not a {type(url).__name__}")
    from replica.client.transport.grpc import GrpcPort  # only now: a store in this process does without it

    scheme = scheme_of(url)
    if scheme in {"", "synod"}:
        return GrpcPort(url, options)
    found = {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}
    if scheme not in found:
        if url.partition(":")[2][:1] in {*":0123456789"}:
            # Endpoints that are badly written: what reads them knows how they should be.
            return GrpcPort(url, options)
        known = ", ".join(f"{name}:" for name in sorted({"synod", *found}))
        raise InvalidArgument(f"nothing serves URLs that begin with {scheme}: (known: {known} and plain host:port)")
    factory: PortFactory = found[scheme].load()
    return factory(url, options)


def scheme_of(url: str) -> str:
    """The scheme of ``url``; empty for a list of ``host:port``.

    A colon alone does not make a scheme (``localhost:7001``): what follows it must not be a port number.
    """
    head, colon, tail = url.partition(":")
    if not colon or not head.replace("-", "").replace("+", "").replace("_", "").isalnum() or not head[0].isalpha():
        return ""
    if tail.startswith("//"):
        return head.lower()
    number = tail.partition(",")[0].strip()
    return "" if number.isdecimal() else head.lower()
