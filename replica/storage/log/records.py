"""Record types of the log's ``meta`` table: identity, start count, admission to vote, peer disks and WAL checkpoint."""

from __future__ import annotations

from typing import Final, TypeAlias

import msgspec

from replica.consensus.interface import Record, ReplicaId
from replica.driver.manifest import SnapshotManifest
from replica.storage.rollback import DiskHistory, Start

IDENTITY_KEY: Final = b"identity"
INCARNATION_KEY: Final = b"incarnation"
ADMITTED_KEY: Final = b"admitted"
PEER_PREFIX: Final = b"peer/"
CHECKPOINT_KEY: Final = b"tail"
RECOVERED_KEY: Final = b"recovered"
FEATURES_KEY: Final = b"features"


class StoredIdentity(Record, frozen=True, tag=2):
    """A copy of the data directory's identity, to detect a log that was moved from another directory."""

    cluster: str
    replica: ReplicaId
    disk: str


class Incarnation(Record, frozen=True, tag=3):
    """The replica's start count. Written before the replica does anything else."""

    number: int
    starts: tuple[Start, ...] = ()
    """The recorded starts, this one last (`replica.storage.rollback`). Empty before format 4."""


class Admission(Record, frozen=True, tag=4):
    """Records that the peers have admitted this disk, so that the replica votes. Written once."""

    incarnation: int
    """The start in which it was admitted, for diagnosis."""


class PeerDisk(Record, frozen=True, tag=5):
    """The first disk that a peer presented under its ID, and that disk's last known progress.

    A different disk under the same ID is rejected, and so is the same disk after a rollback
    (`replica.storage.rollback`).
    """

    disk: str
    starts: tuple[Start, ...] = ()
    commits: int = 0
    rolled_back: bool = False
    """A rollback was detected, and no intact disk has connected since."""

    @property
    def past(self) -> DiskHistory:
        """The disk's known history."""
        return DiskHistory(self.starts, self.commits)


class WalCheckpoint(Record, frozen=True, tag=6):
    """The WAL position up to which LMDB holds all commits. Written in the same transaction as those commits."""

    salt: bytes
    """Distinguishes current WAL entries from stale bytes. Empty if the log was closed, so that there are none."""
    number: int
    """The number of the last checkpointed commit."""
    end: int
    """The file offset at which that commit's entry ends."""


class ForcedRecovery(Record, frozen=True, tag=7):
    """Records a recovery from quorum loss: the revision must skip ahead before any client is served."""

    cluster: str
    """The name of the new cluster."""
    revision_gap: int
    clock_revision: int = 0
    """If the store is below this revision, it skips to it instead (`replica.kv.history_origin`)."""


class FeatureLevels(Record, frozen=True, tag=8):
    """The cluster's feature level as this replica knows it, and the level that each peer advertised last."""

    level: int
    advertised: dict[ReplicaId, int]
    protocols: dict[ReplicaId, tuple[str, ...]] = msgspec.field(default_factory=dict)
    """The installed protocols that each peer advertised last."""


StorageRecord: TypeAlias = (
    SnapshotManifest
    | StoredIdentity
    | Incarnation
    | Admission
    | PeerDisk
    | WalCheckpoint
    | ForcedRecovery
    | FeatureLevels
)
"""Any record of the ``meta`` table."""


def peer_key(replica: ReplicaId) -> bytes:
    """Return the key of a peer's `PeerDisk`."""
    return PEER_PREFIX + b"%010d" % replica
