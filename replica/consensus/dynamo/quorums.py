"""Whom a change of the members waits for: everybody who is there.

Any replica may be the only one with an acknowledged write. So whoever stays copies from all who are there, those who
leave included, and goes on when all who stay have done so, a majority at least: else the only one that has everything
could be lost. If that cannot be had for minutes, it goes on all the same, for nothing is written meanwhile. Where ``n``
is less than the number of members, everybody holds everything for that time, and hands it over to its homes afterwards,
as always.

What only those have who are away comes with them when they are back. If they are all the homes of a key, what was
written meanwhile may lose to that.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet

from replica.consensus.interface import Configuration, ReplicaId
from replica.consensus.quorums import Majority

from .options import parse_options


class HandoverQuorums(Majority):
    """Everybody who is there, and a majority: for either phase."""

    def __init__(
        self, configuration: Configuration, is_gone: Callable[[ReplicaId], bool], is_overdue: Callable[[], bool]
    ) -> None:
        """``is_overdue``: is it better to go on with whoever there is? Raises `ConfigurationError` for a configuration
        that can't work."""
        super().__init__(configuration.replicas)
        parse_options(configuration)
        self._is_gone = is_gone
        self._is_overdue = is_overdue

    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._is_overdue() or (super().phase1(acks) and all(map(self._is_gone, self.members - acks)))

    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self.phase1(acks)
