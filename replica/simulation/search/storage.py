"""What a replica of the search stores: its records, and which positions it has applied."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import TypeAlias

from replica.consensus.codec import Codec
from replica.consensus.interface import Frontier, Record
from replica.simulation.environment.disk import EncodedWrite
from replica.simulation.invariants.base import Ledger

Records: TypeAlias = dict[tuple[str, bytes], bytes]


class RecordStore:
    """Implements `Stable`. A write group is readable at once, and durable when the schedule syncs it."""

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        self._visible: Records = {}
        self._durable: Records = {}
        self.unsynced: deque[tuple[int, list[EncodedWrite]]] = deque()
        self.ledger = Ledger()

    def get(self, table: str, key: bytes) -> Record | None:
        """Return the record, or None."""
        data = self._visible.get((table, key))
        return None if data is None else self._codec.decode_record(table, data)

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        """Yield the records in a half-open range, ascending."""
        for key in sorted(_keys(self._visible, table, first, last)):
            yield key, self._codec.decode_record(table, self._visible[table, key])

    def submit(self, group: int, writes: list[EncodedWrite]) -> None:
        """Queue a write group."""
        _apply(self._visible, writes)
        self.unsynced.append((group, writes))

    def sync(self) -> int:
        """Make the oldest group durable, and return its number."""
        group, writes = self.unsynced.popleft()
        _apply(self._durable, writes)
        for _, _, record, _ in writes:
            if record is not None:
                self.ledger.enter(record)
        return group

    def crash(self) -> None:
        """Lose the unsynced groups."""
        self.unsynced.clear()
        self._visible = dict(self._durable)

    def clear(self) -> None:
        """Discard all records, at the end of an epoch."""
        self._visible, self._durable = {}, {}

    def holds(self, payload: bytes) -> bool:
        """Return True if a record that would survive a crash contains ``payload``."""
        return any(payload in record for record in reversed(self._durable.values()))


def _keys(records: Records, table: str, first: bytes, last: bytes) -> list[bytes]:
    return [key for name, key in records if name == table and first <= key < last]


def _apply(records: Records, writes: list[EncodedWrite]) -> None:
    for table, key, record, last in writes:
        if record is not None:
            records[table, key] = record
        else:
            for discarded in _keys(records, table, key, last):
                del records[table, discarded]


class AppliedPositions:
    """Stands in for a state machine, whose contents follow from the positions. A total order is the object ""."""

    def __init__(self, *, total_order: bool) -> None:
        self._total_order = total_order
        self._ends: dict[str, int] = {}
        self.positions: set[tuple[str, int]] = set()

    @property
    def frontier(self) -> Frontier:
        """The end of the contiguous prefix of each object."""
        return self.end_of("") if self._total_order else dict(self._ends)

    def end_of(self, name: str) -> int:
        """Return the end of an object's contiguous prefix."""
        return self._ends.get(name, 0)

    def add(self, name: str, position: int) -> None:
        """Record that a position is applied."""
        self.positions.add((name, position))
        while (name, self.end_of(name) + 1) in self.positions:
            self._ends[name] = self.end_of(name) + 1

    def copy(self) -> AppliedPositions:
        """Return a snapshot."""
        copied = AppliedPositions(total_order=self._total_order)
        copied._ends, copied.positions = dict(self._ends), set(self.positions)
        return copied
