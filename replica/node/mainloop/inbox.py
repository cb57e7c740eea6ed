"""The main loop's input queue: peer messages, client commands and control events."""

from __future__ import annotations

import asyncio
from collections import deque
from itertools import repeat
from typing import Any

from replica.consensus.interface import Command, Event, Proposed, Received

__all__ = ["Inbox"]


class Inbox:
    """Input for the next iteration, by kind. Producers enforce the limits on commands and reads."""

    __slots__ = ("_drained", "commands", "control", "received", "received_count")

    def __init__(self) -> None:
        self.received: deque[tuple[int, list[Any]]] = deque()
        """Peer messages, in sending order."""
        self.received_count = 0
        self.commands: list[Command] = []
        self.control: list[Event] = []
        """Events that are neither messages nor commands."""
        self._drained: asyncio.Future[None] | None = None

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
        if self._drained is not None:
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

    async def drained(self) -> None:
        """Wait until all queued peer messages have been taken."""
        if self.received_count:
            self._drained = self._drained or asyncio.get_running_loop().create_future()
            await asyncio.shield(self._drained)

    def _notify_if_drained(self) -> None:
        if self._drained is not None and not self.received_count:
            self._drained.set_result(None)
            self._drained = None

    def drop_received(self) -> None:
        """Discard all queued peer messages."""
        self.received.clear()
        self.received_count = 0
        self._notify_if_drained()
