"""`Omissions`: the labels and suggestions that were not applied, so that none is dropped silently."""

from __future__ import annotations

from collections.abc import Callable


class Omissions:
    """Cells by the reason for which they were left as they are."""

    def __init__(self) -> None:
        self._cells: dict[str, list[str]] = {}

    def add(self, reason: str, row: int, column: str, right: str | None = None) -> None:
        """Record a cell by its zero-based row, with the value that it did not get."""
        value = "" if right is None else f" ({right!r})"
        self._cells.setdefault(reason, []).append(f"row {row + 1} of {column!r}{value}")

    def report(self, warn: Callable[[str], None]) -> None:
        """Emit one warning for each reason, which names all of its cells. ``{}`` in a reason is their number."""
        for reason, cells in self._cells.items():
            warn(f"{reason.replace('{}', str(len(cells)))}: {', '.join(cells)}")
