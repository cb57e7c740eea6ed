"""VPaxos (Vertical Paxos): one log per region, and a master that assigns each key to one of them.

**References.** Lamport, Malkhi, Zhou, *Vertical Paxos and Primary-Backup Replication* (PODC 2009), applied per key as
in Ailijiang, Charapko, Demirbas, *Dissecting the Performance of Strongly-Consistent Replication Protocols* (SIGMOD
2019).

**Idea.** Deciding commands is separate from deciding which replicas do so. A key's *configuration* is the region whose
log orders its commands. A replicated master decides each next configuration and executes no commands. A new
configuration begins by reading its predecessor to the end.

**Implementation.** `replica.consensus.placement` provides the logs, moves and quorums. A key starts in a region chosen
by its hash, or with `begin_at_master` in the master's region; neither involves the master. By default it moves after
three consecutive accesses from one other region; `policy` selects other rules.

**Limits.** Those of `replica.consensus.placement`.
"""

from __future__ import annotations

from typing import Final
from zlib import crc32

from replica.consensus.placement import PlacementOptions, RegionalLogs
from replica.consensus.placement.specification import specify
from replica.consensus.wpaxos.policies import POLICIES, Policy

__all__ = ["PROTOCOL", "PlacementOptions"]


class VPaxos(RegionalLogs):
    """One VPaxos replica."""

    def _initial_log(self, key: bytes) -> int:
        if self._options.begin_at_master:
            return self._master_log
        return 1 + crc32(key) % (len(self._regions) - 1)

    def _policy(self, log: int) -> Policy:
        options = self._options
        return POLICIES[options.policy](self._regions[log], options.steal_after, options.steal_window)


PROTOCOL: Final = specify(
    "vpaxos", "VPaxos: a log for each region; a master decides in which of them each key lives.", VPaxos
)
