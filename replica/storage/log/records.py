"""The storage's own records, in the table ``meta`` beside those of the protocol."""

from __future__ import annotations

from typing import Final, TypeAlias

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
    """A copy of the folder's identity, so that a log that was moved to another folder is noticed."""

    cluster: str
    replica: ReplicaId
    disk: str


class Incarnation(Record, frozen=True, tag=3):
    """How often the replica has been started. Written before the replica does anything else."""

    number: int
    starts: tuple[Start, ...] = ()
    """Those that are remembered, this one last (`replica.storage.rollback`); none before format 4."""


class Admission(Record, frozen=True, tag=4):
    """The peers have taken this disk on record: the replica votes. Present or absent, never changed."""

    incarnation: int
    """In which it happened; for people."""


class PeerDisk(Record, frozen=True, tag=5):
    """The disk that a peer showed first under its id, and where it stood when it was last heard of.

    Another one under that id is refused, and so is the same one if it went back (`replica.storage.rollback`).
    """

    disk: str
    starts: tuple[Start, ...] = ()
    commits: int = 0
    rolled_back: bool = False
    """It did, and no disk that never did has been seen since."""

    @property
    def past(self) -> DiskHistory:
        """What is known of it."""
        return DiskHistory(self.starts, self.commits)


class WalCheckpoint(Record, frozen=True, tag=6):
    """How much of the tail the log's own tables hold (`replica.storage.log.wal`). Written beside what it speaks of."""

    salt: bytes
    """What tells the flushes behind the mark from remains; empty when there are none, because the log was closed."""
    number: int
    """Of the last flush that is held."""
    end: int
    """Where that flush ended, in bytes from the start of the file."""


class ForcedRecovery(Record, frozen=True, tag=7):
    """The replica survived a lost majority: before its cluster serves anybody, the history begins anew
    (`replica.kv.history_origin`)."""

    cluster: str
    """The new one."""
    revision_gap: int


class FeatureLevels(Record, frozen=True, tag=8):
    """The cluster's feature level as this replica knows it, and the level that each peer advertised last."""

    level: int
    advertised: dict[ReplicaId, int]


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
"""Whatever the table ``meta`` may hold."""


def peer_key(replica: ReplicaId) -> bytes:
    """The key of a peer's disk."""
    return PEER_PREFIX + b"%010d" % replica
