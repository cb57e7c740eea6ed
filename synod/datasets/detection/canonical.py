"""The table as the classifier sees it: with one spelling for the same values, whatever stored them.

A workbook gives ``181``, pandas ``181.0`` and a German export ``181,00``. If all of a column's numbers, times or truth
values have one style, then a program wrote them, and their spelling says nothing about errors. Such a column is
respelt. Any other keeps its text, because a value in another style may be the error.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from functools import cached_property
from typing import Final

import numpy as np

from synod.datasets.detection.cells import Column
from synod.datasets.detection.constraints import Constraint, Operand
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.notation import Notation, NumberStyle, parse_time
from synod.datasets.detection.table import Table
from synod.datasets.detection.values import shapes_of
from synod.datasets.missing_values import MISSING, is_missing

FRACTIONAL_SHARE_MIN: Final = 0.25
"""A column with fewer fractional numbers holds integers."""

_NULLS: Final = frozenset({"", *MISSING})
_TRUTH_VALUES: Final = ({"true", "false"}, {"True", "False"}, {"TRUE", "FALSE"})
_PLAIN: Final = Notation(".")

_Respell = Callable[[str], str | None]
"""Returns a value's canonical spelling, or None if it is not of the column's type."""


class CanonicalTable:
    """A respelt table, and the translations from and to its source. The ``verbatim`` columns keep their text."""

    def __init__(self, source: Table, verbatim: Collection[int] = ()) -> None:
        self.verbatim = frozenset(verbatim)
        self._source = source
        self._spellings = {
            place: _Spelling(column, respell)
            for place, column in enumerate(source.columns)
            if place not in verbatim and (respell := _respell_numbers(column) or _respell_others(column))
        }

    @cached_property
    def table(self) -> Table:
        """The respelt table."""
        columns, floats = list(self._source.columns), dict(self._source.floats)
        for place, spelling in self._spellings.items():
            column = columns[place]
            columns[place] = column.respell(spelling.values)
            floats[column.name] = frozenset(columns[place].values if column.is_numeric else ())
        return replace(self._source, columns=tuple(columns), floats=floats)

    def columns_with_wrong_spelling(self, labels: Labels) -> frozenset[int]:
        """Return the columns in which a label corrects the text of a value, as from ``1,200`` to ``1200``."""
        return frozenset(
            place
            for row, place, wrong, right in labels.cells()
            if wrong and right is not None and place in self._spellings
            if self._spellings[place].is_about_text(self._source.value(row, place), right)
        )

    def to_canonical(self, place: int, value: str) -> str:
        """Translate a value of the source's column."""
        return self._spellings[place].to_canonical(value) if place in self._spellings else value

    def to_source(self, place: int, values: Iterable[str], labels: Labels) -> tuple[str, ...]:
        """Spell canonical values as the source's column does, and corrections as the source's ``labels`` do."""
        if (spelling := self._spellings.get(place)) is None:
            return tuple(values)
        corrections = labels.select((labels.columns == place) & (labels.wrong > 0)).right
        given = {spelling.to_canonical(right): right for right in corrections if right is not None}
        return tuple(given[value] if value in given else spelling.to_source(value) for value in values)

    def translate_labels(self, labels: Labels) -> Labels:
        """Translate the right values. Another spelling of a stored number is no correction."""
        cells = []
        for row, place, wrong, right in labels.cells():
            canonical = None if right is None else self.to_canonical(place, right)
            is_respelt = right != self._source.value(row, place) and canonical == self.table.value(row, place)
            cells.append((row, place, wrong and not is_respelt, canonical))
        return Labels.from_cells(cells)

    def translate_constraint(self, constraint: Constraint) -> Constraint:
        """Translate the constants, which are written for the source's columns."""

        def translate(operand: Operand, other: Operand) -> Operand:
            if operand.column >= 0:
                return operand
            return replace(operand, constant=self.to_canonical(other.column, operand.constant))

        predicates = (
            replace(each, left=translate(each.left, each.right), right=translate(each.right, each.left))
            for each in constraint.predicates
        )
        return replace(constraint, predicates=tuple(predicates))


class _Spelling:
    """The translation of one column."""

    def __init__(self, column: Column, respell: _Respell) -> None:
        self._column, self._respell = column, respell
        nulls = _NULLS.intersection(column.values)
        emptied = nulls if len(nulls) == 1 else ()  # of two spellings, one may be an error

        def translate(value: str) -> str:
            canonical = "" if value in emptied else respell(value) or value
            return value if canonical == value else canonical  # the two tables share an unchanged text

        self.values = tuple(map(translate, column.values))
        """The canonical spelling of each of the column's distinct values."""
        self._is_identity = self.values == column.values

    @cached_property
    def _canonical(self) -> dict[str, str]:
        return dict(zip(self._column.values, self.values, strict=True))

    @cached_property
    def _sources(self) -> dict[str, str]:
        return dict(zip(self.values, self._column.values, strict=True))

    def to_canonical(self, value: str) -> str:
        return self._canonical[value] if value in self._canonical else self._respell(value) or value

    def to_source(self, value: str) -> str:
        if value in self._sources:
            return self._sources[value]
        style, number = self._column.style, _PLAIN.exact(value)
        if style is not None:
            return value if number is None else style.spell(number)
        # The column's times have one shape, so any of them is a template.
        digits, template = filter(str.isdigit, value), next(each for each in self._canonical if each not in _NULLS)
        time = "".join(next(digits, "0") if each.isdigit() else each for each in template)
        return time if self._respell(time) == value else value

    def is_about_text(self, value: str, right: str) -> bool:
        if not self._column.is_stored_float(value) and self.to_canonical(right) == self._canonical[value]:
            return True
        return not (self._is_identity or is_missing(right) or self._respell(right))


def _respell_numbers(column: Column) -> _Respell | None:
    # The digits of a time such as 20240102 are no number.
    if column.style is None or (column.typed is not None and column.typed.family == "time"):
        return None
    known = ~np.isnan(column.numbers)
    numbers, counts = column.numbers[known], column.counts[known]
    # Like pandas, write 44.0 beside 44.5. Otherwise the few whole measurements would have a rare form.
    style = NumberStyle(fraction_digits=int(counts[numbers % 1 != 0].sum() > FRACTIONAL_SHARE_MIN * counts.sum()))
    with np.errstate(over="ignore"):
        is_single = (numbers.astype(np.float32) == numbers).all()
    singles = set(numbers[numbers % 1 != 0].tolist() if is_single else ())

    def respell(value: str) -> str | None:
        number = column.notation.exact(value)
        if number is not None and float(number) in singles:  # a float32 of 44.1 is read as 44.099998474121094
            number = _PLAIN.exact(str(np.float32(number)))
        return None if number is None else style.spell(number)

    return respell


def _respell_others(column: Column) -> _Respell | None:
    values = set(column.values) - _NULLS
    if not values:
        return None
    if any(values <= each for each in _TRUTH_VALUES):
        return lambda value: value.title() if value.title() in {"True", "False"} else None
    # Readers convert only ISO 8601. Any other date is text in every format.
    if not all(value[4:5] == "-" and parse_time(value) for value in values) or len(shapes_of(values).values) > 1:
        return None
    midnight = " 00:00:00"
    suffix = midnight if all(str(parse_time(value)).endswith(midnight) for value in values) else ""

    def respell(value: str) -> str | None:
        time = parse_time(value)
        return None if time is None else str(time).removesuffix(suffix)

    # Python keeps no nanoseconds.
    return respell if len(set(map(respell, values))) == len(values) else None
