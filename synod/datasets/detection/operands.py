"""The values that constraints are checked on: those of the columns' decided types, and no other reading of a cell.

It needs Arrow, so other modules import it when they need it.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.extras import extra
from synod.datasets.content.connectors.parsed_types import DECIMAL_MARKS, parse_column, plain_numbers
from synod.datasets.content.tables.column_types import ColumnType
from synod.datasets.content.tables.text_values import (
    CLOCK,
    INSTANTS,
    TextSurvey,
    find_placeholders,
    parse_iso,
    survey_constant,
    survey_text,
    without_placeholders,
)
from synod.datasets.content.tables.type_advice import date_readings
from synod.datasets.content.tables.values import category_order, is_ordered, is_text, plain_values, value_type
from synod.datasets.detection.cells import text
from synod.datasets.detection.notation import normalize_text
from synod.datasets.detection.table import Bits, Ints
from synod.filestore.errors import Undecidable

NUMBERS, DURATIONS, TEXT = "numbers", "durations", "text"

_PLAIN_NUMBER: Final = re.compile(r"[-+]?((\d+\.?\d*|\.\d+)(e[-+]?\d{1,3})?|inf(inity)?)", re.IGNORECASE | re.ASCII)


class ValueColumn:
    """A column: `values` holds each distinct value once, and `codes` the position of each row's value in it."""

    def __init__(self, column: ColumnType, cells: Any) -> None:
        self.type = column
        self.categories = category_order(cells.chunks) if is_ordered(cells.type) else None
        self.family = _family(value_type(cells.type))
        """Values of one family can be compared."""
        if self.family == TEXT and not is_text(value_type(cells.type)):
            cells = pa.chunked_array([list(map(text, cells.to_pylist()))], pa.large_string())
        cells = cells.cast(pa.large_string()).fill_null("") if self.family == TEXT else plain_values(cells)
        if pa.types.is_floating(cells.type):  # adding zero makes -0.0 equal to 0.0
            cells = pc.add(cells.cast(pa.float64()), 0.0).cast(cells.type)
        is_half = pa.types.is_float16(cells.type)
        encoded = (
            (cells.cast(pa.float32()) if is_half else cells).combine_chunks().dictionary_encode(null_encoding="encode")
        )
        self.values, self.codes = encoded.dictionary.cast(cells.type), np.asarray(encoded.indices, np.int64)
        if self.family == TEXT and pc.any(pc.match_substring_regex(self.values, r"[^\x00-\x7f]|\r")).as_py():
            merged = pa.array(map(normalize_text, self.values.to_pylist()), pa.large_string()).dictionary_encode()
            self.values, self.codes = merged.dictionary, np.asarray(merged.indices, np.int64)[self.codes]

    @property
    def is_open_text(self) -> bool:
        """True for text whose type is not declared, so that the rules of `text_values` apply."""
        return self.family == TEXT and not self.type.is_declared and self.categories is None

    @cached_property
    def survey(self) -> TextSurvey:
        """What the values are, in the terms of `text_values`. Its kind is the family, unless `is_open_text`."""
        if self.is_open_text:
            return survey_text([self.values])
        has_zone = bool(getattr(self.values.type, "tz", None))
        return TextSurvey(self.family, has_zones=has_zone, has_local_times=not has_zone)

    @cached_property
    def placeholders(self) -> list[str]:
        """The cells that may or may not mean a missing value. Among ISO times, they do."""
        return find_placeholders([self.values]) if self.is_open_text and not self.survey.is_time else []

    @cached_property
    def is_null(self) -> Bits:
        """Which distinct values are null."""
        if self.is_open_text and self.survey.is_time:
            return np.asarray(without_placeholders(self.values.cast(pa.string())).is_null())
        return np.asarray(pc.equal(self.values, "") if self.family == TEXT else self.values.is_null())

    @cached_property
    def is_present(self) -> Bits:
        """Which distinct values are neither null nor blank. Only these match another row's, or have an order."""
        is_blank = np.asarray(pc.utf8_is_space(self.values)) if self.family == TEXT else False
        return np.asarray(~(self.is_null | is_blank))

    @cached_property
    def equality_codes(self) -> Ints:
        """A code for each distinct value, which all spellings of one ISO time share."""
        survey = self.survey
        if not (self.is_open_text and survey.is_time) or (survey.has_zones and survey.has_local_times):
            return np.arange(len(self.values))
        return np.asarray(
            self.times(in_utc=survey.has_zones).dictionary_encode(null_encoding="encode").indices, np.int64
        )

    def times(self, *, in_utc: bool) -> Any:
        """Return the distinct values of a column of times."""
        if self.family == TEXT:
            return parse_iso(self.values, self.survey, in_utc=in_utc)
        return pc.local_timestamp(self.values) if self.survey.has_zones and not in_utc else self.values


def _family(kind: Any) -> str:
    types = pa.types
    if types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind) or types.is_boolean(kind):
        return NUMBERS
    if types.is_timestamp(kind) or types.is_date(kind):
        return INSTANTS
    return CLOCK if types.is_time(kind) else DURATIONS if types.is_duration(kind) else TEXT


def read_number(constant: str, column: ValueColumn) -> Decimal | None:
    """Read a constant as programs write numbers, or in its column's notation. Raises `Undecidable` if those differ."""
    if pa.types.is_boolean(column.values.type) and constant.lower() in {"true", "false"}:
        return Decimal(constant.lower() == "true")
    plain = Decimal(constant.strip()) if _PLAIN_NUMBER.fullmatch(constant.strip()) else None
    readings = {}
    for kind in DECIMAL_MARKS:
        with suppress(pa.ArrowInvalid):
            readings[kind] = Decimal(plain_numbers(pa.array([constant]), kind)[0].as_py())
    own = readings.get(column.type.notation or ("" if pa.types.is_integer(column.values.type) else "number"))
    found = {plain, own} - {None} or set(readings.values())
    if len(found) > 1:
        raise Undecidable(
            f"the constant {constant!r} may mean {' or '.join(sorted(map(str, found)))} in the column "
            f"{column.type.name!r}. Write it without thousands separators, and not with three decimals"
        )
    return found.pop() if found else None


def read_time(constant: str, column: ValueColumn) -> ValueColumn | None:
    """Read a constant in ISO 8601, in its column's format, or as a date that has only one reading."""
    found: Any = None
    if column.family == DURATIONS:
        with extra("data"):
            import pandas as pd
        with suppress(ValueError):
            found = pa.array([pd.Timedelta(constant).value], pa.duration("ns")) if not constant.isdecimal() else None
    elif survey_constant(constant).is_time:
        found = pa.array([constant])
    elif "%" in column.type.notation:
        with suppress(pa.ArrowInvalid):
            found = parse_column(pa.array([constant]), column.type.notation, column.type.century)
    if found is None and len(readings := {_as_time(each) for each in date_readings(constant)}) == 1:
        found = pa.array(readings)
    return None if found is None else ValueColumn(column.type._replace(is_declared=False), pa.chunked_array([found]))


def _as_time(day: date) -> datetime:
    return day if isinstance(day, datetime) else datetime.combine(day, datetime.min.time())
