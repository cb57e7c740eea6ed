"""The decisions of a snapshot transfer: when to fetch, what to serve, and what to do with what arrives.

A ``driver`` of None stands for a replica that is still joining.
"""

from __future__ import annotations

from enum import Enum, auto

import msgspec

from replica.consensus.frontiers import covers, joined
from replica.consensus.interface import Frontier, ReplicaId, SnapshotUnavailable, SnapshotWish
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver

from .handshake import HandshakeValidator


class Fetch(msgspec.Struct, frozen=True):
    """A request to ``peer`` for a snapshot of a later epoch than ``epoch``, or of that one covering ``frontier``."""

    number: int
    peer: ReplicaId
    epoch: int
    frontier: Frontier
    requested: bool
    """The protocol asked for it, and waits for the outcome."""


class FetchTracker:
    """Starts fetches, one at a time. The host executes each `Fetch` that it is given, and then calls `finish`."""

    def __init__(self, replica: ReplicaId) -> None:
        self._replica = replica
        self._started = 0
        self.current: Fetch | None = None

    def on_request(self, driver: ProtocolDriver, request: SnapshotWish) -> Fetch | None:
        """Handle the protocol's request. The snapshot must also cover the local one, whose log may be gone."""
        frontier = joined(request.frontier, driver.manifest.frontier)
        return self._start(request.peer, driver.epoch, frontier, requested=True)

    def on_epoch_seen(self, driver: ProtocolDriver | None, peer: ReplicaId, epoch: int) -> Fetch | None:
        """Handle a sign that ``peer`` is in ``epoch``. A replica that has the seal moves on by itself."""
        if driver is not None and (epoch <= driver.epoch or driver.sealed is not None):
            return None
        return self._start(peer, epoch, 0, requested=False)

    def finish(self, *, advanced: bool) -> SnapshotUnavailable | None:
        """End the current fetch. Return the event for a protocol that would otherwise keep waiting for it."""
        fetch, self.current = self.current, None
        return SnapshotUnavailable(fetch.peer) if fetch is not None and fetch.requested and not advanced else None

    def _start(self, peer: ReplicaId, epoch: int, frontier: Frontier, *, requested: bool) -> Fetch | None:
        if self.current is not None or peer == self._replica:
            return None  # the protocol's next request, or the peer's next frame, retries
        self._started += 1
        self.current = Fetch(self._started, peer, epoch, frontier, requested)
        return self.current


class Offer(Enum):
    """The snapshot with which to answer a request."""

    STORED = auto()
    FRESH = auto()


class Decline(msgspec.Struct, frozen=True):
    """Why a request is not served. ``busy`` invites a retry."""

    message: str
    busy: bool = False


def plan_offer(
    driver: ProtocolDriver | None,
    applied: Frontier,
    validator: HandshakeValidator,
    *,
    peer: ReplicaId,
    disk: str,
    epoch: int,
    frontier: Frontier,
) -> Offer | Decline:
    """Decide how a replica whose state is at ``applied`` answers a peer's `Fetch`."""
    if driver is None:
        return Decline("this replica has no state itself yet", busy=True)
    if driver.configuration.member(peer) is None:
        return Decline(f"replica {peer} is not a member of epoch {driver.epoch}")
    if not validator.is_recorded_disk(peer, disk):
        return Decline(f"replica {peer} is on record with another disk")
    if epoch > driver.epoch:
        return Decline(f"this replica is in epoch {driver.epoch} itself", busy=True)
    later = driver.epoch > epoch
    if driver.manifest.snapshot and (later or covers(driver.manifest.frontier, frontier)):
        return Offer.STORED
    if driver.sealed is None and (later or covers(applied, frontier)):
        return Offer.FRESH
    ending = "" if driver.sealed is None else ", and its epoch is ending"
    return Decline(f"this replica has applied {applied} itself{ending}", busy=True)


class InstallAction(Enum):
    """What to do with a peer's snapshot."""

    DISCARD = auto()
    INSTALL = auto()
    KEEP_STATE = auto()
    """Enter the snapshot's epoch with the local state and records, which the protocol keeps across epochs."""


def plan_install(
    driver: ProtocolDriver | None, applied: Frontier, replica: ReplicaId, manifest: SnapshotManifest
) -> InstallAction:
    """Decide on a received snapshot. The replica runs on meanwhile, so decide again once its loop is quiescent."""
    if driver is None:
        return InstallAction.DISCARD if manifest.configuration.member(replica) is None else InstallAction.INSTALL
    if driver.spec.inherits and manifest.configuration.epoch > driver.epoch:
        return InstallAction.KEEP_STATE if driver.sealed is None else InstallAction.DISCARD
    return InstallAction.INSTALL if driver.is_behind(manifest, applied) else InstallAction.DISCARD
