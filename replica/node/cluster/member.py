"""The transitions of one replica, put together.

All of them follow one pattern. The long part (writing a snapshot, fetching one, building a state from it)
runs beside the loop, on worker threads. Then the loop is brought to rest, the anchor is committed to the
log, which is the one switch that a crash can see, and the coordinator is told. One transition at a time.
"""

from __future__ import annotations

import asyncio
import time

from replica.node.cluster.epochs import EpochSwitcher
from replica.node.cluster.join import Joiner
from replica.node.cluster.snapshot_fetcher import SnapshotFetcher
from replica.node.cluster.snapshot_server import SnapshotServer
from replica.node.peers.log_retention import LogRetention
from replica.node.persistence.data_directory import Stored
from replica.node.persistence.snapshots import Snapshotter

__all__ = ["Transitions"]


class Transitions:
    """What changes where a replica stands. On the event loop's thread."""

    def __init__(self, replica: Stored) -> None:
        """From here on ``replica`` follows what its loop tells of seals, snapshots and what was applied."""
        lock = asyncio.Lock()
        sending = LogRetention(time.monotonic)
        self.snapshots = Snapshotter(replica, lock, sending)
        self.commits = self.snapshots.commits
        self.readings = self.snapshots.readings
        self.epochs = EpochSwitcher(replica, lock, self.snapshots)
        self.catching_up = SnapshotFetcher(replica, lock, self.snapshots, self.epochs)
        self.joining = Joiner(replica, self.snapshots, self.catching_up)
        self.serving = SnapshotServer(replica, lock, self.snapshots, sending)
        replica.on_applied = self.commits.applied
        replica.on_sealed = self.epochs.sealed
        replica.on_snapshot_wish = self.catching_up.wished
