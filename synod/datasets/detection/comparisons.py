"""Evaluates one predicate of a constraint for many rows or pairs of rows at once."""

from __future__ import annotations

import operator
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from synod.datasets.detection.cells import are_present
from synod.datasets.detection.constraints import (
    Operand,
    Predicate,
    category_ranks,
    normalizers,
    operand_values,
    typed_operands,
)
from synod.datasets.detection.notation import number_of_key
from synod.datasets.detection.table import Bits, Floats, Ints, Table
from synod.datasets.text_dates import Reading

_OPERATORS: Final = {
    "EQ": operator.eq,
    "IQ": operator.ne,
    "LT": operator.lt,
    "GT": operator.gt,
    "LTE": operator.le,
    "GTE": operator.ge,
}


class _Keys(NamedTuple):
    """What an operand's distinct values are compared by."""

    keys: NDArray[Any]
    is_null: Bits
    is_present: Bits
    """False for nulls, and for the placeholders among numbers that stayed text."""
    numbers: Floats | None = None
    """For text, its number or NaN. Two numbers are ordered as numbers, and all else by `keys`."""


class Comparison:
    """A predicate on a table."""

    def __init__(self, table: Table, predicate: Predicate, reading: Reading) -> None:
        self._table, self._predicate = table, predicate
        self._left, self._right = _operand_keys(table, predicate, reading)

    def holds(self, first: Ints, second: Ints) -> Bits:
        """Return for which pairs of a first and a second row the predicate holds."""
        predicate, left, right = self._predicate, self._left, self._right
        one, other = (self._codes(each, first, second) for each in (predicate.left, predicate.right))
        compare, are_both_present = _OPERATORS[predicate.name], left.is_present[one] & right.is_present[other]
        found = compare(left.keys[one], right.keys[other])
        if predicate.is_equality:
            nulls = left.is_null[one], right.is_null[other]
            found = np.where(nulls[0] | nulls[1], compare(*nulls), found)
            return np.asarray(found & are_both_present if predicate.matches_rows else found)
        if left.numbers is not None and right.numbers is not None:
            numbers = left.numbers[one], right.numbers[other]
            found = np.where(np.isnan(numbers[0]) | np.isnan(numbers[1]), found, compare(*numbers))
        return np.asarray(found & are_both_present)

    def _codes(self, operand: Operand, first: Ints, second: Ints) -> Ints:
        if operand.column < 0:
            return np.zeros(len(first), np.int64)
        return self._table.columns[operand.column].codes[second if operand.side else first]


def _operand_keys(table: Table, predicate: Predicate, reading: Reading) -> list[_Keys]:
    operands = predicate.left, predicate.right
    if predicate.tests_missing or _tests_nan(table, predicate):
        missing = [table.columns[o.column].is_blank if o.column >= 0 else _is_missing(o.constant) for o in operands]
        return [_Keys(each, each, ~each) for each in missing]
    if predicate.is_equality and predicate.left.column == predicate.right.column >= 0:
        column = table.columns[predicate.left.column]
        return [_Keys(column.equality_codes, column.is_null, column.is_present)] * 2
    if ranks := category_ranks(table, predicate):
        return [_Keys(each, each < 0, each >= 0) for each in ranks]
    if typed := typed_operands(table, predicate, reading):
        units = {"in_utc": all(t.has_zone for t in typed), "in_nanoseconds": any(t.has_nanoseconds for t in typed)}
        return [_Keys(each.keys(**units), ~each.is_present, each.is_present) for each in typed]
    return _text_keys(table, predicate, reading)


def _tests_nan(table: Table, predicate: Predicate) -> bool:
    """Return True for an equality of stored floats with "nan". They have no spelling, and writers mix NaN and null."""
    constant, other = sorted((predicate.left, predicate.right), key=lambda each: each.column)
    if not predicate.is_equality or not constant.column < 0 <= other.column or constant.constant.lower() != "nan":
        return False
    column = table.columns[other.column]
    if column.typed is None:
        return bool(column.floats) and not column.is_unparsed
    return column.typed.is_float and not column.typed.is_spelt


def _is_missing(constant: str) -> Bits:
    return np.array([constant.lower() in {"", "nan"}])


def _text_keys(table: Table, predicate: Predicate, reading: Reading) -> list[_Keys]:
    texts = operand_values(table, predicate)
    for side, normalize in enumerate(normalizers(table, predicate, reading)):
        texts[side] = tuple(map(normalize, texts[side]))
    ranks = {text: rank for rank, text in enumerate(sorted({*texts[0], *texts[1]}))}
    found = []
    for operand, own in zip((predicate.left, predicate.right), texts, strict=True):
        # A constant such as "NA" finds the cells that are spelt so, although they are null.
        ignores_nulls = operand.column < 0 or (predicate.is_equality and predicate.has_constant)
        is_null = np.zeros(len(own), bool) if ignores_nulls else table.columns[operand.column].is_null
        is_present = are_present(["" if null else text for text, null in zip(own, is_null, strict=True)])
        numbers = None if predicate.is_equality else np.array(list(map(number_of_key, own)), float)
        found.append(_Keys(np.array([ranks[text] for text in own]), is_null, is_present, numbers))
    return found
