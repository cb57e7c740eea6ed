"""Sealing an epoch (reconfiguration) in protocols that are composed of several logs.

Each log is a complete MultiPaxos. If it ended the epoch with MultiPaxos's own seal, it would stop while lagging
replicas still need it. So the epoch ends with a *seal command* instead: an ordinary command that names the next
configuration. Commands in the same or later slots are never executed, and their clients retry. The logs keep running
until the replica leaves the epoch, so catch-up still works.

A replica that has delivered everything before the seal command waits briefly, so that its peers learn the last
decisions, and then reports the seal. Slower replicas fetch a snapshot from those that have moved on.

`merged_logs` has a total order and needs one seal command. `replica.consensus.logs` needs one in each log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.consensus.handover.messages import decode_configuration, encode_configuration
from replica.consensus.interface import (
    Command,
    Configuration,
    ConfigurationError,
    Reason,
    Reconfigure,
    RejectRequest,
    Sealed,
)
from replica.consensus.options import LogOptions
from replica.consensus.step import StepState

SEAL_SEQUENCE: Final = 1
"""The sequence number that distinguishes a seal command from other commands without operations."""

LINGER_HEARTBEATS: Final = 2
"""Heartbeats for which a replica stays in the epoch after reaching the seal."""

SEAL_RETRIES_MAX: Final = 100
"""A reconfiguration is abandoned if it is not decided within this many `retransmit_s`."""


def seal_command(configuration: Configuration) -> Command:
    """Return the command that ends a log. It has no operations, so no client can send it."""
    return Command(encode_configuration(configuration), 0, SEAL_SEQUENCE, 0)


def is_seal_command(command: Command) -> bool:
    """Return True if `command` ends its log."""
    return not command.count and command.sequence == SEAL_SEQUENCE


def sealed_configuration(commands: tuple[Command, ...]) -> Configuration | None:
    """Return the next epoch's configuration if the slot contains a seal command, else None."""
    return next((decode_configuration(each.payload) for each in commands if is_seal_command(each)), None)


def deliverable(commands: tuple[Command, ...]) -> tuple[Command, ...]:
    """Return a slot's client commands, or only its seal command if it has one."""
    from_clients = tuple(each for each in commands if each.count)
    if len(from_clients) == len(commands):
        return commands
    return next(((each,) for each in commands if is_seal_command(each)), from_clients)


class EpochSealer:
    """Handles one replica's reconfiguration requests, and reports the seal once it is reached."""

    def __init__(self, state: StepState, options: LogOptions, validate: Callable[[Configuration], object]) -> None:
        """`validate` raises `ConfigurationError` for an unacceptable next configuration."""
        self._state = state
        self._options = options
        self._validate = validate
        self._token = 0
        self._command: Command | None = None
        """The seal command of the pending request."""
        self._again_at = self._until = 0.0
        self._leaves_at = 0.0
        self.sealed: Sealed | None = None
        """The seal, once everything before it has been delivered locally."""

    def on_reconfigure(self, event: Reconfigure) -> None:
        """Accept or reject a reconfiguration request."""
        reason = self._rejection_reason(event.configuration)
        if reason:
            self._state.effects.refused_reads.append(RejectRequest(event.token, reason))
            return
        self._token, self._command = event.token, seal_command(event.configuration)
        self._again_at = self._state.now
        self._until = self._state.now + SEAL_RETRIES_MAX * self._options.retransmit_s

    def _rejection_reason(self, wanted: Configuration) -> str:
        if wanted.epoch != self._state.epoch + 1:
            return Reason.UNSUPPORTED
        if not self._state.voting:
            return Reason.NOT_LEADER
        if self._command is not None or self.sealed is not None:
            return Reason.SEALED
        try:
            self._validate(wanted)
        except ConfigurationError:
            return Reason.UNSUPPORTED
        return ""

    def due_command(self) -> Command | None:
        """Return the seal command if it is due to be proposed or retried. The first one decided wins."""
        now = self._state.now
        if self._command is None or self.sealed is not None or now < self._again_at:
            return None
        self._again_at = now + self._options.retransmit_s
        if now >= self._until:
            self._state.effects.refused_reads.append(RejectRequest(self._token, Reason.LOST, False))
            self._command = None
        return self._command

    def reached(self, sealed: Sealed) -> None:
        """Record that everything before the seal has been delivered locally."""
        if self.sealed is None:
            self.sealed = sealed
            self._leaves_at = self._state.now + (
                LINGER_HEARTBEATS * self._options.heartbeat_s if self._state.others else 0
            )

    def end_step(self) -> None:
        """Report the seal if the linger time is over."""
        if self.sealed is not None and self._state.now >= self._leaves_at:
            self._state.effects.sealed = self.sealed

    def reset(self) -> None:
        """Forget the seal: an installed snapshot may have rolled the state back before it."""
        self.sealed = None
