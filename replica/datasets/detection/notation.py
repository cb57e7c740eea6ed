"""Normalizes the spelling of numbers and dates, so that constraints compare their values.

The detector keeps cells as text. A spreadsheet writes ``1.594,22`` and ``31.12.2024``, and neither sorts as text. Their
normal forms are ``1594.22`` and ``2024-12-31``. A value such as ``1,200`` or ``1/2/2024`` has two readings. The other
values of its column decide between them.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

_NUMBERS: Final = {
    ".": re.compile(r"([+\u2212-]?)([1-9]\d{0,2}(?:[,'\s]\d{3})+|\d+)(?:\.(\d+))?"),
    ",": re.compile(r"([+\u2212-]?)([1-9]\d{0,2}(?:[.'\s]\d{3})+|\d+)(?:,(\d+))?"),
}
"""By decimal mark: the sign, the whole part and the fraction."""
_UNIT: Final = re.compile(r"\s?[%$\u20ac\u00a3\u00a5]\s?")
_DATE: Final = re.compile(r"(?i)(\d\d?)([./-])(\d\d?)\2(\d{4})(?:,? (\d\d?):(\d\d)(:\d\d)?(?:\s?([ap])m)?)?")
_YEAR_FIRST: Final = re.compile(r"(\d{4})([./-])(\d\d?)\2(\d\d?)([ T]\d\d:.+)?")
_MONTH: Final = re.compile(r"(?i)(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*\.?[ -]\d")
_SORTABLE: Final = re.compile(r"\d{4}[-/]\d\d(?!\d)|\d\d:\d\d(:\d\d)?$")
"""Dates and times whose order is that of their text."""
MONTHS: Final = 12


@dataclass(frozen=True, slots=True)
class Notation:
    """How a column writes numbers and dates. An empty field means that its values do not show it."""

    decimal: str = ""
    day_first: bool | None = None
    in_utc: bool = False
    """Whether times with a zone are converted to UTC. Otherwise they keep their local time."""
    floats: frozenset[str] = frozenset()
    """The values that the source stores as numbers. They have no thousands separators, whatever `decimal` is."""

    @classmethod
    def infer(cls, values: Iterable[str], floats: frozenset[str] = frozenset()) -> Notation:
        """Follow the majority of the text values that have only one reading.

        The spelling of ``floats`` says nothing about the text beside them, so it counts only if no text depends on it.
        """
        texts = [value for value in values if value not in floats]
        marks, orders = Counter[str](), Counter[bool]()
        for value in texts:
            bare = _UNIT.sub("", value.strip())
            marks.update(mark for mark, pattern in _NUMBERS.items() if pattern.fullmatch(bare))
            if date := _DATE.fullmatch(value.strip()):
                orders.update(each for each in (True, False) if int(date[3 if each else 1]) <= MONTHS)
        decimal = "" if marks["."] == marks[","] else max(marks, key=marks.__getitem__)
        day_first = None if orders[True] == orders[False] else orders[True] > orders[False]
        if floats and not decimal and not any(map(cls().is_ambiguous, texts)):
            decimal = "," if any("," in value and _NUMBERS[","].fullmatch(value) for value in floats) else "."
        return cls(decimal, day_first, floats=floats)

    def normalize(self, value: str) -> str:
        """Return a number, a date or a truth value in its normal form, and anything else as it is.

        Leading zeros stay, because ``01067`` is another code than ``1067``.
        """
        if value.lower() in {"true", "false"}:
            return value.lower()
        has_decimal_comma = "," in value if value in self.floats else self.decimal == ","
        for mark in (",", ".") if has_decimal_comma else (".", ","):
            if number := _NUMBERS[mark].fullmatch(value):
                whole, fraction = re.sub(r"\D", "", number[2]), (number[3] or "").rstrip("0")
                return f"{number[1]}{whole}.{fraction}".removesuffix(".").replace("\u2212", "-")
        date = _DATE.fullmatch(value)
        time = parse_time(self._iso_date(date) if date else value)
        if time is None:
            return self._iso_date(date) if date else value
        if self.in_utc and time.tzinfo is not None:
            with suppress(OverflowError):  # the first or last day that Python can represent
                time = time.astimezone(UTC)
        return str(time.replace(tzinfo=None)).removesuffix(" 00:00:00")

    def sort_key(self, value: str) -> str:
        """Like `normalize`, but also remove the currency or percent sign of a number."""
        bare = _UNIT.sub("", value.strip())
        is_number = any(pattern.fullmatch(bare) for pattern in _NUMBERS.values())
        return self.normalize(bare if is_number or _DATE.fullmatch(bare) else value)

    def is_ambiguous(self, value: str) -> bool:
        """Return True if the value has two readings, and `sort_key` guesses. A date with points begins with the day."""
        if date := _DATE.fullmatch(value.strip()):
            first, second = int(date[1]), int(date[3])
            return self.day_first is None and date[2] != "." and first != second and max(first, second) <= MONTHS
        if self.decimal or value in self.floats:
            return False
        return Notation(".").sort_key(value) != Notation(",").sort_key(value)

    def _iso_date(self, date: re.Match[str]) -> str:
        day_first = date[2] == "." if self.day_first is None else self.day_first
        day, month = (int(date[1]), int(date[3])) if day_first else (int(date[3]), int(date[1]))
        if month > MONTHS:
            day, month = month, day
        text = f"{date[4]}-{month:02}-{day:02}"
        if date[5] is None:
            return text
        hour = int(date[5])
        if date[8]:
            hour = hour % 12 + (12 if date[8].lower() == "p" else 0)
        return f"{text} {hour:02}:{date[6]}{date[7] or ':00'}"


def parse_time(value: str) -> datetime | None:
    """Parse a date or a time that begins with the year. Return None for anything else."""
    if found := _YEAR_FIRST.fullmatch(value):
        with suppress(ValueError):
            return datetime.fromisoformat(f"{found[1]}-{found[3]:0>2}-{found[4]:0>2}{found[5] or ''}")
    return None


def find_unordered(keys: Sequence[str]) -> int | None:
    """Return the position of a sort key such as ``12 oz`` or ``Jan 5, 2024``, whose order as text is not its value's.

    A key such as ``EUR 5`` counts only beside numbers or dates. Elsewhere it is a code, which is ordered as text.
    """
    texts = {position: key for position, key in enumerate(keys) if not _is_ordered(key)}
    for position, key in texts.items():
        is_mixed = len(texts) < len(keys) and any(map(str.isdigit, key))
        if is_mixed or key.lstrip(" +-.($\u20ac\u00a3\u00a5")[:1].isdigit() or _MONTH.match(key):
            return position
    return None


def _is_ordered(key: str) -> bool:
    try:
        float(key)
    except ValueError:
        return bool(_SORTABLE.match(key))
    return True
