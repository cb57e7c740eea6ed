"""Paxos ballot numbers: totally ordered, and each owned by exactly one replica.

A replica reserves a ballot durably, as its own promise, before any message carries it. No ballot is therefore issued
twice, even across restarts.
"""

from __future__ import annotations

from typing import Final

import msgspec

from .interface import ReplicaId


class Ballot(msgspec.Struct, frozen=True, array_like=True, order=True, gc=False):
    """A ballot number, ordered by epoch, then round, then owning replica."""

    epoch: int
    round: int
    replica: ReplicaId

    def __str__(self) -> str:
        return f"{self.epoch}.{self.round}.{self.replica}"

    def successor(self, replica: ReplicaId, *, round_seen: int = 0) -> Ballot:
        """Return the next ballot of `replica`: above this one and above every ballot of round `round_seen`."""
        return Ballot(self.epoch, max(self.round, round_seen) + 1, replica)


def no_ballot(epoch: int) -> Ballot:
    """Return a ballot below every ballot of `epoch` that a replica can own."""
    return Ballot(epoch, 0, 0)


NEVER: Final = Ballot(-1, 0, 0)
"""Below every ballot of every epoch. Marks a value that was learned as decided without a local vote."""
