"""The snapshot manifest: the log record that names a replica's current snapshot, epoch and configuration."""

from __future__ import annotations

from replica.consensus.interface import Configuration, Frontier, Record

META_TABLE = "meta"
"""The log table that is reserved for the replica's own records. No protocol may declare it."""

MANIFEST_KEY = b"anchor"


class SnapshotManifest(Record, frozen=True, tag=1):
    """The replica's current snapshot and epoch. Committing a new manifest is the only way to switch either.

    ``frontier`` is what the snapshot covers and ``base`` is where the epoch began. ``snapshot`` is the file name, or
    empty if there is none (a new cluster starts from the empty state). ``mark`` is the metadata that the protocol
    attached when the snapshot was taken (`Protocol.snapshot_mark`, `Sealed.mark`).
    """

    configuration: Configuration
    frontier: Frontier = 0
    base: Frontier = 0
    snapshot: str = ""
    mark: bytes = b""
