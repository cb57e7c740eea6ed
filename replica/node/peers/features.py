"""Feature gate for rolling upgrades: tracks the feature level (`replica.kv.features`) that all members support.

Theory of operation
-------------------
A replica sends and writes nothing that needs a level above the cluster's, `FeatureGate.level`. That level rises to the
lowest one that the members *advertise*, and never falls. These rules ensure that all members keep supporting it:

- A replica advertises a level only after it has durably locked the releases that lack it out of its data directory
  (`replica.storage.upgrade`), so it cannot retract it. Until then it can be downgraded.
- It locks them out once every member runs a release with that level and the operator holds no lower one
  (`replica.node.cluster.upgrade`). A newcomer does so when it learns that the cluster has the level already.
- A replica adds a new member only if the newcomer's release supports what the replica itself advertises, and no replica
  locks out while a member is being added.
- No message and no snapshot goes to a peer that has not advertised the cluster's level. So a newcomer that was
  downgraded while the level rose is merely cut off until it is upgraded.

Any replica may therefore use a level as soon as it learns it, from its own handshakes, a peer or the log. That is all
that per-key and register protocols need. Where there is one log, the leader also records the level in the replicated
state, so that applying can depend on it and snapshots carry it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

from replica.consensus.interface import ReplicaId
from replica.kv.features import ALL_REQUESTS_LEVEL, BASE_LEVEL, SUPPORTED_LEVEL, unmet_requirement
from replica.kv.operations import AnyOperation
from replica.wire import typed as wire


class FeatureGate:
    """One replica's knowledge of feature levels. Used on the event loop's thread."""

    def __init__(self, replica: ReplicaId, on_change: Callable[[], None] = lambda: None) -> None:
        """``on_change`` is called after a level has changed."""
        self._replica = replica
        self._on_change = on_change
        self._members: Sequence[ReplicaId] = ()
        self._epoch = 0
        self._deferred: dict[ReplicaId, tuple[int, int]] = {}
        """Epoch and supported level from the handshakes of peers that were in a later epoch."""
        self.level = BASE_LEVEL
        """The cluster's level. Operations up to this level may be proposed."""
        self.advertised: dict[ReplicaId, int] = {}
        """The level that each peer advertises."""
        self.own = SUPPORTED_LEVEL
        """The level that this replica advertises. Its data directory determines it, if it has one."""
        self.reported_level = BASE_LEVEL
        """The cluster's level as reported. It exceeds `level` while this replica has yet to advertise it."""
        self.releases: dict[ReplicaId, int] = {}
        """The highest level of each peer's release, from its last handshake with this process."""
        self.held = 0
        """The level at which the operator holds the cluster, or 0."""

    def load(self, level: int, advertised: Mapping[ReplicaId, int]) -> None:
        """Resume from what an earlier start has stored."""
        self.level = self.reported_level = level
        self.advertised = dict(advertised)

    def advertise(self, level: int) -> None:
        """Count ``level`` as this replica's, after it has locked out the releases below it."""
        self.own = level
        self.raise_to(self._common_level())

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
        """Record a member's handshake: its epoch, the level that it advertises, and the cluster's as it knows it."""
        if self._members and peer not in self._members:  # a replica that is joining knows no members yet
            return
        # A handshake may have been overtaken by a later report.
        supported = max(supported, self.advertised.get(peer, 0), self._deferred.get(peer, (0, 0))[1])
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
        """Adopt a level that all members are known to support. Return True if that changes anything."""
        reported = max(self.reported_level, min(level, SUPPORTED_LEVEL))
        usable = min(reported, self.own)
        if reported == self.reported_level and usable <= self.level:
            return False
        self.reported_level, self.level = reported, usable
        self._on_change()
        return True

    def supported_by(self, member: ReplicaId) -> int:
        """Return the level that a member advertised last, or 0 if it has never connected."""
        return self.own if member == self._replica else self.advertised.get(member, 0)

    def refusal(self, level: int, what: str) -> str:
        """Return the error message for using ``what``, which needs ``level``; empty if the cluster has that level."""
        if level <= self.level:
            return ""
        problem = f"{what} needs feature level {level}, and the cluster is at level {self.level}; nothing was changed"
        if 0 < self.held < level:
            return f"{problem}: the level is held, so upgrade all replicas and run `synod upgrade release`"
        if list(self._members) == [self._replica]:
            return f"{problem}: a local or file: store stays at the level of the last release"
        lagging = [
            f"replica {member} " + ("runs an earlier release" if self.supported_by(member) else "has not connected yet")
            for member in self._members
            if member != self._replica and max(self.supported_by(member), self.releases.get(member, 0)) < level
        ]
        otherwise = "all must be up for the level to rise" if self._members else "this replica is not a member yet"
        return f"{problem}: finish the upgrade of all replicas ({', '.join(lagging) or otherwise})"

    def check(self, operations: Iterable[AnyOperation]) -> tuple[wire.Code, str] | None:
        """Return the code and message with which to refuse ``operations``, or None if they may be proposed."""
        if self.level >= ALL_REQUESTS_LEVEL or (needed := unmet_requirement(operations, self.level)) is None:
            return None
        code = wire.Code.TOO_LARGE if needed.oversized else wire.Code.UNSUPPORTED
        return code, self.refusal(needed.level, needed.what)

    def _common_level(self) -> int:
        return min(map(self.supported_by, self._members), default=BASE_LEVEL)
