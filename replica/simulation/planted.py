"""Planted bugs in the protocol driver, the handshake, the scheduler and the session table, selected by `Controls`.

Each bug is a minimal override in a subclass, so no production code path can reach it.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from replica.consensus.interface import NO_TICKET, Effects, Frontier, ReplicaId, Write
from replica.driver.actions import Action
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver, StepResult
from replica.driver.scheduler import Scheduler
from replica.driver.step_down import DiskSample, StepDownPolicy
from replica.kv.sessions import ExecutedBatch, Session, Sessions
from replica.peering.handshake import HandshakeValidator
from replica.simulation.controls import Controls
from replica.storage.rollback import DiskHistory, RollbackVerdict


class UngatedDriver(ProtocolDriver):
    """Sends every message at once, without waiting for its ticket to be durable."""

    def _collect(self, effects: Effects, result: StepResult) -> StepResult:
        effects.sends = [replace(send, after=NO_TICKET) for send in effects.sends]
        return super()._collect(effects, result)


class StaleEpochDriver(ProtocolDriver):
    """Leaves the previous epoch's records in place for the next epoch's protocol."""

    def manifest_writes(self, manifest: SnapshotManifest) -> list[Write]:
        """Write the manifest without discarding the tables."""
        return super().manifest_writes(manifest)[:1]


class RewindingDriver(ProtocolDriver):
    """Installs any snapshot of its epoch, even if the state has advanced past it."""

    def is_behind(self, manifest: SnapshotManifest, applied: Frontier) -> bool:
        """Compare only the epochs."""
        if manifest.configuration.epoch == self.epoch:
            return self.sealed is None
        return super().is_behind(manifest, applied)


def planted_driver(controls: Controls) -> type[ProtocolDriver]:
    """Return the driver class that ``controls`` selects."""
    if not controls.gates:
        return UngatedDriver
    if not controls.snapshots_compared:
        return RewindingDriver
    return ProtocolDriver if controls.epochs_start_empty else StaleEpochDriver


class RollbackBlindValidator(HandshakeValidator):
    """Takes a rolled-back disk for an ordinary restart."""

    def _compare(self, peer: ReplicaId, history: DiskHistory) -> RollbackVerdict:
        verdict = super()._compare(peer, history)
        return RollbackVerdict.LATER if verdict is RollbackVerdict.ROLLED_BACK else verdict


def planted_validator(controls: Controls) -> type[HandshakeValidator]:
    """Return the handshake validator class that ``controls`` selects."""
    return HandshakeValidator if controls.rollback_noticed else RollbackBlindValidator


class EarlyReplyScheduler(Scheduler):
    """Reports a group as durable when it is submitted, so that replies leave before its fsync."""

    _submitted = 0

    def take_writes(self) -> tuple[int, list[Write], list[Callable[[], None]]]:
        """Remember the group that is being submitted."""
        self._submitted = self._uncommitted_group
        return super().take_writes()

    def on_submitted(self, now: float, durable_group: int) -> list[Action]:
        """Do not wait for the writer thread."""
        return super().on_submitted(now, durable_group or self._submitted)


class EarlyReadScheduler(Scheduler):
    """Answers granted reads at once, assuming that everything that the protocol has delivered is applied."""

    def _dispatch(self, result: StepResult) -> list[Action]:
        grants, result.reads = result.reads, []
        for grant in grants:
            for read in self._grants.by_token.pop(grant.token, ()):
                read.prepared = b""
                self._grants.reads.answer(read)
        return super()._dispatch(result)


def planted_scheduler(controls: Controls) -> type[Scheduler]:
    """Return the scheduler class that ``controls`` selects."""
    if not controls.replies_wait_for_sync:
        return EarlyReplyScheduler
    return Scheduler if controls.reads_wait_for_applies else EarlyReadScheduler


class NoStepDownPolicy(StepDownPolicy):
    """Never steps down."""

    def poll(self, disk: DiskSample) -> None:
        """Ignore the disk."""


def planted_step_down(controls: Controls) -> type[StepDownPolicy]:
    """Return the step-down policy that ``controls`` selects."""
    return StepDownPolicy if controls.steps_down else NoStepDownPolicy


class ForgetfulSessions(Sessions):
    """Does not remember executed operations."""

    def use(self, session: int) -> Session | None:
        """Return the session with its results erased."""
        found = super().use(session)
        if found is not None:
            found.batches.clear()
            found.kept_bytes = 0
        return found


class MaximumSessions(Sessions):
    """Treats every sequence number below the highest executed one as executed, with its result forgotten."""

    def use(self, session: int) -> Session | None:
        """Return the session with its gaps filled."""
        found = super().use(session)
        if found is not None:
            expected = found.acknowledged + 1
            for run in list(found.batches):
                if run.first > expected:
                    found.batches.insert(found.batches.index(run), ExecutedBatch(expected, run.first - expected))
                expected = run.first + run.count
        return found


class LocalSessions(Sessions):
    """Forgets on restart when each session was last used."""

    def reload(self) -> None:
        """Reload the sessions and reset their last use."""
        super().reload()
        for session in self._sessions.values():
            session.touched = 0


def planted_sessions(controls: Controls) -> type[Sessions] | None:
    """Return the session table class that ``controls`` selects, or None for the correct one."""
    if not controls.retries_recognised:
        return ForgetfulSessions
    if not controls.sequences_as_set:
        return MaximumSessions
    return None if controls.last_use_replicated else LocalSessions
