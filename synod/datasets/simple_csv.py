"""In-memory CSV parser for label files and for data set versions in the first manifest format (layout 1).

The delimiter (comma, semicolon, tab or bar) is detected, and cells stay strings. Empty rows and titles above the header
are skipped. Other tables go through `content.delimited`.
"""

from __future__ import annotations

import csv
import io
import re
from typing import Final

DELIMITERS: Final = ",;\t|"
SAMPLE_LINES: Final = 200
FENCE: Final = "```"
FIELD_CHARACTERS_MAX: Final = 1_000_000

COLUMN_NAME: Final = re.compile(r"[^\W\d][^\d]*\d{0,3}")
"""Matches a plausible column name. Text with digits elsewhere is a value."""


class CsvError(ValueError):
    """The text is not valid CSV. The message begins with the line number if it is known."""


def parse_csv(text: str) -> tuple[list[str], list[list[str]]]:
    """Return the header and the rows, padded to its width. Lines must end with ``\\n``.

    Raises:
        NotSeparated: a row is wider than the header, or a quote is not closed.
    """
    rows = _read_rows(text)
    if not any(count_filled(row) for _, row in rows):
        raise CsvError("is empty")
    width = max(count_filled(row) for _, row in rows[:SAMPLE_LINES])
    while width > 1 and len(rows) > 1 and _is_title(rows[0][1], rows[1][1], width):
        rows.pop(0)
    header = [name.strip() for name in rows[0][1]]
    while header and not header[-1] and all(len(row) < len(header) or not row[len(header) - 1] for _, row in rows):
        header.pop()
        rows = [(line, row[: len(header)]) for line, row in rows]
    for line, row in rows[1:]:
        if len(row) > len(header):
            raise CsvError(
                f"line {line} has {len(row)} cells and the header {len(header)}: "
                "put quotes around a cell that holds the separator"
            )
        row.extend([""] * (len(header) - len(row)))
    return [name or f"column {i}" for i, name in enumerate(header, 1)], [row for _, row in rows[1:]]


def _read_rows(text: str) -> list[tuple[int, list[str]]]:
    """Detect the dialect, and return each row that is not blank with its line number. Raises `CsvError`."""
    if text.startswith(FENCE):  # copied from a Markdown code block
        text = "\n".join(line for line in text.split("\n") if not line.startswith(FENCE))
    first, _, rest = text.partition("\n")
    if first.lower().startswith("sep=") and len(first) == 5:
        delimiter, text = first[4], rest  # Excel's delimiter declaration
    else:
        delimiter = detect_delimiter(text)
    header_line = text.lstrip("\n").partition("\n")[0]
    spaced = delimiter in header_line and header_line.count(delimiter) == header_line.count(f"{delimiter} ")
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, strict=True, skipinitialspace=spaced)
    previous_limit = csv.field_size_limit(FIELD_CHARACTERS_MAX)
    try:
        rows = [(reader.line_num, row) for row in reader if row]
    except csv.Error as error:
        raise CsvError(f"line {reader.line_num} is not CSV: {error}") from None
    finally:
        csv.field_size_limit(previous_limit)
    if max((len(row) for _, row in rows), default=0) > 1:  # in a table of one column an empty cell is a row
        rows = [(line, row) for line, row in rows if count_filled(row)]
    return rows


def _is_title(row: list[str], below: list[str], width: int) -> bool:
    """Return True for a title, which is alone in its row, or for a row of column groups."""
    return (count_filled(row) == 1 and bool(row[0].strip())) or is_group_row(row, below, width)


def is_group_row(row: list[str], below: list[str], width: int) -> bool:
    """Return True if ``row`` names groups of the columns that ``below`` names."""
    names = {cell.strip() for cell in below if cell.strip()}
    return 2 * count_filled(row) <= width == len(names) and all(map(COLUMN_NAME.fullmatch, names))


def count_filled(row: list[str]) -> int:
    """Count the non-blank cells of a row."""
    return sum(1 for cell in row if cell.strip())


def detect_delimiter(text: str) -> str:
    """Return the delimiter that gives the most lines the same number of columns. Ties go to more columns."""
    lines = io.StringIO("\n".join(text.split("\n", SAMPLE_LINES)[:SAMPLE_LINES]), newline="")
    best, found = (0.0, 0), DELIMITERS[0]
    for delimiter in DELIMITERS:
        lines.seek(0)
        try:
            widths = [len(row) for row in csv.reader(lines, delimiter=delimiter) if row]
        except csv.Error:
            continue
        modal_width = max(set(widths), key=widths.count, default=1)
        score = (widths.count(modal_width) / len(widths) if modal_width > 1 else 0.0, modal_width)
        if score > best:
            best, found = score, delimiter
    return found
