"""Applies the rules of `text_values` to a query. SQL alone puts 11:00 before 9:30, and takes NULL for a word."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.checks.relations import Relation
from synod.datasets.checks.syntax import EVERY_COLUMN, ColumnUse, Syntax, TableName
from synod.datasets.content import Undecidable
from synod.datasets.content.tables.text_values import (
    UNORDERED,
    compares_in_utc,
    find_placeholders,
    no_order,
    open_placeholders,
    parse_iso,
    survey_text,
)
from synod.datasets.content.tables.values import is_ordered, is_text, value_type


def resolve_text(syntax: Syntax, table: TableName, relation: Relation) -> dict[str, Any]:
    """Return the columns of ISO text that a query orders, as the times that it must see in their place.

    Raises:
        Undecidable: it orders other text with digits, or tests for null where a text may stand for one.
    """
    times = {}
    for name in _undeclared_text(syntax.ordered, table, relation):
        if is_ordered(relation.schema.field(name).type):
            raise Undecidable(f"SQL would order the categories of {name!r} by their text: list those you mean with IN")
        cells, column = relation.column(name), relation.column_type(name)
        survey = survey_text(cells.chunks)
        if survey.kind == UNORDERED:
            raise no_order(column, survey)
        if survey.is_time:
            times[name] = parse_iso(cells, survey, in_utc=compares_in_utc(column, survey))
    for name in _undeclared_text(syntax.tested_for_null, table, relation):
        if name not in times and (
            unnamed := [each for each in _spelled_nulls(relation, name) if each not in syntax.texts]
        ):
            raise open_placeholders(relation.column_type(name), unnamed)
    return times


def _spelled_nulls(relation: Relation, name: str) -> list[str]:
    cells = relation.column(name)
    is_empty = pc.any(pc.equal(cells, pa.scalar("", cells.type))).as_py()
    return [*find_placeholders(cells.chunks), *([""] if is_empty else [])]


def _undeclared_text(uses: Collection[ColumnUse], table: TableName, relation: Relation) -> Iterator[str]:
    names = {each.name for each in uses if each.table in {None, table}}
    for name in relation.schema.names if EVERY_COLUMN in names else relation.named(names):
        if is_text(value_type(relation.schema.field(name).type)) and not relation.column_type(name).is_declared:
            yield name
