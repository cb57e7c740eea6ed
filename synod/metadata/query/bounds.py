"""Derive numeric index ranges from a filter. The bounds may match too much, never too little.

Predicates that numeric indexes cannot answer (strings, negations, NULL tests) are ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from math import prod
from typing import Final, Generic, TypeAlias, TypeVar

import msgspec

from synod.metadata.query.index_cache import CachedIndex
from synod.metadata.query.syntax import Condition, Field, Junction, Node, conjuncts
from synod.metadata.storage.index_keys import rank_of

Index = TypeVar("Index")
"""The identifier of an index."""

NUMBER_MAX: Final = (1 << 64) - 1

EXACT_MAX: Final = 1 << 53
"""Integers up to this size have a distinct encoding in an index."""


class NumberRange(msgspec.Struct, Generic[Index], frozen=True):
    """An inclusive range of an index, in key encoding."""

    index: Index
    low: int
    high: int


class AllOf(msgspec.Struct, Generic[Index], frozen=True):
    """The intersection of bounds."""

    parts: tuple[Bounds[Index], ...]


class AnyOf(msgspec.Struct, Generic[Index], frozen=True):
    """The union of bounds."""

    parts: tuple[Bounds[Index], ...]


Bounds: TypeAlias = NumberRange[Index] | AllOf[Index] | AnyOf[Index]


def derive_bounds(node: Node | None, index_of: Callable[[Field], Index | None]) -> Bounds[Index] | None:
    """Return bounds that every match satisfies, or None. ``index_of`` returns a field's numeric index, if any."""
    match node:
        case Junction("AND"):
            known = [each for part in conjuncts(node) if (each := derive_bounds(part, index_of)) is not None]
            return AllOf(tuple(_merge_ranges(known))) if known else None
        case Junction(_, operands):
            known = [each for part in operands if (each := derive_bounds(part, index_of)) is not None]
            return AnyOf(tuple(known)) if len(known) == len(operands) else None
        case Condition(field, relation, constant) if (index := index_of(field)) is not None:
            if relation == "IN":
                spans = [_comparison_range(field, "=", each) for each in constant]
                return AnyOf(tuple(NumberRange(index, *each) for each in spans if each is not None))
            span = _comparison_range(field, relation, constant)
            return None if span is None else NumberRange(index, *span)
        case _:
            return None


def _merge_ranges(parts: list[Bounds[Index]]) -> Iterator[Bounds[Index]]:
    """Intersect the ranges on the same index."""
    spans: dict[Index, NumberRange[Index]] = {}
    for each in parts:
        if isinstance(each, NumberRange):
            known = spans.get(each.index, each)
            spans[each.index] = NumberRange(each.index, max(known.low, each.low), min(known.high, each.high))
        else:
            yield each
    yield from spans.values()


def _comparison_range(field: Field, relation: str, constant: object) -> tuple[int, int] | None:
    """Return the encoded range in which a comparison can be true."""
    if isinstance(constant, bool) or not isinstance(constant, int | float):
        return None
    encoded = rank_of(constant)
    # Metrics are floats, so if the constant is exactly a float too, a strict comparison can exclude it.
    exact = field.entity == "metrics" and (isinstance(constant, float) or abs(constant) <= EXACT_MAX)
    match relation:
        case "=":
            return encoded, encoded
        case "<":
            return 0, encoded - exact
        case "<=":
            return 0, encoded
        case ">":
            return encoded + exact, NUMBER_MAX
        case ">=":
            return encoded, NUMBER_MAX
        case _:
            return None


def indexes_in(bounds: Bounds[Index]) -> set[Index]:
    """Return the indexes that the bounds refer to."""
    if isinstance(bounds, NumberRange):
        return {bounds.index}
    return {index for each in bounds.parts for index in indexes_in(each)}


def estimate_selectivity(bounds: Bounds[Index], indexes: Mapping[Index, CachedIndex]) -> float:
    """Estimate the fraction of indexed objects within the bounds, assuming independent indexes."""
    if isinstance(bounds, NumberRange):
        cached = indexes[bounds.index]
        low, high = cached.positions(bounds.low, bounds.high)
        return (high - low) / max(1, len(cached))
    fractions = [estimate_selectivity(each, indexes) for each in bounds.parts]
    return prod(fractions) if isinstance(bounds, AllOf) else min(1.0, sum(fractions))


def ids_within(bounds: Bounds[Index], indexes: Mapping[Index, CachedIndex]) -> Collection[int]:
    """Return the ids of all objects within the bounds, possibly with duplicates and false positives."""
    if isinstance(bounds, NumberRange):
        return indexes[bounds.index].within(bounds.low, bounds.high)
    parts = sorted((ids_within(each, indexes) for each in bounds.parts), key=len)
    return set(parts[0]).intersection(*parts[1:]) if isinstance(bounds, AllOf) else set().union(*parts)
