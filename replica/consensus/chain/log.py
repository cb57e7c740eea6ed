"""A member's log: positions that it was passed, how far it may rely on them, and how far they are decided.

Four marks, in this order: ``delivered``, ``decided``, ``sure``, ``last``. Up to ``sure`` the log is that of the
present order's head. A member is sure of all that it holds; outside the chain, what stands behind ``sure`` may be left
over from an earlier order, and is replaced.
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
"""Positions delivered in one turn."""


class Log:
    """The positions of one replica."""

    def __init__(self, core: StepState, tail_slots: int) -> None:
        self._core = core
        self._tail_slots = tail_slots
        self._held: dict[int, tuple[bytes, Ticket]] = {}
        """What has not been delivered: value, and the ticket that makes it durable."""
        self.floor = self.delivered = self.decided = self.sure = self.last = 0
        self._recorded = Marks(0, 0)

    def restore(self, applied: int, snapshot: int) -> None:
        """Rebuild from stable storage. Raises `CorruptRecord`."""
        stable = self._core.stable
        marks = stable.get(STATE_TABLE, MARKS_KEY)
        if isinstance(marks, Marks):
            self._recorded = marks
            self.decided, self.floor = marks.decided, marks.floor
        if snapshot > self.decided:
            self.floor = snapshot  # it was installed: what stands beneath it may never have been decided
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
        self.sure = self.decided

    # --------------------------------------------------------------------------------------------------------- writing

    def append(self, value: bytes) -> None:
        """The head gives a value the next position."""
        assert self.sure == self.last
        self._write(self.last + 1, value)
        self.sure = self.last

    def take(self, first: int, values: tuple[bytes, ...], decided: int) -> None:
        """What a member holds from ``first`` on."""
        if first > self.sure + 1:
            return  # something was lost on the way, and comes again
        for position, value in enumerate(values, first):
            if position > self.sure:
                if position > self.last or self._held[position][0] != value:
                    self.cut(position - 1)
                    self._write(position, value)
                self.sure = position
        self.decide(decided)

    def decide(self, decided: int) -> None:
        """Everything up to there is decided."""
        self.decided = max(self.decided, min(decided, self.sure))

    def cut(self, last: int) -> None:
        """Forget what stands behind a position."""
        if last < self.last:
            assert last >= self.decided, "decided positions are not forgotten"
            self._core.writes.append(Discard(CHAIN_TABLE, slot_key(last + 1), slot_key(SLOT_MAX)))
            for position in range(last + 1, self.last + 1):
                self._held.pop(position, None)
            self.last = last
            self.sure = min(self.sure, last)

    def _write(self, position: int, value: bytes) -> None:
        assert position == self.last + 1
        self._core.writes.append(Put(CHAIN_TABLE, slot_key(position), Entry(value)))
        self._held[position] = (value, self._core.next_ticket)
        self.last = position

    # --------------------------------------------------------------------------------------------------------- reading

    @property
    def firm(self) -> int:
        """Up to where the log is sure, and durable."""
        position, durable = max(self.decided, self.delivered), self._core.durable
        while position < self.sure and self._held[position + 1][1] <= durable:
            position += 1
        return position

    def values(self, first: int, last: int, bytes_max: int) -> tuple[bytes, ...]:
        """Values from ``first`` to ``last`` or as many as the bytes allow, one at least. Raises `CorruptRecord`."""
        assert first > self.floor
        found: list[bytes] = []
        size = 0
        for position, (key, record) in enumerate(
            self._core.scan(CHAIN_TABLE, slot_key(first), slot_key(last + 1)), first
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
        """Hand what is decided and durable to the state, some positions at a time; the commands in them."""
        core = self._core
        commands: list[Command] = []
        for position in range(self.delivered + 1, min(self.decided, self.delivered + DELIVER_SLOTS_MAX) + 1):
            value, ticket = self._held[position]
            if ticket > core.durable:
                break
            try:
                content = decode_value(value)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise CorruptRecord(CHAIN_TABLE, slot_key(position), f"the value is malformed: {error}") from None
            assert isinstance(content, Batch)
            core.effects.deliveries.append(Deliver(position, content.commands))
            commands += content.commands
            del self._held[position]
            self.delivered = position
        return tuple(commands)

    # ------------------------------------------------------------------------------------------------------- snapshots

    def truncate(self, frontier: int) -> None:
        """A snapshot of the own state covers ``frontier``."""
        self._discard(frontier - self._tail_slots)

    def install(self, frontier: int) -> None:
        """The state stands at ``frontier`` now, by a snapshot from elsewhere. Raises `CorruptRecord`."""
        if frontier <= self.delivered:
            return
        for position in range(self.delivered + 1, frontier + 1):
            self._held.pop(position, None)
        self.delivered = frontier
        self.decided, self.sure = max(self.decided, frontier), max(self.sure, frontier)
        self.last = max(self.last, frontier)
        self._discard(frontier)

    def _discard(self, floor: int) -> None:
        if floor > self.floor:
            self.floor = floor
            self._core.writes.append(Discard(CHAIN_TABLE, slot_key(0), slot_key(floor + 1)))
            self.record()

    def record(self) -> None:
        """Write the marks down if they have moved."""
        marks = Marks(self.decided, self.floor)
        if marks != self._recorded:
            self._recorded = marks
            self._core.writes.append(Put(STATE_TABLE, MARKS_KEY, marks))

    def check(self) -> None:
        """Assert the order of the marks."""
        assert self.floor <= self.delivered <= self.decided <= self.sure <= self.last
        assert sorted(self._held) == list(range(self.delivered + 1, self.last + 1))
