"""Finds the values that a constraint can read only by a guess, or only as text."""

from __future__ import annotations

import logging
import math
import re
from collections.abc import Iterator
from itertools import compress
from typing import Final, NamedTuple

from replica.extras import extra
from synod.datasets.detection.constraints import (
    FIRST_READING,
    Constraint,
    Predicate,
    category_ranks,
    infer_notations,
    normalizer,
    operand_values,
    shared_order,
    typed_operands,
)
from synod.datasets.detection.date_readings import split_other_date
from synod.datasets.detection.notation import Notation, find_unordered, number_of_key
from synod.datasets.detection.table import Table
from synod.datasets.text_dates import TextDate

ROUNDING_MAX: Final = 0.01
"""The share by which a constant may change when it is rounded to a narrow float."""


def warn_of_guesses(table: Table, constraint: Constraint) -> None:
    """Log a warning if a constraint orders values that are ambiguous, or that are compared as text despite digits."""
    for predicate in (each for each in constraint.predicates if not each.is_equality):
        for problem in _describe_guesses(table, predicate):
            logging.getLogger("synod.datasets").warning("in the constraint %s, %s", constraint.text, problem)


def _describe_guesses(table: Table, predicate: Predicate) -> Iterator[str]:
    if category_ranks(table, predicate):
        return
    if (order := shared_order(table, predicate)) is not None:
        with extra("data"):
            from synod.datasets.content.tables.values import describe_unordered

        others = (value for each in operand_values(table, predicate) for value in each if value and value not in order)
        yield describe_unordered(next(others, ""), order)
    keys = list(_sort_keys(table, predicate))
    if guess := next((each for each in keys if each.is_guess), None):
        yield (
            f"{guess.text!r} is ambiguous, and is read as {guess.key}. If that is wrong, publish the table with the "
            "option decimal (--decimal), write a constant with its column's decimal mark, or write dates as YYYY-MM-DD"
        )
    if (unordered := find_unordered([each.key for each in keys])) is not None:
        yield (
            f"{keys[unordered].text!r} is compared as text, because it is not a plain number or date. The rows "
            "that are reported may be wrong"
        )


class _SortKey(NamedTuple):
    """A text, and the sort key that it was parsed to."""

    text: str
    key: str
    is_guess: bool


def _sort_keys(table: Table, predicate: Predicate) -> Iterator[_SortKey]:
    """Yield what an ordering compares by its text. If the reader has typed the cells, that is only a constant."""
    typed, notations = typed_operands(table, predicate), infer_notations(table, predicate)
    for side, operand in enumerate((predicate.left, predicate.right)):
        if typed and operand.column >= 0:
            continue
        normalize = normalizer(table, predicate, operand, notations[side], FIRST_READING)
        if operand.column < 0:
            value = operand.constant
            key = normalize(value)
            # A constant is written for its column, but may have been typed with a decimal point.
            if re.fullmatch(r"[+-]?\d+\.\d+", value) and (number := number_of_key(key)) is not None:
                yield _SortKey(value, key, not math.isclose(number, float(value), rel_tol=ROUNDING_MAX))
            else:
                is_guess = _is_guessed_order(value, notations[side], notations[side].day_first)
                yield _SortKey(value, key, is_guess or notations[side].is_ambiguous(value))
        else:
            column = table.columns[operand.column]
            for value in compress(column.values, ~column.is_null):
                # That two columns share a notation is only a guess.
                is_guess = column.typed is None and (
                    column.notation.is_ambiguous(value) or _is_guessed_order(value, notations[side], column.day_first)
                )
                yield _SortKey(value, normalize(value), is_guess)


def _is_guessed_order(value: str, notation: Notation, own_order: bool | None) -> bool:
    """Return True if `respell` guesses that the day or the month comes first, instead of trying both."""
    date = split_other_date(value) if own_order is None else None
    if date is None or not date.is_ambiguous or date.mark == ".":
        return False
    return not date.has_short_year or notation.day_first is not None


class WrittenDate(NamedTuple):
    """A date that a predicate reads through `respell`."""

    text: str
    date: TextDate
    notation: Notation
    column: str
    """The name of its column; empty for a constant."""


def written_dates(table: Table, predicate: Predicate) -> Iterator[WrittenDate]:
    """Yield the dates whose `Reading` may matter to a predicate."""
    if predicate.is_equality and predicate.left.column == predicate.right.column:
        return
    found = []
    for side, operand in enumerate((predicate.left, predicate.right)):
        column = None if operand.column < 0 else table.columns[operand.column]
        values = [operand.constant] if column is None else [each for each in column.dates if each not in column.nulls]
        found += [(value, date, side, column) for value in values if (date := split_other_date(value))]
    if found and not category_ranks(table, predicate):
        notations = infer_notations(table, predicate)
        for value, date, side, column in found:
            yield WrittenDate(value, date, notations[side], "" if column is None else column.name)
