"""Backpressure from the disk: bounds the memory of the input and the writes that are not durable yet.

Only the log writer encodes records, so their size is unknown here. It is estimated from what has happened since the
oldest write group that is not durable: the input of the steps that wrote, or the commands applied if those are larger.
Retransmissions cause no writes, and count only with the replies that wait for the disk.

Local commands are held back much earlier than peers' messages. So when all disks are slow, the proposers slow down
before any replica stops reading heartbeats.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from .apply_queue import ApplyQueue
from .inbox import Inbox

__all__ = ["PROPOSAL_SHARE", "UNSYNCED_BYTES_MAX", "Backpressure"]

UNSYNCED_BYTES_MAX: Final = 96 << 20
"""The default limit. It exceeds a leader's window, so a follower that the quorum waits for keeps reading."""

PROPOSAL_SHARE: Final = 1 / 8
"""The share of the limit that local commands may take."""

EVENT_OVERHEAD_BYTES: Final = 512
"""The memory charged for a decoded message and its reply, besides the payload."""


class Backpressure:
    """Decides when a replica stops proposing, and when it stops reading from its peers."""

    __slots__ = ("_bytes_max", "_groups", "_inbox", "_proposed_bytes", "_queue", "_written_bytes", "holds_commands")

    def __init__(self, inbox: Inbox, queue: ApplyQueue, bytes_max: int) -> None:
        self.holds_commands = False
        """Local commands should stay in the inbox until more writes are durable."""
        self._inbox = inbox
        self._queue = queue
        self._bytes_max = bytes_max
        self._proposed_bytes = self._written_bytes = 0
        self._groups: deque[tuple[int, int, int, int]] = deque()
        """The groups that are not durable, each with the bytes proposed, written and applied before it."""

    def unsynced_bytes(self) -> int:
        """Return the estimated memory of the peers' queued messages and of the writes that are not durable."""
        size = self._inbox.received_bytes + self._inbox.received_count * EVENT_OVERHEAD_BYTES
        if not self._groups:
            return size
        _, _, written_bytes, applied_bytes = self._groups[0]
        return size + max(self._written_bytes - written_bytes, self._queue.applied_bytes - applied_bytes)

    def may_read(self) -> bool:
        """Return False if the host must stop reading from its peers. They retransmit what they drop meanwhile."""
        return self.unsynced_bytes() <= self._bytes_max

    def on_step(self, group: int, events: int) -> None:
        """Account for the input that was last taken from the inbox. ``group`` is 0 if its step wrote nothing."""
        groups, inbox = self._groups, self._inbox
        if group:
            groups.append((group, self._proposed_bytes, self._written_bytes, self._queue.applied_bytes))
            self._written_bytes += inbox.taken_message_bytes
        elif not groups:
            return
        self._written_bytes += inbox.taken_command_bytes + events * EVENT_OVERHEAD_BYTES
        if inbox.taken_command_bytes:
            self._proposed_bytes += inbox.taken_command_bytes
            self.holds_commands = self._has_proposed_enough()

    def on_durable(self, group: int) -> bool:
        """Release the groups up to ``group``. Return True if that ends `holds_commands`."""
        groups = self._groups
        while groups and groups[0][0] <= group:
            groups.popleft()
        if not self.holds_commands or (groups and self._has_proposed_enough()):
            return False
        self.holds_commands = False
        return True

    def _has_proposed_enough(self) -> bool:
        return self._proposed_bytes - self._groups[0][1] > self._bytes_max * PROPOSAL_SHARE
