"""VPaxos: a log for each region, and a master that decides in which of them each key lives.

Theory of operation
-------------------
**Reference.** Lamport, Malkhi, Zhou, *Vertical Paxos and Primary-Backup Replication* (PODC 2009), used by key as in
Ailijiang, Charapko, Demirbas, *Dissecting the Performance of Strongly-Consistent Replication Protocols* (SIGMOD 2019).

**Idea.** What decides commands and what decides who does so are kept apart. The *configuration* of a key is the region
whose log orders its commands. The master, which is replicated itself, decides each next one, and executes nothing. A
new configuration begins by reading its predecessor to the end.

**What it is made of.** `replica.consensus.placement` has the logs, the moves and the quorums. A key begins in a region
by its hash, or with ``begin_at_master`` in the master's; the master need not be asked for either. By default it moves
after three accesses in a row from one other region; ``policy`` offers others.

**What it can't do.** What holds for `replica.consensus.placement`.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from replica.consensus.placement import PlacementOptions, RegionalLogs
from replica.consensus.placement.specification import specify
from replica.consensus.wpaxos.policies import POLICIES, Policy

__all__ = ["PROTOCOL", "PlacementOptions"]


class VPaxos(RegionalLogs):
    """One replica."""

    def _birthplace(self, key: bytes) -> int:
        if self._options.begin_at_master:
            return self._master_log
        return 1 + crc32(key) % (len(self._regions) - 1)

    def _policy(self, log: int) -> Policy:
        options = self._options
        return POLICIES[options.policy](self._regions[log], options.steal_after, options.steal_window)


PROTOCOL: Final = specify(
    "vpaxos", "VPaxos: a log for each region; a master decides in which of them each key lives.", VPaxos
)
