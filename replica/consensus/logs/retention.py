"""What is kept of the logs because a peer lacks it, although a snapshot covers it here.

A snapshot is of all logs, and a replica takes one only if it goes back behind its own in none. Two replicas that each
lack what the other has discarded could never help each other. So a log is kept until every peer has it, or until this
replica's snapshot would serve the peer, being further in every log.

Peers that have been silent for `FORGET_S` are not waited for, or a replica that is lost for good would have logs grow
for ever. There is one exception: where they and the others could decide at the same time, each side in logs of its own,
both sides keep what the other lacks.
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
    """How far each peer has come, and what that allows to be discarded."""

    def __init__(
        self,
        replica: ReplicaId,
        peers: Sequence[ReplicaId],
        logs: int,
        now: float,
        can_decide: Callable[[AbstractSet[ReplicaId]], bool],
    ) -> None:
        """``can_decide``: could these replicas, without the others, decide in any of the logs?"""
        self._replica = replica
        self._can_decide = can_decide
        self._heard_at = dict.fromkeys(peers, now)
        self.delivered: dict[ReplicaId, Sequence[int] | None] = dict.fromkeys(peers)
        """What each peer has delivered, by log; None before it has told."""
        self.covered = [0] * logs
        """What the own snapshot covers."""

    def on_report(self, peer: ReplicaId, delivered: Sequence[int], now: float) -> None:
        """A peer tells how far it has come."""
        if len(delivered) == len(self.covered):
            self.delivered[peer] = delivered
            self._heard_at[peer] = now

    def source(self, after: ReplicaId, log: int, slot: int) -> ReplicaId | None:
        """The next peer in turn whose state covers that slot and the own snapshot, as far as is known."""
        for peer in sorted(self.delivered, key=lambda peer: (peer <= after, peer)):
            standing = self.delivered[peer]
            if standing is not None and standing[log] >= slot and all(map(ge, standing, self.covered)):
                return peer
        return None

    def floors(self, now: float) -> list[int]:
        """Up to where each log may be discarded."""
        silent = {peer for peer, at in self._heard_at.items() if at + FORGET_S <= now}
        if silent and self._can_decide(silent) and self._can_decide({self._replica, *self.delivered} - silent):
            silent = set()
        floors = list(self.covered)
        for peer, standing in self.delivered.items():
            if peer in silent:
                continue
            if standing is None:
                return [0] * len(floors)
            if any(covered < stands for covered, stands in zip(self.covered, standing, strict=True)):
                floors = [min(floor, stands) for floor, stands in zip(floors, standing, strict=True)]
        return floors
