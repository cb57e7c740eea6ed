"""Rows of a table that are none of its data: units below the header, totals below the last row.

Read as data they would change what a model learns, and which values count as errors. Nothing is left out in silence,
for rows are counted: who reads the table refuses it and says what to delete. So only what is certain counts: units
stand in columns of numbers alone, and totals are the sums of their columns.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from math import isclose
from typing import Final

ROWS_MIN: Final = 3
"""With fewer rows, nothing is certain."""

ROWS_LOOKED_AT: Final = 200
NUMBERS_SHARE_MIN: Final = 0.8
"""A column of numbers has at least this share of them among what is filled."""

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


def misplaced(names: Sequence[str], rows: Sequence[Sequence[str]]) -> str | None:
    """What is wrong, and what to do, if the first or the last of the rows, all as wide as the header, is no data."""
    if len(rows) <= ROWS_MIN:
        return None
    if _are_units(rows[0], rows[1:]):
        shown = ", ".join(cell.strip() for cell in rows[0] if cell.strip())
        return f"the first row below the header holds units ({shown}), no data: delete it, or put them into the names"
    if column := _summed(rows[-1], rows[:-1]):
        return f"the last row holds totals (that of {names[column]}, for one), no data: delete it"
    return None


def may_be_totals(row: Sequence[str]) -> bool:
    """Return True if the row is labelled as a total; only then does `misplaced` need all rows."""
    label = next((cell.strip() for cell in row if cell.strip()), "")
    return _TOTAL.fullmatch(label.rstrip(":").rstrip()) is not None


def _are_units(first: Sequence[str], others: Sequence[Sequence[str]]) -> bool:
    """Does the row name units, above numbers, and nothing else?"""
    filled = [(column, cell.strip()) for column, cell in enumerate(first) if cell.strip()]
    for column, cell in filled:
        below = [row[column].strip() for row in others[:ROWS_LOOKED_AT]]
        if not _UNIT.fullmatch(cell) or cell in below or not _is_numeric(below):
            return False
    return bool(filled)


def _is_numeric(cells: Sequence[str]) -> bool:
    filled = [cell for cell in cells if cell]
    return bool(filled) and sum(_number(cell) is not None for cell in filled) >= NUMBERS_SHARE_MIN * len(filled)


def _summed(last: Sequence[str], others: Sequence[Sequence[str]]) -> int:
    """A column whose sum stands in the last row, if that is called a total and has sums alone; else 0."""
    filled = [column for column, cell in enumerate(last) if cell.strip()]
    if len(filled) < 2 or not may_be_totals(last):
        return 0
    for column in filled[1:]:
        total = _number(last[column])
        parts = [_number(row[column]) for row in others if row[column].strip()]
        if total is None or not parts or not all(part is not None for part in parts):
            return 0
        if not isclose(total, sum(part for part in parts if part is not None), rel_tol=1e-9, abs_tol=1e-9):
            return 0
    return filled[1]


def _number(cell: str) -> Decimal | None:
    """What a cell says if that is a number; a comma alone is taken for its point."""
    text = cell.strip()
    if "." not in text and text.count(",") == 1:
        text = text.replace(",", ".")
    try:
        number = Decimal(text)
    except InvalidOperation:
        return None
    return number if number.is_finite() else None
