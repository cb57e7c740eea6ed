"""Escaping of CSV cells that a spreadsheet would evaluate as formulas (CSV injection)."""

from __future__ import annotations

import re
from typing import Final

_FORMULA: Final = re.compile(r'[\s\0"]*[-=+@\uff0d\uff1d\uff0b\uff20]')

_HARMLESS: Final = re.compile(r"[+-][0-9.,]*|-+")
"""A signed number, or dashes that stand for a missing value."""

_OTHER_SEPARATOR: Final = re.compile(r"(?<=[;\t\r\n])")
"""A spreadsheet that expects semicolons or tabs, as in many locales, ignores the quotes and starts a new cell here."""


def escape_formulas(cell: str) -> str:
    """Insert an apostrophe wherever a spreadsheet could see a formula begin. Numbers stay as they are."""
    if _HARMLESS.fullmatch(cell):
        return cell
    escaped = "".join(f"'{part}" if _FORMULA.match(part) else part for part in _OTHER_SEPARATOR.split(cell))
    return f"'{escaped}" if escaped.startswith(("\t", "\r", "\n")) else escaped
