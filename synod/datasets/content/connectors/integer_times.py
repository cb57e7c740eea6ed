"""Integers that are declared as times: the digits of a format such as ``%d%m%Y``, or a count since 1970."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import datetime
from itertools import accumulate, pairwise, product
from typing import Any, Final

import pyarrow.compute as pc

YEAR_MIN: Final = 1000

_DIGITS_FORMAT: Final = re.compile(r"(%[YymdHIMS])+")
_DAY_US: Final = 86_400 * 10**6
_YEAR_US: Final = 365 * _DAY_US
_CALENDAR_DAYS: Final = range(-719_162, 2_932_897)
"""The years 1 to 9999, in days since 1970."""


def restore_zeros(cells: Any, time_format: str) -> Any:
    """Restore the leading zeros that an integer has lost, where that gives a valid time: 1122024 is 01122024."""
    if not _DIGITS_FORMAT.fullmatch(time_format):
        return cells
    padded = pc.utf8_lpad(cells, _full_width(time_format), "0")
    if padded.equals(cells):
        return cells
    times = pc.strptime(padded, time_format, "s", error_is_null=True)
    is_valid = pc.and_(pc.equal(pc.strftime(times, time_format), padded), pc.greater_equal(pc.year(times), YEAR_MIN))
    return pc.if_else(pc.fill_null(is_valid, False), padded, cells)


def find_ambiguous_digits(cells: Any, time_format: str) -> str | None:
    """Return a cell with several readings, if the column also omits zeros inside its times, as in 2024111."""
    if not _DIGITS_FORMAT.fullmatch(time_format):
        return None
    width = _full_width(time_format)
    short = pc.unique(cells.filter(pc.less(pc.utf8_length(cells), width)))
    if not pc.less(pc.utf8_length(restore_zeros(short, time_format)), width).true_count:
        return None
    return next((cell for cell in short.to_pylist() if len(_readings(cell, time_format)) > 1), None)


def find_misread_count(counts: Any, kind: str) -> int | None:
    """Return an integer that is evidently not in Arrow's unit, which is days for dates and microseconds for times.

    Read as microseconds, all seconds and milliseconds land within a year of 1970, and nanoseconds after the year 9999.
    """
    low, high = pc.min_max(counts).as_py().values()
    if not low and not high:
        return None
    extreme: int = max(low, high, key=abs)
    if kind == "date32":
        return None if extreme in _CALENDAR_DAYS else extreme
    return None if abs(extreme) >= _YEAR_US and extreme // _DAY_US in _CALENDAR_DAYS else extreme


def _full_width(time_format: str) -> int:
    return len(time_format.replace("%Y", "YYYY"))


def _readings(cell: str, time_format: str) -> set[datetime]:
    """Return the times that result from each way to divide the digits among the fields."""
    fields, found = re.findall("%.", time_format), set()
    for widths in product(*({"%Y": [4], "%y": [2]}.get(each, [1, 2]) for each in fields)):
        if sum(widths) == len(cell):
            parts = [cell[start:end] for start, end in pairwise(accumulate(widths, initial=0))]
            with suppress(ValueError):
                found.add(datetime.strptime(" ".join(parts), " ".join(fields)))  # noqa: DTZ007 - only counted
    return found
