"""Counts of things in messages."""

from __future__ import annotations


def counted(count: int, noun: str, plural: str = "", *, grouped: bool = False) -> str:
    """Return ``1 file`` or ``2 files``. Give ``plural`` if it is irregular. ``grouped`` writes ``1,000``."""
    number = f"{count:,}" if grouped else str(count)
    return f"{number} {noun if count == 1 else plural or noun + 's'}"
