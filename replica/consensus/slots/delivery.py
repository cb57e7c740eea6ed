"""In-order delivery of decided log slots to the state machine, and log truncation after a snapshot.

Three watermarks satisfy `floor <= delivered <= decided`. Slots up to `floor` are discarded or invalid, those up to
`delivered` were passed to the state machine, and those up to `decided` are known to be decided. A slot is delivered
only when it is decided *and* its local record is durable, so after a process crash the state is never ahead of the log
(unless a snapshot was installed). Delivery is bounded per step and stops at the seal that ends an epoch.

Each protocol defines its records, how slots become decided, and how records are loaded into the window.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Final, Generic, Protocol, TypeVar

import msgspec

from replica.consensus.interface import Command, CorruptRecord, Deliver, Sealed, Ticket
from replica.consensus.options import LogOptions
from replica.consensus.slots.retention import LogRetention
from replica.consensus.step import StepState

from .values import Seal, decode_value
from .window import Window, slot_key

DELIVER_SLOTS_MAX: Final = 1024
"""Maximum slots delivered in one step. A replay after a restart continues in the next."""

DELIVER_BYTES_MAX: Final = 16 << 20
"""Maximum bytes of values delivered in one step."""

LOAD_BYTES_MAX: Final = 64 << 20
"""Loading from disk pauses while the window holds this many bytes of values."""

DELIVER_TIMER: Final = "deliver"


class Deliverable(Protocol):
    """The fields of a window entry that delivery needs."""

    value: bytes
    ticket: Ticket
    commands: tuple[Command, ...] | None


EntryType = TypeVar("EntryType", bound=Deliverable)


class DeliveredLog(ABC, Generic[EntryType]):
    """Base class of replicated logs: watermarks, window, delivery and truncation."""

    def __init__(self, state: StepState, options: LogOptions, table: str) -> None:
        """`table` holds the slot records."""
        self._state = state
        self._table = table
        self.window: Window[EntryType] = Window(first=1, capacity=2 * options.window_slots)
        self.decided = 0
        """Every slot at or before this one is decided."""
        self.floor = 0
        """Decided values up to this slot are no longer available from this log."""
        self.sealed: Sealed | None = None
        self.reach = 1
        """The first slot not loaded into memory: the window's limit, or lower while it is being filled from disk."""
        self._retention = LogRetention(options)
        self._written_before: Ticket = 0
        """The write ticket at the last call of `record_progress_when_quiet`."""

    @property
    def delivered(self) -> int:
        """The last slot handed to the state machine."""
        return self.window.first - 1

    @abstractmethod
    def advance_decided(self) -> None:
        """Advance `decided` as far as the stored entries allow."""

    @abstractmethod
    def record_progress(self) -> None:
        """Persist the watermarks if they have changed."""

    @abstractmethod
    def _load(self) -> None:
        """Load the slots that the window now covers from disk. Raises `CorruptRecord`."""

    @abstractmethod
    def _discard(self, floor: int) -> None:
        """Discard the slots at or before ``floor``, which becomes the floor."""

    # ------------------------------------------------------------------------------------------------------ delivery

    def advance(self) -> None:
        """Advance `decided` and deliver. Schedules another step if this one's budget runs out."""
        if self.sealed is not None:
            return
        budget_slots, budget_bytes = DELIVER_SLOTS_MAX, DELIVER_BYTES_MAX
        while True:
            self.advance_decided()
            slots, size = self._deliver(budget_slots, budget_bytes)
            if not slots:
                break
            budget_slots -= slots
            budget_bytes -= size
            self._load()
            if self.decided < self.window.first < self.reach and self.window.first not in self.window.entries:
                break  # nothing follows the delivered prefix
            if budget_slots <= 0 or budget_bytes <= 0:
                self._state.timer(DELIVER_TIMER, self._state.now)
                break

    def _deliver(self, slots_max: int, bytes_max: int) -> tuple[int, int]:
        """Deliver within the limits and return the number of slots and bytes delivered."""
        window, durable = self.window, self._state.durable
        entries, deliveries = window.entries, self._state.effects.deliveries
        first = slot = window.first
        size = 0
        while slot <= self.decided and slot - first < slots_max and size < bytes_max:
            entry = entries.get(slot)
            if entry is None or entry.ticket > durable:
                break
            commands = entry.commands
            if commands is None:
                content = self._decode(slot, entry.value)
                if isinstance(content, Seal):
                    self.sealed = Sealed(slot, content.configuration)
                    self._state.effects.sealed = self.sealed
                    break
                commands = content
            deliveries.append(Deliver(slot, commands))
            size += len(entry.value)
            del entries[slot]
            slot += 1
            window.first = slot
        if slot > first:
            self._retention.delivered(slot - 1, size)
        return slot - first, size

    def _decode(self, slot: int, value: bytes) -> tuple[Command, ...] | Seal:
        try:
            content = decode_value(value)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise CorruptRecord(self._table, slot_key(slot), f"the decided value is malformed: {error}") from None
        return content if isinstance(content, Seal) else content.commands

    # ------------------------------------------------------------------------------------------------------- watermarks

    def record_progress_when_quiet(self) -> None:
        """Persist the watermarks if nothing else was written since the last call.

        On a busy log they are piggybacked on other writes; a sync for them alone would delay the next votes.
        """
        if self._state.written == self._written_before:
            self.record_progress()
        self._written_before = self._state.written

    def truncate(self, frontier: int) -> None:
        """Discard the slots outside retention, given a durable local snapshot at `frontier`."""
        assert frontier <= self.delivered, f"a snapshot at {frontier} of a state at {self.delivered}"
        floor = self._retention.floor(frontier)
        if floor > self.floor:
            self._discard(floor)
        self.record_progress()
