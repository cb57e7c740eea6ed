"""Decides which cells a repair changes."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final, NamedTuple

import numpy as np

from synod.datasets.content import Data
from synod.datasets.content.options import Warn
from synod.datasets.detection import Finding, Labels, Table, TableError
from synod.datasets.detection.consistency import RowCheck
from synod.datasets.detection.dependencies import discover
from synod.datasets.detection.label_reader import REPEATED
from synod.datasets.detection.labels import require_own_rows
from synod.datasets.detection.notation import Notation, number_of
from synod.datasets.detection.omissions import Omissions
from synod.datasets.detection.spreadsheets import REWRITTEN, ColumnFormats
from synod.datasets.detection.table import position

UNKNOWN: Final = "wrong cells without a correction remain: {}"
OVERRULED: Final = "suggestions that a label overrules are not applied: {}"
RESPELT: Final = "corrections that change a cell's spelling but not its value are applied, and not counted: {}"
CONFLICTING: Final = (
    "suggestions that contradict their row's other corrections are not applied: {}. Accept one of them, or give labels"
)

Cells = dict[tuple[int, int], str]
"""Right values by row and column."""


class Correction(NamedTuple):
    """A cell by its zero-based row and its column, with its old and new text."""

    row: int
    column: str
    value: str
    right: str


def plan_corrections(
    table: Table, data: Data, examples: Any, accepted: Iterable[Finding], warn: Warn, *, reformat: bool = True
) -> list[Correction]:
    """Return the corrections in the table's order, and warn of each label or suggestion that is left out.

    ``table`` has the cells of ``data`` as the file spells them. A label overrules a suggestion.

    Raises:
        TableError: The labels or a suggestion are about another table.
    """
    names, typed, omissions = table.names, Table.of(data), Omissions()
    labels = examples if isinstance(examples, Labels) else _labels_from_python(table, typed, examples)
    require_own_rows(table, labels)
    wanted = _suggested_cells(table, typed, accepted, omissions)
    for row, column, wrong, right in labels.cells():
        suggestion = wanted.get((row, column))
        if wrong and right is None:
            wanted[row, column] = suggestion
            continue
        if suggestion is not None and suggestion != right:
            omissions.add(OVERRULED, row, names[column], suggestion)
        if wrong:
            wanted[row, column] = right
        else:
            wanted.pop((row, column), None)
    cells = {}
    for row, column in sorted(wanted):
        right = wanted[row, column]
        if right is None or right == table.value(row, column):
            omissions.add(UNKNOWN, row, names[column])
        else:
            cells[row, column] = right
    if not reformat:
        cells = _without_reformatting(table, cells, omissions)
    cells = _without_conflicts(table, cells, labels, omissions)
    omissions.report(warn)
    return [Correction(row, names[column], table.value(row, column), right) for (row, column), right in cells.items()]


def without_respellings(corrections: Iterable[Correction], changed: Iterable[bool], warn: Warn) -> list[Correction]:
    """Return the corrections that changed a value, and report the others, such as an emptied ``NA`` among numbers."""
    kept, omissions = [], Omissions()
    for each, is_changed in zip(corrections, changed, strict=True):
        if is_changed:
            kept.append(each)
        else:
            omissions.add(RESPELT, each.row, each.column, each.right)
    omissions.report(warn)
    return kept


def _suggested_cells(
    table: Table, typed: Table, accepted: Iterable[Finding], omissions: Omissions
) -> dict[tuple[int, int], str | None]:
    cells: dict[tuple[int, int], str | None] = {}
    only_typed = functools.cache(lambda k: typed.columns[k].floats.difference(table.columns[k].values))
    for each in accepted:
        place = each.row, position(each.column, table.names)
        if not 0 <= each.row < table.rows or each.value not in {table.value(*place), typed.value(*place)}:
            raise TableError(
                f"row {each.row + 1}, column {each.column!r} does not hold {each.value!r}: the suggestion belongs to "
                "another version of the table"
            )
        if cells.get(place) not in {None, each.suggestion}:
            omissions.add(REPEATED, each.row, each.column, cells[place])
        cells[place] = each.suggestion
        # A finding of `detect` on the version's data has Python's decimal point, which the file may read as thousands.
        floats, column = typed.columns[place[1]].floats, table.columns[place[1]]
        if each.suggestion and floats and column.is_unparsed and column.notation.decimal == ",":
            is_only_a_point = Notation(",").number(each.suggestion) == number_of(each.suggestion)
            is_typed = is_only_a_point or each.value != table.value(*place) or each.suggestion in only_typed(place[1])
            if is_typed and "," not in each.suggestion:
                cells[place] = each.suggestion.replace(".", ",")
    return cells


def _labels_from_python(table: Table, typed: Table, examples: Any) -> Labels:
    """Convert corrected rows. A cell as the version reads it, such as None for ``NA``, is no correction."""
    labels = Labels.of(table, examples)
    unchanged = [
        right == _with_mark(table, typed, place, typed.value(row, place)) for row, place, _, right in labels.cells()
    ]
    return replace(labels, wrong=np.where(unchanged, 0.0, labels.wrong))


def _with_mark(table: Table, typed: Table, place: int, value: str) -> str:
    """Give a float of the version the decimal mark of its file."""
    has_comma = value in typed.columns[place].floats and table.columns[place].notation.decimal == ","
    return value.replace(".", ",") if has_comma else value


def _without_reformatting(table: Table, cells: Cells, omissions: Omissions) -> Cells:
    """Leave out the corrections that a spreadsheet has probably caused or garbled when it saved the labels."""
    formats = functools.cache(lambda column: ColumnFormats(table.columns[column]))
    kept = {}
    for (row, column), right in cells.items():
        if formats(column).is_reformatting(table.value(row, column), right):
            omissions.add(REWRITTEN, row, table.names[column], right)
        else:
            kept[row, column] = right
    return kept


def _without_conflicts(table: Table, cells: Cells, labels: Labels, omissions: Omissions) -> Cells:
    """Leave out the suggestions that contradict their row once its other cells are corrected."""
    labelled = {(row, column) for row, column, wrong, right in labels.cells() if wrong and right is not None}
    changes: dict[int, dict[int, str]] = {}
    for (row, column), right in cells.items():
        changes.setdefault(row, {})[column] = right
    rows = {row for row, column in cells.keys() - labelled if len(changes[row]) > 1}
    if not rows:
        return cells
    check, kept = RowCheck(table, discover(table, [])), dict(cells)
    for row in sorted(rows):
        fixed = {column for column in changes[row] if (row, column) in labelled}
        for column in sorted(check.conflicts(row, changes[row], fixed).rejected):
            omissions.add(CONFLICTING, row, table.names[column], kept.pop((row, column)))
    return kept
