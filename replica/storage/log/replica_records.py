"""In-memory view of the log's ``meta`` table: snapshot manifest, process starts, admission to vote and peer disks."""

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


class ReplicaRecords:
    """The replica's own log records as of the last commit."""

    def __init__(self) -> None:
        self.manifest: SnapshotManifest | None = None
        self.incarnation = 0
        self.starts: tuple[Start, ...] = ()
        """The recorded starts, the current one last."""
        self.admitted = False
        self.peers: dict[ReplicaId, PeerDisk] = {}
        self.recovered: ForcedRecovery | None = None
        self.feature_levels: FeatureLevels | None = None
        self.epoch = 0

    def apply(self, key: bytes, record: Record) -> None:
        """Update the view with a committed record."""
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
                # Copy on write: another thread may be reading it.
                self.peers = {**self.peers, int(key[len(PEER_PREFIX) :]): record}

    def admission_writes(self) -> list[Write]:
        """Return the writes that record this disk's admission by the peers."""
        return [Put(META_TABLE, ADMITTED_KEY, Admission(self.incarnation))]

    @property
    def peer_disks(self) -> dict[ReplicaId, str]:
        """The recorded disk ID of each peer."""
        return {replica: record.disk for replica, record in self.peers.items()}

    def peer_disk_writes(self, replica: ReplicaId, disk: PeerDisk) -> list[Write]:
        """Return the writes that record a peer's disk and progress. They must be durable before the peer is answered.

        Raises `ValueError` if another disk is recorded: a replica ID is bound to one disk permanently.
        """
        known = self.peers.get(replica)
        if known is not None and known.disk != disk.disk:
            raise ValueError(f"replica {replica} is on record with disk {known.disk}, not {disk.disk}")
        return [Put(META_TABLE, peer_key(replica), disk)]
