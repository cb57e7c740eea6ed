"""Dynamo's quorums for state handover: every reachable member, and at least a majority.

Any replica may be the only one with an acknowledged write. So each remaining member copies from all reachable members,
including those that leave. It proceeds when all remaining members, and at least a majority, have done so; otherwise the
only complete copy could be lost. If that is impossible for minutes it proceeds anyway, because writes are blocked in
the meantime. If ``n`` is less than the number of members, every replica temporarily stores every key, and hinted
handoff moves the keys to their homes afterwards.

Records that only unreachable members have arrive when those return. If they are all the homes of a key, a write made in
the meantime may lose to their record.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet

from replica.consensus.interface import Configuration, ReplicaId
from replica.consensus.option_checks import options_of
from replica.consensus.quorums import Majority

from .options import DynamoOptions, validate


class HandoverQuorums(Majority):
    """Requires a majority that includes every reachable member, in both phases."""

    def __init__(
        self, configuration: Configuration, is_gone: Callable[[ReplicaId], bool], is_overdue: Callable[[], bool]
    ) -> None:
        """Any set is a quorum while ``is_overdue``. Raises `ConfigurationError` for an invalid configuration."""
        super().__init__(configuration.replicas)
        validate(configuration, options_of(configuration, DynamoOptions))
        self._is_gone = is_gone
        self._is_overdue = is_overdue

    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self._is_overdue() or (super().phase1(acks) and all(map(self._is_gone, self.members - acks)))

    def phase2(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self.phase1(acks)
