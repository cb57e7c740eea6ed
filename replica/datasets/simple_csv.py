"""Tables of text between commas, semicolons, tabs or bars, as people, spreadsheets and other programs save them.

Cells are taken as they stand: nothing is turned into a number or a date. Whichever separator gives a table columns is
the one. Empty rows do not count, nor does what stands above the header.

Label files and versions of manifest layout 1 are read this way. Other tables go through `content.delimited`.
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

_NAME: Final = re.compile(r"[^\W\d][^\d]*\d{0,3}")
"""What a column may be called below the name of its group. What has other digits is a value."""


class CsvError(ValueError):
    """The text is no such table; what is said begins with the line where that is known."""


def parse_csv(text: str) -> tuple[list[str], list[list[str]]]:
    """The header and the rows of a text whose lines end with ``\\n``, all as wide as the header.

    Raises:
        NotSeparated: a row is wider than the header, or quotes do not end.
    """
    if text.startswith(FENCE):  # copied with the fence around it
        text = "\n".join(line for line in text.split("\n") if not line.startswith(FENCE))
    first, _, rest = text.partition("\n")
    if first.lower().startswith("sep=") and len(first) == 5:
        delimiter, text = first[4], rest  # a spreadsheet's own way to name it
    else:
        delimiter = delimiter_of(text)
    header_line = text.lstrip("\n").partition("\n")[0]
    spaced = delimiter in header_line and header_line.count(delimiter) == header_line.count(f"{delimiter} ")
    reader = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter, strict=True, skipinitialspace=spaced)
    usual = csv.field_size_limit(FIELD_CHARACTERS_MAX)
    try:
        rows = [(reader.line_num, row) for row in reader if row]
    except csv.Error as error:
        raise CsvError(f"line {reader.line_num} is not CSV: {error}") from None
    finally:
        csv.field_size_limit(usual)
    if max((len(row) for _, row in rows), default=0) > 1:  # in a table of one column an empty cell is a row
        rows = [(line, row) for line, row in rows if filled(row)]
    if not any(filled(row) for _, row in rows):
        raise CsvError("is empty")
    width = max(filled(row) for _, row in rows[:SAMPLE_LINES])
    while width > 1 and len(rows) > 1 and _above_header(rows[0][1], rows[1][1], width):
        rows.pop(0)
    header = [name.strip() for name in rows[0][1]]
    while header and not header[-1] and all(len(row) < len(header) or not row[len(header) - 1] for _, row in rows):
        header.pop()
        rows = [(line, row[: len(header)] if len(row) > len(header) else row) for line, row in rows]
    for line, row in rows[1:]:
        if len(row) > len(header):
            raise CsvError(
                f"line {line} has {len(row)} cells and the header {len(header)}: "
                "put quotes around a cell that holds the separator"
            )
        row.extend([""] * (len(header) - len(row)))
    return [name or f"column {i}" for i, name in enumerate(header, 1)], [row for _, row in rows[1:]]


def _above_header(row: list[str], below: list[str], width: int) -> bool:
    """Is it a title, which stands alone in its row, or names of groups of columns, above the columns' own?"""
    if filled(row) == 1 and row[0].strip():
        return True
    names = {cell.strip() for cell in below if cell.strip()}
    return 2 * filled(row) <= width == len(names) and all(map(_NAME.fullmatch, names))


def filled(row: list[str]) -> int:
    """How many of its cells hold something."""
    return sum(1 for cell in row if cell.strip())


def delimiter_of(text: str) -> str:
    """The separator that gives most lines the same number of columns, and the more the better."""
    lines = io.StringIO("\n".join(text.split("\n", SAMPLE_LINES)[:SAMPLE_LINES]), newline="")
    best, found = (0.0, 0), DELIMITERS[0]
    for delimiter in DELIMITERS:
        lines.seek(0)
        try:
            widths = [len(row) for row in csv.reader(lines, delimiter=delimiter) if row]
        except csv.Error:
            continue
        usual = max(set(widths), key=widths.count, default=1)
        score = (widths.count(usual) / len(widths) if usual > 1 else 0.0, usual)
        if score > best:
            best, found = score, delimiter
    return found
