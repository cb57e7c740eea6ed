"""The methods with which gateways forward calls, on the peer listener.

`CHECK` takes an `Origin` and returns a `Readiness`. `FORWARD` takes a `CallHeader`, and then the call's requests. Each
response comes as `RESPONSE_HEAD` and its bytes, in as many messages as it needs. The trailers say whether the final
status is meant for the client. Structs are MessagePack maps, so fields with defaults can be added.

`RESUME` is like `FORWARD`, for a call that continues from a position. A member without a gateway answers
``UNIMPLEMENTED`` to all of these methods.

An upstream that is interrupted after a call's write hands the position back. With it goes the duty to undo the write
if the call fails, which two replicas must never both have. So the upstream sends `HANDOVER`, and keeps that duty unless
the origin answers with the same. The origin takes it on only with the trailer `POSITION_FIELD`. An origin that cannot
reach the leader passes the duty on with `ABANDON`, which takes a `FailedCall`. It keeps it only if that had no effect.
"""

from __future__ import annotations

import struct
from enum import Enum
from typing import Final

import msgspec

from replica.gateways.etcd.positions import Position
from replica.gateways.etcd.services import CallLogin

SERVICE: Final = "synod.v1.EtcdForwarding"
CHECK: Final = f"/{SERVICE}/Check"
FORWARD: Final = f"/{SERVICE}/Forward"
RESUME: Final = f"/{SERVICE}/Resume"
ABANDON: Final = f"/{SERVICE}/Abandon"

RESPONSE_HEAD: Final = struct.Struct(">QQ")
"""The size of a response, and the upstream's `Store.acknowledged`."""

CHUNK_BYTES: Final = 256 << 10

ANSWERED: Final = ("synod-outcome", "answered")
"""A trailer: the status is the gateway's answer to the client."""

DECLINED: Final = ("synod-outcome", "declined")
"""A trailer: the upstream cannot serve the call, which may be repeated elsewhere."""

HANDOVER: Final = b""

HANDOVER_TIMEOUT_S: Final = 2.0
"""For the origin's answer to `HANDOVER`. If it takes no positions, it has this long to retry and keep its place."""

POSITION_FIELD: Final = "synod-position"
"""A trailer: the call's `CallState`, as JSON. The call must be resumed, and not repeated."""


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


class FailedCall(msgspec.Struct, frozen=True):
    """A call whose write is to be undone. Only a member may send it."""

    method: str
    request: bytes
    position: Position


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
    login: CallLogin
    position: Position | None = None
    """Only for `RESUME`."""
    takes_position: bool = False
    """The origin answers `HANDOVER`."""
    is_remote: bool = False
    """The origin's `AccessControl.is_remote` for the client."""
