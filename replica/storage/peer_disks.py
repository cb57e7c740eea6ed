"""Tracks the disk ID and progress of each peer, for rollback detection (`replica.storage.rollback`).

The module is pure; `replica.peering.handshake` uses it.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from replica.consensus.interface import ReplicaId

from .log.records import PeerDisk
from .rollback import DiskHistory, RollbackVerdict, check_rollback


class PeerDisks:
    """The known disks of all peers. Includes updates that are not durable yet, since handshakes may overlap."""

    def __init__(self, on_record: Mapping[ReplicaId, PeerDisk]) -> None:
        self._known = dict(on_record)
        self.reported_commits: dict[ReplicaId, int] = {}
        """Each peer's commit count. Every message carries it, and the receiver updates it here."""

    def get(self, peer: ReplicaId) -> PeerDisk | None:
        """Return the peer's record, or None."""
        return self._known.get(peer)

    def commits(self, peer: ReplicaId) -> int:
        """Return the peer's last known commit."""
        known = self._known.get(peer)
        return 0 if known is None else max(known.commits, self.reported_commits.get(peer, 0))

    def past(self, peer: ReplicaId) -> DiskHistory:
        """Return the known history of the peer's disk."""
        known = self._known.get(peer)
        return DiskHistory() if known is None else DiskHistory(known.starts, self.commits(peer))

    def check(self, peer: ReplicaId, reported: DiskHistory) -> RollbackVerdict:
        """Compare the history that a peer reports with the known one."""
        return check_rollback(self.past(peer), reported)

    def learn(self, peer: ReplicaId, disk: str, reported: DiskHistory) -> PeerDisk:
        """Accept the reported history. The returned record must be durable before the peer is answered."""
        self.reported_commits.pop(peer, None)
        known = self._known[peer] = PeerDisk(disk, reported.starts, reported.commits)
        return known

    def mark_rolled_back(self, peer: ReplicaId) -> PeerDisk | None:
        """Mark the peer's disk as rolled back. Return the record to persist, or None if it was already marked."""
        known = self._known[peer]
        if known.rolled_back:
            return None
        known = msgspec.structs.replace(known, commits=self.commits(peer), rolled_back=True)
        self._known[peer] = known
        return known

    def take_updates(self) -> dict[ReplicaId, PeerDisk]:
        """Return the records to persist for peers that have advanced past their recorded commit."""
        found = {}
        for peer, commits in self.reported_commits.items():
            known = self._known.get(peer)
            if known is not None and commits > known.commits and not known.rolled_back:
                found[peer] = self._known[peer] = msgspec.structs.replace(known, commits=commits)
        return found
