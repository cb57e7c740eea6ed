"""The spellings of a missing value. In a column of text, each of them may be a word: NA is Namibia."""

from __future__ import annotations

from typing import Final

MISSING: Final = (
    *("NA", "N/A", "n/a", "NaN", "nan", "NULL", "null", "None", "-", "?", ".", "..", "\\N"),
    *("#N/A", "#REF!", "#VALUE!", "#DIV/0!", "#NAME?", "#NUM!", "#NULL!"),
)
"""What a reader converts to null among numbers and dates. The column types of published versions depend on it."""

_PLACEHOLDERS: Final = frozenset(
    {"", *map(str.lower, MISSING), "--", "nil", "unknown", "missing", "n.a.", "nat", "<na>", "{null}"}
    | {"not available", "not applicable", "tbd", "undefined"}
)


def is_missing(value: str) -> bool:
    """Return True for an empty value, for one of `MISSING` in any case, and for words that people write instead."""
    return value.strip().lower() in _PLACEHOLDERS
