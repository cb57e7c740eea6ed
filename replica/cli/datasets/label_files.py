"""The label files of `synod data check`. Each file that it writes for labelling also holds the earlier rounds."""

from __future__ import annotations

import csv
import io
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from replica.datasets.detection import Findings, Labels, Table, TableError, read_labels
from replica.datasets.detection.labels import EMPTY
from replica.output import printable
from replica.spreadsheets import escape_formulas
from replica.textfiles import TextFileError


def read_rounds(paths: Sequence[Path], table: Table) -> Labels:
    """Add up label files. Where they disagree the later one counts, with a note."""
    known = Labels.of(table, None)
    for path in paths:
        later, earlier = read_labels(path, table), {cell[:2]: cell[2] for cell in known.cells()}
        if count := sum(earlier.get(cell[:2], cell[2]) != cell[2] for cell in later.cells()):
            _note(f"{path} reverses {count} earlier label{'s' * (count > 1)}")
        known += later
    for column, (value, right) in known.respelt(table).items():
        _note(
            f"in column {column} the labels write values in another way ({right} for {value}), and these cells count "
            "as wrong. If a spreadsheet did that, save labels as text."
        )
    return known


def write_findings(path: Path, found: Findings) -> None:
    """Write all cells that are probably wrong."""
    rows = [
        (str(each.row + 1), each.column, each.value, f"{each.probability:.4f}", _spell(each.suggestion))
        for each in found.worst()
    ]
    _write(path, ("row", "column", "value", "probability", "suggestion"), rows)


def write_questions(path: Path, found: Findings, known: Labels) -> None:
    """Write the cells to label next, followed by the labels so far."""
    table = found.table
    kept = (_answers_in(path, table, known) + known).cells()
    answered = {(row, table.names[column]) for row, column, _, _ in kept}
    rows = [(str(q.row + 1), q.column, q.value, "", "") for q in found.questions() if (q.row, q.column) not in answered]
    for row, column, wrong, right in kept:
        answer = ("yes", _spell(right)) if wrong else ("no", "")
        rows.append((str(row + 1), table.names[column], table.value(row, column), *answer))
    _write(path, ("row", "column", "value", "wrong", "right"), rows)


def write_rows(path: Path, found: Findings, known: Labels) -> None:
    """Write the rows to label next, followed by the rows that have been labelled, with their corrections."""
    table, columns = found.table, range(len(found.table.names))
    kept = (_answers_in(path, table, known) + known).cells()
    values = {(row, column): right if wrong else table.value(row, column) for row, column, wrong, right in kept}
    decided = Counter(row for (row, _), value in values.items() if value is not None)
    whole = [row for row, count in decided.items() if count == len(columns)]
    chosen = [row for row in found.rows() if row not in whole]
    cells = {place: value for place, value in values.items() if value is not None}
    rows = [(str(row + 1), *(cells.get((row, k), table.value(row, k)) for k in columns)) for row in (*chosen, *whole)]
    if left_out := len(kept) - len(whole) * len(columns):
        _note(f"{path} cannot hold the {left_out} labels of single cells: keep giving their file with --labels")
    _write(path, ("row", *table.names), rows)


def _answers_in(path: Path, table: Table, known: Labels) -> Labels:
    """Return the labels that were entered into a file that is about to be replaced."""
    with suppress(TableError, TextFileError, OSError):
        if path.is_file():
            labels = read_labels(path, table)
            # Rows that were written for labelling read as right until one is corrected.
            new = set(labels.cells()) - set(known.cells())
            if any(wrong or right is None for _, _, wrong, right in new):
                return _unless_of_another_table(path, table, labels, len(new))
    return Labels.of(table, None)


def _unless_of_another_table(path: Path, table: Table, labels: Labels, new: int) -> Labels:
    """Rows do not say which table they are from, and those of another read as corrections of most of their cells."""
    if len(table.names) > 1 and None not in labels.right and labels.wrong.mean() > 0.5 and _has_rows(table, labels):
        _note(f"most cells of {path} differ from this table's, so its rows are not kept as labels")
        return Labels.of(table, None)
    _note(f"{path} keeps {new} labels that it already had: if they are about another table, delete it and repeat")
    return labels


def _has_rows(table: Table, labels: Labels) -> bool:
    return len(labels) == len(set(labels.rows.tolist())) * len(table.names)


def _write(path: Path, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Write CSV that is safe for spreadsheets: with a byte-order mark, and with no cell that is a formula."""
    with io.StringIO(newline="") as text:
        writer = csv.writer(text)
        writer.writerows(map(escape_formulas, row) for row in (header, *rows))
        path.write_text(text.getvalue(), encoding="utf-8-sig", newline="")


def _spell(value: str | None) -> str:
    return "" if value is None else value or EMPTY


def _note(message: str) -> None:
    click.echo(f"Note: {printable(message)}", err=True)
