"""The scheduler's input queue: peer messages, client commands and control events."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import repeat
from typing import Any

from replica.consensus.interface import Command, Event, Proposed, Received

__all__ = ["Inbox"]


class Inbox:
    """Input for the next iteration, by kind. Producers enforce the limits on commands and reads."""

    __slots__ = ("commands", "control", "on_drained", "received", "received_count")

    def __init__(self) -> None:
        self.received: deque[tuple[int, list[Any]]] = deque()
        """Peer messages, in sending order."""
        self.received_count = 0
        self.commands: list[Command] = []
        self.control: list[Event] = []
        """Events that are neither messages nor commands."""
        self.on_drained: Callable[[], None] | None = None
        """Called once, when no peer message is left."""

    def take(self, events_max: int, operations_max: int) -> tuple[list[Event], int]:
        """Remove the next iteration's events, up to the limits. Return them and their number of operations."""
        events: list[Event] = []
        if self.control:
            events.extend(self.control)
            self.control.clear()
        received = self.received
        while received and events_max > 0:
            sender, messages = received.popleft()
            events.extend(map(Received, repeat(sender), messages))
            events_max -= len(messages)
            self.received_count -= len(messages)
        if self.on_drained is not None:
            self._notify_if_drained()
        operations = 0
        commands = self.commands
        if commands:
            taken = 0
            for command in commands:
                operations += command.count
                taken += 1
                if operations >= operations_max:
                    break
            if taken == len(commands):
                self.commands = []
            else:
                self.commands = commands[taken:]
                commands = commands[:taken]
            events.append(Proposed(tuple(commands)))
        return events, operations

    def _notify_if_drained(self) -> None:
        if self.on_drained is not None and not self.received_count:
            notify, self.on_drained = self.on_drained, None
            notify()

    def drop_received(self) -> None:
        """Discard all queued peer messages."""
        self.received.clear()
        self.received_count = 0
        self._notify_if_drained()
