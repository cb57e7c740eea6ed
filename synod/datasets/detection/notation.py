"""The one grammar of numbers and dates, by which the detector and repair read the text of a cell.

A spreadsheet writes ``1.594,22`` and ``31.12.2024``, and neither sorts as text. Their normal forms are ``1594.22`` and
``2024-12-31``. A value such as ``1,200`` or ``1/2/2024`` has two readings. The other values of its column decide.
"""

from __future__ import annotations

import math
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Final

from synod.datasets.missing_values import MISSING

_NUMBERS: Final = {
    mark: re.compile(
        rf"([+\u2212-]?)(?=[{mark}]?\d)([1-9]\d{{0,2}}(?:[{other}'\s]\d{{3}})+|\d*)(?:[{mark}](\d*))?([eE][+-]?\d{{1,2}}|)"
    )
    for mark, other in ((".", ","), (",", "."))
}
"""By decimal mark: the sign, the whole part, the fraction and the exponent."""
_SEPARATOR: Final = re.compile(r"\D")
MAGNITUDE_MAX: Final = 1e130
"""Anything larger counts as text, because statistics of it would overflow."""
KEY_DIGITS: Final = 12
"""The significant digits of `value_key`. Parsers differ in the last digits of a float."""
_UNIT: Final = re.compile(r"\s?[%$\u20ac\u00a3\u00a5]\s?")
_DATE: Final = re.compile(r"(?i)(\d\d?)([./-])(\d\d?)\2(\d{4})(?:,? (\d\d?):(\d\d)(:\d\d)?(?:\s?([ap])m)?)?")
_YEAR_FIRST: Final = re.compile(r"(\d{4})([./-])(\d\d?)\2(\d\d?)([ T]\d\d:.+)?")
_NANOSECONDS: Final = re.compile(r":\d\d\.\d{6}(\d{0,2}[1-9])")
"""The digits of a time that Python drops."""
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
        # A number without a point or a comma fits both marks.
        marked = [_UNIT.sub("", value.strip()) for value in texts if "." in value or "," in value]
        marks = {mark: sum(map(bool, map(pattern.fullmatch, marked))) for mark, pattern in _NUMBERS.items()}
        dates = filter(None, map(_DATE.fullmatch, map(str.strip, texts)))
        orders = Counter(each for date in dates for each in (True, False) if int(date[3 if each else 1]) <= MONTHS)
        decimal = "" if marks["."] == marks[","] else max(marks, key=marks.__getitem__)
        day_first = None if orders[True] == orders[False] else orders[True] > orders[False]
        if floats and not decimal and not any(map(cls().is_ambiguous, texts)):
            decimal = "," if any("," in value and _NUMBERS[","].fullmatch(value) for value in floats) else "."
        return cls(decimal, day_first, floats=floats)

    def match_number(self, value: str) -> re.Match[str] | None:
        """Split a number into its parts. The other decimal mark is tried if the column's does not fit."""
        has_decimal_comma = "," in value if value in self.floats else self.decimal == ","
        first, second = (",", ".") if has_decimal_comma else (".", ",")
        return _NUMBERS[first].fullmatch(value) or _NUMBERS[second].fullmatch(value)

    def number(self, value: str) -> float:
        """Return the number that a value spells, or NaN."""
        return _to_float(self.match_number(value))

    def exact(self, value: str) -> Decimal | None:
        """Like `number`, without rounding. Return None for anything else, and for a code such as ``01067``."""
        found = self.match_number(value)
        if found is None or (len(found[2]) > 1 and found[2][0] == "0"):
            return None
        number = Decimal(_normal_form(found))
        return number if abs(number) < MAGNITUDE_MAX else None

    def normalize(self, value: str) -> str:
        """Return a number, a date or a truth value in its normal form, and anything else as it is.

        Leading zeros stay, because ``01067`` is another code than ``1067``.
        """
        if value.lower() in {"true", "false"}:
            return value.lower()
        if number := self.match_number(value):
            return _normal_form(number)
        date = _DATE.fullmatch(value)
        time = parse_time(self._iso_date(date) if date else value)
        if time is None:
            return self._iso_date(date) if date else value
        if self.in_utc and time.tzinfo is not None:
            with suppress(OverflowError):  # the first or last day that Python can represent
                time = time.astimezone(UTC)
        if nanoseconds := _NANOSECONDS.search(value):
            return time.replace(tzinfo=None).isoformat(" ", "microseconds") + nanoseconds[1]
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


@dataclass(frozen=True, slots=True)
class NumberStyle:
    """How a program writes numbers. It gives each number one spelling."""

    decimal: str = "."
    thousands: str = ""
    fraction_digits: int = 0
    """The fraction is padded with zeros to this length."""

    @classmethod
    def infer(cls, numbers: Iterable[str], notation: Notation) -> NumberStyle:
        """Return the only style that can have written all of these numbers."""
        thousands, has_comma, fraction_digits = "", False, set()
        for found in map(notation.match_number, numbers):
            if found and not found[4]:
                if not thousands and (separator := _SEPARATOR.search(found[2])):
                    thousands = separator[0]
                if found[3] and found.re is _NUMBERS[","]:
                    has_comma = True
                fraction_digits.add(len(found[3] or ""))
        return cls("," if has_comma or thousands == "." else ".", thousands, min(fraction_digits, default=0))

    def spell(self, number: Decimal) -> str:
        """Write a number. Zero has no sign, because a workbook stores none."""
        whole, _, fraction = f"{number or Decimal(0):,f}".partition(".")
        fraction = fraction.rstrip("0").ljust(self.fraction_digits, "0")
        return whole.replace(",", self.thousands) + (self.decimal + fraction if fraction else "")

    def writes(self, value: str, notation: Notation) -> bool:
        """Return True if a value is a number in this style, or in Python's scientific notation."""
        if (number := notation.exact(value)) is None:
            return False
        if "e" in value:
            return value.replace(self.decimal, ".") == repr(float(number))
        return value.removeprefix("-") == self.spell(number).removeprefix("-")


def _normal_form(number: re.Match[str]) -> str:
    sign, whole, fraction, exponent = number.groups("")
    digits = whole if whole.isdecimal() else _SEPARATOR.sub("", whole) or "0"
    return f"{sign}{digits}.{fraction.rstrip('0')}".removesuffix(".").replace("\u2212", "-") + exponent


def _to_float(number: re.Match[str] | None) -> float:
    found = math.nan if number is None else float(_normal_form(number))
    return found if abs(found) < MAGNITUDE_MAX else math.nan


def number_of(value: str) -> float:
    """Return the number of a value whose column is unknown, or NaN. It may have either mark, but no other separator."""
    found = _NUMBERS["," if "," in value else "."].fullmatch(value)
    return math.nan if found is None or _SEPARATOR.search(found[2]) else _to_float(found)


def number_readings(value: str) -> list[float]:
    """Return the numbers that a value can mean. A point separates thousands only beside a comma."""
    return [_to_float(each.fullmatch(value)) for each in _NUMBERS.values()] if "," in value else [number_of(value)]


def number_of_key(key: str) -> float | None:
    """Return the number of a `Notation.sort_key`, which may be infinite, or None if it is ordered as text."""
    try:
        return float(key)
    except ValueError:
        return None


def value_key(value: str) -> str:
    """Return one spelling for all ways in which readers write a missing value, a number, a truth value or a time."""
    value = value.strip()
    if value in MISSING:
        return ""
    if (found := _NUMBERS["."].fullmatch(value)) and not _SEPARATOR.search(found[2]):
        number = Decimal(_normal_form(found))
        return (
            NumberStyle().spell(number) if number == number.to_integral_value() else f"{float(number):.{KEY_DIGITS}g}"
        )
    if value.lower() in {"true", "false"}:
        return value.lower()
    with suppress(ValueError):
        return datetime.fromisoformat(value).isoformat()
    return value


def normalize_text(value: str) -> str:
    """Unify accents and line ends, as in a label file, so that labels match the cells of a file."""
    return unicodedata.normalize("NFC", value).replace("\r\n", "\n").replace("\r", "\n")


def parse_time(value: str) -> datetime | None:
    """Parse a date or a time that begins with the year. Return None for anything else."""
    if found := _YEAR_FIRST.fullmatch(value):
        with suppress(ValueError):
            return datetime.fromisoformat(f"{found[1]}-{found[3]:0>2}-{found[4]:0>2}{found[5] or ''}")
    return None
