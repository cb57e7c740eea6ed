"""What travels between the endpoints of a simulated network.

Replicas exchange what `protos/synod/v1/peer.proto` describes, clients and replicas what ``client.proto`` does, reduced
to the fields that decide anything. Protocol messages are bytes that went through the codec.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from replica.consensus.interface import Configuration, Frontier, ReplicaId
from replica.driver.catch_up import CatchUpBatch
from replica.driver.manifest import SnapshotManifest
from replica.storage.rollback import DiskHistory


class Messages(msgspec.Struct, frozen=True, tag=1):
    """Protocol messages of one epoch, in the order of sending."""

    epoch: int
    incarnation: int
    disk: str
    past: DiskHistory
    """What has become of the disk so far; a stream's greeting says that for real, and its frames the rest."""
    messages: tuple[bytes, ...]


class Handshake(msgspec.Struct, frozen=True, tag=2):
    """A replica makes itself known: on opening a stream, and again until its disk is on record."""

    epoch: int
    incarnation: int
    disk: str
    past: DiskHistory
    joining: bool = False
    lesson: str = ""
    """Of who is joining: the lesson that it is given, and how far it has come."""
    applied: int = 0


class HandshakeAck(msgspec.Struct, frozen=True, tag=3):
    """The sender of the greeting is on record here, durably."""

    disk: str
    """Whose greeting is answered: that of the disk of this name, of the start with this token."""
    start: bytes


class PeerRejection(msgspec.Struct, frozen=True, tag=4):
    """The id is on record with another disk or a later one, or is not (or no longer) a member's in ``epoch``."""

    objection: str
    """What speaks against the disk; empty when it is the id."""
    epoch: int


class EpochNotice(msgspec.Struct, frozen=True, tag=5):
    """The sender has reached ``epoch``; whoever is behind fetches a snapshot."""

    epoch: int


class SnapshotRequest(msgspec.Struct, frozen=True, tag=6):
    """At least this epoch, and at least this frontier if the epochs are equal."""

    epoch: int
    frontier: Frontier
    number: int


class SnapshotOffer(msgspec.Struct, frozen=True, tag=7):
    """A snapshot with the anchor that goes with it; ``manifest`` None refuses."""

    number: int
    manifest: SnapshotManifest | None = None
    image: object = None


class TransferStart(msgspec.Struct, frozen=True, tag=8):
    """What a learner begins with; what is decided from there on follows under the lesson's name."""

    lesson: str
    manifest: SnapshotManifest
    image: object


class TransferUpdate(msgspec.Struct, frozen=True, tag=9):
    """What was decided, for a learner."""

    lesson: str
    news: CatchUpBatch


class TransferAck(msgspec.Struct, frozen=True, tag=10):
    """How far a learner has come."""

    lesson: str
    applied: int


PeerFrame: TypeAlias = (
    Messages
    | Handshake
    | HandshakeAck
    | PeerRejection
    | EpochNotice
    | SnapshotRequest
    | SnapshotOffer
    | TransferStart
    | TransferUpdate
    | TransferAck
)


# ----------------------------------------------------------------------------------------------------------- clients


class OpenSession(msgspec.Struct, frozen=True, tag=11):
    """A client asks for a session; ``nonce`` pairs the request with `SessionOpened`."""

    nonce: bytes


class Batch(msgspec.Struct, frozen=True, tag=12):
    """Operations with consecutive sequences."""

    session: int
    first_sequence: int
    count: int
    acknowledged: int
    operations: bytes


class Read(msgspec.Struct, frozen=True, tag=13):
    """Read-only operations outside the log. ``stale`` asks for whatever this replica has applied."""

    id: int
    count: int
    operations: bytes
    stale: bool = False


class SessionOpened(msgspec.Struct, frozen=True, tag=14):
    """The session for a nonce."""

    nonce: bytes
    session: int


class Results(msgspec.Struct, frozen=True, tag=15):
    """Results of a run, or of a part of one."""

    session: int
    first_sequence: int
    count: int
    results: bytes


class ReadResults(msgspec.Struct, frozen=True, tag=16):
    """Results of a `Read`."""

    id: int
    results: bytes


class Rejection(msgspec.Struct, frozen=True, tag=17):
    """A run (session, first sequence, count) or an opening (nonce) that will not be answered."""

    session: int
    first_sequence: int
    count: int
    reason: str
    definite: bool
    hint: ReplicaId | None
    nonce: bytes = b""


class ReadRejection(msgspec.Struct, frozen=True, tag=18):
    """A read that will not be answered."""

    id: int
    reason: str
    hint: ReplicaId | None


ClientFrame: TypeAlias = OpenSession | Batch | Read
ServerFrame: TypeAlias = SessionOpened | Results | ReadResults | Rejection | ReadRejection


# -------------------------------------------------------------------------------------------------------- operators


class Change(msgspec.Struct, frozen=True, tag=19):
    """What the operator asks a leader to decide."""

    configuration: Configuration


def code(frame: msgspec.Struct) -> bytes:
    """Return the fixed number that identifies the frame's type in the trace digest."""
    return str(frame.__struct_config__.tag).encode()
