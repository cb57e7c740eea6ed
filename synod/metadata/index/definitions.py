"""What a kind of object gives the index: partitions and projections."""

from __future__ import annotations

import enum
import sqlite3
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, NamedTuple, TypeAlias

import msgspec

Key: TypeAlias = Any
"""The id of an object or an asset, or in hexadecimal the pointer of a trace or the key of an object's name."""


class Aspect(enum.IntEnum):
    """The part of an entry that a write changes."""

    ANY = 0
    """It has joined its partition, or one of its `Cell.depends` has changed. This outdates every projection."""
    OBJECT = 1
    LIVENESS = 2
    PARAMS = 3
    TAGS = 4
    METRICS = 5
    EDGES = 6


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A member of a partition."""

    id: int
    """Its row in the table ``entries``."""
    key: Key


class Partition(NamedTuple):
    """A set of keys that is searched together."""

    name: str
    topics: Sequence[str]
    list: Callable[[int], Awaitable[Iterable[Key]]]
    """Returns all members at a revision."""
    select: Callable[[Sequence[Key], int], Awaitable[Iterable[Key]]]
    """Returns those of some keys that are members at a revision."""


class Cell(msgspec.Struct, frozen=True):
    """A value of a projection that needs more than the defaults."""

    value: Any
    sort_by: Any = ...
    """What `View.scan` orders and narrows by; by default the value."""
    depends: Sequence[tuple[Key, Aspect]] = ()
    """The other keys that the value was derived from."""


class Ranking(NamedTuple):
    """The start of the order of all keys by a number, in any partition."""

    ranked: Sequence[tuple[float, Key]]
    """In order. It has every key with its value that precedes the last one, and may have others and other values."""
    unranked: Sequence[Key]
    """The keys for which that does not hold."""


class Projection(NamedTuple):
    """A value of each entry. The name identifies its meaning, in all partitions and across restarts."""

    name: str
    aspects: Sequence[Aspect]
    """The changes that outdate a value."""
    load: Callable[[Sequence[Key], int], Awaitable[Sequence[Any]]]
    """Returns the value or the `Cell` of each key at a revision."""
    type: Any = Any
    """What a stored value is decoded as."""
    write: Callable[[sqlite3.Connection, Sequence[Entry], Sequence[Any]], object] | None = None
    """Replaces the entries' rows in tables of its own, in place of storing the values."""
    schema: Sequence[str] = ()
    """Idempotent statements that create those tables."""
    is_small: bool = False
    """A value takes little to read and to keep, so a search loads many at once."""
    rank: Callable[[bool, int, int], Awaitable[Ranking]] | None = None
    """For values that are numbers or None: given whether the order descends, a length and a revision."""
