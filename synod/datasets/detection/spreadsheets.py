"""Recognizes numbers and dates that a spreadsheet has reformatted for its locale."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import cached_property
from typing import Final

from synod.datasets.detection.cells import Column
from synod.datasets.detection.notation import number_of, number_readings
from synod.datasets.detection.values import form as form_of

REWRITTEN: Final = (
    "corrections that lose digits or have an unusual format are not applied: {}. A spreadsheet may have rewritten "
    "them. If they are meant, pass reformat=True (--reformat)"
)

_DATES: Final = ("%Y-%m-%d", "%d-%m-%Y", "%m-%d-%Y", "%d-%m-%y", "%m-%d-%y", "%d-%b-%Y", "%d-%b-%y")
_OTHER_DATES: Final = ("%b-%d-%Y", "%B-%d-%Y", "%d-%B-%Y", "%Y-%m", "%m-%Y", "%b-%y", "%b-%Y", "%B-%Y")
_DAYS: Final = ("%d-%b", "%b-%d", "%m-%d", "%d-%m")
"""A spreadsheet takes these for dates of the current year."""
_NO_YEAR: Final = 1904
"""Stands for the year of such a date. It is a leap year."""
_CLOCK: Final = re.compile(r"(?i)(?:^|[T ])(\d{1,2}):(\d\d)(?::(\d\d)(?:\.\d+)?)?(?:\s?([ap])\.?m\.?)?$")
_SCIENTIFIC: Final = re.compile(r"-?\d(?:[.,](\d+))?(?:E[-+]\d+|e\+(?:1[5-9]|[2-9]\d))")
"""As a spreadsheet writes it, or as a long number is read from a workbook."""
_ROUNDED: Final = re.compile(r"-?(?=[\d.,]{11})\d+[.,](\d+)")
"""The format General shows eleven characters of a longer number."""
_PADDED_DATE: Final = re.compile(r"(0\d[/.]\d\d|\d\d[/.]0\d)[/.]\d\d")
_UNPADDED_DATE: Final = re.compile(r"(\d[/.]\d\d?|\d\d[/.]\d)[/.]\d\d")
_DAY_AND_MONTH: Final = re.compile(r"\d\d?-[A-Za-z]{3}")
_WHOLE: Final = re.compile(r"-?\d+(\.0)?")
CHARACTERS_MAX: Final = 40
DIGITS_MAX: Final = 15
"""A spreadsheet replaces further digits by zeros."""
_ONE_COMMA: Final = re.compile(r"(?<![\d.,])[1-9]\d{0,2},\d{3}(?![\d.,])")
"""The comma may separate thousands or decimals."""
_CURRENCY: Final = re.compile(r"\s?[$\u20ac\u00a3\u00a5]\s?")
_SYMBOL: Final = re.compile(rf"%|{_CURRENCY.pattern}")

PANDAS_NULLS: Final = frozenset(
    {"NA", "N/A", "n/a", "NaN", "nan", "-NaN", "-nan", "NULL", "null", "None", "<NA>", "#N/A", "#NA", "#N/A N/A"}
    | {"1.#IND", "-1.#IND", "1.#QNAN", "-1.#QNAN"}
)
"""What pandas reads as null, and therefore saves as an empty cell."""

_DAY_ZERO: Final = datetime(1899, 12, 30, tzinfo=UTC)
"""The epoch of spreadsheet serial dates."""


def may_be_same(one: str, other: str) -> bool:
    """Return True if both strings can denote the same number or date."""
    return any(first == second for first in _interpretations(one) for second in _interpretations(other))


def may_be_rewritten(value: str, shown: str) -> bool:
    """Return True if opening and saving a file can turn a value into ``shown``, which may have lost digits."""
    if value.lower() in {"true", "false"}:
        return shown.lower() == value.lower()
    if max(len(value), len(shown)) > CHARACTERS_MAX or not any(map(str.isdigit, value)):
        return False
    if value.endswith("%") and shown.endswith("%"):
        return _is_rounded_percentage(value[:-1], shown[:-1]) or may_be_rewritten(value[:-1], shown[:-1])
    if _CURRENCY.search(value) and _CURRENCY.search(shown):
        value, shown = _CURRENCY.sub("", value), _CURRENCY.sub("", shown)
    if value.startswith("(") and value.endswith(")") and shown.startswith("-"):  # an accountant's negative number
        value = f"-{value[1:-1]}"
    for pattern, notation in ((_SCIENTIFIC, "e"), (_ROUNDED, "f")):
        if digits := pattern.fullmatch(shown):
            exact, written = number_of(value.replace(",", ".")), float(shown.replace(",", "."))
            rounded = float(format(exact, f".{len(digits[1] or '')}{notation}"))
            # LibreOffice rounds twice, and pandas' parser is inexact, so the last digits may be off.
            is_long = notation == "e" or (len(value) > DIGITS_MAX and not exact.is_integer())
            tolerance = 10.0 ** (1 - DIGITS_MAX)
            is_close = is_long and math.isclose(exact, written, rel_tol=tolerance * (100 if abs(exact) < 1 else 1))
            return rounded == written or is_close or may_be_same(value, shown)
    (day, minute, second), (shown_day, shown_minute, shown_second) = _split_time(value), _split_time(shown)
    if minute != shown_minute or shown_second not in {second, 0}:
        return False
    if value.isdecimal() and shown.isdecimal():  # a float would take long ids for equal
        return int(value) == int(shown)
    return bool(shown) and (day == shown_day or _may_be_same_day(day, shown_day) or may_be_same(day, shown_day))


def _is_rounded_percentage(value: str, shown: str) -> bool:
    """A spreadsheet shows a percentage with two decimals, so 0.057% becomes 0.06%."""
    return bool(re.fullmatch(r"-?\d+[.,]\d\d", shown)) and round(abs(number_of(value) - number_of(shown)), 9) <= 0.005


def is_bare_number_of(value: str, shown: str) -> bool:
    """Return True if ``shown`` is what a workbook stores for a percentage or an amount of money."""
    if not _SYMBOL.search(value):
        return False
    scale = 100 if value.endswith("%") else 1
    return any(math.isclose(each / scale, number_of(shown)) for each in _interpretations(_SYMBOL.sub("", value)))


def has_lost_last_zeros(value: str, shown: str) -> bool:
    """Return True for 1.10 that became 1.1, which is another section or code."""
    return "." in shown and value != shown == value.rstrip("0")


def is_rewrite(value: str, shown: str) -> bool:
    """Like `may_be_rewritten`, but False for the changes that only a person makes."""
    if value == shown or (value.isdecimal() and shown.isdecimal() and len(shown) > len(value)):
        return False
    old, new = ([field.lstrip("0") for field in re.findall(r"\d+", each)] for each in (value, shown))
    if form_of(value) == form_of(shown) and old != new and sorted(old) == sorted(new):  # day and month were exchanged
        return False
    return may_be_rewritten(value, shown) or (value.strip() != value and may_be_same(value.strip(), shown))


class SpreadsheetEvidence:
    """What a spreadsheet did to the cells of a file that the user had no reason to edit.

    Args:
        rewrites: The original and the present text of each such cell that differs.
        is_workbook: Whether the file is a workbook.
        has_placeholders: Whether the file still has one of `PANDAS_NULLS`.
    """

    def __init__(
        self, rewrites: Sequence[tuple[str, str]], *, is_workbook: bool, has_placeholders: bool = False
    ) -> None:
        is_repeated = len(rewrites) > 1  # a single respelling may as well have been typed
        # A spreadsheet empties no placeholder, so in a file that one has saved, that is still the user's correction.
        self.is_from_pandas = (
            is_repeated
            and not (is_workbook or has_placeholders)
            and all(_is_pandas_spelling(*pair) for pair in rewrites)
        )
        self.was_saved = is_workbook or bool(rewrites)
        # Mar-09 may be a month or a day, so 9-Mar in its place may well be a correction, and proves nothing by itself.
        has_only_days = all(_DAY_AND_MONTH.fullmatch(shown) for _, shown in rewrites)
        self.is_conclusive = is_workbook or (is_repeated and not has_only_days)
        self._rewrites = rewrites

    def explains(self, value: str, shown: str) -> bool:
        """Return True if a possible rewrite of a value is the spreadsheet's work, and cannot mean another value."""
        if _ONE_COMMA.search(value) or _ONE_COMMA.search(shown):
            return False
        if _is_ambiguous_date(shown):  # 4/3/2020 may be 2020-03-04, or the user's correction of it
            return self._date is not None and restore_date(shown, *self._date) == value
        return self.was_saved or has_lost_digits(value, shown)

    @cached_property
    def _date(self) -> tuple[str, str] | None:
        """A rewritten date that shows the order of day and month."""
        return next((pair for pair in self._rewrites if restore_date(pair[1], *pair) == pair[0]), None)


def _is_pandas_spelling(value: str, shown: str) -> bool:
    is_integer = value.strip().lstrip("+-").isdecimal() and shown.lstrip("-").isdecimal()
    return is_integer or shown in {"True", "False", repr(number_of(shown))}


def _is_ambiguous_date(value: str) -> bool:
    day, _, _ = _split_time(value)
    return len({_parse_date(day, form) for form in _DATES} - {None}) > 1


class ColumnFormats:
    """How a column spells its values, to recognize a correction that a spreadsheet has spelt otherwise."""

    def __init__(self, column: Column, *, in_workbook: bool = False) -> None:
        """``in_workbook`` means that the corrections come from a workbook, which stores values and not their text."""
        self._in_workbook = in_workbook
        self._values = dict(zip(column.values, column.counts.tolist(), strict=True))
        self._formats = Counter[str]()
        for value, count in self._values.items():
            self._formats[_format(value)] += count

    def is_reformatting(self, value: str, right: str) -> bool:
        """Return True if a correction loses digits, or respells a value in a format that is no more common."""
        old, new = _format(value), _format(right)
        is_respelt = old != new and self._formats[new] <= self._formats[old] and may_be_rewritten(value, right)
        is_foreign_date = not self._formats[new] and is_date(right)
        return is_respelt or is_foreign_date or has_lost_digits(value, right)

    def is_damaged(self, right: str) -> bool:
        """Return True if a value looks like what a spreadsheet makes of one that is typed as the column spells it."""
        if right.lower() in {"true", "false"} and (self._in_workbook or right.isupper()):
            cases = {(each.isupper(), each.islower()) for each in self._values if each.lower() in {"true", "false"}}
            return bool(cases) and (right.isupper(), right.islower()) not in cases
        if _SYMBOL.search(right) and ".00" in right:
            return not any(_SYMBOL.search(each) and "." in each for each in self._formats)
        if self._in_workbook and not math.isnan(number_of(right)) and self._has_units:
            return True  # a workbook stores 5% as 0.05, and $5 as 5
        if not right.isdecimal():
            return bool(_SCIENTIFIC.fullmatch(right)) and not self._formats[_format(right)]
        if len(right) > DIGITS_MAX:
            return not right[DIGITS_MAX:].strip("0") and right not in self._values
        return len(right) < self._padded_width

    def may_be_program_spelling(self, right: str) -> bool:
        """Return True if a program may have rounded or padded a value that was typed as the column spells it."""
        if _PADDED_DATE.match(right):
            return not self._pads_dates
        if _ROUNDED.fullmatch(right) and DIGITS_MAX - 2 <= sum(map(str.isdigit, right.lstrip("-0.,"))) <= DIGITS_MAX:
            return any(_ROUNDED.fullmatch(form) and form.count("0") > DIGITS_MAX for form in self._formats)
        if re.search(r"\.\d\d%$", right):
            return any(form.endswith("%") and not form.endswith(".00%") for form in self._formats)
        return self.has_unusual_fraction(right)

    @cached_property
    def _pads_dates(self) -> bool:
        padded, unpadded = (sum(1 for v in self._values if each.match(v)) for each in (_PADDED_DATE, _UNPADDED_DATE))
        return padded > unpadded

    def has_unusual_fraction(self, right: str) -> bool:
        """Return True for 2006.0 in a column that writes 2006, and the reverse."""
        if not (whole := _WHOLE.fullmatch(right)):
            return False
        return self._whole_numbers[bool(whole[1])] < self._whole_numbers[not whole[1]]

    @cached_property
    def _whole_numbers(self) -> Counter[bool]:
        """How many distinct whole numbers are written with and without a fraction."""
        return Counter(bool(whole[1]) for whole in map(_WHOLE.fullmatch, self._values) if whole)

    def is_respelt(self, right: str) -> bool:
        """Return True if a number, a time or a truth value is not spelt as the column spells it."""
        if right in self._values:
            return False
        if right.lower() in {"true", "false"} or any(number in self._numbers for number in _interpretations(right)):
            return True
        return (
            not self._formats[_format(right)] and not re.search(r"[^\W\d]{4}", right) and bool(re.search(r"\d", right))
        )

    @cached_property
    def _numbers(self) -> set[float]:
        return {number for value in self._values if not math.isnan(number := number_of(value))}

    @cached_property
    def _has_units(self) -> bool:
        """True if percentages and amounts of money outnumber bare numbers."""
        with_unit = sum(count for form, count in self._formats.items() if _SYMBOL.search(form))
        return with_unit > sum(count for form, count in self._formats.items() if not math.isnan(number_of(form)))

    @cached_property
    def _padded_width(self) -> int:
        """The number of digits of most values, if some of those have a leading zero; else 0."""
        usual, count = max(self._formats.items(), key=lambda each: (bool(each[0]), each[1]))
        is_code = usual.isdecimal() and 2 * count > self._formats.total() - self._formats[""]
        has_zeros = any(len(each) == len(usual) and each[0] == "0" for each in self._values if each.isdecimal())
        return len(usual) if is_code and has_zeros else 0


def _format(value: str) -> str:
    return re.sub(r"[A-Z]", "A", re.sub(r"[a-z]", "a", re.sub(r"\d", "0", value)))


def _may_be_same_day(value: str, shown: str) -> bool:
    old, new = _dates(value), _dates(shown)
    return bool(old & new) or any(each.replace(year=_NO_YEAR) in old for each in new)


def has_lost_digits(value: str, shown: str) -> bool:
    """Return True if ``shown`` is a number as a spreadsheet damages it: rounded, or without its leading zeros."""
    if value.isdecimal() and shown.isdecimal():
        digits = value.lstrip("0")
        return shown != value and shown == digits[:DIGITS_MAX].ljust(len(digits), "0")
    if value.endswith("%") and shown.endswith("%"):
        return len(shown) < len(value) and _is_rounded_percentage(value[:-1], shown[:-1])
    is_shortened = bool(_SCIENTIFIC.fullmatch(shown) or _ROUNDED.fullmatch(shown))
    return is_shortened and may_be_rewritten(value, shown)


def is_date(value: str) -> bool:
    """Return True for a date with a day, a month and a year."""
    if len(value) > CHARACTERS_MAX or not value[:1].isdigit():
        return False
    day, _, _ = _split_time(value)
    return any(_parse_date(day, form) for form in _DATES)


def restore_date(right: str, value: str, shown: str) -> str:
    """Undo the rewriting of a corrected date, if the ISO date ``value`` beside it shows unambiguously what was done."""
    original = _parse_date(value, _DATES[0])
    if original is None or original.date().isoformat() != value:
        return right
    readings = (_parse_date(right, form) for form in _DATES if _parse_date(shown, form) == original)
    candidates = {each.date().isoformat() for each in readings if each is not None}
    return candidates.pop() if len(candidates) == 1 else right


def _split_time(value: str) -> tuple[str, int, int]:
    """Return the text before a time of day, the minutes since midnight, and the seconds."""
    if (clock := _CLOCK.search(value)) is None:
        return value, 0, 0
    hour = int(clock[1])
    if clock[4]:
        hour = hour % 12 + (12 if clock[4].lower() == "p" else 0)
    return value[: clock.start()], 60 * hour + int(clock[2]), int(clock[3] or 0)


def _parse_date(value: str, form: str) -> datetime | None:
    """Parse a date with any separators."""
    with suppress(ValueError):
        return datetime.strptime(re.sub(r"[/., ]+", "-", value), form).replace(tzinfo=UTC)
    return None


def _dates(value: str) -> set[datetime]:
    found = {_parse_date(value, form) for form in (*_DATES, *_OTHER_DATES)}
    if not re.fullmatch(r"[\d.,]+", value):
        found |= {_parse_date(f"{value}-{_NO_YEAR}", f"{form}-%Y") for form in _DAYS}
    return {each for each in found if each is not None}


def _interpretations(value: str) -> list[float]:
    dates = [_parse_date(value, form) for form in _DATES]
    return [*number_readings(value), *((date - _DAY_ZERO).days for date in dates if date is not None)]
