"""Detection of non-data rows in a table: a row of units below the header, or a row of totals at the end.

Read as data, such rows would change what a model learns and which values count as errors. Dropping them silently would
shift row numbers, so the reader rejects the table and says what to delete. Only certain cases are reported: units must
be above numeric columns, and totals must equal the sums of their columns.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from math import isclose
from typing import Final

ROWS_MIN: Final = 3
"""Tables with at most this many rows are not checked."""

SAMPLE_ROWS: Final = 200
NUMBERS_SHARE_MIN: Final = 0.8
"""A column is numeric if at least this fraction of its non-empty cells are numbers."""

_TOTAL: Final = re.compile(
    r"(grand |sub)?totals?|totale?s?|(total )?sum|(gesamt)?summe|gesamt|insgesamt|somme|suma|soma|итого|всего"
    r"|合计|合計|总计|総計",
    re.IGNORECASE,
)
_UNIT: Final = re.compile(
    r"[-–—%‰$€£¥₹]|[(\[][^()\[\]]{1,20}[)\]]"
    r"|[yzafpnuµμmcdhkMGTPEZY]?(m|g|s|A|K|mol|cd|L|l|V|W|J|N|Pa|Hz|Ω|C|F|T|B|bit|Wh|eV|bar|cal)[²³23]?"
    r"|°[CF]?|[KMGTP]i?B|min|h|hrs?|days?|years?|yrs?|months?|ft|in|lbs?|oz|mi|mph|km/h|m/s|ha|t|rpm|ppm|dB"
    r"|USD|EUR|GBP|CHF|JPY|CNY|INR"
)


def describe_non_data_row(names: Sequence[str], rows: Sequence[Sequence[str]]) -> str | None:
    """Return an error message if the first or last row is not data. Rows must be as wide as the header."""
    if len(rows) <= ROWS_MIN:
        return None
    if _are_units(rows[0], rows[1:]):
        units = ", ".join(cell.strip() for cell in rows[0] if cell.strip())
        return f"the first row below the header holds units ({units}), not data: delete it, or move them to the header"
    if column := _total_column(rows[-1], rows[:-1]):
        return f"the last row holds totals (of {names[column]}, for example), not data: delete it"
    return None


def may_be_totals(row: Sequence[str]) -> bool:
    """Return True if the row is labelled as a total; only then does `describe_non_data_row` need all rows."""
    label = next((cell.strip() for cell in row if cell.strip()), "")
    return _TOTAL.fullmatch(label.rstrip(":").rstrip()) is not None


def _are_units(first: Sequence[str], others: Sequence[Sequence[str]]) -> bool:
    """Return True if every non-empty cell of the row is a unit above a numeric column."""
    filled = [(column, cell.strip()) for column, cell in enumerate(first) if cell.strip()]
    for column, cell in filled:
        below = [row[column].strip() for row in others[:SAMPLE_ROWS]]
        if not _UNIT.fullmatch(cell) or cell in below or not _is_numeric(below):
            return False
    return bool(filled)


def _is_numeric(cells: Sequence[str]) -> bool:
    filled = [cell for cell in cells if cell]
    return bool(filled) and sum(_parse_number(cell) is not None for cell in filled) >= NUMBERS_SHARE_MIN * len(filled)


def _total_column(last: Sequence[str], others: Sequence[Sequence[str]]) -> int:
    """Return the index of a summed column if the last row is labelled as a total and holds only sums, else 0."""
    filled = [column for column, cell in enumerate(last) if cell.strip()]
    if len(filled) < 2 or not may_be_totals(last):
        return 0
    for column in filled[1:]:
        total = _parse_number(last[column])
        parts = [_parse_number(row[column]) for row in others if row[column].strip()]
        if total is None or not parts or not all(part is not None for part in parts):
            return 0
        if not isclose(total, sum(part for part in parts if part is not None), rel_tol=1e-9, abs_tol=1e-9):
            return 0
    return filled[1]


def _parse_number(cell: str) -> Decimal | None:
    """Parse a finite number, or return None. A single comma is read as a decimal point."""
    text = cell.strip()
    if "." not in text and text.count(",") == 1:
        text = text.replace(",", ".")
    try:
        number = Decimal(text)
    except InvalidOperation:
        return None
    return number if number.is_finite() else None
