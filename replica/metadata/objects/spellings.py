"""Parameters that arrive as text are stored as the numbers they spell. A tag keeps an unusual spelling. No I/O."""

from __future__ import annotations

import math
import re
from typing import Any, Final

# Leading zeros mark an identifier, such as a postal code, and not a number.
_NUMBER: Final = re.compile(r"[+-]?(?:(?:0|[1-9][0-9]*)(\.[0-9]*)?|(\.[0-9]+))([eE][+-]?[0-9]{1,3})?")
NUMBER_CHARACTERS_MAX: Final = 64


def parse_param(text: str) -> bool | int | float | str:
    """Return the native value of a parameter: the number or boolean that it spells, or else the text."""
    if text in {"True", "False"}:
        return text == "True"
    match = _NUMBER.fullmatch(text) if len(text) <= NUMBER_CHARACTERS_MAX else None
    if match is None:
        return text
    if not any(match.groups()):
        return int(text) if abs(int(text)) < 1 << 63 else text
    return float(text) if math.isfinite(float(text)) else text


def spelling_of(text: str) -> str | None:
    """Return the value of a parameter's spelling tag, or None if it needs none."""
    return None if str(parse_param(text)) == text else text


def format_param(value: Any, spelling: str | None = None) -> str:
    """Return the text of a native parameter. A spelling is ignored once the native API has changed the value."""
    return spelling if spelling is not None and str(parse_param(spelling)) == str(value) else str(value)
