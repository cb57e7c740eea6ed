"""Recognizes numbers and dates that a spreadsheet has reformatted for its locale."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from replica.datasets.detection.values import number_of

_DATES: Final = ("%Y-%m-%d", "%d-%m-%Y", "%m-%d-%Y", "%d-%m-%y", "%m-%d-%y", "%d-%b-%Y", "%d-%b-%y")
_THOUSANDS: Final = re.compile(r"[+-]?\d{1,3}(?:,\d{3})+(?:\.\d+)?")
_DASHES: Final = str.maketrans("/. ", "---")
_DECIMAL_COMMA: Final = str.maketrans(",", ".", ". \u00a0\u202f")

_DAY_ZERO: Final = datetime(1899, 12, 30, tzinfo=UTC)
"""The epoch of spreadsheet serial dates."""


def may_be_same(one: str, other: str) -> bool:
    """Return True if both strings can denote the same number or date."""
    return any(first == second for first in _interpretations(one) for second in _interpretations(other))


def _interpretations(value: str) -> list[float]:
    found = [number_of(value)]
    if "," in value:
        found.append(number_of(value.translate(_DECIMAL_COMMA)))
    if _THOUSANDS.fullmatch(value):
        found.append(number_of(value.replace(",", "")))
    for form in _DATES:
        with suppress(ValueError):
            found.append((datetime.strptime(value.translate(_DASHES), form).replace(tzinfo=UTC) - _DAY_ZERO).days)
    return found
