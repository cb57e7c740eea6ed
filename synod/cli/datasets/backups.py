"""Saves a copy of a label file before a command overwrites something that a person typed into it.

The old lines are compared with the new ones as text, so the result does not depend on why a line was left out. A file
that cannot be understood is always saved.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from replica.files.textfiles import TextFileError, read_text
from synod.cli.datasets.numbered_copies import save_copy
from synod.datasets.detection.labels import NO, YES, column_name, parse_correction, parse_row_number, spellings
from synod.datasets.detection.origin import Origin, read_origin
from synod.datasets.detection.readers import read_rows
from synod.datasets.detection.table import TableError

QUESTIONS: Final = ("row", "column", "value", "wrong", "right")
FINDINGS: Final = ("row", "column", "value", "probability", "suggestion")

_Line = Mapping[str, str]


def back_up_edits(path: Path, new: Sequence[Sequence[str]] = ()) -> None:
    """Copy a file and its companion to a numbered name, unless the ``new`` header and lines keep all of its edits."""
    if not path.is_file() or not path.stat().st_size:
        return
    try:
        loss = _find_loss(path, [dict(zip(new[0], line, strict=True)) for line in new[1:]])
    except (TableError, TextFileError) as error:
        loss = f"its lines cannot be carried over ({error})"
    if loss is not None:
        save_copy(path, loss)


def _find_loss(path: Path, new: Sequence[_Line]) -> str | None:
    """Describe an edit that the new lines lack."""
    names, rows = read_rows(path)
    if "row" not in names:
        return "it has no column 'row'"
    if not re.match(r'\W*row"?[,;\t|]', read_text(path)):  # `read_rows` skips remarks above the header
        return "line 1 is not the header that the check writes"
    origin, kept = read_origin(path), set(map(_content, new))
    lines = [dict(zip(names, row, strict=True)) for row in rows]
    lost = {n: line for n, line in enumerate(lines, 2) if _content(line) not in kept and _may_be_edited(line, origin)}
    if lost:
        # An invalid answer makes the copy unreadable, so that is the line to name.
        invalid = (n for n, line in lost.items() if _answer(line.get("wrong", "")) not in {"", "yes", "no"})
        number = next(invalid, min(lost))
        others = f" and {len(lost) - 1} more" if len(lost) > 1 else ""
        return f"line {number} (row {lost[number]['row']}){others} cannot be carried over"
    if origin is not None and set(FINDINGS) <= set(names):
        listed = {_cell(line, origin) for line in lines}
        rejected = origin.rows.keys() - {row for row, _ in listed}
        written = origin.probabilities or origin.proposed
        rejected |= {row for row, cells in written.items() for name in cells if (row, name) not in listed}
        if rejected:
            return f"a line for row {min(rejected) + 1} was deleted from it"
    return None


def _may_be_edited(line: _Line, origin: Origin | None) -> bool:
    """Return False only for a line that is as the check wrote it, and holds no label of an earlier round."""
    filled = {name for name, cell in line.items() if cell}
    values = {} if origin is None else origin.values(parse_row_number(line["row"]))
    if origin is None:
        return not (line.keys() >= set(QUESTIONS) and filled <= set(QUESTIONS[:3]))
    if not (line.keys() >= set(QUESTIONS) or line.keys() >= set(FINDINGS)):
        cells = {column_name(name, origin.columns): cell for name, cell in line.items() if name != "row"}
        is_corrected = any(cell not in spellings(values.get(name, "")) for name, cell in cells.items())
        return is_corrected or origin.labelled_cells != 0
    row, column = _cell(line, origin)
    if line["value"] not in spellings(values.get(column, "")) or not filled <= set(FINDINGS):
        return True
    if "probability" in line and not re.fullmatch(r"[01]\.\d{4}", line["probability"]):
        return True
    if origin.probabilities and line.get("probability") != origin.probabilities.get(row, {}).get(column):
        return True
    suggestion, proposed = line.get("suggestion", ""), origin.proposed.get(row, {}).get(column)
    return parse_correction(suggestion) != proposed and not (proposed and suggestion in spellings(proposed))


def _cell(line: _Line, origin: Origin) -> tuple[int, str]:
    return parse_row_number(line["row"]), column_name(line["column"], origin.columns)


def _content(line: _Line) -> frozenset[tuple[str, str]]:
    """Return the filled cells of a line, with one spelling for each answer."""
    if line.keys() >= set(QUESTIONS):
        line = {**line, "wrong": _answer(line["wrong"]) or ("yes" if line["right"] else "")}
    return frozenset((name, cell) for name, cell in line.items() if cell)


def _answer(cell: str) -> str:
    word = cell.strip().lower()
    if word in YES:
        return "yes"
    return "no" if word in NO else word
