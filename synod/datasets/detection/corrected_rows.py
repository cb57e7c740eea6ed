"""Matches corrected rows that are Python values with a table's rows and cells.

pandas changes unedited cells: 181 becomes 181.0 beside a gap, ``NA`` becomes NaN, and `dropna` leaves an index that
is no longer the position. None of that is a correction.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Mapping, Sequence
from datetime import date, timedelta
from decimal import Decimal
from numbers import Integral
from typing import Any, Final

import numpy as np

from synod.datasets.detection.cells import FRACTIONAL, Column, text
from synod.datasets.detection.notation import KEY_DIGITS, NumberStyle, normalize_text, parse_time, value_key
from synod.datasets.detection.row_index import RowIndex
from synod.datasets.detection.table import Table, TableError, position
from synod.datasets.missing_values import MISSING

PARSER_TOLERANCE: Final = 1e-14
"""Parsers differ in the last digits of a float."""
LEADING_ZEROS_FACTOR: Final = 100
"""pandas counts the zeros of 0.0001 among the digits that it reads, so it loses more of a number below 1."""

CLEAR_FACTOR: Final = 3
"""One reading of an index is clearly better if this many times more values speak for it, and at least this many."""

CANDIDATES_MAX: Final = 100
"""An index label that more rows share names a group, not a row. Comparing them all would take quadratic time."""

_READ_AS_NULL: Final = frozenset({"", "<NA>", "NaT", *MISSING})
"""No reader empties a word such as ``unknown``, so that is a correction."""

_Row = Mapping[int, Any]
"""Values by the position of their column."""

_ADVICE: Final = (
    "No label was used. Call reset_index(drop=True) on the table before you take rows from it, or give a mapping of "
    "zero-based positions to rows"
)


def spell_cell(table: Table, row: int, place: int, cell: Any, *, in_frame: bool = False) -> str:
    """Return the table's own text if a cell has its value, and otherwise the text of the correction."""
    column, held, spelling = table.columns[place], table.value(row, place), text(cell)
    is_unparsed = column.is_unparsed
    if spelling == held or isinstance(cell, str):
        return held if table.unparsed and normalize_text(spelling) == held else spelling
    if not spelling:
        # In a mapping, None is the user's way to say that a placeholder should be empty.
        is_null = held in table.missing or (is_unparsed and held.strip() in _READ_AS_NULL)
        return held if is_null and (in_frame or cell is not None) else ""
    if isinstance(cell, bool | np.timedelta64) or not isinstance(cell, (Integral, *FRACTIONAL)):
        return held if _has_value(column, held, cell) else spelling
    # Elsewhere the number 12 is a correction of the text 12.0.
    is_integer = "." not in held and NumberStyle().writes(held, column.notation)
    is_value = is_integer or held in column.floats or (is_unparsed and (in_frame or column.style is not None))
    return held if is_value and _has_number(column, held, cell) else _spell_number(column, cell)


def _has_value(column: Column, held: str, cell: Any) -> bool:
    """Return True if a cell's text is another spelling of a truth value, a time or a duration."""
    if isinstance(cell, bool | np.bool_):
        return column.is_unparsed and held.lower() == str(cell).lower()
    if isinstance(cell, date | np.datetime64):
        time = parse_time(held) or (parse_time(column.notation.normalize(held)) if column.is_unparsed else None)
        return time is not None and time == parse_time(str(cell))
    if isinstance(cell, timedelta):  # pandas has a spelling of its own, and a workbook stores days
        is_in_days = column.is_unparsed and _has_number(column, held, cell / timedelta(days=1))
        return is_in_days or timedelta.__str__(cell) == held
    return hasattr(cell, "ordinal") and str(cell.ordinal) == held  # Parquet stores the ordinal of pandas' `Period`


def _has_number(column: Column, held: str, cell: Any) -> bool:
    if isinstance(cell, Integral | Decimal):  # floats would take long ids for equal
        found = column.notation.match_number(held.strip())
        return found is not None and Decimal(column.notation.normalize(found[0])) == Decimal(str(cell))
    one, other = column.notation.number(held.strip()), float(cell)
    with np.errstate(over="ignore"):
        if isinstance(cell, np.float32 | np.float16):
            return bool(type(cell)(one) == cell)
        if one == other or not (one % 1 and other % 1):
            return one == other
        if _is_widened(one, other) or _is_widened(other, one):
            return True
    return math.isclose(one, other, rel_tol=PARSER_TOLERANCE * (LEADING_ZEROS_FACTOR if abs(one) < 1 else 1))


def _is_widened(number: float, wide: float) -> bool:
    """Return True for 44.1 and its float32 44.099998474121094. A short one, such as 1234567.5, may be a correction."""
    return float(np.float32(number)) == wide != float(f"{wide:.{KEY_DIGITS}g}")


def _spell_number(column: Column, cell: Any) -> str:
    is_whole = not isinstance(cell, Integral) and abs(float(cell)) < 2**53 and cell == int(cell)
    if is_whole and column.omits_zero_fraction:
        return str(int(cell))
    return str(cell).replace(".", ",") if column.notation.decimal == "," else str(cell)


def match_frame(table: Table, frame: Any, positions: Sequence[int] | TableError) -> list[tuple[int, int, str]]:
    """Return the row, the column and the right value of each cell of a pandas frame.

    Its index has two readings: as ``positions``, unless that is the reason why it has none, and as labels of the
    table's own index.

    Raises:
        TableError: No reading fits, or the cells do not decide between the two.
    """
    places = [position(str(name), table.names) for name in frame.columns]
    rows = [dict(zip(places, cells, strict=True)) for cells in frame.astype(object).to_numpy()]
    for place, dtype in zip(places, frame.dtypes, strict=True):
        if (stored := getattr(dtype, "numpy_dtype", dtype).type) in {np.float16, np.float32}:  # `astype` widened them
            for row in rows:
                row[place] = stored(row[place]) if text(row[place]) else None
    by_label, ambiguity = _look_up(table, list(frame.index), rows)
    if isinstance(positions, TableError):
        if by_label is None:
            raise positions
        chosen: Sequence[int] = by_label
    elif by_label is None or by_label == list(positions):
        chosen = positions
    else:
        chosen = _choose_reading(table, rows, positions, by_label)
    if ambiguity and list(chosen) == by_label:
        raise TableError(f"{ambiguity}. {_ADVICE}")
    _require_own_rows(table, rows, chosen)
    return [
        (number, place, spell_cell(table, number, place, cell, in_frame=True))
        for number, row in zip(chosen, rows, strict=True)
        for place, cell in row.items()
    ]


def _agreeing(table: Table, number: int, row: _Row) -> set[int]:
    """Return the columns in which a row has the values of the table's row ``number``."""
    return {k for k, cell in row.items() if spell_cell(table, number, k, cell, in_frame=True) == table.value(number, k)}


def _is_near(row: _Row, agreeing_count: int) -> bool:
    """Return True if so few cells differ that they may well be corrections."""
    return len(row) - agreeing_count <= max(1, len(row) / 3)


def _look_up(table: Table, labels: Sequence[Hashable], rows: Sequence[_Row]) -> tuple[list[int] | None, str]:
    """Return the rows that the table's index gives these labels, or None if it lacks one, and any ambiguity."""
    try:
        candidates: dict[Hashable, list[int]] = {label: [] for label in labels}
        for number, label in enumerate(table.index):
            if label in candidates:
                candidates[label].append(number)
    except TypeError:  # an index of lists
        return None, ""
    if not all(candidates.values()):
        return None, ""
    found, ambiguity = [], ""
    for label, row in zip(labels, rows, strict=True):
        numbers = candidates[label]  # several after `concat`
        counts = [len(_agreeing(table, number, row)) for number in numbers[:CANDIDATES_MAX]]
        best = max(counts)
        found.append(numbers[counts.index(best)])
        is_unclear = best < len(row) and (counts.count(best) > 1 or 2 * best <= len(row))
        # A correction may have made the row equal to another with its label. A match at its position has both readings.
        is_position = isinstance(label, int | np.integer) and int(label) == found[-1]
        has_rival = not is_position and any(count < best and _is_near(row, count) for count in counts)
        if len(numbers) > 1 and (is_unclear or has_rival or len(numbers) > CANDIDATES_MAX):
            ambiguity = ambiguity or f"the corrected row {label!r} is ambiguous: {len(numbers)} rows have that index"
    return found, ambiguity


def _choose_reading(table: Table, rows: Sequence[_Row], *readings: Sequence[int]) -> Sequence[int]:
    agreeing = [
        {(at, k) for at, number in enumerate(reading) for k in _agreeing(table, number, rows[at])}
        for reading in readings
    ]
    # Distinct values are counted, because a correction to a column's usual value agrees with most other rows.
    evidence = [len({(k, text(rows[at][k])) for at, k in own - other}) for own, other in (agreeing, agreeing[::-1])]
    best = evidence.index(max(evidence))
    is_clear = max(evidence) >= CLEAR_FACTOR * max(min(evidence), 1)
    if not is_clear or 2 * len(agreeing[best]) <= sum(map(len, rows)):
        raise TableError(
            "the corrected rows are ambiguous: their index names other rows in the table's index than as positions, "
            f"and their cells do not show which is meant. {_ADVICE}"
        )
    return readings[best]


def _require_own_rows(table: Table, rows: Sequence[_Row], numbers: Sequence[int]) -> None:
    """Refuse rows that were numbered afresh, or whose table has lost its index, as a file does."""
    differing = [(n, row) for n, row in zip(numbers, rows, strict=True) if len(_agreeing(table, n, row)) < len(row)]
    # A correction of few cells may well make a row equal to another, such as its duplicate.
    far = [(n, row) for n, row in differing if not _is_near(row, len(_agreeing(table, n, row)))]
    if 2 * len(far) <= len(differing):
        return
    keys = [[value_key(each.notation.normalize(value)) for value in each.values] for each in table.columns]
    by_value = [np.array(own, object)[each.codes].tolist() for own, each in zip(keys, table.columns, strict=True)]
    index, moved = RowIndex(Table.from_cells(table.names, by_value)), []
    for number, row in far:
        cells = {k: _key_of(table.columns[k], cell) for k, cell in row.items()}
        equal = index.rows_with({k: key for k, key in cells.items() if index.count(k, key)} or cells)
        if len(equal) == 1 and len(_agreeing(table, equal[0], row)) == len(row):
            moved.append(f"counting from 0, row {number} has the values of row {equal[0]}")
    if len(moved) > 1 and 2 * len(moved) > len(differing):
        raise TableError(f"the corrected rows are other rows of the table ({moved[0]}). {_ADVICE}")


def _key_of(column: Column, cell: Any) -> str:
    return value_key(column.notation.normalize(cell) if isinstance(cell, str) else text(cell))
