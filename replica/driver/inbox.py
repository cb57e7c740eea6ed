"""The scheduler's input queue: peer messages, client commands and control events."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import repeat
from typing import Any, Final

from replica.consensus.interface import Command, Event, Proposed, Received

__all__ = ["Inbox"]

ITERATION_COMMAND_BYTES: Final = 1 << 20
"""An iteration takes no further command once it has this much. Each byte is copied for the log and for every peer, and
heartbeats go out only between iterations.
"""


class Inbox:
    """Input for the next iteration, by kind. Producers enforce the limits on commands and reads."""

    __slots__ = (
        "command_bytes",
        "commands",
        "control",
        "received",
        "received_bytes",
        "received_count",
        "taken_command_bytes",
        "taken_message_bytes",
    )

    def __init__(self) -> None:
        self.received: deque[tuple[int, list[Any], int]] = deque()
        """Peers' frames in sending order, each with its sender, messages and encoded size."""
        self.received_count = self.received_bytes = 0
        self.commands: list[Command] = []
        self.command_bytes = 0
        self.control: list[Event] = []
        """Events that are neither messages nor commands."""
        self.taken_message_bytes = self.taken_command_bytes = 0
        """The sizes of what the last `take` returned."""

    def add_commands(self, commands: Sequence[Command]) -> None:
        """Queue commands."""
        self.commands += commands
        for command in commands:
            self.command_bytes += len(command.payload)

    def take(self, events_max: int, operations_max: int) -> tuple[list[Event], int]:
        """Remove the next iteration's events, up to the limits. Return them and their number of operations."""
        events: list[Event] = []
        if self.control:
            events.extend(self.control)
            self.control.clear()
        received = self.received
        operations = command_bytes = message_bytes = 0
        while received and events_max > 0:
            sender, messages, size = received.popleft()
            events.extend(map(Received, repeat(sender), messages))
            events_max -= len(messages)
            message_bytes += size
            self.received_count -= len(messages)
            self.received_bytes -= size
        commands = self.commands
        if commands and operations_max:
            taken = 0
            for command in commands:
                operations += command.count
                command_bytes += len(command.payload)
                taken += 1
                if operations >= operations_max or command_bytes >= ITERATION_COMMAND_BYTES:
                    break
            if taken == len(commands):
                self.commands = []
            else:
                self.commands = commands[taken:]
                commands = commands[:taken]
            self.command_bytes -= command_bytes
            events.append(Proposed(tuple(commands)))
        self.taken_message_bytes, self.taken_command_bytes = message_bytes, command_bytes
        return events, operations

    def take_message(self) -> list[Event]:
        """Like `take`, but of the peers' messages only the oldest, and no command."""
        sender, messages, size = self.received[0]
        if len(messages) > 1:
            share = size // len(messages)
            self.received[0] = (sender, messages[1:], size - share)
            self.received.appendleft((sender, messages[:1], share))
        return self.take(1, 0)[0]

    def take_commands(self) -> list[Command]:
        """Remove and return all queued commands."""
        commands, self.commands, self.command_bytes = self.commands, [], 0
        return commands

    def drop_received(self) -> None:
        """Discard all queued peer messages."""
        self.received.clear()
        self.received_count = self.received_bytes = 0
