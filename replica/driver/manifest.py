"""The snapshot manifest."""

from __future__ import annotations

from replica.consensus.interface import Configuration, Frontier, Record

META_TABLE = "meta"
"""The table of the log environment that belongs to the storage itself; no protocol may declare one of that name."""

MANIFEST_KEY = b"anchor"


class SnapshotManifest(Record, frozen=True, tag=1):
    """Where a replica stands: one durable record, and the only switch between snapshots and epochs.

    ``frontier`` is what the snapshot covers, ``base`` where the epoch began. ``snapshot`` names the snapshot in the
    data folder and is empty while there is none (a new cluster starts from the empty state). ``mark`` is what the
    protocol of the replica that took the snapshot said about it (`Protocol.snapshot_mark`, `Sealed.mark`).
    """

    configuration: Configuration
    frontier: Frontier = 0
    base: Frontier = 0
    snapshot: str = ""
    mark: bytes = b""
