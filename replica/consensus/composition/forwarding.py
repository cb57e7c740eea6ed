"""Commands of this replica's clients, on their way to whoever leads, until they are delivered here. Shared by protocols
in which any replica takes commands on, and a leader orders them.

A command that was passed on twice may be decided twice, and is executed once: sessions see to that. Where there are
several logs, ``log`` says which one a command belongs to.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from replica.consensus.interface import Command, Message, Reason, Reject, ReplicaId
from replica.consensus.options import COMMAND_BYTES_MAX, COMMAND_OVERHEAD_BYTES, LogOptions
from replica.consensus.step import StepState

CommandId: TypeAlias = tuple[int, int]
"""(session, sequence)."""

BACKOFF_FACTOR_MAX: Final = 16
"""What gets no answer is passed on again after so many times ``retransmit_s`` at the latest."""


class Waiting(msgspec.Struct):
    """A command whose client waits here."""

    command: Command
    log: int
    again_at: float
    patience: float
    """Between the last time that it was passed on and the next."""


class Forwarder:
    """All of them."""

    def __init__(
        self,
        core: StepState,
        options: LogOptions,
        counters: Counter[str],
        message: Callable[[int, tuple[Command, ...]], Message],
    ) -> None:
        """``message`` carries commands of one log to its leader."""
        self._message = message
        self._state = core
        self._options = options
        self._counters = counters
        self._waiting: dict[CommandId, Waiting] = {}
        self.operations = 0

    @property
    def full(self) -> bool:
        """Would another command be refused?"""
        return self.operations >= self._options.queue_max

    def take(self, command: Command, log: int) -> bool:
        """A client asks for a command. False, and refused for certain, if there is no room."""
        identity = (command.session, command.sequence)
        if identity in self._waiting:
            return True
        if len(command.payload) + COMMAND_OVERHEAD_BYTES > COMMAND_BYTES_MAX:
            self._state.effects.rejections.append(Reject(command, Reason.UNSUPPORTED, True))
            return False
        if self.full:
            self._state.effects.rejections.append(Reject(command, Reason.OVERLOADED, True))
            return False
        patience = self._options.retransmit_s
        self._waiting[identity] = Waiting(command, log, self._state.now + patience, patience)
        self.operations += command.count
        return True

    def refused(self, command: Command) -> None:
        """The local part does not take the command on, or gave it up: pass it on with the next tick."""
        waiting = self._waiting.get((command.session, command.sequence))
        if waiting is not None:
            waiting.again_at = min(waiting.again_at, self._state.now + self._options.heartbeat_s)

    def delivered(self, commands: tuple[Command, ...]) -> None:
        """Commands have been delivered here, and so answered."""
        for command in commands:
            waiting = self._waiting.pop((command.session, command.sequence), None)
            if waiting is not None:
                self.operations -= waiting.command.count

    def due(self) -> dict[int, tuple[Command, ...]]:
        """By log, what is to be passed on again."""
        now = self._state.now
        found: dict[int, list[Command]] = {}
        for waiting in self._waiting.values():
            if waiting.again_at <= now:
                waiting.patience = min(2 * waiting.patience, BACKOFF_FACTOR_MAX * self._options.retransmit_s)
                waiting.again_at = now + waiting.patience
                found.setdefault(waiting.log, []).append(waiting.command)
        return {log: tuple(commands) for log, commands in found.items()}

    def forward(self, log: int, commands: tuple[Command, ...], leader: ReplicaId) -> None:
        """Pass commands to the leader of their log."""
        self._counters["forwarded"] += len(commands)
        chunk: list[Command] = []
        size = 0
        for command in commands:
            if chunk and size + len(command.payload) > self._options.chunk_bytes_max:
                self._state.send(leader, self._message(log, tuple(chunk)))
                chunk, size = [], 0
            chunk.append(command)
            size += len(command.payload)
        self._state.send(leader, self._message(log, tuple(chunk)))

    def check(self) -> None:
        """Assert that the sum is right."""
        assert self.operations == sum(waiting.command.count for waiting in self._waiting.values())
