"""Many values in one state, cheap to change and to compare.

A search remembers every state that it visits. With thousands of keys in one part, states that are whole tuples would
take memory and time for every key at every step. `PersistentVector` shares what did not change: it is made of short
rows, one of which is copied at a change, and carries its hash along.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final, Generic, TypeVar

Value = TypeVar("Value", bound=Hashable)

CHUNK: Final = 32
"""So many values share a row."""


class PersistentVector(Generic[Value]):
    """An immutable sequence that is changed by making another one."""

    __slots__ = ("_hash", "_rows")

    def __init__(self, values: Sequence[Value]) -> None:
        self._rows: tuple[tuple[Value, ...], ...] = tuple(
            tuple(values[first : first + CHUNK]) for first in range(0, len(values), CHUNK)
        )
        self._hash = 0
        for place in enumerate(values):
            self._hash ^= hash(place)

    def with_changes(self, changes: Mapping[int, Value]) -> PersistentVector[Value]:
        """The same values but for those at some indices."""
        rows = list(self._rows)
        changed = self._hash
        for index, value in changes.items():
            row = rows[index // CHUNK]
            place = index % CHUNK
            changed ^= hash((index, row[place])) ^ hash((index, value))
            rows[index // CHUNK] = (*row[:place], value, *row[place + 1 :])
        made: PersistentVector[Value] = PersistentVector.__new__(PersistentVector)
        made._rows, made._hash = tuple(rows), changed
        return made

    def __getitem__(self, index: int) -> Value:
        return self._rows[index // CHUNK][index % CHUNK]

    def __iter__(self) -> Iterator[Value]:
        return chain.from_iterable(self._rows)

    def __hash__(self) -> int:
        return self._hash

    def __eq__(self, other: object) -> bool:
        return self is other or (
            isinstance(other, PersistentVector) and self._hash == other._hash and self._rows == other._rows
        )
