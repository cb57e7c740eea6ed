"""The label files of `synod data check`. Each file that it writes for labelling also holds the earlier rounds."""

from __future__ import annotations

import csv
import functools
import io
import os
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import click
import msgspec

from replica.files.atomic_files import AtomicFile
from replica.files.textfiles import TextFileError
from replica.text.output import printable
from replica.text.plurals import counted
from replica.text.spreadsheets import escape_formulas
from synod.cli.datasets.backups import FINDINGS, QUESTIONS, back_up_edits
from synod.datasets.detection import Findings, Labels, Table, TableError, read_labels
from synod.datasets.detection.labels import EMPTY
from synod.datasets.detection.omissions import Omissions
from synod.datasets.detection.origin import Origin, origin_path
from synod.datasets.detection.readers import salvage_labels
from synod.datasets.detection.spreadsheets import ColumnFormats, is_rewrite


class Source(NamedTuple):
    """What was checked: the name of a version or a file, and the columns of its key."""

    name: str
    key: tuple[str, ...] = ()


def read_rounds(
    paths: Sequence[Path], table: Table, *, other_version: bool = False, reformat: bool | None = None
) -> Labels:
    """Add up label files. Where they disagree the later one counts, with a note."""
    known = Labels.of(table, None)
    for path in paths:
        later = read_labels(path, table, other_version=other_version, reformat=reformat, warn=warn)
        earlier = {cell[:2]: cell[2] for cell in known.cells()}
        _report_replaced(path, table, known, later)
        if count := sum(earlier.get(cell[:2], cell[2]) != cell[2] for cell in later.cells()):
            _note(f"{path} reverses {count} earlier label{'s' * (count > 1)}")
        known += later
    for column, (value, right) in known.respelt(table).items():
        _note(
            f"in column {column} the labels write values in another way ({right} for {value}), and these cells count "
            "as wrong. If a spreadsheet did that, save labels as text."
        )
    return known


def _report_replaced(path: Path, table: Table, known: Labels, later: Labels) -> None:
    omissions = Omissions()
    final = {(row, column): right for row, column, wrong, right in (known + later).cells() if wrong}
    for row, column, wrong, right in known.cells():
        if wrong and right is not None and final.get((row, column)) != right:
            omissions.add("earlier corrections that this file replaces: {}", row, table.names[column], right)
    omissions.report(lambda message: warn(f"{path}: {message}"))


def write_findings(path: Path, found: Findings, source: Source) -> None:
    """Write all cells that are probably wrong."""
    cells = found.worst()
    rows = [
        (str(each.row + 1), each.column, each.value, f"{each.probability:.4f}", _spell(each.suggestion))
        for each in cells
    ]
    _write(path, FINDINGS, rows)
    suggestions = {(each.row, each.column): each.suggestion for each in cells if each.suggestion is not None}
    probabilities: dict[int, dict[str, str]] = {}
    for number, column, _, probability, _ in rows:
        probabilities.setdefault(int(number) - 1, {})[column] = probability
    _write_origin(path, found, rows, suggestions, source, probabilities=probabilities)


def write_questions(path: Path, found: Findings, known: Labels, source: Source) -> None:
    """Write the cells to label next, followed by the labels so far."""
    table = found.table
    kept = (_answers_in(path, table, known, reformat=True) + known).cells()
    answered = {(row, table.names[column]) for row, column, _, _ in kept}
    rows = [(str(q.row + 1), q.column, q.value, "", "") for q in found.questions() if (q.row, q.column) not in answered]
    for row, column, wrong, right in kept:
        answer = ("yes", _spell(right)) if wrong else ("no", "")
        rows.append((str(row + 1), table.names[column], table.value(row, column), *answer))
    _write(path, QUESTIONS, rows)
    _write_origin(path, found, rows, _corrections(table, kept), source)


def write_rows(path: Path, found: Findings, known: Labels, source: Source, *, reformat: bool | None = None) -> None:
    """Write the rows to label next, followed by the rows that have been labelled, with their corrections."""
    table, columns = found.table, range(len(found.table.names))
    kept = (_answers_in(path, table, known, reformat=reformat) + known).cells()
    values = {(row, column): right if wrong else table.value(row, column) for row, column, wrong, right in kept}
    decided = Counter(row for (row, _), value in values.items() if value is not None)
    whole = [row for row, count in decided.items() if count == len(columns)]
    chosen = [row for row in found.rows() if row not in whole]
    cells = {place: value for place, value in values.items() if value is not None}
    rows = [(str(row + 1), *(cells.get((row, k), table.value(row, k)) for k in columns)) for row in (*chosen, *whole)]
    if left_out := len(kept) - len(whole) * len(columns):
        _note(
            f"{path} cannot hold the {counted(left_out, 'label')} of single cells: keep giving their file with --labels"
        )
    _write(path, ("row", *table.names), rows)
    _write_origin(path, found, rows, _corrections(table, [each for each in kept if each[0] in whole]), source)


def _corrections(table: Table, labels: Sequence[tuple[int, int, bool, str | None]]) -> dict[tuple[int, str], str]:
    """Return the corrections to record. What a spreadsheet may have rewritten must not pass for the check's own."""
    formats = functools.cache(lambda column: ColumnFormats(table.columns[column]))
    return {
        (row, table.names[column]): right
        for row, column, wrong, right in labels
        if wrong and right is not None
        if not is_rewrite(table.value(row, column), right) and not formats(column).is_damaged(right)
    }


def _answers_in(path: Path, table: Table, known: Labels, *, reformat: bool | None) -> Labels:
    """Return the labels that were entered into a file that is about to be replaced."""
    nothing = Labels.of(table, None)
    if not path.is_file():
        return nothing
    try:
        labels = salvage_labels(path, table, reformat=reformat, warn=warn)
    except (TableError, TextFileError, OSError) as error:
        _note(f"the earlier lines of {path} are not kept as labels ({error})")
        return nothing
    # Rows that were written for labelling read as right until one is corrected.
    new = set(labels.cells()) - set(known.cells())
    if any(wrong or right is None for _, _, wrong, right in new):
        return _unless_of_another_table(path, table, labels, len(new))
    return nothing


def _unless_of_another_table(path: Path, table: Table, labels: Labels, new: int) -> Labels:
    """Rows do not say which table they are from, and those of another read as corrections of most of their cells."""
    if len(table.names) > 1 and None not in labels.right and labels.wrong.mean() > 0.5 and _has_rows(table, labels):
        _note(f"most cells of {path} differ from this table's, so its rows are not kept as labels")
        return Labels.of(table, None)
    _note(
        f"{path} keeps {counted(new, 'label')} that it already had: "
        "if they are about another table, delete it and repeat"
    )
    return labels


def _has_rows(table: Table, labels: Labels) -> bool:
    return len(labels) == len(set(labels.rows.tolist())) * len(table.names)


def _write(path: Path, header: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Write CSV that is safe for spreadsheets: with a byte-order mark, and with no cell that is a formula."""
    lines = [list(map(escape_formulas, row)) for row in (header, *rows)]
    back_up_edits(path, lines)
    text = io.StringIO(newline="")
    csv.writer(text).writerows(lines)
    # A full disk must not cost the answers that are being carried over.
    is_replaceable = path.is_file() and all(os.access(each, os.W_OK) for each in (path, path.parent))
    with AtomicFile(path, durable=False) if is_replaceable and not path.is_symlink() else path.open("wb") as file:
        file.write(text.getvalue().encode("utf-8-sig"))


def _write_origin(
    path: Path,
    found: Findings,
    rows: Sequence[Sequence[str]],
    proposed: Mapping[tuple[int, str], str],
    source: Source,
    *,
    probabilities: dict[int, dict[str, str]] | None = None,
) -> None:
    if not path.is_file():  # a pipe or a terminal
        return
    origin = Origin.of(
        found.table,
        (int(row[0]) - 1 for row in rows),
        proposed,
        version=source.name,
        key=source.key,
        labelled_cells=int(found.labelled.sum()),
    )
    origin = msgspec.structs.replace(origin, probabilities=probabilities or {})
    try:
        origin_path(path).write_bytes(msgspec.json.encode(origin))
    except OSError as error:
        warn(f"the companion of {path} was not written, so its rows will be matched by number: {error}")


def warn(message: str) -> None:
    """Print what was left out of a file."""
    click.echo(f"Warning: {printable(message)}", err=True)


def _spell(value: str | None) -> str:
    return "" if value is None else value or EMPTY


def _note(message: str) -> None:
    click.echo(f"Note: {printable(message)}", err=True)
