"""Converts a filter's terms on a column of text, by the rules of `text_values`."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from fractions import Fraction
from itertools import islice
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.tables import discrete_values
from synod.datasets.content.tables.column_types import ColumnType
from synod.datasets.content.tables.discrete_values import RELATIONS
from synod.datasets.content.tables.text_values import (
    TextSurvey,
    compares_in_utc,
    complete_prefix,
    find_placeholders,
    may_be_respelt,
    open_placeholders,
    parse_iso,
    require_one_spelling,
    require_text_order,
    survey_constant,
    survey_text,
    without_placeholders,
)

MEMBERS_PROBED: Final = 10
"""The values of ``in`` are examined if one of the first is a number or a time. So a million names need no parsing."""


class TextColumn:
    """A column of text whose type is not declared. ``cells`` reads it, which happens only if a term depends on it."""

    def __init__(self, column: ColumnType, cells: Callable[[], Iterable[Any]]) -> None:
        self._column, self._cells = column, cells

    @functools.cached_property
    def _survey(self) -> TextSurvey:
        return survey_text(self._cells())

    @functools.cached_property
    def _placeholders(self) -> list[str]:
        return find_placeholders(self._cells())

    def is_null(self, named: Iterable[Any] = ()) -> Any:
        """Return the expression for a missing cell. Among ISO times, a placeholder is one. Raises `Undecidable`."""
        cells = pc.field(self._column.name)
        if self._placeholders and self._survey.is_time:
            return without_placeholders(cells.cast(pa.string())).is_null()
        self._require_known_nulls(named)
        return cells.is_null()

    def _require_known_nulls(self, named: Iterable[Any]) -> None:
        """Raise `Undecidable` if a cell may be a missing value, unless the term names its text."""
        if unnamed := [each for each in self._placeholders if each not in named]:
            raise open_placeholders(self._column, unnamed)

    def compare(self, relation: str, bound: str) -> Any:
        """Return the expression for a term with one of `RELATIONS`. Raises `Undecidable`."""
        column, is_equality = self._column, relation in {"=", "==", "!="}
        time, time_relation = complete_prefix(bound, relation)
        if (own := survey_constant(time)).is_time and own.kind == self._survey.kind:
            return self._compare_times(time_relation, time, own)
        if is_equality and self._may_be_respelt(bound):
            require_one_spelling(column, self._cells(), [bound])
        elif not is_equality:
            require_text_order(column, self._survey, survey_constant(bound))
        # The term selects no null.
        if column.is_spelt and relation not in {"=", "=="}:
            self._require_known_nulls([each for each in self._placeholders if not RELATIONS[relation](each, bound)])
        return RELATIONS[relation](pc.field(column.name), bound)

    def membership(self, members: Iterable[Any]) -> Any:
        """Return the expression for ``in`` if it compares times, or else None. Raises `Undecidable`."""
        first = _texts(islice(members, MEMBERS_PROBED))
        if not any(map(self._may_be_respelt, first)):
            return None
        texts = _texts(members)
        own = survey_text([pa.array(texts)])
        if not own.is_time or own.kind != self._survey.kind:
            require_one_spelling(self._column, self._cells(), texts)
            return None
        in_utc = compares_in_utc(self._column, self._survey, own)
        times = parse_iso(pa.array(texts), own, in_utc=in_utc).drop_null()
        cells, kind = self._times(in_utc=in_utc)
        return cells.isin(discrete_values.to_members([_steps(each, kind) for each in times], kind))

    def _may_be_respelt(self, text: str) -> bool:
        """Where a file has types, digits in quotes mean that text, and looking one up needs no scan."""
        return may_be_respelt(text, numbers=self._column.is_spelt)

    def _compare_times(self, relation: str, bound: str, own: TextSurvey) -> Any:
        in_utc = compares_in_utc(self._column, self._survey, own)
        cells, kind = self._times(in_utc=in_utc)
        steps = _steps(parse_iso(pa.array([bound]), own, in_utc=in_utc)[0], kind)
        return discrete_values.compare(cells, relation, steps, kind)

    def _times(self, *, in_utc: bool) -> tuple[Any, Any]:
        """Return the expression for the column's times, and their type."""
        kind = parse_iso(pa.array([], pa.string()), self._survey, in_utc=in_utc).type
        return parse_iso(pc.field(self._column.name), self._survey, in_utc=in_utc), kind


def _steps(time: Any, kind: Any) -> Fraction:
    steps = discrete_values.to_steps(time, kind)
    assert steps is not None
    return steps


def _texts(members: Iterable[Any]) -> list[str]:
    values = (each.as_py() if isinstance(each, pa.Scalar) else each for each in members)
    return [each for each in values if isinstance(each, str)]
