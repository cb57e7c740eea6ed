"""Converts the columns that the option ``types`` declares, and finds the readings that are doubtful or wrong."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from synod.datasets.content.connectors.integer_times import find_ambiguous_digits, find_misread_count, restore_zeros
from synod.datasets.content.connectors.parsed_types import (
    DECIMAL_MARKS,
    describe_doubtful_year,
    find_doubtful_year,
    has_dash_for_cents,
    normalize_numbers,
    parse_column,
    parsed_arrow_type,
    suggest_type,
    trim_cells,
)
from synod.datasets.content.connectors.type_inference import COMMA, TYPES, convert_column
from synod.datasets.content.options import ReadOptions, declared_decimal, is_clock_format
from synod.datasets.content.tables.column_types import ColumnType
from synod.filestore.errors import Undecidable

_COUNTED_UNITS: Final = {"date32": "days", "timestamp": "microseconds", "timestamptz": "microseconds"}
"""What a stored integer counts, by its declared type."""


def arrow_type(kind: str) -> Any:
    """Return the Arrow type of a declared type."""
    return TYPES[kind] if kind in TYPES else parsed_arrow_type(kind)


def convert(name: str, cells: Any, kind: str, options: ReadOptions) -> Any:
    """Convert a column as it is stored to its declared type. Raises `ArrowException`."""
    if kind == "string" or not is_parsed(cells, kind):
        return cells.cast(arrow_type(kind))
    try:
        if kind not in TYPES:
            return parse_column(cells, kind, options.century)
        has_comma = (kind, declared_decimal(options)) == ("double", ",")
        return convert_column(cells.cast(pa.string()), COMMA if has_comma else kind, options.thousands)
    except pa.ArrowInvalid as error:
        problem = f"the column {name!r} is not {kind}: {str(error).partition('. ')[0]}"
        raise pa.ArrowInvalid(problem + suggest_type(cells, kind)) from None


def options_for(file_format: str, options: ReadOptions) -> ReadOptions:
    """Return the options for `convert`. Only in CSV do the marks say how every number is written."""
    return options if file_format == "csv" else replace(options, decimal=None, thousands=None)


def is_parsed(cells: Any, kind: str) -> bool:
    """Return True if a declared type reads the cells' text, rather than their stored values."""
    # A cast would take 20240102 for a count of days, and ignore the declared format.
    has_date_digits = "%" in kind and not pa.types.is_temporal(cells.type)
    return has_date_digits or "string" in str(cells.type)


def describe_correction(name: str, cells: Any, kind: str) -> str | None:
    """Describe a cell that release 0.9.0 does not read as `convert` does, if there is one."""
    if kind in TYPES or kind == "timestamptz" or is_clock_format(kind) or not is_parsed(cells, kind):
        return None
    cells = trim_cells(cells)
    if kind in DECIMAL_MARKS:
        corrected = cells.filter(has_dash_for_cents(cells))
    else:
        short = cells.filter(pc.not_equal(cells, restore_zeros(cells, kind)))
        before = pc.strptime(short, kind, "us", error_is_null=True)
        corrected = short.filter(pc.fill_null(pc.not_equal(before, parse_column(short, kind)), True))
    if not len(corrected):
        return None
    return (
        f"in the column {name!r}, {corrected[0].as_py()!r} is now read as {parse_column(corrected[:1], kind)[0]}. "
        "Release 0.9.0 misread such cells, so check what was computed from this version. Publishing it again ends "
        "this warning"
    )


def describe_misreading(name: str, cells: Any, kind: str) -> str | None:
    """Describe integers that `convert` cannot read rightly as times, if there are some."""
    if _is_counted(cells, kind) and (count := find_misread_count(cells, kind)) is not None:
        return (
            f"the column {name!r} has integers such as {count}, which the type {kind} misreads as "
            f"{_COUNTED_UNITS[kind]} since 1970: convert them to times first, as with pandas.to_datetime(column, "
            "unit='s'), or declare a format such as %Y%m%d"
        )
    if "%" in kind and is_parsed(cells, kind) and (cell := find_ambiguous_digits(trim_cells(cells), kind)):
        return f"in the column {name!r}, {cell!r} has several readings as {kind}: write each field with all its digits"
    return None


def require_century(column: ColumnType, chunks: Iterable[Any]) -> None:
    """Raise `Undecidable` if ``%y`` has placed a column's dates in a century that may be wrong."""
    if "%y" in column.notation and column.century is None:
        for year in filter(None, (find_doubtful_year(each) for each in chunks if pa.types.is_temporal(each.type))):
            raise Undecidable(describe_doubtful_year(column.name, year))


def _is_counted(cells: Any, kind: str) -> bool:
    return kind in _COUNTED_UNITS and pa.types.is_integer(cells.type)


class DeclarationCheck:
    """Checks one declared column when its table is published, or when a reader declares it."""

    def __init__(self, name: str, options: ReadOptions, file_format: str) -> None:
        self._name, self._kind, self._decimal = name, options.types[name], declared_decimal(options)
        self._options = options_for(file_format, options)
        # Only CSV stores no numbers. In the text of a stored number, a point is the decimal mark for certain.
        self._doubtful_marks = "," if file_format != "csv" and self._kind == "number" else ".,"
        self._examples: dict[str, Any] = {}
        """The first cell of each sort that a warning shows."""
        self.has_corrections = False
        """True if release 0.9.0 would read a cell differently."""

    def observe(self, cells: Any) -> Any:
        """Check more cells, as they are stored, and return their values. Raises `ArrowException` for a misreading."""
        if problem := describe_misreading(self._name, cells, self._kind):
            raise pa.ArrowInvalid(problem)
        values = convert(self._name, cells, self._kind, self._options)
        is_open = "%y" in self._kind and self._options.century is None and is_parsed(cells, self._kind)
        if is_open and (year := find_doubtful_year(values)):
            raise pa.ArrowInvalid(describe_doubtful_year(self._name, year))
        self.has_corrections = self.has_corrections or bool(describe_correction(self._name, cells, self._kind))
        if self._kind == "date32" and _is_counted(cells, self._kind):
            self._keep_example("days", cells, values, pc.is_valid(cells))
        if self._kind in DECIMAL_MARKS and is_parsed(cells, self._kind):
            self._observe_numbers(trim_cells(cells), values)
        return values

    def _observe_numbers(self, cells: Any, values: Any) -> None:
        is_percent = pc.match_substring_regex(cells, "[%\uff05]")
        self._keep_example("percent", cells, values, is_percent)
        self._keep_example("plain", cells, values, pc.and_not(pc.not_equal(values, 0), is_percent))
        if {"percent", "plain"} <= self._examples.keys():
            raise pa.ArrowInvalid(
                f"in the column {self._name!r}, the type {self._kind} would read {self._examples['percent']} and "
                f"{self._examples['plain']}, which may be two scales: a workbook stores 5% as 0.05. Write all of the "
                "column's percentages in one way"
            )
        if self._decimal not in {"", DECIMAL_MARKS[self._kind]}:
            pattern = rf"^-?[1-9]\d{{0,2}}[{self._doubtful_marks}]\d{{3}}$"
            self._keep_example("ambiguous", cells, values, pc.match_substring_regex(normalize_numbers(cells), pattern))

    def _keep_example(self, sort: str, cells: Any, values: Any, matches: Any) -> None:
        if sort not in self._examples and (row := pc.index(matches, value=True).as_py()) >= 0:
            self._examples[sort] = f"{cells[row].as_py()!r} as {values[row].as_py()}"

    def warnings(self) -> Iterator[str]:
        """Yield the warnings about the cells that were observed."""
        reads, examples = f"in the column {self._name!r}, the type {self._kind} reads", self._examples
        if "ambiguous" in examples:
            other = next(kind for kind, mark in DECIMAL_MARKS.items() if mark == self._decimal)
            yield (
                f"{reads} {examples['ambiguous']}, whatever the options decimal and thousands say. For the decimal "
                f"mark {self._decimal!r}, pass --type {shlex.quote(f'{self._name}={other}')}"
            )
        if "days" in examples:
            yield f"{reads} {examples['days']}, counting days since 1970. If that is wrong, declare a format of dates"
