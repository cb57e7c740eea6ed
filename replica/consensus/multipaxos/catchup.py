"""Learning what was decided without having voted for it: values in chunks, or a snapshot when the log is gone.

A replica that knows of decided slots (from a commit, a heartbeat, or phase 1) that it can't tell from its own votes
asks for them; what it receives goes to its log as *decided* and is delivered once durable. When the peer no longer has
the first of them, the driver is asked for a snapshot.

It asks for one chunk at a time, and for several once it proves to be far behind: with small chunks, one a round trip
may be less than the others decide meanwhile. Large ones always come singly, because heartbeats and proposals wait
behind an answer. After an answer that is overdue it asks for single chunks again.
"""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import ReplicaId
from replica.consensus.slots.snapshot_requests import SnapshotRequester

from .log import Log
from .messages import CatchUp, Decided
from .state import Core, Role

CATCH_UP_SLOTS_MAX: Final = 4096
"""Slots in one chunk."""

SINGLE_CHUNKS: Final = 4
"""A replica that is still behind after so many answers in a row asks for several chunks at a time."""

CHUNKS_MAX: Final = 8
"""Chunks in one answer."""

ANSWER_BYTES: Final = 16 << 10
"""No chunk is added to an answer that has so many bytes."""


class CatchUps:
    """What this replica asks for and what it is asked for."""

    def __init__(self, core: Core, log: Log) -> None:
        self._state = core
        self._log = log
        self._asked_first = 0
        self._waiting_since = 0.0
        self._until = 0
        """Where the answer ends that is coming in."""
        self._in_a_row = 0
        """Answers after which something was still missing."""
        self._wishes = SnapshotRequester(core)

    @property
    def awaits_snapshot(self) -> bool:
        """Has a snapshot been wished for that is still to come, and still of use?"""
        return self._wishes.is_pending(self._log.decided)

    def request(self, peer: ReplicaId) -> None:
        """Ask ``peer`` for what is missing, unless it was asked a moment ago."""
        core, first = self._state, self._log.decided + 1
        if self._log.target < first or first >= self._log.reach or self.awaits_snapshot:
            return
        if first == self._asked_first or first <= self._until:
            if core.now < self._waiting_since + core.options.retransmit_s:
                return
            self._in_a_row = self._until = 0
        self._asked_first, self._waiting_since = first, core.now
        core.send(peer, CatchUp(first, self._log.reach - 1 if self._in_a_row >= SINGLE_CHUNKS else 0))

    def on_request(self, sender: ReplicaId, message: CatchUp) -> None:
        """Answer with what is known: possibly nothing but how far it goes."""
        core, log = self._state, self._log
        chunks: dict[int, tuple[bytes, ...]] = {}
        slot, last = message.first, min(max(message.first, message.last), log.decided)
        size = 0
        while log.floor < slot <= last and len(chunks) < CHUNKS_MAX and size < ANSWER_BYTES:
            slots = min(last - slot + 1, CATCH_UP_SLOTS_MAX) if message.last else CATCH_UP_SLOTS_MAX
            if not (values := log.decided_values(slot, core.options.chunk_bytes_max, slots)):
                break
            chunks[slot] = values
            slot += len(values)
            size += sum(map(len, values))
        until = slot - 1 if len(chunks) > 1 else 0
        for first, values in (chunks or {message.first: ()}).items():
            core.send(sender, Decided(first, values, log.decided, log.floor, until))

    def on_decided(self, sender: ReplicaId, message: Decided) -> None:
        """A chunk has come."""
        core, log = self._state, self._log
        if core.role is Role.LEADING:
            # It asked before it led. Had a later leader decided otherwise meanwhile, a refusal will tell.
            return
        log.target = max(log.target, message.decided)
        if message.values:
            before = log.decided
            log.learn(message.first, message.values)
            log.advance_decided()
            if log.decided >= message.decided:
                self._in_a_row = 0
            elif log.decided >= max(message.until, message.first + len(message.values) - 1):
                self._in_a_row += log.decided > before
                self.request(sender)
            elif message.until and log.decided > before:
                self._until, self._waiting_since = message.until, core.now
        elif log.decided < message.floor and message.first == log.decided + 1 and not self.awaits_snapshot:
            self._wishes.request(sender, message.floor)

    def on_snapshot(self) -> None:
        """A snapshot was installed, or can't be had: ask again where something is missing."""
        self._wishes.forget()
        self._asked_first = self._until = 0
