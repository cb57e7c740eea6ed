"""Planted bugs in the protocol driver and the session table, selected by `Controls`.

Each bug is a minimal override in a subclass, so no production code path can reach it.
"""

from __future__ import annotations

from msgspec.structs import replace

from replica.consensus.interface import NO_TICKET, Effects, Write
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver, StepResult
from replica.kv.sessions import ExecutedBatch, Session, Sessions
from replica.simulation.controls import Controls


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


def planted_driver(controls: Controls) -> type[ProtocolDriver]:
    """Return the driver class that ``controls`` selects."""
    if not controls.gates:
        return UngatedDriver
    return ProtocolDriver if controls.epochs_start_empty else StaleEpochDriver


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
