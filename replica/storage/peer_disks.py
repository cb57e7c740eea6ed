"""What a replica knows of the disks of its peers: on record, or about to be. Pure: node and simulator share it.

`replica.storage.rollback` says what it is for.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from replica.consensus.interface import ReplicaId

from .log.records import PeerDisk
from .rollback import DiskHistory, RollbackVerdict, check_rollback


class PeerDisks:
    """Judges greetings by what is known already, be it durable yet or not: another may come before it is."""

    def __init__(self, on_record: Mapping[ReplicaId, PeerDisk]) -> None:
        self._known = dict(on_record)
        self.reported_commits: dict[ReplicaId, int] = {}
        """How many commits the log of each peer holds. Every message says so, and whoever receives it enters it."""

    def get(self, peer: ReplicaId) -> PeerDisk | None:
        """What is on record, or about to be; None while nothing is."""
        return self._known.get(peer)

    def commits(self, peer: ReplicaId) -> int:
        """The last commit that is known of the disk."""
        known = self._known.get(peer)
        return 0 if known is None else max(known.commits, self.reported_commits.get(peer, 0))

    def past(self, peer: ReplicaId) -> DiskHistory:
        """What is known of the disk."""
        known = self._known.get(peer)
        return DiskHistory() if known is None else DiskHistory(known.starts, self.commits(peer))

    def check(self, peer: ReplicaId, told: DiskHistory) -> RollbackVerdict:
        """What the peer tells of the disk that is on record, compared with what is known."""
        return check_rollback(self.past(peer), told)

    def learn(self, peer: ReplicaId, disk: str, told: DiskHistory) -> PeerDisk:
        """That is what is known from now on; to be put on record before the peer is answered."""
        self.reported_commits.pop(peer, None)
        known = self._known[peer] = PeerDisk(disk, told.starts, told.commits)
        return known

    def mark_rolled_back(self, peer: ReplicaId) -> PeerDisk | None:
        """Its disk went back; what has to be put on record, if that is news."""
        known = self._known[peer]
        if known.rolled_back:
            return None
        known = msgspec.structs.replace(known, commits=self.commits(peer), rolled_back=True)
        self._known[peer] = known
        return known

    def take_updates(self) -> dict[ReplicaId, PeerDisk]:
        """How far those have come who have come further than is on record; to be put there."""
        found = {}
        for peer, commits in self.reported_commits.items():
            known = self._known.get(peer)
            if known is not None and commits > known.commits and not known.rolled_back:
                found[peer] = self._known[peer] = msgspec.structs.replace(known, commits=commits)
        return found
