"""`Omissions`: the labels and suggestions that were not applied, so that none is dropped silently."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

DETAILED_MAX: Final = 10
"""More cells than this are listed by column, without their values."""

_Cell = tuple[int, str, str | None]


class Omissions:
    """Cells by the reason for which they were left as they are."""

    def __init__(self) -> None:
        self._cells: dict[str, list[_Cell]] = {}

    def add(self, reason: str, row: int, column: str, right: str | None = None) -> None:
        """Record a cell by its zero-based row, with the value that it did not get."""
        self._cells.setdefault(reason, []).append((row + 1, column, right))

    def report(self, warn: Callable[[str], None]) -> None:
        """Emit one warning for each reason, which names all of its cells. ``{}`` in a reason is their number."""
        for reason, cells in self._cells.items():
            listed = _list_cells(cells) if len(cells) <= DETAILED_MAX else _list_by_column(cells)
            warn(f"{reason.replace('{}', str(len(cells)))}: {listed}")


def _list_cells(cells: Sequence[_Cell]) -> str:
    return ", ".join(
        f"row {row} of {column!r}" + ("" if right is None else f" ({right!r})") for row, column, right in cells
    )


def _list_by_column(cells: Sequence[_Cell]) -> str:
    by_column: dict[str, list[str]] = {}
    for row, column, _ in sorted(cells, key=lambda cell: cell[0]):
        by_column.setdefault(column, []).append(str(row))
    return "; ".join(
        f"{'rows' if len(rows) > 1 else 'row'} {', '.join(rows)} of {column!r}" for column, rows in by_column.items()
    )
