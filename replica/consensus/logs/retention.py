"""Log retention for partitioned logs: keeps slots that a peer still needs even though a snapshot covers them.

A snapshot spans all logs, and a replica installs one only if it covers its own snapshot in every log. Two replicas that
each lack what the other has discarded could never catch up. So slots are kept until every peer has them, or until a
report shows that the local snapshot is ahead of that peer in every log. Only a report that arrives after the snapshot
counts: by older ones, two replicas that cannot hear each other would each take itself to be ahead.

Peers that have been silent for `FORGET_S` are ignored; otherwise a permanently lost replica would make the logs grow
without bound. The exception is a partition in which both sides can decide, each in its own logs: then both sides keep
what the other lacks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from operator import ge
from typing import Final

from replica.consensus.interface import ReplicaId

FORGET_S: Final = 10.0
"""How long a silent peer is waited for."""


class Retention:
    """Tracks the peers' delivery progress to choose each log's truncation point."""

    def __init__(
        self,
        replica: ReplicaId,
        peers: Sequence[ReplicaId],
        logs: int,
        now: float,
        can_decide: Callable[[AbstractSet[ReplicaId]], bool],
    ) -> None:
        """`can_decide` tells whether a set of replicas is a phase-2 quorum of any log."""
        self._replica = replica
        self._can_decide = can_decide
        self._heard_at = dict.fromkeys(peers, now)
        self.delivered: dict[ReplicaId, Sequence[int] | None] = dict.fromkeys(peers)
        """Each peer's last delivered slot by log; None before its first report."""
        self.covered = [0] * logs
        """The last slot of each log that the local snapshot covers."""
        self._needless: dict[ReplicaId, Sequence[int]] = {}
        """The last slot of each log that a peer has, or can get with a snapshot, by its last report."""

    def on_report(self, peer: ReplicaId, delivered: Sequence[int], now: float) -> None:
        """Record a peer's delivery report."""
        if len(delivered) == len(self.covered):
            self.delivered[peer] = delivered
            self._heard_at[peer] = now
            self._needless[peer] = self.covered if all(map(ge, self.covered, delivered)) else delivered

    def source(self, after: ReplicaId, log: int, slot: int) -> ReplicaId | None:
        """Return the next peer after `after` (cyclically) known to cover both `slot` and the local snapshot."""
        for peer in sorted(self.delivered, key=lambda peer: (peer <= after, peer)):
            progress = self.delivered[peer]
            if progress is not None and progress[log] >= slot and all(map(ge, progress, self.covered)):
                return peer
        return None

    def floors(self, now: float) -> list[int]:
        """Return the last slot that each log may discard."""
        silent = {peer for peer, at in self._heard_at.items() if at + FORGET_S <= now}
        if silent and self._can_decide(silent) and self._can_decide({self._replica, *self.delivered} - silent):
            silent = set()
        floors = list(self.covered)
        for peer in self.delivered.keys() - silent:
            floors = list(map(min, floors, self._needless.get(peer, [0] * len(floors))))
        return floors
