"""Counts of things in messages."""

from __future__ import annotations

from collections.abc import Iterable


def counted(count: int, noun: str, plural: str = "", *, grouped: bool = False) -> str:
    """Return ``1 file`` or ``2 files``. Give ``plural`` if it is irregular. ``grouped`` writes ``1,000``."""
    number = f"{count:,}" if grouped else str(count)
    return f"{number} {noun if count == 1 else plural or noun + 's'}"


def counted_kinds(counts: Iterable[tuple[str, int]]) -> str:
    """Return ``1 alias, 2 runs``, or ``nothing``. The kinds are named in the plural, as in a report's JSON."""
    parts = (counted(count, kind.removesuffix("es" if kind.endswith("ses") else "s"), kind) for kind, count in counts)
    return ", ".join(parts) or "nothing"
