"""Immutable vector with structural sharing and an incremental hash, for the search's model states.

The search remembers every state that it visits. With thousands of keys in one part, plain tuples would cost time and
memory for every key at every step. An update here copies only one short chunk.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final, Generic, TypeVar

Value = TypeVar("Value", bound=Hashable)

CHUNK: Final = 32
"""Values per chunk."""


class PersistentVector(Generic[Value]):
    """An immutable sequence whose updates return a new sequence."""

    __slots__ = ("_hash", "_rows")

    def __init__(self, values: Sequence[Value]) -> None:
        self._rows: tuple[tuple[Value, ...], ...] = tuple(
            tuple(values[first : first + CHUNK]) for first in range(0, len(values), CHUNK)
        )
        self._hash = 0
        for place in enumerate(values):
            self._hash ^= hash(place)

    def with_changes(self, changes: Mapping[int, Value]) -> PersistentVector[Value]:
        """Return a copy with the values at some indices replaced."""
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
