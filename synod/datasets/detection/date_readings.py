"""How a constraint reads the dates that `Notation` does not, such as ``9/28/24`` and ``5 Jan 2024``.

A year of two digits may leave open the century, and whether the day comes first. No rule guesses those. The constraint
is checked under each possible `Reading`, and is undecided if their verdicts differ.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import product

from synod.datasets.detection.notation import Notation
from synod.datasets.text_dates import CENTURY_STARTS, Reading, TextDate, split_date


def split_other_date(value: str) -> TextDate | None:
    """Return the parts of a date, unless `Notation` reads it already."""
    date = split_date(value)
    return None if date is None or Notation.reads_date(value) else date


def respell(value: str, notation: Notation, reading: Reading, *, is_equality: bool = False) -> str:
    """Return a date in ISO 8601, and anything else as it is. A day that does not exist has no order, so it is empty."""
    date = split_other_date(value)
    if date is None or (is_equality and value != value.strip()):
        return value
    if notation.day_first is not None:
        reading = reading._replace(day_first=notation.day_first)
    elif not date.has_short_year:  # as in `Notation`, a date with points begins with the day
        reading = reading._replace(day_first=date.mark == ".")
    return date.to_iso(reading) or (value if is_equality else "")


def possible_readings(dates: Iterable[tuple[TextDate, Notation]]) -> list[Reading]:
    """Return the readings that can differ for some dates, each with the notation in which it is read."""
    orders, starts = {False}, {CENTURY_STARTS[0]}
    for date, notation in dates:
        if date.has_short_year:
            if date.is_ambiguous and notation.day_first is None:
                orders.add(True)
            if min(CENTURY_STARTS) % 100 <= int(date.year) < max(CENTURY_STARTS) % 100:
                starts.update(CENTURY_STARTS)
    return [Reading(*each) for each in product(sorted(orders), sorted(starts, reverse=True))]
