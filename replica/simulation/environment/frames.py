"""Frame types of the simulated network: replica-to-replica and client-to-replica messages.

They mirror ``peer.proto`` and ``client.proto``, reduced to the fields that affect behaviour. Protocol messages travel
encoded.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from replica.consensus.interface import Frontier, ReplicaId
from replica.driver.catch_up import CatchUpBatch
from replica.driver.manifest import SnapshotManifest
from replica.driver.step_down import PeerReport
from replica.peering.handshake import RefusalCode
from replica.storage.rollback import DiskHistory


class Messages(msgspec.Struct, frozen=True, tag=1):
    """Protocol messages of one epoch, in the order of sending."""

    epoch: int
    incarnation: int
    disk: str
    past: DiskHistory
    """The sender's disk history. The real transport sends it in the handshake and updates it in later frames."""
    messages: tuple[bytes, ...]


class Handshake(msgspec.Struct, frozen=True, tag=2):
    """Identifies a replica and its disk. Sent when a stream opens, and repeated until the disk is recorded."""

    epoch: int
    incarnation: int
    disk: str
    past: DiskHistory
    joining: bool = False
    transfer: str = ""
    """For a joining replica, the state transfer that it is receiving; ``applied`` is its progress."""
    applied: int = 0


class HandshakeAck(msgspec.Struct, frozen=True, tag=3):
    """Confirms that the handshake's disk and start are durably recorded."""

    disk: str
    """The disk identity and, in ``start``, the start token that are acknowledged."""
    start: bytes


class PeerRejection(msgspec.Struct, frozen=True, tag=4):
    """Refuses a handshake that was sent in ``epoch``."""

    code: RefusalCode
    epoch: int
    disk: str
    """The disk identity and, in ``peer_epoch``, the epoch of the replica that refuses."""
    peer_epoch: int


class EpochNotice(msgspec.Struct, frozen=True, tag=5):
    """Announces that the sender has reached ``epoch``. A replica that is behind fetches a snapshot."""

    epoch: int


class SnapshotRequest(msgspec.Struct, frozen=True, tag=6):
    """Requests a snapshot of a later epoch, or of this epoch at or beyond ``frontier``."""

    epoch: int
    frontier: Frontier
    number: int
    disk: str


class SnapshotOffer(msgspec.Struct, frozen=True, tag=7):
    """A snapshot and its manifest. A manifest of None declines the request."""

    number: int
    manifest: SnapshotManifest | None = None
    image: object = None


class TransferStart(msgspec.Struct, frozen=True, tag=8):
    """The snapshot that starts a state transfer. Later decisions follow under the same transfer name."""

    transfer: str
    manifest: SnapshotManifest
    image: object


class TransferUpdate(msgspec.Struct, frozen=True, tag=9):
    """Decisions for a learner."""

    transfer: str
    batch: CatchUpBatch


class TransferAck(msgspec.Struct, frozen=True, tag=10):
    """A learner's progress."""

    transfer: str
    applied: int


class DiskProbe(msgspec.Struct, frozen=True, tag=30):
    """Requests a report on the receiver's disk or, with ``report``, delivers the sender's."""

    report: PeerReport | None = None
    silent_peers: tuple[int, ...] = ()
    """The members whose reports the receiver should relay."""


# ----------------------------------------------------------------------------------------------------------- clients


class OpenSession(msgspec.Struct, frozen=True, tag=11):
    """Requests a session. ``nonce`` pairs the request with `SessionOpened`."""

    nonce: bytes


class Batch(msgspec.Struct, frozen=True, tag=12):
    """Operations with consecutive sequence numbers."""

    session: int
    first_sequence: int
    count: int
    acknowledged: int
    operations: bytes


class Read(msgspec.Struct, frozen=True, tag=13):
    """Read-only operations that bypass the log. ``stale`` accepts whatever the replica has applied."""

    id: int
    count: int
    operations: bytes
    stale: bool = False


class SessionOpened(msgspec.Struct, frozen=True, tag=14):
    """The session for a nonce."""

    nonce: bytes
    session: int


class Results(msgspec.Struct, frozen=True, tag=15):
    """Results of a batch, or of part of one."""

    session: int
    first_sequence: int
    count: int
    results: bytes


class ReadResults(msgspec.Struct, frozen=True, tag=16):
    """Results of a `Read`."""

    id: int
    results: bytes


class Rejection(msgspec.Struct, frozen=True, tag=17):
    """Rejects a batch (session, first sequence, count) or a session request (nonce)."""

    session: int
    first_sequence: int
    count: int
    reason: str
    definite: bool
    hint: ReplicaId | None
    nonce: bytes = b""


class ReadRejection(msgspec.Struct, frozen=True, tag=18):
    """Rejects a `Read`."""

    id: int
    reason: str
    hint: ReplicaId | None


ClientFrame: TypeAlias = OpenSession | Batch | Read


def code(frame: msgspec.Struct) -> bytes:
    """Return the fixed number that identifies the frame's type in the trace digest."""
    return str(frame.__struct_config__.tag).encode()
