"""Previews of files that hold a table: the JSON of MLflow's ``log_table``, CSV and TSV."""

from __future__ import annotations

import csv
import io
import json
from itertools import islice
from typing import Final, NamedTuple

TABLE_SUFFIXES: Final = (".json", ".csv", ".tsv")
TABLE_BYTES_MAX: Final = 8 << 20
ROWS_MAX: Final = 500
COLUMNS_MAX: Final = 50
CELL_CHARACTERS_MAX: Final = 2000


class Cell(NamedTuple):
    """Text, or the path of an image among the run's files."""

    text: str
    is_image: bool = False


class Table(NamedTuple):
    """The first rows and columns of a table, and the size of all of it."""

    columns: list[Cell]
    rows: list[list[Cell]]
    row_count: int
    column_count: int


def parse_table(name: str, content: bytes) -> Table | None:
    """Return the table in a file, or None if it holds something else."""
    try:
        text = content.decode("utf-8-sig")
        if name.lower().endswith(".json"):
            document = json.loads(text)
            if not isinstance(document, dict) or document.keys() - {"index"} != {"columns", "data"}:
                return None
            columns, remaining = document["columns"], iter(document["data"])
            if "index" in document:
                labelled = zip(["", *document["index"]], [columns, *remaining], strict=True)
                remaining = ([label, *row] if isinstance(row, list) else None for label, row in labelled)
                columns = next(remaining)
        else:
            delimiter = "\t" if name.lower().endswith(".tsv") else ","
            remaining = filter(None, csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, strict=True))
            columns = next(remaining, None)
        shown = [columns, *islice(remaining, ROWS_MAX)]
        if not columns or not all(isinstance(row, list) and len(row) == len(columns) for row in shown):
            return None
        heading, *rows = ([_cell(value) for value in row[:COLUMNS_MAX]] for row in shown)
        return Table(heading, rows, len(rows) + sum(1 for _ in remaining), len(columns))
    except (ValueError, TypeError, RecursionError, csv.Error):
        return None


def _cell(value: object) -> Cell:
    if isinstance(value, dict) and value.get("type") == "image" and isinstance(path := value.get("filepath"), str):
        return Cell(_cell(path).text, is_image=True)
    text = value if isinstance(value, str) else "" if value is None else json.dumps(value, ensure_ascii=False)
    shortened = text[:CELL_CHARACTERS_MAX] + ("…" if len(text) > CELL_CHARACTERS_MAX else "")
    return Cell(shortened.encode(errors="replace").decode())  # JSON can hold lone surrogates
