"""The replicated log of a chain member, with its delivered, decided and matched positions.

``delivered <= decided <= matched <= last``. Up to ``matched`` the log equals that of the current view's head. For a
member that is the whole log. Outside the chain, later entries may be left from an earlier view, and are replaced.
"""

from __future__ import annotations

from typing import Final

import msgspec

from replica.consensus.interface import Command, CorruptRecord, Deliver, Discard, Put, Ticket
from replica.consensus.slots.values import Batch, decode_value
from replica.consensus.slots.window import SLOT_MAX, slot_key, slot_of
from replica.consensus.step import StepState

from .messages import CHAIN_TABLE, MARKS_KEY, STATE_TABLE, Entry, Marks

DELIVER_SLOTS_MAX: Final = 1024
"""Positions delivered by one call."""


class Log:
    def __init__(self, state: StepState, tail_slots: int) -> None:
        self._state = state
        self._tail_slots = tail_slots
        self._held: dict[int, tuple[bytes, Ticket]] = {}
        """The undelivered entries: each value, and the ticket that makes it durable."""
        self.floor = self.delivered = self.decided = self.matched = self.last = 0
        self._recorded = Marks(0, 0)

    def restore(self, applied: int, snapshot: int) -> None:
        """Rebuild from stable storage. Raises `CorruptRecord`."""
        stable = self._state.stable
        marks = stable.get(STATE_TABLE, MARKS_KEY)
        if isinstance(marks, Marks):
            self._recorded = marks
            self.decided, self.floor = marks.decided, marks.floor
        if snapshot > self.decided:
            self.floor = snapshot  # an installed snapshot: local entries below it may never have been decided
        self.delivered = applied
        self.decided = max(self.decided, applied, snapshot)
        self.last = self.decided
        for key, record in stable.scan(CHAIN_TABLE, slot_key(applied + 1), slot_key(SLOT_MAX)):
            assert isinstance(record, Entry)
            if slot_of(key) != applied + len(self._held) + 1:
                raise CorruptRecord(CHAIN_TABLE, key, "the position before it is missing")
            self._held[slot_of(key)] = (record.value, 0)
        self.last = max(self.last, applied + len(self._held))
        if self.last > applied + len(self._held) and self.last > snapshot:
            raise CorruptRecord(CHAIN_TABLE, slot_key(self.last), "decided, but there is no record of it")
        self.matched = self.decided

    # --------------------------------------------------------------------------------------------------------- writing

    def append(self, value: bytes) -> None:
        """At the head, assign the next position to a value."""
        assert self.matched == self.last
        self._write(self.last + 1, value)
        self.matched = self.last

    def take(self, first: int, values: tuple[bytes, ...], decided: int) -> None:
        """Store a member's values from position ``first`` on, replacing conflicting entries."""
        if first > self.matched + 1:
            return  # an earlier message was lost and will be retransmitted
        for position, value in enumerate(values, first):
            if position > self.matched:
                if position > self.last or self._held[position][0] != value:
                    self.cut(position - 1)
                    self._write(position, value)
                self.matched = position
        self.decide(decided)

    def decide(self, decided: int) -> None:
        """Mark the positions up to ``decided`` as decided, as far as they are matched."""
        self.decided = max(self.decided, min(decided, self.matched))

    def cut(self, last: int) -> None:
        """Discard the entries after position ``last``."""
        if last < self.last:
            assert last >= self.decided, "decided positions must not be discarded"
            self._state.writes.append(Discard(CHAIN_TABLE, slot_key(last + 1), slot_key(SLOT_MAX)))
            for position in range(last + 1, self.last + 1):
                self._held.pop(position, None)
            self.last = last
            self.matched = min(self.matched, last)

    def _write(self, position: int, value: bytes) -> None:
        assert position == self.last + 1
        self._state.writes.append(Put(CHAIN_TABLE, slot_key(position), Entry(value)))
        self._held[position] = (value, self._state.next_ticket)
        self.last = position

    # --------------------------------------------------------------------------------------------------------- reading

    @property
    def last_durable(self) -> int:
        """The last position that is both matched and durable."""
        position, durable = max(self.decided, self.delivered), self._state.durable
        while position < self.matched and self._held[position + 1][1] <= durable:
            position += 1
        return position

    def values(self, first: int, last: int, bytes_max: int) -> tuple[bytes, ...]:
        """Return the values from ``first`` to ``last`` that fit ``bytes_max``, at least one. Raises `CorruptRecord`."""
        assert first > self.floor
        found: list[bytes] = []
        size = 0
        for position, (key, record) in enumerate(
            self._state.scan(CHAIN_TABLE, slot_key(first), slot_key(last + 1)), first
        ):
            assert isinstance(record, Entry)
            if slot_of(key) != position:
                raise CorruptRecord(CHAIN_TABLE, slot_key(position), "there is no record of it")
            if found and size + len(record.value) > bytes_max:
                break
            found.append(record.value)
            size += len(record.value)
        return tuple(found)

    def deliver(self) -> tuple[Command, ...]:
        """Deliver a bounded number of decided, durable positions, and return their commands."""
        state = self._state
        commands: list[Command] = []
        for position in range(self.delivered + 1, min(self.decided, self.delivered + DELIVER_SLOTS_MAX) + 1):
            value, ticket = self._held[position]
            if ticket > state.durable:
                break
            try:
                content = decode_value(value)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise CorruptRecord(CHAIN_TABLE, slot_key(position), f"the value is malformed: {error}") from None
            assert isinstance(content, Batch)
            state.effects.deliveries.append(Deliver(position, content.commands))
            commands += content.commands
            del self._held[position]
            self.delivered = position
        return tuple(commands)

    # ------------------------------------------------------------------------------------------------------- snapshots

    def truncate(self, frontier: int) -> None:
        """Discard old entries that a local snapshot at ``frontier`` covers."""
        self._discard(frontier - self._tail_slots)

    def install(self, frontier: int) -> None:
        """Skip to ``frontier`` after a peer's snapshot was installed. Raises `CorruptRecord`."""
        if frontier <= self.delivered:
            return
        for position in range(self.delivered + 1, frontier + 1):
            self._held.pop(position, None)
        self.delivered = frontier
        self.decided, self.matched = max(self.decided, frontier), max(self.matched, frontier)
        self.last = max(self.last, frontier)
        self._discard(frontier)

    def _discard(self, floor: int) -> None:
        if floor > self.floor:
            self.floor = floor
            self._state.writes.append(Discard(CHAIN_TABLE, slot_key(0), slot_key(floor + 1)))
            self.record()

    def record(self) -> None:
        """Persist the watermarks if they have changed."""
        marks = Marks(self.decided, self.floor)
        if marks != self._recorded:
            self._recorded = marks
            self._state.writes.append(Put(STATE_TABLE, MARKS_KEY, marks))

    def check(self) -> None:
        assert self.floor <= self.delivered <= self.decided <= self.matched <= self.last
        assert sorted(self._held) == list(range(self.delivered + 1, self.last + 1))
