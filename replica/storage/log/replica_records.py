"""What the log knows of the replica itself: the storage's own few records, beside those of the protocol."""

from __future__ import annotations

from replica.consensus.interface import Put, Record, ReplicaId, Write
from replica.driver.manifest import META_TABLE, SnapshotManifest
from replica.storage.rollback import Start

from .records import (
    ADMITTED_KEY,
    PEER_PREFIX,
    Admission,
    FeatureLevels,
    ForcedRecovery,
    Incarnation,
    PeerDisk,
    peer_key,
)

__all__ = ["ReplicaRecords"]


class ReplicaRecords:
    """The storage's own records, as the tables or a later commit have them."""

    def __init__(self) -> None:
        self.manifest: SnapshotManifest | None = None
        self.incarnation = 0
        self.starts: tuple[Start, ...] = ()
        """Those that are remembered, the present one last."""
        self.admitted = False
        self.peers: dict[ReplicaId, PeerDisk] = {}
        self.recovered: ForcedRecovery | None = None
        self.feature_levels: FeatureLevels | None = None
        self.epoch = 0

    def note(self, key: bytes, record: Record) -> None:
        """Keep what the storage's own records say."""
        match record:
            case SnapshotManifest():
                self.manifest = record
                self.epoch = record.configuration.epoch
            case Incarnation():
                self.incarnation, self.starts = record.number, record.starts
            case Admission():
                self.admitted = True
            case ForcedRecovery():
                self.recovered = record
            case FeatureLevels():
                self.feature_levels = record
            case PeerDisk():
                # Replaced, not changed: another thread may be looking at it.
                self.peers = {**self.peers, int(key[len(PEER_PREFIX) :]): record}

    def admission_writes(self) -> list[Write]:
        """The writes that put on record that the peers have admitted this disk."""
        return [Put(META_TABLE, ADMITTED_KEY, Admission(self.incarnation))]

    @property
    def peer_disks(self) -> dict[ReplicaId, str]:
        """The disks on record, by peer."""
        return {replica: record.disk for replica, record in self.peers.items()}

    def peer_disk_writes(self, replica: ReplicaId, disk: PeerDisk) -> list[Write]:
        """The writes that put a peer's disk on record, or where it stands. To be durable before the peer is told.

        Raises `ValueError` when another disk is on record: a replica id belongs to one disk for good.
        """
        known = self.peers.get(replica)
        if known is not None and known.disk != disk.disk:
            raise ValueError(f"replica {replica} is on record with disk {known.disk}, not {disk.disk}")
        return [Put(META_TABLE, peer_key(replica), disk)]
