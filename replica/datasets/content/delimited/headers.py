"""Heuristics that find the header among the first rows of a table. Each uncertain guess gives a warning."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from replica.datasets.content.errors import NotATable
from replica.datasets.content.options import ReadOptions, Warn
from replica.datasets.simple_csv import filled

Row = list[str]

MISSING: Final = (
    *("NA", "N/A", "n/a", "NaN", "nan", "NULL", "null", "None", "-", "?", ".", "..", "\\N"),
    *("#N/A", "#REF!", "#VALUE!", "#DIV/0!", "#NAME?", "#NUM!", "#NULL!"),
)
"""Missing values among numbers and dates; in a column of text they may be words."""

TYPED_SHARE_MIN: Final = 0.8

_SHAPES: Final = re.compile(
    r"(?P<date>\d{4}-\d\d(-\d\d([ T][\d:.]+(Z|[-+][\d:]+)?)?)?|\d\d?[./]\d\d?[./]\d{2,4}( [\d:]+)?)"
    r"|(?P<number>[-+]?[$€£]?[.,]?\d[\d.,]*([eE][-+]?\d+)?%?)"
    r"|(?P<bool>(?i:true|false))"
    r"|(?P<time>\d\d?:\d\d(:[\d.]+)?)"
    r"|(?P<email>[^@\s]+@[^@\s]+\.\w+)"
    r"|(?P<url>\w+://\S+)"
    r"|(?P<digest>[0-9a-fA-F-]{24,})"
    r"|(?P<file>\S+\.(?i:png|jpe?g|gif|tiff?|wav|mp[34]|flac|npy|txt))"
)
_YEAR: Final = re.compile(r"(1[89]|2[01])\d\d")
_NAME: Final = re.compile(r"[^\W\d][^\d]*\d{0,3}")
_WORD: Final = re.compile(r"\w+")
_PHRASES: Final = (re.compile(r".*[.!]"), re.compile(r"\d+ \D+"))
_ABSENT: Final = frozenset(("", *MISSING))


def shape(cell: str) -> str:
    """The kind of value that a cell looks like, such as ``number``; empty for ordinary text."""
    found = _SHAPES.fullmatch(cell.strip()) if len(cell) < 500 else None
    return (found.lastgroup or "") if found else ""


def _columns(first: Row, body: Sequence[Row]) -> list[tuple[str, list[str], str]]:
    """For each column: its first cell, the values below, and the shape that most of those have."""
    found = []
    for index, cell in enumerate(first):
        values = [value for row in body if index < len(row) and (value := row[index].strip()) not in _ABSENT]
        shapes = [shape(value) for value in values]
        usual = max(sorted(set(shapes)), key=shapes.count, default="")
        found.append((cell.strip(), values, usual if shapes.count(usual) >= TYPED_SHARE_MIN * len(shapes) else ""))
    return found


def is_evident_header(first: Row, body: Sequence[Row]) -> bool:
    """Return True if a cell of the row differs in kind from the numbers, dates or the like below it."""
    return any(usual and cell not in _ABSENT and shape(cell) != usual for cell, _, usual in _columns(first, body))


def find_header(rows: Sequence[Row], options: ReadOptions, warn: Warn) -> tuple[int, list[str]]:
    """The index of the first row of data, and the column names; a name may be empty."""
    header = False if options.header is None and options.names is not None else options.header
    start = 0 if header is False else next((index for index, row in enumerate(rows) if filled(row)), len(rows))
    if header is None and options.skip_rows is None:
        start = _skip_titles(rows, start, warn)
    if not (table := [row for row in rows[start:] if filled(row)]):
        raise NotATable("is empty")
    if header is None:
        header = _is_header(table[0], table[1:], warn)
    names = [cell.strip() for cell in table[0]] if header else [""] * max(map(len, table))
    if options.names is not None:
        if len(options.names) != len(names):
            raise NotATable(f"has {len(names)} columns, and the option names has {len(options.names)}")
        names = list(options.names)
    return start + bool(header), names


def named(names: Sequence[str]) -> tuple[str, ...]:
    """The names, with ``column N`` for those that are empty."""
    return tuple(name or f"column {number}" for number, name in enumerate(names, 1))


def _skip_titles(rows: Sequence[Row], start: int, warn: Warn) -> int:
    """Skip titles, comments and names of column groups."""
    places = [index for index in range(start, len(rows)) if filled(rows[index])]
    width = max((filled(rows[index]) for index in places if not rows[index][0].startswith("#")), default=0)
    count = 0
    while count + 1 < len(places) and _is_title(rows[places[count]], rows[places[count + 1]], width):
        count += 1
    if not count:
        return start
    first, *body = (rows[index] for index in places[count:])
    set_apart = places[count] > places[count - 1] + 1
    groups = filled(rows[places[count - 1]]) > 1 and all(map(_NAME.fullmatch, first))
    # A single word may name the first column, and a row that also holds a value of its column's kind may be data.
    word = count == 1 and _WORD.fullmatch(rows[start][0].strip()) is not None
    valued = any(
        usual and shape(cell) == usual and not _YEAR.fullmatch(cell) for cell, _, usual in _columns(first, body)
    )
    if not ((is_evident_header(first, body) and not word and not valued) or set_apart or groups):
        warn(f"the first {count} row(s) were taken for a title and left out: set skip_rows to confirm, or header")
    return places[count]


def _is_title(row: Row, below: Row, width: int) -> bool:
    if width < 2:
        return False
    if row[0].startswith("#") and len(row) != width:
        return True
    if filled(row) == 1 and row[0].strip():
        return len(row) == 1 or not shape(row[0])
    names = {cell.strip() for cell in below if cell.strip()}
    return 2 * filled(row) <= width == len(names) and all(map(_NAME.fullmatch, names))


def _is_header(first: Row, body: Sequence[Row], warn: Warn) -> bool:
    if is_evident_header(first, body):
        return True
    columns = _columns(first, body)
    typed = [(cell, values) for cell, values, usual in columns if shape(cell) and (usual or not values)]
    cells = [cell for cell, _ in typed]
    if typed and all(_YEAR.fullmatch(cell) and not any(map(_YEAR.fullmatch, values)) for cell, values in typed):
        if len(cells) > 1 and cells in (sorted(set(cells)), sorted(set(cells), reverse=True)):
            return True  # one column per year
        header = True
    elif len(cells) > 1 and all(cell.isdecimal() and len(cell) < 9 for cell in cells) and _counts(cells, first):
        if not first[0].strip():
            return True  # a frame with an index and numbered columns
        header = True
    elif typed or any(usual and cell in MISSING for cell, _, usual in columns):
        header = False
    elif any(usual and not cell for cell, _, usual in columns[1:]):  # only an index has no name, and it comes first
        header = True
    else:
        others = [row for row in body if row != first]
        echoes = max(_echoes(cell, values) for cell, values, _ in _columns(first, others))
        if not echoes and not any(_is_prose(cell, values) for cell, values, _ in columns):
            return True
        header = echoes < 2
    if header:
        warn("the first row looks like data, and was taken for the header: set header to confirm or change that")
    else:
        warn("the first row looks like data, so no header was assumed: set header to confirm or change that")
    return header


def _counts(cells: Sequence[str], first: Row) -> bool:
    """Return True if the cells number the columns: 0, 1, 2."""
    consecutive = all(int(after) == int(before) + 1 for before, after in pairwise(cells))
    return consecutive and (cells[0] == "0" or (cells[0] == "1" and len(first) > len(cells) > 2))


def _is_prose(cell: str, values: Sequence[str]) -> bool:
    """Return True for a sentence or an address above others; a survey's question stands above short answers."""
    if any(
        pattern.fullmatch(cell) and 2 * sum(map(bool, map(pattern.fullmatch, values))) > len(values)
        for pattern in _PHRASES
    ):
        return True
    words = len(cell.split())
    sentence = words > 3 or (words > 1 and cell.endswith((".", "!", "?")))
    return sentence and 2 * sum(" " in value for value in values) > len(values)


def _echoes(cell: str, values: Sequence[str]) -> int:
    """How many values of a column repeat its first cell, apart from digits."""
    pattern = re.sub(r"\d", "0", cell)
    return sum(len(value) == len(cell) and re.sub(r"\d", "0", value) == pattern for value in values)
