"""What has come in since the last turn: from peers, from clients, from the replica itself."""

from __future__ import annotations

import asyncio
from collections import deque
from itertools import repeat
from typing import Any

from replica.consensus.interface import Command, Event, Proposed, Received

__all__ = ["Inbox"]


class Inbox:
    """The inbox of one loop, by kind. Commands and reads are counted against their bounds where they come in."""

    __slots__ = ("_room", "commands", "control", "received", "received_count")

    def __init__(self) -> None:
        self.received: deque[tuple[int, list[Any]]] = deque()
        """Messages of peers, in the order of sending."""
        self.received_count = 0
        self.commands: list[Command] = []
        self.control: list[Event] = []
        """Events that are neither messages nor commands."""
        self._room: asyncio.Future[None] | None = None

    def take(self, events_max: int, operations_max: int) -> tuple[list[Event], int]:
        """The events of the next turn, and how many operations they propose; what is beyond the bounds stays."""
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
        if self._room is not None:
            self._make_room()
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

    async def room(self) -> None:
        """Return once the messages that wait have been taken."""
        if self.received_count:
            self._room = self._room or asyncio.get_running_loop().create_future()
            await asyncio.shield(self._room)

    def _make_room(self) -> None:
        if self._room is not None and not self.received_count:
            self._room.set_result(None)
            self._room = None

    def forget_received(self) -> None:
        """The epoch has changed: what was received in the old one is void."""
        self.received.clear()
        self.received_count = 0
        self._make_room()
