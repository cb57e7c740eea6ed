"""What of a filter can be told from numbers in indexes alone: which objects it may hold of.

That is never too few. What cannot be told (text, the opposite of something, what is absent) is left out.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from math import prod
from typing import Final, Generic, TypeAlias, TypeVar

import msgspec

from replica.metadata.query.filters import And, Comparison, Field, Node, Or
from replica.metadata.query.index_cache import CachedIndex
from replica.metadata.storage.keys import encode_number

Index = TypeVar("Index")
"""What an index is known by."""

NUMBER_MAX: Final = (1 << 64) - 1

EXACT_MAX: Final = 1 << 53
"""Integers up to here have a place of their own in an index."""


class NumberRange(msgspec.Struct, Generic[Index], frozen=True):
    """A number in an index lies from one to another, both as keys have them."""

    index: Index
    low: int
    high: int


class AllOf(msgspec.Struct, Generic[Index], frozen=True):
    """All of these hold."""

    parts: tuple[Bounds[Index], ...]


class AnyOf(msgspec.Struct, Generic[Index], frozen=True):
    """One of these holds."""

    parts: tuple[Bounds[Index], ...]


Bounds: TypeAlias = NumberRange[Index] | AllOf[Index] | AnyOf[Index]


def derive_bounds(node: Node | None, index_of: Callable[[Field], Index | None]) -> Bounds[Index] | None:
    """What has to hold for a filter to hold; None where that cannot be told.

    ``index_of`` says where the numbers of a field are, if they are in an index.
    """
    match node:
        case And():
            known = [each for part in _conjuncts(node) if (each := derive_bounds(part, index_of)) is not None]
            return AllOf(tuple(_merge_ranges(known))) if known else None
        case Or(left, right):
            first, second = derive_bounds(left, index_of), derive_bounds(right, index_of)
            return None if first is None or second is None else AnyOf((first, second))
        case Comparison(field, relation, constant) if (index := index_of(field)) is not None:
            if relation == "IN":
                spans = [_comparison_range(field, "=", each) for each in constant]
                return AnyOf(tuple(NumberRange(index, *each) for each in spans if each is not None))
            span = _comparison_range(field, relation, constant)
            return None if span is None else NumberRange(index, *span)
        case _:
            return None


def _conjuncts(node: Node) -> Iterator[Node]:
    if isinstance(node, And):
        yield from _conjuncts(node.left)
        yield from _conjuncts(node.right)
    else:
        yield node


def _merge_ranges(parts: list[Bounds[Index]]) -> Iterator[Bounds[Index]]:
    """Two comparisons of one field bound it from both sides."""
    spans: dict[Index, NumberRange[Index]] = {}
    for each in parts:
        if isinstance(each, NumberRange):
            known = spans.get(each.index, each)
            spans[each.index] = NumberRange(each.index, max(known.low, each.low), min(known.high, each.high))
        else:
            yield each
    yield from spans.values()


def _comparison_range(field: Field, relation: str, constant: object) -> tuple[int, int] | None:
    """Between which places in the index a comparison holds."""
    if isinstance(constant, bool) or not isinstance(constant, int | float):
        return None
    place = int(encode_number(constant), 16)
    # Metrics are floating-point numbers, so that nothing else has the place of the constant, if that is one itself.
    alone = field.of == "metrics" and (isinstance(constant, float) or abs(constant) <= EXACT_MAX)
    match relation:
        case "=":
            return place, place
        case "<":
            return 0, place - alone
        case "<=":
            return 0, place
        case ">":
            return place + alone, NUMBER_MAX
        case ">=":
            return place, NUMBER_MAX
        case _:
            return None


def indexes_in(bounds: Bounds[Index]) -> set[Index]:
    """The indexes that it takes to say more."""
    if isinstance(bounds, NumberRange):
        return {bounds.index}
    return {index for each in bounds.parts for index in indexes_in(each)}


def estimate_selectivity(bounds: Bounds[Index], indexes: Mapping[Index, CachedIndex]) -> float:
    """Of how many objects with such numbers it holds, about: as if no number had to do with another."""
    if isinstance(bounds, NumberRange):
        cached = indexes[bounds.index]
        low, high = cached.positions(bounds.low, bounds.high)
        return (high - low) / max(1, len(cached))
    shares = [estimate_selectivity(each, indexes) for each in bounds.parts]
    return prod(shares) if isinstance(bounds, AllOf) else min(1.0, sum(shares))


def ids_within(bounds: Bounds[Index], indexes: Mapping[Index, CachedIndex]) -> Collection[int]:
    """The ids of all objects for which it holds, perhaps more than once and with others."""
    if isinstance(bounds, NumberRange):
        return indexes[bounds.index].within(bounds.low, bounds.high)
    parts = sorted((ids_within(each, indexes) for each in bounds.parts), key=len)
    return set(parts[0]).intersection(*parts[1:]) if isinstance(bounds, AllOf) else set().union(*parts)
