"""Examines the columns that a connector left as text, although nearly all of their cells look like numbers or times.

A column of dates is converted if only one reading fits all of its cells. Any other gets a warning. A type is advised
only after it has converted every such cell. If two types do so with different results, as for 1,200 or 1/2/2024, the
warning offers both.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.connectors.parsed_types import (
    NULL_VALUES,
    NUMBER_PATTERNS,
    normalize_numbers,
    parse_column,
    plain_numbers,
)
from synod.datasets.content.connectors.type_inference import (
    COMMA,
    PATTERNS,
    TYPES,
    convert_column,
    describe_changed_type,
    fit_doubles,
    names_codes,
)
from synod.datasets.content.options import ReadOptions, is_parsed_type
from synod.filestore.errors import NotATable

SHARE_MIN: Final = 0.9
"""The share of a column's cells, without the missing ones, that must look like numbers or times."""
SAMPLE_CELLS: Final = 500
"""A column is ordinary text, and is read no further, if most of at least this many cells do not."""
STRAYS_MAX: Final = 5
"""How many distinct other cells the advice may list as missing values."""
CELL_CHARACTERS_MAX: Final = 60

_NUMBER: Final = "|".join(NUMBER_PATTERNS.values())
TIME_PATTERN: Final = (
    r"^\s*(\d{4}[-/.]\d\d?[-/.]\d\d?|\d\d?[-/.]\d\d?[-/.]\d{4}|\d\d?/\d\d?/\d\d"
    r"|\d\d?[- ][A-Za-z]{3}[- ]\d{4}|[A-Za-z]{3} \d\d?, \d{4})"
    r"([ T]\d\d?:\d\d[\d:.]*( [AP]M| UTC|Z| ?[-+][\d:]+)?)?\s*$"
)
_CODE: Final = r"^(0\d[\d.]*|\d{19,})$"
_IP_ADDRESS: Final = r"^[12]\d{0,2}(\.[12]\d\d){3}$"
_DATE_FORMATS: Final = (
    *(order.replace("-", mark) for order in ("%Y-%m-%d", "%d-%m-%Y", "%m-%d-%Y") for mark in "-/."),
    *("%d/%m/%y", "%m/%d/%y", "%d-%b-%Y", "%d %b %Y", "%b %d, %Y"),
)
_CLOCK_FORMATS: Final = ("", " %H:%M", " %H:%M:%S", " %I:%M %p", " %I:%M:%S %p")
_NUMBER_TYPES: Final = ("int64", "double", *NUMBER_PATTERNS)
_TIME_TYPES: Final = ("date32", "timestamp", "timestamptz", *(d + c for d in _DATE_FORMATS for c in _CLOCK_FORMATS))
_OTHER_FORMATS: Final = ("%d.%m.%y", "%d-%b-%y", *(each.strip() for each in _CLOCK_FORMATS[1:]))
_WITH_THOUSANDS: Final = {".": r"^-?(0|[1-9]\d{0,2}(\.\d{3})*)(,\d+)?$", ",": r"^-?(0|[1-9]\d{0,2}(,\d{3})*)(\.\d+)?$"}
"""The numbers that inference reads, by the value of the option ``thousands``."""
_ORDINARY: Final = (
    "|".join(PATTERNS.values()),
    "|".join(pattern for kind, pattern in PATTERNS.items() if kind != COMMA),
    r"^.{0,15}$",
    r"^[^.]*$|[^0]$",
    r"^[^.]*$",
    r"^$",
)
"""The warning shows a cell that fails the earliest of these: one that no inferred type fits, or else one with a comma,
with too many digits, with a trailing zero, with a point, or else any."""


def examine_text(
    batches: Iterable[Any], names: Sequence[str], options: ReadOptions, file_format: str
) -> tuple[dict[str, str], list[str]]:
    """Return the formats of the text columns that hold dates, and the warnings about the others.

    Raises:
        NotATable: a column cannot keep its earlier format.
    """
    columns = [_TextColumn(name, options, file_format) for name in names if options.earlier_types.get(name) != "string"]
    for batch in batches:
        for part in (batch[:SAMPLE_CELLS], batch[SAMPLE_CELLS:]):
            for column in columns:
                column.observe(part.column(column.name))
            columns = [column for column in columns if not column.is_ordinary_text]
        if not columns:
            break
    formats = {column.name: found for column in columns if (found := column.date_format)}
    return formats, [column.warning() for column in columns if column.looks_typed and column.name not in formats]


def date_readings(text: str) -> set[Any]:
    """Return the times that one text can mean. A year of two digits has no reading."""
    kinds = (kind for kind in _TIME_TYPES if "%Y" in kind)
    return {values[0].as_py() for kind in kinds if (values := _convert(pa.array([text]), kind)) is not None} - {None}


def fitting_types(text: str) -> list[str]:
    """Return a type for each reading of one cell, as advice."""
    kinds: dict[Any, str] = {}
    for kind in (*NUMBER_PATTERNS, *_TIME_TYPES, *_OTHER_FORMATS):
        if (values := _convert(pa.array([text]), kind)) is not None and values[0].is_valid:
            kinds.setdefault(str(values[0]), "date" if kind == "date32" else kind)
    return list(kinds.values())


def stays_text(name: str) -> str:
    """Return how the warning about a column begins."""
    return f"the column {name!r} stays text"


def is_about_text(warning: str) -> bool:
    """Return True for the warning that a column stays text."""
    return warning.startswith("the column ") and " stays text, because " in warning


class _TextColumn:
    """What the cells of one column look like, and the types that convert them."""

    def __init__(self, name: str, options: ReadOptions, file_format: str) -> None:
        self.name, self._is_json = name, file_format == "json"
        self._earlier = options.earlier_types.get(name, "")
        self._kinds = [*_NUMBER_TYPES, *_TIME_TYPES]
        if options.decimal == "," or options.thousands == ".":  # they change what this type reads
            self._kinds.remove("double")
        has_marks = options.decimal or options.thousands
        self._separators = list(_WITH_THOUSANDS) if file_format == "csv" and not has_marks else []
        self._cells = self._typed = self._addresses = 0
        self._has_codes = self._rounds = False
        self._strays: dict[str, None] = {}
        """The first distinct cells that look like neither a number nor a time."""
        self._padded = ""
        """A placeholder with spaces around it, as in a spreadsheet's accounting format."""
        self._examples: dict[int, str] = {}
        """By position in `_ORDINARY`."""
        self._ambiguous: str | None = None
        """A cell to which the remaining types give different values."""

    @property
    def is_ordinary_text(self) -> bool:
        return self._has_codes or (self._cells >= SAMPLE_CELLS and 2 * self._typed < self._cells)

    @property
    def date_format(self) -> str:
        """The format that gives every cell its only reading, or else the earlier one. Empty if there is none."""
        if self._earlier:
            return self._earlier if "%" in self._earlier else ""
        is_certain = self._typed and not self._strays and self._ambiguous is None and not names_codes(self.name)
        return self._kinds[0] if is_certain and self._kinds and "%Y" in self._kinds[0] else ""

    @property
    def looks_typed(self) -> bool:
        return self._typed >= SHARE_MIN * self._cells and 2 * self._addresses < self._typed

    def observe(self, cells: Any) -> None:
        if "%" in self._earlier:
            try:
                parse_column(cells, self._earlier)
            except pa.ArrowInvalid as error:
                raise NotATable(describe_changed_type(self.name, self._earlier, str(error))) from None
            return
        present = cells.filter(pc.invert(pc.is_in(pc.utf8_trim_whitespace(cells), NULL_VALUES)))
        # Only the parsed types read a placeholder as null if it is in JSON, or has spaces around it.
        nulls = cells.null_count if self._is_json else pc.is_in(cells, NULL_VALUES).true_count
        if len(present) < len(cells) - nulls:
            self._kinds = list(filter(is_parsed_type, self._kinds))
            self._separators = []
            others = cells.filter(pc.invert(pc.is_in(cells, NULL_VALUES)))
            if len(padded := others.filter(pc.is_in(pc.utf8_trim_whitespace(others), NULL_VALUES))):
                self._padded = padded[0].as_py()
        if not len(present):
            return
        is_number = pc.match_substring_regex(normalize_numbers(present), _NUMBER)
        is_typed = pc.or_(is_number, pc.match_substring_regex(present, TIME_PATTERN))
        typed = present.filter(is_typed)
        self._cells, self._typed = self._cells + len(present), self._typed + len(typed)
        if len(self._strays) <= STRAYS_MAX:
            self._strays |= dict.fromkeys(pc.unique(present.filter(pc.invert(is_typed)))[: STRAYS_MAX + 1].to_pylist())
        self._has_codes = self._has_codes or _count(present.filter(is_number), _CODE) > 0
        if len(typed) and not self.is_ordinary_text:
            self._addresses += _count(typed, _IP_ADDRESS)
            self._try_types(pc.unique(typed))

    def _try_types(self, cells: Any) -> None:
        for rank, pattern in enumerate(_ORDINARY[: min(self._examples, default=None)]):
            if len(unusual := cells.filter(pc.invert(pc.match_substring_regex(cells, pattern)))):
                self._examples[rank] = unusual[0].as_py()
                break
        self._separators = [each for each in self._separators if _count(cells, _WITH_THOUSANDS[each]) == len(cells)]
        results = {kind: values for kind in self._kinds if (values := _convert(cells, kind)) is not None}
        self._kinds = list(results)
        rivals = [values for kind, values in results.items() if is_parsed_type(kind)]
        if len(rivals) < 2:
            self._ambiguous = None
        elif self._ambiguous is None and len(differing := cells.filter(pc.not_equal(rivals[0], rivals[-1]))):
            self._ambiguous = differing[0].as_py()
        if "int64" not in results and (kind := next((each for each in NUMBER_PATTERNS if each in results), None)):
            self._rounds = self._rounds or not fit_doubles(plain_numbers(cells, kind))

    def warning(self) -> str:
        example = self._examples[min(self._examples)]
        decisive = next(iter(self._strays), self._padded or example)[:CELL_CHARACTERS_MAX]
        return (
            f"{stays_text(self.name)}, because of cells such as {decisive!r}. {self._advice(example)}. "
            f"To keep the text, pass {self._type_flag('string')}"
        )

    def _advice(self, example: str) -> str:
        can_list = len(self._strays) <= STRAYS_MAX and all(len(each) <= CELL_CHARACTERS_MAX for each in self._strays)
        if not self._kinds or (self._strays and (self._is_json or not can_list)):
            return "No type reads all of its cells, so correct them first; synod data check helps to find them"
        cell = self._ambiguous or example
        kinds_by_value: dict[Any, str] = {}
        for kind in self._kinds if self._ambiguous else self._kinds[:1]:
            kinds_by_value.setdefault(_convert(pa.array([cell]), kind)[0].as_py(), kind)
        missing = "".join(f" --missing {shlex.quote(each)}" for each in self._strays)
        advice = "To convert it, set the option types: " + ", and ".join(
            f"{self._type_flag(kind)}{missing} reads {cell[:CELL_CHARACTERS_MAX]!r} as {value}"
            for value, kind in kinds_by_value.items()
        )
        if missing:
            advice += ". The option missing makes those cells null in every column"
        if self._rounds:
            advice += ". Some of the numbers would be rounded"
        elif len(self._separators) == 1 and self._separators[0] in cell and not missing:
            advice += f". If all columns write numbers in this way, pass --thousands {self._separators[0]!r} instead"
        return advice

    def _type_flag(self, kind: str) -> str:
        return f"--type {shlex.quote(f'{self.name}={kind}')}"


def _convert(cells: Any, kind: str) -> Any:
    """Return the cells as a declared type reads them, or None if it refuses one."""
    try:
        values = convert_column(cells, kind) if kind in TYPES else parse_column(cells, kind)
        pc.min_max(values).as_py()  # Python has only the years 1 to 9999
    except (ValueError, OverflowError):
        return None
    return values


def _count(cells: Any, pattern: str) -> int:
    return int(pc.match_substring_regex(cells, pattern).true_count)
