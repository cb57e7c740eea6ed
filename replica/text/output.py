"""Escaping of untrusted text for terminals, HTML and JSON output, and the order in which names are listed.

Names, labels and messages come from users. A control character can move the cursor or recolour the screen, a line break
makes one item look like two, and a bidirectional mark disguises a name.
"""

from __future__ import annotations

import json
import math
import re
import unicodedata
from html import escape
from typing import Any, Final

_SHORT: Final = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}

_UNPRINTABLE: Final = frozenset({"Cc", "Cf", "Cs", "Zl", "Zp"})
"""Unicode categories of controls, format characters, surrogates and line separators."""

_NONCHARACTERS: Final = frozenset("\ufffe\uffff")
"""Code points that XML rejects."""

_JOINERS: Final = frozenset("\u200c\u200d")
"""Format characters that emoji and several scripts need."""


def printable(text: str) -> str:
    r"""Escape control characters as Python does (``\x1b``, ``\n``, ``\u202e``), giving one line that is safe to print.

    Backslashes and brackets are left alone: the result is for display and cannot be parsed back. For `rich`, which has
    its own markup, use ``Text(printable(label))``.
    """
    if text.isascii() and text.isprintable():
        return text
    return "".join(map(_escape, text))


def printable_lines(text: str) -> str:
    """Escape a text of several lines, such as a traceback, keeping its line breaks."""
    return "\n".join(map(printable, text.split("\n")))


def printable_message(text: str) -> str:
    """Escape an error message. Only line breaks followed by an indent are ours; others come from quoted text."""
    return "\n  ".join(map(printable, text.split("\n  ")))


def html_text(text: str) -> str:
    """Escape one line for HTML or SVG."""
    return escape(printable(text))


def format_bytes(size: float) -> str:
    """Format a size with a binary unit."""
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024:
            return f"{size:.{0 if unit == 'B' else 1}f} {unit}"
        size /= 1024
    return f"{size:,.1f} TiB"


def natural_key(name: str) -> tuple[str, str]:
    """Return a sort key that ignores case and compares digits as numbers: ``step-2`` precedes ``step-10``."""
    return re.sub(r"[0-9]+", lambda digits: digits[0].zfill(20), name.casefold()), name


def _escape(character: str) -> str:
    if character in _SHORT:
        return _SHORT[character]
    if character in _JOINERS:
        return character
    if unicodedata.category(character) not in _UNPRINTABLE and character not in _NONCHARACTERS:
        return character
    code = ord(character)
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def json_text(value: Any, *, indent: int | None = None) -> str:
    """Encode ``value`` as strict JSON: NaN and infinities become ``null``."""
    return json.dumps(_finite(value), allow_nan=False, indent=indent)


def _finite(value: Any) -> Any:
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if isinstance(value, dict):
        return {name: _finite(each) for name, each in value.items()}
    if isinstance(value, list | tuple):
        return [_finite(each) for each in value]
    return value
