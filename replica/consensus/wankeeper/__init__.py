"""WanKeeper: a master orders contended keys, and lends a region the tokens of keys that only it uses.

**Reference.** Ailijiang, Charapko, Demirbas, Kosar, *Efficient Distributed Coordination at WAN-Scale* (ICDCS 2017).

**Idea.** There are two tiers. Each key has a *token*, whose holder orders the commands on that key. All tokens start in
the upper tier, the master's log. The master lends a token to a region that made all the recent accesses, and that
region then serves the key. When another region accesses the key, the master recalls the token. It returns after the
commands in flight in the region, and the upper tier serves both regions.

**Implementation.** `replica.consensus.placement` provides the logs, moves and quorums; the token is wherever the key
lives. By default it is lent after three consecutive accesses from one region; `policy` selects other rules. A region
keeps a token for at least `steal_rest_s`, and serves other regions too until it has returned it.

**Limits.** Those of `replica.consensus.placement`.
"""

from __future__ import annotations

from typing import Final

from replica.consensus.placement import PlacementOptions, RegionalLogs
from replica.consensus.placement.locations import MASTER
from replica.consensus.placement.specification import specify
from replica.consensus.wpaxos.policies import POLICIES, Policy

__all__ = ["PROTOCOL", "PlacementOptions"]


class RecallPolicy:
    """The policy of a region that holds a token: any access from another region recalls it to the master."""

    def __init__(self, own: str) -> None:
        self._own = own

    def accessed(self, zone: str) -> str | None:
        """Return the master's name, which is empty, for an access from another region."""
        return "" if zone != self._own else None


class WanKeeper(RegionalLogs):
    """One WanKeeper replica."""

    def _initial_log(self, key: bytes) -> int:
        return MASTER

    def _policy(self, log: int) -> Policy:
        if log != MASTER:
            return RecallPolicy(self._regions[log])
        options = self._options
        return POLICIES[options.policy]("", options.steal_after, options.steal_window)


PROTOCOL: Final = specify(
    "wankeeper", "WanKeeper: a master serves contended keys, and lends a region the keys that only it uses.", WanKeeper
)
