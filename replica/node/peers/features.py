"""Feature gate for rolling upgrades: tracks the feature level (`replica.kv.features`) that all members support.

Theory of operation
-------------------
In the peer handshake, every replica advertises the level that its release supports, and the cluster's level as it knows
it. The cluster's level rises to the lowest level that the members last advertised, and never falls. Two rules ensure
that all members keep supporting it:

- A release that raises `SUPPORTED_LEVEL` also raises the format of the data directory, and converts the directory
  before its first handshake. Earlier releases refuse it from then on, so a member cannot take back what it advertised.
- A replica adds a new member only if the newcomer supports at least the level that the replica itself supports. So
  every learner has the level, even one that is being added while the level rises.

Any replica may therefore use a level as soon as it learns it, from its own handshakes, a peer or the log. That is all
that per-key and register protocols need. Where there is one log, the leader also records the level in the replicated
state, so that applying can depend on it and snapshots carry it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from replica.consensus.interface import ReplicaId
from replica.kv.features import BASE_LEVEL, SUPPORTED_LEVEL, unmet_requirement
from replica.kv.operations import AnyOperation
from replica.wire import typed as wire

__all__ = ["FeatureGate"]


class FeatureGate:
    """One replica's knowledge of feature levels. Used on the event loop's thread."""

    def __init__(self, replica: ReplicaId, on_change: Callable[[], None] = lambda: None) -> None:
        """``on_change`` is called after ``level`` or ``advertised`` has changed."""
        self._replica = replica
        self._on_change = on_change
        self._members: Sequence[ReplicaId] = ()
        self._epoch = 0
        self._deferred: dict[ReplicaId, tuple[int, int]] = {}
        """Epoch and supported level from the handshakes of peers that were in a later epoch."""
        self.level = BASE_LEVEL
        """The cluster's level. Operations up to this level may be proposed."""
        self.advertised: dict[ReplicaId, int] = {}
        """The level that each peer advertised last."""

    def load(self, level: int, advertised: Mapping[ReplicaId, int]) -> None:
        """Resume from what an earlier start has stored."""
        self.level, self.advertised = level, dict(advertised)

    def enter_epoch(self, epoch: int, members: Sequence[ReplicaId]) -> None:
        """Use the members of a new epoch."""
        self._epoch, self._members = epoch, members
        for peer, (since, supported) in list(self._deferred.items()):
            if since <= epoch:
                self.advertised[peer] = supported
                del self._deferred[peer]
        self.advertised = {peer: level for peer, level in self.advertised.items() if peer in members}
        self.raise_to(self._common_level())

    def observe(self, peer: ReplicaId, *, epoch: int, supported: int, cluster_level: int) -> None:
        """Record a member's handshake: its epoch, the level that it supports, and the cluster's as it knows it."""
        if self._members and peer not in self._members:  # a replica that is joining knows no members yet
            return
        if epoch > self._epoch:
            # That epoch may have members that this replica does not know of, and they may run an earlier release.
            self._deferred[peer] = epoch, supported
            self.raise_to(cluster_level)
            return
        self._deferred.pop(peer, None)
        changed = self.advertised.get(peer) != supported
        self.advertised[peer] = supported
        if not self.raise_to(max(cluster_level, self._common_level())) and changed:
            self._on_change()

    def raise_to(self, level: int) -> bool:
        """Adopt a level that all members are known to support. Return True if it is higher than the present one."""
        level = min(level, SUPPORTED_LEVEL)
        if level <= self.level:
            return False
        self.level = level
        self._on_change()
        return True

    def supported_by(self, member: ReplicaId) -> int:
        """Return the level that a member advertised last, or 0 if it has never connected."""
        return SUPPORTED_LEVEL if member == self._replica else self.advertised.get(member, 0)

    def refusal(self, level: int, what: str) -> str:
        """Return the error message for using ``what``, which needs ``level``; empty if the cluster has that level."""
        if level <= self.level:
            return ""
        lagging = [
            f"replica {member} " + ("runs an earlier release" if self.supported_by(member) else "has not connected yet")
            for member in self._members
            if self.supported_by(member) < level
        ]
        return (
            f"{what} needs feature level {level}, and the cluster is at level {self.level}; nothing was changed: "
            f"finish the upgrade of all replicas ({', '.join(lagging) or 'this replica is not a member yet'})"
        )

    def check(self, operations: Iterable[AnyOperation]) -> tuple[wire.Code, str] | None:
        """Return the code and message with which to refuse ``operations``, or None if they may be proposed."""
        if self.level == SUPPORTED_LEVEL or (needed := unmet_requirement(operations, self.level)) is None:
            return None
        code = wire.Code.TOO_LARGE if needed.oversized else wire.Code.UNSUPPORTED
        return code, self.refusal(needed.level, needed.what)

    def _common_level(self) -> int:
        return min(map(self.supported_by, self._members), default=BASE_LEVEL)
