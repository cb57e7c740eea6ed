"""Applies the rules of `text_values` to a query. SQL alone puts 11:00 before 9:30, and takes NULL for a word."""

from __future__ import annotations

from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.checks.relations import Relation
from synod.datasets.checks.syntax import EVERY_COLUMN, Syntax, TableName, Uses
from synod.datasets.content import Undecidable
from synod.datasets.content.tables.declared_types import require_century
from synod.datasets.content.tables.text_values import (
    UNORDERED,
    TextSurvey,
    compares_in_utc,
    find_placeholders,
    may_be_respelt,
    no_order,
    open_placeholders,
    parse_iso,
    require_one_spelling,
    require_text_order,
    survey_constant,
    survey_text,
)
from synod.datasets.content.tables.values import is_ordered, is_text, value_type

_SHORT_YEAR_FIRST: Final = r"^\s*\d{1,3}[-/\\ ]\d\d?[-/\\ ]\d\d?($|\D)"
"""DuckDB casts 02/11/24 to a day of the year 2."""


def resolve_text(syntax: Syntax, table: TableName, relation: Relation) -> dict[str, Any]:
    """Return the columns of ISO text that a query compares, as the times that it must see in their place.

    Raises:
        Undecidable: the answer depends on the order of other text with digits, on a spelled null, or on a century.
    """
    ordered = syntax.ordered
    for name in (*relation.named(syntax.names), *_columns(ordered, table, relation)):
        require_century(relation.column_type(name), relation.column(name).chunks)
    for name in _undeclared_text(syntax.read_as_dates, table, relation):
        cells = relation.column(name)
        if len(short := cells.filter(pc.match_substring_regex(cells, _SHORT_YEAR_FIRST))):
            raise no_order(relation.column_type(name), TextSurvey(UNORDERED, short[0].as_py()), "a date")
    times = _resolve_order(ordered, table, relation) | _resolve_equality(syntax.equated, table, relation)
    named = _columns(syntax.beside_texts, table, relation)
    for name in _undeclared_text(syntax.tested_for_null, table, relation):
        if name not in times and (
            unnamed := [each for each in _spelled_nulls(relation, name) if each not in named.get(name, ())]
        ):
            raise open_placeholders(relation.column_type(name), unnamed)
    return times


def _resolve_order(ordered: Uses, table: TableName, relation: Relation) -> dict[str, Any]:
    """The fields of ISO text have fixed widths, so text that a query cuts out of it keeps its order."""
    uses = {use: set() if use.name == EVERY_COLUMN else texts for use, texts in ordered.items() if not use.is_edited}
    unedited = _columns(uses, table, relation)
    times = {}
    for name in _undeclared_text(ordered, table, relation):
        if is_ordered(relation.schema.field(name).type):
            raise Undecidable(f"SQL would order the categories of {name!r} by their text: list those you mean with IN")
        cells, column = relation.column(name), relation.column_type(name)
        survey = survey_text(cells.chunks)
        if survey.kind == UNORDERED:
            raise no_order(column, survey)
        if not survey.is_time:
            for bound in sorted(unedited.get(name, ())):
                require_text_order(column, survey, survey_constant(bound))
            if column.is_spelt and (placeholders := find_placeholders(cells.chunks)):
                raise open_placeholders(column, placeholders)
        elif name in unedited:
            times[name] = parse_iso(cells, survey, in_utc=compares_in_utc(column, survey))
    return times


def _resolve_equality(equated: Uses, table: TableName, relation: Relation) -> dict[str, Any]:
    """A cell may spell a date or a number of the query in another way, as 1/2/2024 may spell 2024-01-02."""
    uses = {use: texts for use, texts in equated.items() if texts and not use.is_edited}
    texts, times = _columns(uses, table, relation), {}
    for name in _undeclared_text(uses, table, relation):
        cells, column = relation.column(name), relation.column_type(name)
        if values := [each for each in sorted(texts[name]) if may_be_respelt(each, numbers=column.is_spelt)]:
            survey = survey_text(cells.chunks)
            if survey.is_time and any(survey_constant(each).kind == survey.kind for each in values):
                times[name] = parse_iso(cells, survey, in_utc=compares_in_utc(column, survey))
            else:
                require_one_spelling(column, cells.chunks, values)
    return times


def _spelled_nulls(relation: Relation, name: str) -> list[str]:
    cells = relation.column(name)
    is_empty = pc.any(pc.equal(cells, pa.scalar("", cells.type))).as_py()
    return [*find_placeholders(cells.chunks), *([""] if is_empty else [])]


def _columns(uses: Uses, table: TableName, relation: Relation) -> dict[str, set[str]]:
    """Return the columns of a table that some uses may mean, each with the texts beside it."""
    found: dict[str, set[str]] = {}
    for use, texts in uses.items():
        if use.table in {None, table}:
            for name in relation.schema.names if use.name == EVERY_COLUMN else relation.named([use.name]):
                found.setdefault(name, set()).update(texts)
    return found


def _undeclared_text(uses: Uses, table: TableName, relation: Relation) -> list[str]:
    used = _columns(uses, table, relation)
    texts = (each.name for each in relation.schema if each.name in used and is_text(value_type(each.type)))
    return [name for name in texts if not relation.column_type(name).is_declared]
