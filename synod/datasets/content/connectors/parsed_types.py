"""Parsed types: declared types for numbers and times that are written for people, such as (1,200.50) or 31.12.2024.

A connector reads such a column as text, and the table parses it, so they work in every format.
"""

from __future__ import annotations

import re
from datetime import datetime
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.connectors.integer_times import YEAR_MIN, restore_zeros
from synod.datasets.content.options import is_clock_format
from synod.datasets.missing_values import MISSING

NULL_VALUES: Final = pa.array(["", None, *MISSING], pa.string())

DECIMAL_MARKS: Final = {"number": ".", "number_comma": ","}

# Groups of two digits are India's, as in 12,34,567.
_NUMBER: Final = r"^-?((\d+|[1-9]\d{0,2}(G\d{3})+|[1-9]\d?(G\d\d)+G\d{3})(M\d*)?|M\d+)([eE][-+]?\d{1,3})?$|^-?inf$"
_SEPARATORS: Final = {"number": "[, '\u2019]", "number_comma": "[. '\u2019]"}
NUMBER_PATTERNS: Final = {
    kind: _NUMBER.replace("G", _SEPARATORS[kind]).replace("M", re.escape(mark)) for kind, mark in DECIMAL_MARKS.items()
}
"""By type, the cells that it reads, once `normalize_numbers` has rewritten them."""

_CURRENCIES: Final = "$\u20ac\u00a3\u00a5\u20b9"
_DASH_FOR_CENTS: Final = "([0-9][.,])[-\u2212\u2013\u2014]{1,2}([^0-9]*)$"
"""A dash directly after the decimal mark is no minus: 12,- is twelve and no cents."""
_REWRITES: Final = (
    (_DASH_FOR_CENTS, r"\1\2"),
    ("[\u2212\u2013]", "-"),
    (rf"^([-+(]?)[{_CURRENCIES}] *", r"\1"),
    (rf" *[{_CURRENCIES}%]([-)]?)$", r"\1"),
    (r"^\((.+)\)$", r"-\1"),
    (r"^(.+)-$", r"-\1"),
    (r"^\+([^-])", r"\1"),
)
_OVERFLOW_DAYS_MAX: Final = 3
_AFTER_SHORT_MONTHS: Final = pa.array([3, 5, 7, 10, 12])

DOUBTFUL_YEARS: Final = range(2030, 2069)
"""What ``strptime`` makes of the two digits that a spreadsheet reads as 1930 to 1968."""


def parsed_arrow_type(kind: str) -> Any:
    """Return the Arrow type of a parsed type. A format without hours gives dates."""
    if kind in NUMBER_PATTERNS:
        return pa.float64()
    if kind == "timestamptz":
        return pa.timestamp("us", "UTC")
    if is_clock_format(kind):
        return pa.time64("us")
    return pa.timestamp("us") if re.search("%[HI]", kind) else pa.date32()


def parse_column(cells: Any, kind: str, century: int | None = None) -> Any:
    """Convert text to a parsed type. Placeholders become null. Raises `ArrowInvalid`, which names a cell."""
    cells = trim_cells(cells)
    if kind in NUMBER_PATTERNS:
        cells = plain_numbers(cells, kind)
    elif kind == "timestamptz":
        # Arrow refuses the zone's name, and more than six decimals even if the others are zeros.
        cells = pc.replace_substring(cells, " UTC", "Z")
        cells = pc.replace_substring_regex(cells, r"(\.\d{6})0+([-+Z])", r"\1\2")
    elif is_clock_format(kind):
        times = pc.strptime(restore_zeros(cells, kind), kind, "us", error_is_null=True)
        _require_all(cells, pc.is_valid(times), kind)
        cells = times
    else:
        cells = _parse_times(restore_zeros(cells, kind), kind)
        if century is not None and "%y" in kind:
            cells = _move_to_century(cells, century)
    return cells.cast(parsed_arrow_type(kind))


def trim_cells(cells: Any) -> Any:
    """Return cells as text without surrounding spaces. Placeholders become null."""
    cells = pc.utf8_trim_whitespace(cells.cast(pa.string()))
    return pc.if_else(pc.is_in(cells, NULL_VALUES), pa.scalar(None, pa.string()), cells)


def has_dash_for_cents(cells: Any) -> Any:
    """Return which numbers are written like 12,-."""
    return pc.match_substring_regex(pc.utf8_normalize(cells, "NFKC"), _DASH_FOR_CENTS)


def normalize_numbers(cells: Any) -> Any:
    """Give numbers ASCII digits and a leading minus, and remove their currency or percent sign."""
    # NFKC would also turn ten with a superscript two into 102.
    cells = pc.if_else(pc.match_substring_regex(cells, r"\p{No}"), cells, pc.utf8_normalize(cells, "NFKC"))
    cells = pc.utf8_trim_whitespace(cells)
    for pattern, replacement in _REWRITES:
        if pc.any(pc.match_substring_regex(cells, pattern)).as_py():
            cells = pc.replace_substring_regex(cells, pattern, replacement)
    return cells


def plain_numbers(cells: Any, kind: str) -> Any:
    """Respell numbers as a program writes them. Raises `ArrowInvalid`."""
    numbers = normalize_numbers(cells)
    _require_all(cells, pc.match_substring_regex(numbers, NUMBER_PATTERNS[kind]), kind)
    return pc.replace_substring(pc.replace_substring_regex(numbers, _SEPARATORS[kind], ""), ",", ".")


def suggest_type(cells: Any, declared: str) -> str:
    """Return advice to append to the error about cells that do not fit their declared type, or an empty string."""
    numbers = tuple(NUMBER_PATTERNS)
    fitting = []
    for kind in {"timestamp": ("timestamptz",), "int64": numbers, "double": numbers}.get(declared, ()):
        try:
            parse_column(cells, kind)
        except pa.ArrowInvalid:
            continue
        fitting.append(kind)
    return f". Declare it as {' or '.join(fitting)} instead" if fitting else ""


def _parse_times(cells: Any, time_format: str) -> Any:
    times = pc.strptime(cells, time_format, "us", error_is_null=True)
    # Arrow's parser is lenient: it reads 24 as the year 24, and 31 February as 3 March.
    _require_all(cells, pc.fill_null(pc.greater_equal(pc.year(times), YEAR_MIN), False), time_format)
    is_suspect = pc.and_(
        pc.less_equal(pc.day(times), _OVERFLOW_DAYS_MAX), pc.is_in(pc.month(times), _AFTER_SHORT_MONTHS)
    )
    suspects = pc.unique(cells.filter(is_suspect))
    for cell in suspects.filter(pc.match_substring_regex(suspects, "29|30|31")).to_pylist():
        try:
            datetime.strptime(cell, time_format)  # noqa: DTZ007 - only validates
        except ValueError:
            raise pa.ArrowInvalid(f"{cell!r} is not a valid date") from None
    return times


def _move_to_century(times: Any, century: int) -> Any:
    """Move times into the hundred years from ``century`` on, keeping the last two digits of their years."""
    years = [str(century + (digits - century) % 100) for digits in range(100)]
    texts = times.cast(pa.string())
    moved = pc.take(pa.array(years), pc.utf8_slice_codeunits(texts, 2, 4).cast(pa.int8()))
    return pc.binary_join_element_wise(moved, pc.utf8_slice_codeunits(texts, 4), "").cast(times.type)


def find_doubtful_year(times: Any) -> int | None:
    """Return a year that ``%y`` has placed in `DOUBTFUL_YEARS`, if there is one."""
    last: int | None = pc.max(pc.year(times)).as_py()
    return last if last in DOUBTFUL_YEARS else None


def describe_doubtful_year(name: str, year: int) -> str:
    """Say that a year may lie in either century, and name the option that decides."""
    return (
        f"in the column {name!r}, the year {year % 100} may mean {year - 100} or {year}. Set the option century to the "
        f"first year that two digits can mean, as in --century {DOUBTFUL_YEARS.start - 100} or --century 2000"
    )


def _require_all(cells: Any, fit: Any, kind: str) -> None:
    if len(others := cells.filter(pc.invert(fit)).drop_null()):
        raise pa.ArrowInvalid(f"{others[0].as_py()!r:.80} does not fit the type {kind}")
