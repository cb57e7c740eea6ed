"""The two methods with which gateways forward calls, on the peer listener.

`CHECK` takes an `Origin` and returns a `Readiness`. `FORWARD` takes a `CallHeader`, and then the call's requests. Each
response comes as `RESPONSE_HEAD` and its bytes, in as many messages as it needs. The trailers say whether the final
status is meant for the client. Structs are MessagePack maps, so fields with defaults can be added.

A member without the gateway, or of a release before 0.10, answers ``UNIMPLEMENTED``. So no feature level is needed.
"""

from __future__ import annotations

import struct
from enum import Enum
from typing import Final

import msgspec

from replica.gateways.etcd.services import StreamLogin

SERVICE: Final = "synod.v1.EtcdForwarding"
CHECK: Final = f"/{SERVICE}/Check"
FORWARD: Final = f"/{SERVICE}/Forward"

RESPONSE_HEAD: Final = struct.Struct(">QQ")
"""The size of a response, and the upstream's `Store.acknowledged`."""

CHUNK_BYTES: Final = 256 << 10

ANSWERED: Final = ("synod-outcome", "answered")
"""A trailer: the status is the gateway's answer to the client."""

DECLINED: Final = ("synod-outcome", "declined")
"""A trailer: the upstream cannot serve the call, which may be repeated elsewhere."""


class Readiness(Enum):
    """Whether a member accepts forwarded calls."""

    SERVING = "serving"
    ELECTING = "electing"
    """It accepts them, but they wait for a leader."""
    UNAVAILABLE = "unavailable"


class Origin(msgspec.Struct, frozen=True):
    """The replica that forwards. Its id and disk are in the metadata, as in all calls between peers."""

    cluster: str
    protections: tuple[str, ...]
    """See `replica.node.config.shared.protections_of`."""


class CallHeader(msgspec.Struct, frozen=True):
    """A forwarded call's method, and what its client has presented to the origin."""

    origin: Origin
    method: str
    metadata: list[tuple[str, str]]
    certificate: str
    """The common name of the client's certificate."""
    peer: str
    acknowledged: int
    """The origin's `Store.acknowledged`, so that a client reads its own writes across the move."""
    login: StreamLogin
