"""Forwarding of client commands from any replica to the leader, with retries until they are delivered locally.

A command that is forwarded twice may be decided twice; sessions make its execution exactly-once. With several logs,
`log` says which one a command belongs to.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Final, TypeAlias
from zlib import crc32

import msgspec

from replica.consensus.interface import Command, Message, Reason, Reject, ReplicaId
from replica.consensus.links import LARGE_BYTES, TRANSFER_WAIT_MAX_S
from replica.consensus.options import COMMAND_BYTES_MAX, COMMAND_OVERHEAD_BYTES, LogOptions
from replica.consensus.step import StepState

CommandId: TypeAlias = tuple[int, int, int]

BACKOFF_FACTOR_MAX: Final = 16
"""The exponential backoff between retries is capped at this multiple of `retransmit_s`."""


PROBE_BYTES_MAX: Final = 64 << 10
"""A larger command is too expensive to repeat without backoff."""


def identify(command: Command) -> CommandId:
    """Return what a command shares only with its retries: its session, sequence number and count.

    Without a session, the payload's checksum replaces the count, because a host need not number such commands.
    """
    return command.session, command.sequence, command.count if command.session else crc32(command.payload)


class PendingCommand(msgspec.Struct):
    """A command whose client waits at this replica."""

    command: Command
    log: int
    again_at: float
    backoff_s: float
    sent_at: float
    peers: tuple[ReplicaId, ...]
    """The links that it depends on: that to its leader, or all if this replica proposed it."""
    relayed_by: float = 0.0
    """When it would have passed all members in a row, at the pace of its slow first hop."""
    probes: int = 0
    """How often `Forwarder.probe` has cut its backoff short."""


class Forwarder:
    """Tracks the commands of local clients and forwards them to the leader."""

    def __init__(
        self,
        state: StepState,
        options: LogOptions,
        counters: Counter[str],
        message: Callable[[int, tuple[Command, ...]], Message],
    ) -> None:
        """`message` builds the message that carries one log's commands to its leader."""
        self._message = message
        self._state = state
        self._options = options
        self._counters = counters
        self._waiting: dict[CommandId, PendingCommand] = {}
        self.operations = 0
        self._bytes = 0

    @property
    def full(self) -> bool:
        """True if another command would be rejected."""
        return self.operations >= self._options.queue_max

    @property
    def commands(self) -> tuple[Command, ...]:
        """The tracked commands, in the order of their arrival."""
        return tuple(waiting.command for waiting in self._waiting.values())

    def take(self, command: Command, log: int, bytes_max: float = inf) -> bool:
        """Track a client's command. Reject it definitely and return False if it does not fit."""
        identity = identify(command)
        if identity in self._waiting:
            return True
        if len(command.payload) + COMMAND_OVERHEAD_BYTES > COMMAND_BYTES_MAX:
            self._state.effects.rejections.append(Reject(command, Reason.UNSUPPORTED, True))
            return False
        if self.full or (self._waiting and self._bytes + len(command.payload) > bytes_max):
            self._state.effects.rejections.append(Reject(command, Reason.OVERLOADED, True))
            return False
        now, backoff_s = self._state.now, self._options.retransmit_s
        self._waiting[identity] = PendingCommand(command, log, now + backoff_s, backoff_s, now, self._state.others)
        self.operations += command.count
        self._bytes += len(command.payload)
        return True

    def refused(self, command: Command) -> None:
        """Retry a command within a heartbeat, because the local log rejected or abandoned it."""
        waiting = self._waiting.get(identify(command))
        if waiting is not None:
            waiting.again_at = min(waiting.again_at, self._state.now + self._options.heartbeat_s)
            waiting.peers = ()

    def on_peer_reset(self, peer: ReplicaId) -> None:
        """End the backoff of the commands that were forwarded over a link which has just been re-established."""
        for waiting in self._waiting.values():
            if waiting.peers == (peer,):
                waiting.again_at, waiting.relayed_by = self._state.now, 0.0

    def probe(self) -> None:
        """Exempt the oldest command from backoff, to notice when a link stops losing messages without a reset.

        Its delivery ends the others' backoff. Call this before `due`, if the leader recognizes retries.
        """
        oldest = next(iter(self._waiting.values()), None)
        if oldest is None or len(oldest.command.payload) > PROBE_BYTES_MAX:
            return
        if oldest.sent_at + self._options.retransmit_s <= self._state.now < oldest.again_at:
            oldest.again_at = self._state.now
            oldest.probes += 1

    def _retry_sent_before(self, sent_at: float) -> None:
        for waiting in self._waiting.values():
            if waiting.sent_at < sent_at:
                waiting.again_at = self._state.now

    def delivered(self, commands: tuple[Command, ...]) -> None:
        """Stop tracking commands that were delivered locally."""
        for command in commands:
            waiting = self._waiting.pop(identify(command), None)
            if waiting is not None:
                self.operations -= waiting.command.count
                self._bytes -= len(waiting.command.payload)
                if waiting.probes > 1:  # at a replica that merely lags, each command may be probed once
                    self._retry_sent_before(waiting.sent_at)

    def due(self) -> dict[int, tuple[Command, ...]]:
        """Return the commands that are due for a retry, by log."""
        now = self._state.now
        found: dict[int, list[Command]] = {}
        for waiting in self._waiting.values():
            if waiting.again_at <= now and not self._is_on_its_way(waiting):
                waiting.sent_at, waiting.peers = now, self._state.others
                waiting.backoff_s = min(2 * waiting.backoff_s, BACKOFF_FACTOR_MAX * self._options.retransmit_s)
                waiting.again_at = now + waiting.backoff_s
                found.setdefault(waiting.log, []).append(waiting.command)
        return {log: tuple(commands) for log, commands in found.items()}

    def _is_on_its_way(self, waiting: PendingCommand) -> bool:
        """Return True if the command may still be travelling to its leader, or from there to the followers."""
        now = self._state.now
        links = [self._state.links[peer] for peer in waiting.peers]
        # A command takes one round trip to the leader and back, and another from there to a quorum.
        if any(now < waiting.sent_at + link.timeout_s(0.0) for link in links):
            return True
        transferring = [link for link in links if link.is_transferring(now)]
        if any(link.carries(waiting.sent_at, now) for link in transferring):
            waiting.relayed_by = now + (now - waiting.sent_at) * len(self._state.others)
            return True
        if now < waiting.relayed_by and any(link.round_trip_s for link in links):
            return True
        is_large = len(waiting.command.payload) >= LARGE_BYTES
        return is_large and bool(transferring) and now < waiting.again_at + TRANSFER_WAIT_MAX_S

    def forward(self, log: int, commands: tuple[Command, ...], leader: ReplicaId) -> None:
        """Pass commands to the leader of their log."""
        self._counters["forwarded"] += len(commands)
        chunk: list[Command] = []
        size = 0
        for command in commands:
            if (waiting := self._waiting.get(identify(command))) is not None:
                waiting.peers = (leader,)
            if chunk and size + len(command.payload) > self._options.chunk_bytes_max:
                self._state.send(leader, self._message(log, tuple(chunk)))
                chunk, size = [], 0
            chunk.append(command)
            size += len(command.payload)
        self._state.send(leader, self._message(log, tuple(chunk)))

    def check(self) -> None:
        """Assert that the total matches the pending commands."""
        assert self.operations == sum(waiting.command.count for waiting in self._waiting.values())
