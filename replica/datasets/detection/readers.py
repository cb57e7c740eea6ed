"""Tables and labels from files, as people, spreadsheets and other programs save them.

A table is read as a data set is (`replica.datasets.content`), but cells stay text. Rows are counted from 1, the first
one below the header; blank lines do not count, nor does a title above the header.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

from replica.datasets.content.cells import read_cells
from replica.datasets.content.errors import NotATable, warn_about
from replica.datasets.content.options import ReadOptions, read_options
from replica.datasets.detection.labels import Labels
from replica.datasets.detection.table import Table, TableError
from replica.datasets.simple_csv import CsvError, parse_csv
from replica.textfiles import read_text

CELLS_MAX: Final = 20_000_000
"""A larger table is refused: take a part of it."""

_FORMULA: Final = re.compile(r"[=+\-@\t\r]")
_PLAIN: Final = re.compile(r"[+-]?[\d.,]*|-+")


def read_table(path: str | Path, options: ReadOptions | Mapping[str, Any] | None = None) -> Table:
    """The table in a file or at a URL. A guess gives a `DataWarning`, which ``options`` can settle.

    Raises `TableError`, `OSError`, and `ContentError` if a URL cannot be fetched.
    """
    try:
        names, rows = read_cells(str(path), read_options(options), partial(warn_about, path), CELLS_MAX)
    except NotATable as error:
        raise TableError(str(error)) from None
    if not rows:
        raise TableError(f"{path}: has a header and no rows")
    names = [_normalized(name) for name in names]
    for row in rows:
        if not (joined := "".join(row)).isascii() or "\r" in joined:
            row[:] = map(_normalized, row)
    try:
        return Table.from_cells(names, [list(column) for column in zip(*rows, strict=True)])
    except TableError as error:
        raise TableError(f"{path}: {error}") from None


def _normalized(cell: str) -> str:
    """A cell as `read_rows` gives it, so that labels match."""
    return unicodedata.normalize("NFC", cell).replace("\r\n", "\n").replace("\r", "\n")


def read_labels(path: str | Path, table: Table) -> Labels:
    """The labels in a file, for this table. Raises `TableError`, `TextFileError` and `OSError`.

    There are two forms. Whole rows: a column `row`, and the table's columns with what they should hold. Single cells:
    the columns `row`, `column` and `wrong` (yes or no; empty where nobody looked), and `right` for what the cell
    should hold, if it is known.
    """
    names, rows = read_rows(path)
    try:
        return Labels.from_rows(table, names, rows)
    except TableError as error:
        raise TableError(f"{path}: {error}") from None


def read_rows(path: str | Path) -> tuple[list[str], list[list[str]]]:
    """The header and the rows of a file, all as wide as the header. Raises `TableError`, `TextFileError`, `OSError`."""
    try:
        return parse_csv(unicodedata.normalize("NFC", read_text(path)))
    except CsvError as error:
        raise TableError(f"{path}: {error}") from None


def as_text(value: str) -> str:
    """A value as a spreadsheet shows it and does not compute it: what looks like a formula gets an apostrophe."""
    return f"'{value}" if _FORMULA.match(value) and not _PLAIN.fullmatch(value) else value
