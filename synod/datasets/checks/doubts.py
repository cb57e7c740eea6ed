"""Uses of text that SQL may answer wrongly: it puts ``11:00`` before ``9:30``, and ``NULL`` is a word."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.checks.relations import Relation
from synod.datasets.checks.syntax import EVERY_COLUMN, ColumnUse, Syntax, TableName
from synod.datasets.content.tables.values import is_ordered, is_text, value_type
from synod.datasets.missing_values import MISSING


def find_doubts(syntax: Syntax, tables: Mapping[TableName, Relation]) -> Iterator[str]:
    """Yield the reasons why a query cannot be decided."""
    for relation, name in _text_columns(syntax.ordered, tables):
        if is_ordered(relation.schema.field(name).type):
            yield f"SQL would order the categories of {name!r} alphabetically: list those that you mean with IN"
        elif (
            name not in relation.data.options.types
            and pc.any(pc.match_substring_regex(relation.column(name), r"\d")).as_py()
        ):
            yield f"the column {name!r} is text with digits, which has no order: declare it with --type"
    for relation, name in _text_columns(syntax.tested_for_null, tables):
        cells = relation.column(name)
        words = [each for each in ("", *MISSING) if each not in syntax.texts]
        if found := cells.filter(pc.is_in(cells, pa.array(words, pa.string())))[:1].to_pylist():
            yield f"the column {name!r} has the text {found[0]!r}: publish with --missing {shlex.quote(found[0])}"


def _text_columns(uses: Collection[ColumnUse], tables: Mapping[TableName, Relation]) -> Iterator[tuple[Relation, str]]:
    for table, relation in tables.items():
        names = {each.name for each in uses if each.table in {None, table}}
        for name in relation.schema.names if EVERY_COLUMN in names else relation.named(names):
            if is_text(value_type(relation.schema.field(name).type)):
                yield relation, name
