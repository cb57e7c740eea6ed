"""Background tasks that propose lease expiry, compaction, feature level upgrades and the counts of quotas."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

from msgspec.structs import replace

from replica.consensus.interface import Reject
from replica.driver.protocol_driver import ProtocolDriver
from replica.kv.batches import decode_results
from replica.kv.operations import (
    HOLD_LEASES,
    AnyOperation,
    Compact,
    CountQuota,
    LeaseRevoked,
    RaiseFeatureLevel,
    RevokeLease,
)
from replica.kv.retention import Retention, read_retention
from replica.node.availability import Availability
from replica.node.config import CompactionPolicy, NodeConfig
from replica.node.peers.features import FeatureGate
from replica.node.state import ReplicatedState
from replica.node.telemetry.logs import Logger
from replica.node.telemetry.metrics import NodeMetrics
from replica.system.platforms import now

from .compaction import Compactor
from .lease_expiry import TICK_S, LeaseExpiry
from .revision_samples import load_samples, save_samples

COMPACTION_POLL_S: Final = 1.0
"""The longest time until a start, or a policy that was turned on, leads to the first compaction check."""

RAISE_RETRY_S: Final = 0.1
"""Interval between attempts to record the cluster's feature level in the replicated state."""

COUNT_PAUSE_S: Final = 0.01
"""The pause between two pages of a new quota, which leaves about half the time to clients."""

COUNT_TIMEOUT_S: Final = 5.0
"""After this long, a page counts as lost. A duplicate only counts the next one."""


class Proposer(Protocol):
    """The members of `replica.node.engine.Engine` that the duties use."""

    availability: Availability
    config: NodeConfig
    log: Logger
    metrics: NodeMetrics
    features: FeatureGate
    state: ReplicatedState

    @property
    def running(self) -> bool: ...

    def spawn(self, work: Coroutine[Any, Any, object]) -> None: ...

    @property
    def driver(self) -> ProtocolDriver: ...

    def leader_term(self) -> str: ...

    def expiry_term(self) -> str: ...

    def propose_system(
        self, operations: Sequence[AnyOperation], done: Callable[[bytes | Reject], None] = ...
    ) -> None: ...


class LeaderDuties:
    """Runs on every replica, so that a new leader has the timers and samples; only the leader proposes.

    Without a single leader, every replica that accepts commands proposes. A follower that forwards writes proposes what
    must precede them: the feature level and the initial retention. A duplicate proposal has no effect.
    """

    def __init__(self, engine: Proposer) -> None:
        self._engine = engine
        self.expiry = LeaseExpiry(
            lambda: engine.state.machine.leases, clock=now, term=engine.expiry_term, propose=self._revoke
        )
        self._compactor = Compactor(
            engine.config.compaction,
            clock=now,
            revisions=lambda: (engine.state.machine.revision, engine.state.machine.compacted),
            is_leader=lambda: bool(engine.leader_term()),
            propose=self._compact,
            is_held=self._is_held,
        )
        self._has_leases = asyncio.Event()
        self._configured = engine.config.compaction
        self._raise_in_flight = False
        self._is_counting_quotas = False

    def start(self) -> None:
        """Start the background tasks."""
        self._engine.spawn(self._expire_leases())
        self._engine.spawn(self._compact_periodically())
        self._engine.spawn(self.replicate_feature_level())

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
            part = expired[start : start + batch]
            self._engine.propose_system(part, partial(self._count_expired, len(part)))

    def _count_expired(self, proposed: int, outcome: bytes | Reject) -> None:
        """Count the revocations that took effect. A renewal or an earlier attempt may have come first."""
        if isinstance(outcome, bytes):
            results = decode_results(outcome, proposed)
            self._engine.metrics.leases_expired += sum(isinstance(result, LeaseRevoked) for result in results)

    def set_compaction_policy(self, policy: CompactionPolicy) -> None:
        """Use ``policy`` as the configured one from now on."""
        self._configured = policy

    def compaction_policy(self) -> CompactionPolicy:
        """Return the policy in force: the replicated one, or the configured one if none is recorded.

        A new store's initial policy is only a default, so a configured bound wins over it.
        """
        machine = self._engine.state.ordered
        retention = None if machine is None else read_retention(machine)
        if retention is None or (retention.initial and self._configured.enabled):
            return self._configured
        return replace(self._configured, keep_s=retention.keep_s, keep_revisions=retention.keep_revisions)

    def propose_initial_retention(self) -> None:
        """Propose the policy of a new store, if one is configured and nothing was written yet."""
        policy, machine = self._configured, self._engine.state.ordered
        is_new = policy.initial_keep_s and not policy.enabled and machine is not None and not machine.revision
        if is_new and self._may_accept():
            self._engine.propose_system([Retention(policy.initial_keep_s, initial=True).to_put()])

    async def _compact_periodically(self) -> None:
        compactor, directory = self._compactor, Path(self._engine.config.data)
        saved: list[tuple[float, int]] | None = None
        checked_at = -math.inf
        while self._engine.state.ordered is not None:
            await asyncio.sleep(min(self._configured.every_s, COMPACTION_POLL_S))
            if not self._is_counting_quotas and self._has_quota_to_count():  # it shares this timer
                self._is_counting_quotas = True
                self._engine.spawn(self._count_quotas())
            if now() - checked_at < self._configured.every_s or not self._engine.running:
                continue
            compactor.policy = self.compaction_policy()
            if not compactor.policy.enabled:
                continue
            if saved is None:
                saved = await asyncio.to_thread(load_samples, directory)
                compactor.samples.extend(saved)
            checked_at = now()
            compactor.check()
            if compactor.samples and [compactor.samples[-1]] != saved[-1:]:
                saved = list(compactor.samples)
                await asyncio.to_thread(save_samples, directory, saved)

    def _is_held(self) -> bool:
        """Return True if a client has a hold, and the disk has the space to honour it."""
        engine = self._engine
        has_hold = any(map(HOLD_LEASES.__contains__, engine.state.machine.leases.ids()))
        return has_hold and engine.availability.nearly_full() is None

    def _compact(self, revision: int) -> None:
        self._engine.log.debug("compaction", revision=revision)
        self._engine.propose_system([Compact(revision)])

    def _has_quota_to_count(self) -> bool:
        return self._engine.state.history.quotas.next_to_count is not None and bool(self._engine.leader_term())

    async def _count_quotas(self) -> None:
        """Propose one page at a time, until all quotas are in force or the leadership ends."""
        try:
            while self._has_quota_to_count():
                outcomes: asyncio.Queue[bytes | Reject] = asyncio.Queue()
                self._engine.propose_system([CountQuota()], outcomes.put_nowait)
                with suppress(TimeoutError):
                    async with asyncio.timeout(COUNT_TIMEOUT_S):
                        await outcomes.get()
                await asyncio.sleep(COUNT_PAUSE_S)
        finally:
            self._is_counting_quotas = False

    async def replicate_feature_level(self) -> None:
        """Keep the gate and the replicated state at the same level, until both have the advertised one."""
        while (machine := self._engine.state.ordered) is not None:
            self._engine.features.raise_to(machine.feature_level)
            if machine.feature_level >= self._engine.features.own:
                return
            if not self._raise_in_flight:
                self.propose_feature_level()
            await asyncio.sleep(RAISE_RETRY_S)

    def propose_feature_level(self) -> None:
        """Propose the cluster's level if the replicated state lacks it and this replica may accept commands.

        A command that should follow the level needs a proposal of its own beside it. An earlier one may have been lost
        on its way to the leader, and would then be repeated only after that command.
        """
        machine, level = self._engine.state.ordered, self._engine.features.level
        if machine is not None and machine.feature_level < level and self._may_accept():
            self._raise_in_flight = True
            self._engine.propose_system([RaiseFeatureLevel(level)], self._raise_finished)

    def _may_accept(self) -> bool:
        """Return True if a client's command may reach the log from this replica.

        That holds at a leader, at a candidate, which may win in the step that takes the command, and at a follower that
        forwards writes: the leader does not see the sessions that are opened there.
        """
        engine = self._engine
        if not engine.running or engine.availability.fault:
            return False
        role = engine.driver.status().role
        forwards = role == "follower" and engine.driver.capabilities.follower_writes
        return forwards or role == "candidate" or bool(engine.leader_term())

    def _raise_finished(self, _outcome: bytes | Reject) -> None:
        self._raise_in_flight = False
