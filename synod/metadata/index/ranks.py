"""Ranks: how SQLite orders and narrows values. A rank never contradicts the order of values, but may tie."""

from __future__ import annotations

import math
from typing import Any, Final, TypeAlias

Rank: TypeAlias = float | bytes | str
RankRange: TypeAlias = tuple[Rank, Rank]
"""Both ends are included."""

TEXT_BYTES_MAX: Final = 64

NUMBERS: Final[RankRange] = (-math.inf, math.inf)
TEXTS: Final[RankRange] = (b"", b"\xff")
LISTS: Final[RankRange] = ("list", "list")
UNORDERED: Final[RankRange] = ("list", "other")
"""Lists, NaN, missing values and anything else."""

CLASSES: Final = (NUMBERS, TEXTS, UNORDERED)
"""In the order of results, whatever the direction."""


def rank_of(value: Any) -> Rank:
    """Return the rank of a value."""
    if isinstance(value, str):
        return value[:TEXT_BYTES_MAX].encode("utf-8", "surrogatepass")[:TEXT_BYTES_MAX]
    if isinstance(value, int | float):
        try:
            return "other" if math.isnan(value) else float(value)
        except OverflowError:
            return math.inf if value > 0 else -math.inf
    return "list" if isinstance(value, list | tuple) else "other"


def class_of(rank: Rank) -> RankRange:
    """Return the one of `CLASSES` that holds a rank."""
    return NUMBERS if isinstance(rank, float) else TEXTS if isinstance(rank, bytes) else UNORDERED


def starting_with(prefix: str) -> RankRange:
    """Return the ranks of the texts with a prefix."""
    first = rank_of(prefix)
    assert isinstance(first, bytes)
    return first, first + b"\xff"
