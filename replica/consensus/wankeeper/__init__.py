"""WanKeeper: a master executes what regions contend for, and lends them the tokens of what one uses alone.

Theory of operation
-------------------
**Reference.** Ailijiang, Charapko, Demirbas, Kosar, *Efficient Distributed Coordination at WAN-Scale* (ICDCS 2017).

**Idea.** Two tiers. There is a *token* for each key, and whoever has it orders the commands on that key. All tokens
begin with the upper tier, the master's log. It lends one to a region that has made the last accesses alone, and from
then on they are served there. When another region wants the key, the master calls the token back: it returns behind
what was under way in the region, and the upper tier serves both.

**What it is made of.** `replica.consensus.placement` has the logs, the moves and the quorums; a token is a key's right
to live in a log. By default it is lent after three accesses in a row from one region; ``policy`` offers others. Until a
token is back its region serves the others, too, and it stays for ``steal_rest_s`` at least.

**What it can't do.** What holds for `replica.consensus.placement`.
"""

from __future__ import annotations

from typing import Final

from replica.consensus.placement import PlacementOptions, RegionalLogs
from replica.consensus.placement.locations import MASTER
from replica.consensus.placement.specification import specify
from replica.consensus.wpaxos.policies import POLICIES, Policy

__all__ = ["PROTOCOL", "PlacementOptions"]


class RecallPolicy:
    """The policy of a region that has a token: whoever else wants the key has the master call it back."""

    def __init__(self, own: str) -> None:
        self._own = own

    def accessed(self, zone: str) -> str | None:
        """See `Policy`; the master's name is empty."""
        return "" if zone != self._own else None


class WanKeeper(RegionalLogs):
    """One replica."""

    def _birthplace(self, key: bytes) -> int:
        return MASTER

    def _policy(self, log: int) -> Policy:
        if log != MASTER:
            return RecallPolicy(self._regions[log])
        options = self._options
        return POLICIES[options.policy]("", options.steal_after, options.steal_window)


PROTOCOL: Final = specify(
    "wankeeper", "WanKeeper: a master serves what regions contend for, and lends them what one uses alone.", WanKeeper
)
