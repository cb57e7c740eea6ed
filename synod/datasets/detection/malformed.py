"""Finds values that are wrong by their text alone: dates that are none, and characters that a wrong encoding left."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from datetime import date
from typing import Final

import numpy as np

from synod.datasets.detection.cells import Column
from synod.datasets.detection.table import Bits
from synod.datasets.detection.values import shape

DATE_SHARE_MIN: Final = 0.6
"""A column holds dates if this share of its present cells do."""
SHAPE_SHARE_MAX: Final = 0.03
"""More cells of one other shape are a second convention, such as ``pending``, and no typos."""
GARBLED_SHARE_MAX: Final = 0.15
"""More cells with unusual accents are written in a language that has them."""

_DATE: Final = re.compile(
    r"(\d{4})([-/])(\d\d)\2(\d\d)"
    r"(?:[ T]\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?(?: ?(?:[AP]M|[A-Z]{3,4}|Z|[+-]\d\d(?::?\d\d)?))?)?"
)
_GARBLED: Final = re.compile("\ufffd|[ -~][\u0300-\u036f]")
"""The replacement character, or an accent that forms no letter with the ASCII character before it."""


def find_malformed(column: Column) -> Bits:
    """Return which rows of a column have a malformed value."""
    return np.asarray((_broken_dates(column) | _garbled_texts(column))[column.codes])


def _broken_dates(column: Column) -> Bits:
    """Return the distinct values that are no dates, in a column of dates that begin with their year."""
    is_date = np.fromiter(map(_is_date, column.values), bool, len(column.values))
    present_count = column.counts[column.is_present].sum()
    is_broken = np.zeros(len(column.values), dtype=bool)
    if is_date.any() and column.counts[is_date].sum() >= DATE_SHARE_MIN * present_count:
        shapes = {code: shape(column.values[code]) for code in np.flatnonzero(column.is_present & ~is_date)}
        counts = Counter[str]()
        for code, each in shapes.items():
            counts[each] += int(column.counts[code])
        is_broken[[code for code, each in shapes.items() if counts[each] <= SHAPE_SHARE_MAX * present_count]] = True
    return is_broken


def _is_date(value: str) -> bool:
    if (found := _DATE.fullmatch(value)) is None:
        return False
    try:
        date(int(found[1]), int(found[3]), int(found[4]))
    except ValueError:
        return False
    return True


def _garbled_texts(column: Column) -> Bits:
    found = np.array(
        [not each.isascii() and bool(_GARBLED.search(unicodedata.normalize("NFC", each))) for each in column.values],
        bool,
    )
    return np.asarray(found & (column.counts[found].sum() <= GARBLED_SHARE_MAX * len(column.codes)))
