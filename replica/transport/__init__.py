"""The peer transport: gRPC streams between replicas, snapshot transfer, and injected link faults.

`Transport` is the entry point, and calls back into the replica server through `TransportHost`. The package may import
`replica.consensus` for messages and `replica.wire` for frames, but never `replica.node`.
"""

from replica.peering.handshake import RefusalCode, Refuse

from .channels import PLAIN, Security, bind, check_address, create_server, open_channel
from .errors import (
    AddressUnavailable,
    MessageTooLarge,
    SnapshotError,
    SnapshotInterrupted,
    SnapshotRefused,
    TransportError,
    Unanswered,
)
from .faults import NO_FAULT, LinkFault
from .host import (
    Accept,
    CatchUpReceiver,
    CatchUpSource,
    EpochSeen,
    Identity,
    LinkDown,
    LinkEvent,
    LinkRefused,
    LinkUp,
    PeerArrived,
    PeerDeparted,
    PeerEnteredEpoch,
    PeerHandshake,
    SnapshotQuery,
    SnapshotSink,
    SnapshotSource,
    SnapshotUnserved,
    TransportHost,
    Verdict,
)
from .transport import PeerState, Transport, introduced

__all__ = [
    "Transport", "TransportHost", "PeerState", "Identity", "introduced",
    # handshakes
    "PeerHandshake", "Verdict", "Accept", "Refuse", "RefusalCode",
    # events
    "LinkEvent", "LinkUp", "LinkDown", "LinkRefused", "PeerArrived", "PeerDeparted",
    "PeerEnteredEpoch", "EpochSeen",
    # faults
    "LinkFault", "NO_FAULT",
    # snapshots
    "SnapshotQuery", "SnapshotSource", "SnapshotSink", "SnapshotUnserved",
    # learner catch-up
    "CatchUpSource", "CatchUpReceiver",
    # channels
    "Security", "PLAIN", "check_address", "create_server", "bind", "open_channel",
    # errors
    "TransportError", "AddressUnavailable", "MessageTooLarge", "SnapshotError", "SnapshotRefused",
    "SnapshotInterrupted", "Unanswered",
    ]  # fmt: skip
