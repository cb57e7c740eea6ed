"""Dates that stayed text, such as ``2014-7-1``, ``9/28/24`` or ``Jan 5, 2024 3:30 PM``.

Drift reads them leniently, to compare their distributions. Filters and constraints never do: they need a type.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from datetime import date
from typing import Final, NamedTuple

CENTURY_START: Final = 1969
"""The first year that two digits can mean, as for ``%y`` of `strptime`."""

_MONTH_NAMES: Final = (
    *("january", "february", "march", "april", "may", "june"),
    *("july", "august", "september", "october", "november", "december"),
)
_MONTHS: Final = {name[:end]: n for n, name in enumerate(_MONTH_NAMES, 1) for end in (3, None)} | {"sept": 9}
_WEEKDAY: Final = r"(?:(?:(?:mon|tues|wednes|thurs|fri|satur|sun)day|mon|tue|wed|thu|fri|sat|sun),? )?"
_YEAR: Final = r"(?P<year>\d{4}|\d\d)"
_CLOCK: Final = (
    r"(?:(?:,? |T)(?P<hour>\d\d?):(?P<minute>\d\d)(?P<second>:\d\d(?:\.\d+)?)?(?:\s?(?P<half>[ap])m)?"
    r"(?P<zone> UTC| GMT|Z| ?[-+]\d\d(?::?\d\d)?)?)?"
)
_FORMATS: Final = tuple(
    re.compile(_WEEKDAY + day + _CLOCK, re.IGNORECASE | re.ASCII)
    for day in (
        r"(?P<year>\d{4})(?P<mark>[-/.])(?P<month>\d\d?)(?P=mark)(?P<day>\d\d?)",
        r"(?P<one>\d\d?)(?P<mark>[-/.])(?P<other>\d\d?)(?P=mark)(?P<year>\d{4})",
        # With points or dashes, three short numbers are as likely a version or a code.
        r"(?P<one>\d\d?)(?P<mark>/)(?P<other>\d\d?)/(?P<year>\d\d)",
        rf"(?P<day>\d\d?)(?P<mark>[- ])(?P<month>[a-z]{{3,9}})(?P=mark){_YEAR}",
        r"(?P<month>[a-z]{3,9})\.?(?P<mark> )(?P<day>\d\d?),? (?P<year>\d{4})",
    )
)


class Reading(NamedTuple):
    """What a date leaves open: whether ``1/2/24`` begins with the day."""

    day_first: bool = False


class TextDate(NamedTuple):
    """The parts of a date as it is written."""

    year: str
    numbers: tuple[int, int]
    """The month and the day, if `has_fixed_order`. Otherwise they are in the order of the text."""
    has_fixed_order: bool
    mark: str
    """The separator."""
    clock: str
    """The time of day and the offset in ISO 8601, after a space; or empty."""

    @property
    def has_short_year(self) -> bool:
        """True if the year has two digits."""
        return len(self.year) == 2

    @property
    def is_ambiguous(self) -> bool:
        """True if the day and the month can be swapped, and that gives another date."""
        return (
            not self.has_fixed_order and self.numbers[0] != self.numbers[1] and max(self.numbers) <= len(_MONTH_NAMES)
        )

    def to_iso(self, reading: Reading) -> str | None:
        """Return the date in ISO 8601, or None if there is no such day. ``28/9/24`` begins with the day in any case."""
        month, day = self.numbers
        if not self.has_fixed_order and (reading.day_first if self.is_ambiguous else month > len(_MONTH_NAMES)):
            month, day = day, month
        year = int(self.year)
        if self.has_short_year:
            year = CENTURY_START + (year - CENTURY_START) % 100
        with suppress(ValueError):
            return date(year, month, day).isoformat() + self.clock
        return None


def split_date(text: str) -> TextDate | None:
    """Return the parts of a date, or None for any other text."""
    text = text.strip()
    found = next(filter(None, (each.fullmatch(text) for each in _FORMATS)), None)
    if found is None:
        return None
    parts = found.groupdict("")
    if "one" in parts:
        return TextDate(parts["year"], (int(parts["one"]), int(parts["other"])), False, parts["mark"], _clock(parts))
    month = int(parts["month"]) if parts["month"].isdecimal() else _MONTHS.get(parts["month"].lower())
    if month is None:
        return None
    return TextDate(parts["year"], (month, int(parts["day"])), True, parts["mark"], _clock(parts))


def _clock(parts: dict[str, str]) -> str:
    if not parts["hour"]:
        return ""
    hour = int(parts["hour"])
    if parts["half"]:
        hour = hour % 12 + (12 if parts["half"].lower() == "p" else 0)
    zone = parts["zone"].strip().upper()
    return f" {hour:02}:{parts['minute']}{parts['second'] or ':00'}{'+00:00' if zone in {'UTC', 'GMT', 'Z'} else zone}"


def infer_day_first(dates: Iterable[TextDate | None]) -> bool | None:
    """Follow the majority of the dates that have one reading, such as ``28/9/24``. Return None on a tie."""
    votes = Counter[bool]()
    for each in dates:
        if each is not None and not each.has_fixed_order:
            votes.update(is_day for is_day in (True, False) if each.numbers[is_day] <= len(_MONTH_NAMES))
    return None if votes[True] == votes[False] else votes[True] > votes[False]
