"""Heuristics that find the header among the first rows of a table. They report each uncertain result as a guess."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from replica.text.plurals import counted
from synod.datasets.content.options import ReadOptions, Warn, describe_guess
from synod.datasets.missing_values import MISSING
from synod.datasets.simple_csv import COLUMN_NAME, count_filled, is_group_row
from synod.filestore.errors import NotATable

Row = list[str]

TYPED_SHARE_MIN: Final = 0.8

_CELL_KINDS: Final = re.compile(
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
_WORD: Final = re.compile(r"\w+")
_PHRASES: Final = (re.compile(r".*[.!]"), re.compile(r"\d+ \D+"))
_NULL_VALUES: Final = frozenset(("", *MISSING))


def classify_cell(cell: str) -> str:
    """Return the kind of value that a cell looks like, such as ``number``; empty for ordinary text."""
    found = _CELL_KINDS.fullmatch(cell.strip()) if len(cell) < 500 else None
    return (found.lastgroup or "") if found else ""


def _profile_columns(first: Row, body: Sequence[Row]) -> list[tuple[str, list[str], str]]:
    """Return each column's first cell, the values below it, and their dominant kind."""
    found = []
    for index, cell in enumerate(first):
        values = [value for row in body if index < len(row) and (value := row[index].strip()) not in _NULL_VALUES]
        kinds = [classify_cell(value) for value in values]
        kind = max(sorted(set(kinds)), key=kinds.count, default="")
        found.append((cell.strip(), values, kind if kinds.count(kind) >= TYPED_SHARE_MIN * len(kinds) else ""))
    return found


def is_evident_header(first: Row, body: Sequence[Row]) -> bool:
    """Return True if a cell of the row differs in kind from the numbers, dates or the like below it."""
    columns = _profile_columns(first, body)
    return any(kind and cell not in _NULL_VALUES and classify_cell(cell) != kind for cell, _, kind in columns)


def is_evident_data(row: Row, body: Sequence[Row]) -> bool:
    """Return True if the row is as wide as the body, and has numbers, dates or the like in the same columns."""
    if not body or len(row) != len(body[0]) or 2 * count_filled(row) <= len(row) or is_evident_header(row, body):
        return False
    columns = _profile_columns(row, body)
    return any(kind and classify_cell(cell) == kind and not _YEAR.fullmatch(cell) for cell, _, kind in columns)


def find_header(rows: Sequence[Row], options: ReadOptions, warn: Warn) -> tuple[int, list[str]]:
    """Return the index of the first data row, and the column names, which may be empty."""
    header = False if options.header is None and options.names is not None else options.header
    start = 0 if header is False else next((index for index, row in enumerate(rows) if count_filled(row)), len(rows))
    if header is None and options.skip_rows is None:
        start = _skip_titles(rows, start, warn)
    if not (table := [row for row in rows[start:] if count_filled(row)]):
        raise NotATable("is empty")
    if header is None:
        header = _is_header(table[0], table[1:], warn)
    names = [cell.strip() for cell in table[0]] if header else [""] * max(map(len, table))
    if options.names is not None:
        if len(options.names) != len(names):
            raise NotATable(f"has {counted(len(names), 'column')}, and the option names has {len(options.names)}")
        names = list(options.names)
    return start + bool(header), names


def fill_names(names: Sequence[str]) -> tuple[str, ...]:
    """Replace empty names with ``column N``."""
    return tuple(name or f"column {number}" for number, name in enumerate(names, 1))


def _skip_titles(rows: Sequence[Row], start: int, warn: Warn) -> int:
    """Skip titles, comments and names of column groups."""
    indexes = [index for index in range(start, len(rows)) if count_filled(rows[index])]
    width = max((count_filled(rows[index]) for index in indexes if not rows[index][0].startswith("#")), default=0)
    count = 0
    while count + 1 < len(indexes) and _is_title(rows[indexes[count]], rows[indexes[count + 1]], width):
        count += 1
    if not count:
        return start
    first, *body = (rows[index] for index in indexes[count:])
    set_apart = indexes[count] > indexes[count - 1] + 1
    groups = count_filled(rows[indexes[count - 1]]) > 1 and all(map(COLUMN_NAME.fullmatch, first))
    # A single word may name the first column, and a row that also holds a value of its column's kind may be data.
    word = count == 1 and _WORD.fullmatch(rows[start][0].strip()) is not None
    valued = any(
        kind and classify_cell(cell) == kind and not _YEAR.fullmatch(cell)
        for cell, _, kind in _profile_columns(first, body)
    )
    comments = all(rows[index][0].startswith("# ") for index in indexes[:count])
    if not ((is_evident_header(first, body) and not word and not valued) or set_apart or groups or comments):
        advice = "set skip_rows (--skip-rows) to confirm, or header (--header)"
        warn(describe_guess(f"the first {count} row(s) were taken for a title", advice))
    return indexes[count]


def _is_title(row: Row, below: Row, width: int) -> bool:
    if width < 2:
        return False
    if row[0].startswith("#") and len(row) != width:
        return True
    if count_filled(row) == 1 and row[0].strip():
        return len(row) == 1 or not classify_cell(row[0])
    return is_group_row(row, below, width)


def _is_header(first: Row, body: Sequence[Row], warn: Warn) -> bool:
    if is_evident_header(first, body):
        return True
    columns = _profile_columns(first, body)
    typed = [(cell, values) for cell, values, kind in columns if classify_cell(cell) and (kind or not values)]
    cells = [cell for cell, _ in typed]
    if typed and all(_is_year_above_amounts(cell, values) for cell, values in typed):
        if len(cells) > 1 and cells in (sorted(set(cells)), sorted(set(cells), reverse=True)):
            return True  # one column per year
        header = True
    elif _are_column_years(cells):
        raise NotATable(
            f"the first row has {', '.join(cells[:3])}, which may name the columns or be data: set "
            " the option header (--header or --no-header)"
        )
    elif _are_column_numbers(cells, first):
        if not first[0].strip():
            return True  # a frame with an index and numbered columns
        header = True
    elif typed or any(kind and cell in MISSING for cell, _, kind in columns):
        header = False
    elif any(kind and not cell for cell, _, kind in columns[1:]):  # only an index has no name, and it comes first
        header = True
    else:
        others = [row for row in body if row != first]
        lookalikes = max(_count_lookalikes(cell, values) for cell, values, _ in _profile_columns(first, others))
        if not lookalikes and not any(_is_prose(cell, values) for cell, values, _ in columns):
            return True
        header = lookalikes < 2
    reading = "and was taken for the header" if header else "so no header was assumed"
    warn(describe_guess(f"the first row looks like data, {reading}", "set header (--header or --no-header)"))
    return header


def _is_year_above_amounts(cell: str, values: Sequence[str]) -> bool:
    """Return True for a year above values that are not all years. Some amounts may look like one."""
    return bool(_YEAR.fullmatch(cell)) and not (values and all(map(_YEAR.fullmatch, values)))


def _are_column_years(cells: Sequence[str]) -> bool:
    """Return True if the cells are years at equal distances, or two that follow each other."""
    if len(cells) < 2 or not all(map(_YEAR.fullmatch, cells)):
        return False
    steps = {abs(int(after) - int(before)) for before, after in pairwise(cells)}
    return steps == {1} or (len(cells) > 2 and len(steps) == 1 and steps != {0})


def _are_column_numbers(cells: Sequence[str], first: Row) -> bool:
    """Return True if the cells number the columns: 0, 1, 2."""
    if len(cells) < 2 or not all(cell.isdecimal() and len(cell) < 9 for cell in cells):
        return False
    consecutive = all(int(after) == int(before) + 1 for before, after in pairwise(cells))
    return consecutive and (cells[0] == "0" or (cells[0] == "1" and len(first) > len(cells) > 2))


def _is_prose(cell: str, values: Sequence[str]) -> bool:
    """Return True if the cell and its column are sentences or addresses; not for a question above short answers."""
    if any(
        pattern.fullmatch(cell) and 2 * sum(map(bool, map(pattern.fullmatch, values))) > len(values)
        for pattern in _PHRASES
    ):
        return True
    words = len(cell.split())
    sentence = words > 3 or (words > 1 and cell.endswith((".", "!", "?")))
    return sentence and 2 * sum(" " in value for value in values) > len(values)


def _count_lookalikes(cell: str, values: Sequence[str]) -> int:
    """Count the values that equal the column's first cell apart from their digits."""
    pattern = re.sub(r"\d", "0", cell)
    return sum(len(value) == len(cell) and re.sub(r"\d", "0", value) == pattern for value in values)
