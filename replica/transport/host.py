"""Interface between the peer transport and its host, the replica server: callbacks, link events and handshake data.

Everything runs on the event loop's thread. The host's synchronous methods are called from the transport's tasks, and
must return quickly without blocking.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeAlias

import msgspec

from replica.consensus.interface import Frontier, ReplicaId
from replica.kv.features import BASE_LEVEL, SUPPORTED_LEVEL
from replica.last_release import describe_outdated_replica
from replica.peering.handshake import RefusalCode, Refuse
from replica.storage.rollback import DiskHistory, Start


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """This replica's identity. Only the advertised feature level changes while the process runs."""

    cluster: str
    replica: ReplicaId
    disk: str
    """The data directory's id, generated when it was formatted."""
    incarnation: int
    """A durable count of starts, at least 1."""
    layers: str = ""
    """The format of state layer files that this replica can install unconverted; empty for none."""
    starts: tuple[Start, ...] = ()
    """The starts recorded on this disk, the current one last."""
    supported_feature_level: int = BASE_LEVEL
    """The level that the replica advertises (`replica.node.peers.features`)."""
    protocols: tuple[str, ...] = ()
    """The names of the installed consensus protocols."""
    release_feature_level: int = SUPPORTED_LEVEL
    """The highest level that the running release supports."""
    protections: tuple[str, ...] = ()
    """The security settings of the client listener that are set."""
    founding_options: dict[str, str] = {}
    """See `replica.consensus.agreement`; empty if the replica started after the first epoch."""
    peer_address: str = ""
    """Where the other members reach this replica; empty if it does not know."""


class PeerHandshake(msgspec.Struct, frozen=True, kw_only=True):
    """A peer's self-description when it opens a stream. Version, cluster and recipient are already checked."""

    replica: ReplicaId
    disk: str
    incarnation: int
    connection: int
    epoch: int
    protocol: str
    admitted: bool
    """False while the peer is still asking to have its disk recorded under its id."""
    past: DiskHistory = DiskHistory()
    """The history of its disk, for rollback detection."""
    supported_feature_level: int = BASE_LEVEL
    feature_level: int = BASE_LEVEL
    """The cluster's, as far as the peer knows."""
    protocols: tuple[str, ...] = ()
    """The peer's installed protocols."""
    release_feature_level: int = BASE_LEVEL
    founding_options: dict[str, str] = {}
    peer_address: str = ""
    """Empty if the peer does not know its own address."""
    recipient_disk: int = 0
    """A digest of the disk that the peer has on record for this replica; 0 if it has none."""

    @property
    def start(self) -> bytes:
        """The token of the peer's current start; empty if it reports none."""
        return self.past.starts[-1].token if self.past.starts else b""


class Accept(msgspec.Struct, frozen=True):
    """The handshake is accepted. ``admitted``: this replica has durably recorded the peer's disk under its id."""

    admitted: bool = True


Verdict: TypeAlias = Accept | Refuse


def check_release(peer: ReplicaId, release_level: int, required: int) -> str:
    """Return why a peer's release is refused in a cluster that needs the level ``required``; empty if it is not."""
    return describe_outdated_replica(peer, release_level) or outdated_reason(peer, release_level, required)


def outdated_reason(peer: ReplicaId, supported: int, required: int) -> str:
    """Return why a peer's release is too old for the feature level ``required``; empty if it is not."""
    if supported >= required:
        return ""
    return (
        f"replica {peer} runs an earlier release, which supports feature level {supported}, and level {required} is "
        "required: start it with the release that the other replicas run"
    )


# ----------------------------------------------------------------------------------------------------------- events


class LinkUp(msgspec.Struct, frozen=True):
    """The outgoing stream to ``peer`` is established. Later messages may arrive; earlier ones may be lost.

    ``admitted`` says that the peer has durably recorded this replica's disk. ``epoch`` is the peer's.
    """

    peer: ReplicaId
    epoch: int
    disk: str
    incarnation: int
    admitted: bool
    supported_feature_level: int = BASE_LEVEL
    feature_level: int = BASE_LEVEL
    """The cluster's, as far as the peer knows."""


class LinkDown(msgspec.Struct, frozen=True):
    """The outgoing stream to ``peer`` broke; it is being opened again. Nothing is queued meanwhile."""

    peer: ReplicaId
    reason: str


class PeerNotListening(msgspec.Struct, frozen=True):
    """The host of ``peer`` refused a TCP connection. This is reported for every attempt."""

    peer: ReplicaId


class LinkRefused(msgspec.Struct, frozen=True):
    """``peer`` refused the handshake. The link retries with backoff until the peer is removed."""

    peer: ReplicaId
    code: RefusalCode
    message: str
    epoch: int
    """The epoch of the handshake that was refused."""
    disk: str = ""
    """The refusing peer's disk id; empty if it sent none."""
    feature_level: int = BASE_LEVEL
    """The cluster's, as far as the peer knows."""


class PeerArrived(msgspec.Struct, frozen=True):
    """``peer`` opened a stream to this replica and was accepted. What it sent on an earlier one may be lost."""

    peer: ReplicaId
    incarnation: int
    restarted: bool
    """The peer connected to this process before, with a lower incarnation."""


class PeerDeparted(msgspec.Struct, frozen=True):
    """The stream from ``peer`` ended and no newer one has replaced it."""

    peer: ReplicaId


class EpochSeen(msgspec.Struct, frozen=True):
    """``peer`` is in a later epoch than this replica. Repeated while it lasts, not more often than every 250 ms."""

    peer: ReplicaId
    epoch: int


class PeerEnteredEpoch(msgspec.Struct, frozen=True):
    """``peer`` has sent its first frame of this replica's epoch. It has dropped the messages that came too early."""

    peer: ReplicaId


LinkEvent: TypeAlias = (
    LinkUp | LinkDown | LinkRefused | PeerNotListening | PeerArrived | PeerDeparted | EpochSeen | PeerEnteredEpoch
)


# -------------------------------------------------------------------------------------------------------- snapshots


class SnapshotQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A peer's request for a snapshot that covers at least ``frontier``, from ``epoch`` or later."""

    replica: ReplicaId
    disk: str
    frontier: Frontier
    epoch: int
    layers: str = ""
    """The format of state layer files that the peer can install unconverted; empty for none."""
    supported_feature_level: int = BASE_LEVEL
    protocols: tuple[str, ...] = ()
    release_feature_level: int = SUPPORTED_LEVEL
    protections: tuple[str, ...] = ()


class SnapshotSource(Protocol):
    """An immutable snapshot to send. ``read`` and ``close`` are called on a worker thread."""

    @property
    def total_bytes(self) -> int:
        """The snapshot's size, which is constant."""

    def read(self, size: int, /) -> bytes:
        """Return up to ``size`` further bytes; empty at the end. Raises `OSError`."""

    def close(self) -> None:
        """Called exactly once, however the transfer ends."""


class SnapshotSink(Protocol):
    """The destination of a snapshot. ``write`` is called on a worker thread, sequentially."""

    def write(self, data: bytes, /) -> Any:
        """Store the next bytes. An exception aborts the fetch and propagates to its caller."""


class CatchUpSource(Protocol):
    """The sending side of a learner's catch-up: a snapshot, then decided commands (`replica.driver.catch_up`)."""

    @property
    def snapshot(self) -> SnapshotSource:
        """The snapshot, which is sent first."""

    async def news(self) -> bytes | None:
        """Return the next encoded update, empty as a keepalive, or None at the end. Raises `SnapshotUnserved` to
        abort.
        """

    def applied(self, position: int, /) -> None:
        """Record the learner's applied position."""

    def close(self) -> None:
        """Called exactly once, however the catch-up ends, after the snapshot was closed."""


class CatchUpReceiver(Protocol):
    """The learner's side of a catch-up."""

    async def begin(self, total_bytes: int, /) -> int:
        """Install the snapshot that is now in the sink, and return the position that it covers."""

    async def take(self, update: bytes, /) -> int | None:
        """Apply an update. Return the position reached, or None when the catch-up is complete."""


class SnapshotUnserved(Exception):
    """Raised by a host to decline a snapshot request. The message goes to the peer; ``busy`` invites a retry."""

    def __init__(self, message: str, *, busy: bool = False) -> None:
        super().__init__(message)
        self.busy = busy


# -------------------------------------------------------------------------------------------------------------- host


class LocalLog(Protocol):
    """The part of the host's log that the transport reads."""

    @property
    def last_promise(self) -> int:
        """Its last durable commit that held a promise or a vote."""


class _NoLog:
    last_promise = 0


class LogPositions:
    """The durable log positions of this replica and its peers, exchanged to detect rolled-back disks."""

    def __init__(self, log: LocalLog | None = None, heard: dict[ReplicaId, int] | None = None) -> None:
        self.log: LocalLog = _NoLog() if log is None else log
        """Its position is sent in every frame."""
        self.heard = {} if heard is None else heard
        """Each accepted peer's position from its last frame, recorded before its messages are delivered."""


class TransportHost(Protocol):
    """The callbacks that the node provides to the transport."""

    def epoch(self) -> int:
        """Return the current epoch. Called for every frame, so it must be cheap."""

    def protocol(self) -> str:
        """The name of the protocol of that epoch."""

    def admitted(self) -> bool:
        """Whether this replica has been admitted, durably."""

    @property
    def decode(self) -> Callable[[bytes], Any]:
        """The decoder for the current epoch's messages. On `ValueError` that one message is counted, logged and
        dropped.
        """

    def received(self, sender: ReplicaId, messages: list[Any], /) -> Awaitable[None] | None:
        """Handle one frame's decoded messages: in order, of the current epoch, from an accepted peer.

        Return an awaitable to apply backpressure: reading from this peer pauses until it completes, and the peer's send
        queue then fills and drops.
        """

    def notified(self, event: LinkEvent, /) -> None:
        """Handle a link event."""

    async def check_handshake(self, handshake: PeerHandshake, /) -> Verdict:
        """Accept or refuse a peer's handshake, by its membership and its recorded disk.

        It may wait, for example until the disk's id is durable; the peer gives up after ``HANDSHAKE_TIMEOUT_S``. An
        exception closes the stream without a reply.
        """

    async def open_snapshot(self, query: SnapshotQuery, /) -> SnapshotSource:
        """Authorize a peer's request and return a snapshot, or raise `SnapshotUnserved`."""

    async def open_catch_up(self, query: SnapshotQuery, /) -> CatchUpSource:
        """Start the catch-up of a learner that is to become a member, or raise `SnapshotUnserved`."""

    async def asked(self, peer: ReplicaId, disk: str, question: bytes, /) -> bytes:
        """Authorize and answer a peer's request outside the protocol, or raise `Unanswered`."""


CONNECTION_FIRST: Final = 1
"""The first connection of an incarnation; each attempt takes the next number."""
