"""SQL's LIKE patterns: ``%`` matches any text, ``_`` one character, and a backslash escapes the next character."""

from __future__ import annotations

import re
from functools import lru_cache


@lru_cache(maxsize=128)
def compile_like(pattern: str, *, ignore_case: bool = False) -> re.Pattern[str]:
    """Compile a pattern for ``fullmatch``, which then takes at most pattern length × text length steps.

    A segment between two ``%`` has a fixed length, so its earliest occurrence is the best. An atomic group keeps the
    matcher from trying later ones.
    """
    segments: list[list[str]] = [[]]
    for symbol in re.findall(r"\\.|.", pattern, re.DOTALL):
        if symbol == "%":
            segments.append([])
        else:
            segments[-1].append("." if symbol == "_" else re.escape(symbol[-1]))
    first, *rest = map("".join, segments)
    middle = "".join(f"(?>.*?{segment})" for segment in rest[:-1] if segment)
    last = f".*{rest[-1]}" if rest else ""
    return re.compile(first + middle + last, re.DOTALL | (re.IGNORECASE if ignore_case else 0))


def literal_prefix(pattern: str) -> str:
    """Return a prefix that all matches of a pattern share."""
    return re.split(r"[%_\\]", pattern, maxsplit=1)[0]


def literal_parts(pattern: str) -> list[str]:
    """Return texts that all matches of a pattern contain."""
    parts = re.findall(r"(?:\\.|[^%_])+", pattern, re.DOTALL)
    return [re.sub(r"\\(.)", r"\1", part, flags=re.DOTALL) for part in parts]
