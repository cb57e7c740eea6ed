"""Background tasks that propose lease expiry, compaction and feature level upgrades while the replica leads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final, Protocol

from replica.consensus.interface import Reject
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.operations import AnyOperation, Compact, RaiseFeatureLevel, RevokeLease
from replica.node.config import CompactionPolicy, NodeConfig
from replica.node.peers.features import FeatureGate
from replica.node.state import ReplicatedState
from replica.node.telemetry.logs import Logger
from replica.platforms import now

from .compaction import Compactor
from .lease_expiry import TICK_S, LeaseExpiry

__all__ = ["LeaderDuties"]

RAISE_RETRY_S: Final = 0.1
"""Interval between attempts to record the cluster's feature level in the replicated state."""


class Proposer(Protocol):
    """The members of `replica.node.engine.Engine` that the duties use."""

    config: NodeConfig
    log: Logger
    features: FeatureGate
    state: ReplicatedState

    def spawn(self, work: Coroutine[Any, Any, object]) -> None: ...

    def leader_term(self) -> str: ...

    def propose_system(
        self, operations: Sequence[AnyOperation], done: Callable[[bytes | Reject], None] = ...
    ) -> None: ...


class LeaderDuties:
    """Runs on every replica, so that a new leader has the timers and samples; only the leader proposes."""

    def __init__(self, engine: Proposer) -> None:
        self._engine = engine
        self.expiry = LeaseExpiry(
            lambda: engine.state.machine.leases, clock=now, term=engine.leader_term, propose=self._revoke
        )
        self._compactor = Compactor(
            engine.config.compaction,
            clock=now,
            revisions=lambda: (engine.state.machine.revision, engine.state.machine.compacted),
            is_leader=lambda: bool(engine.leader_term()),
            propose=self._compact,
        )
        self._has_leases = asyncio.Event()
        self._compacting = False
        self._raise_in_flight = False

    def start(self) -> None:
        """Start the background tasks."""
        self._engine.spawn(self._expire_leases())
        self.set_compaction_policy(self._engine.config.compaction)
        self._engine.spawn(self._replicate_feature_level())

    def leases_changed(self) -> None:
        """Handle leases that were granted, renewed or loaded from a snapshot."""
        self.expiry.observe()
        self._has_leases.set()

    async def _expire_leases(self) -> None:
        while True:
            # Keep-alives wait behind a large delete. Skipping the ticks meanwhile gives leases that time back.
            machine = self._engine.state.ordered
            if machine is None or not machine.history.writing:
                self.expiry.tick()
            if self.expiry.needed:
                await asyncio.sleep(TICK_S)
            else:
                self._has_leases.clear()
                await self._has_leases.wait()
                self.expiry.idle()

    def _revoke(self, expired: list[RevokeLease]) -> None:
        self._engine.log.debug("leases expired", leases=[each.lease for each in expired])
        batch = self._engine.config.batch_max
        for start in range(0, len(expired), batch):
            self._engine.propose_system(expired[start : start + batch])

    def set_compaction_policy(self, policy: CompactionPolicy) -> None:
        """Compact according to ``policy`` from now on."""
        self._compactor.policy = policy
        if policy.enabled and not self._compacting:
            self._compacting = True
            self._engine.spawn(self._compact_periodically())

    async def _compact_periodically(self) -> None:
        while self._compactor.policy.enabled:
            self._compactor.check()
            await asyncio.sleep(self._compactor.policy.every_s)
        self._compacting = False

    def _compact(self, revision: int) -> None:
        self._engine.log.debug("compaction", revision=revision)
        self._engine.propose_system([Compact(revision)])

    async def _replicate_feature_level(self) -> None:
        """Keep the gate and the replicated state at the same level, until both have this release's highest."""
        while (machine := self._engine.state.ordered) is not None:
            self._engine.features.raise_to(machine.feature_level)
            if machine.feature_level >= SUPPORTED_LEVEL:
                return
            self.propose_feature_level()
            await asyncio.sleep(RAISE_RETRY_S)

    def propose_feature_level(self) -> None:
        """Propose the cluster's level if the replicated state lacks it and this replica accepts commands."""
        machine, level = self._engine.state.ordered, self._engine.features.level
        if machine is None or machine.feature_level >= level or self._raise_in_flight:
            return
        if self._engine.leader_term():
            self._raise_in_flight = True
            self._engine.propose_system([RaiseFeatureLevel(level)], self._raise_finished)

    def _raise_finished(self, _outcome: bytes | Reject) -> None:
        self._raise_in_flight = False
