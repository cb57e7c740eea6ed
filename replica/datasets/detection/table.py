"""The detector's table representation: dictionary-encoded text columns.

Per-value features are computed once per distinct value, which keeps detection fast. Missing values are empty strings.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from decimal import Decimal
from typing import Any

import numpy as np
from numpy.typing import NDArray

Ints = NDArray[np.int64]
Floats = NDArray[np.float64]
Singles = NDArray[np.float32]
Bits = NDArray[np.bool_]


class TableError(ValueError):
    """A table, label or constraint is invalid. The message gives the reason and the location."""


@dataclass(frozen=True, slots=True)
class Column:
    """A column: `values` holds each distinct value once, `codes` the position of each row's value in it."""

    name: str
    values: tuple[str, ...]
    codes: Ints
    counts: Ints

    @classmethod
    def of(cls, name: str, cells: Iterable[str]) -> Column:
        """Dictionary-encode a column's cells."""
        positions: dict[str, int] = {}
        codes = np.fromiter((positions.setdefault(cell, len(positions)) for cell in cells), dtype=np.int64)
        return cls(name, tuple(positions), codes, np.bincount(codes, minlength=len(positions)))


@dataclass(frozen=True, slots=True)
class Table:
    """A table of equally long text columns."""

    columns: tuple[Column, ...]
    rows: int
    decimal: str = field(default="", compare=False)
    """The decimal mark that the read options declare for the cells' text, if any."""
    floats: frozenset[str] = field(default=frozenset(), compare=False)
    """The columns in which the source stores fractional numbers, so that ``1.125`` in them has one reading."""

    @classmethod
    def of(cls, source: Any) -> Table:
        """Convert ``source`` to a table.

        Args:
            source: A `Table`, a mapping of names to columns, a pandas, Polars or Arrow table, or the data of a dataset
                version (``md.open("name@1.0.0")``).

        Raises:
            TableError: The table is empty, or its columns have duplicate names or different lengths.
        """
        if isinstance(source, Table):
            return source
        if hasattr(source, "to_arrow") and not hasattr(source, "columns"):
            source = source.to_arrow()
        if hasattr(source, "to_pydict"):
            source = source.to_pydict()
        names = list(source.keys() if isinstance(source, Mapping) else source.columns)
        known = _require_distinct([str(name) for name in names])
        table = cls.from_cells(known, [[text(cell) for cell in source[name]] for name in names])
        return replace(table, floats=frozenset(str(name) for name in names if _is_float_column(source[name])))

    @classmethod
    def from_cells(cls, names: Sequence[str], columns: Sequence[Sequence[str]]) -> Table:
        """Build a table from text columns."""
        if not names:
            raise TableError("the table has no columns")
        lengths = {len(column) for column in columns}
        if len(lengths) != 1:
            raise TableError(f"the columns have different lengths: {', '.join(map(str, sorted(lengths)))}")
        if not max(lengths):
            raise TableError("the table has no rows")
        _require_distinct(names)
        return cls(tuple(Column.of(*each) for each in zip(names, columns, strict=True)), lengths.pop())

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the columns, in their order."""
        return tuple(column.name for column in self.columns)

    def value(self, row: int, column: int) -> str:
        """Return the text of a cell."""
        return str(self.columns[column].values[self.columns[column].codes[row]])


def _is_float_column(cells: Iterable[Any]) -> bool:
    """Return True if the first cell with a value is a fractional number, and no cell is text."""
    present = (cell for cell in cells if text(cell))
    is_float = isinstance(next(present, None), float | np.floating | Decimal)
    return is_float and not any(isinstance(cell, str) for cell in cells)


def _restore(self: Table, state: list[Any]) -> None:
    """Unpickle a table. Release 0.6.0 and earlier had no `decimal` and no `floats`."""
    defaults: list[Any] = ["", frozenset()]
    for each, value in zip(fields(self), [*state, *defaults[len(state) - 2 :]], strict=True):
        object.__setattr__(self, each.name, value)


# Early releases of Python 3.11 replace a `__setstate__` in the body of a frozen data class with slots.
Table.__setstate__ = _restore  # type: ignore[attr-defined]


def position(name: str, names: Sequence[str]) -> int:
    """Return a column's index by name, ignoring case if that is unambiguous. Raises `TableError`."""
    if name in names:
        return names.index(name)
    alike = [i for i, each in enumerate(names) if each.strip().casefold() == name.strip().casefold()]
    if len(alike) != 1:
        raise TableError(f"the table has no column {name!r}; it has {', '.join(names)}")
    return alike[0]


def _require_distinct(names: Sequence[str]) -> Sequence[str]:
    if duplicates := sorted(name for name, count in Counter(names).items() if count > 1):
        raise TableError(f"two columns have the same name: {', '.join(duplicates)}")
    return names


def text(cell: Any) -> str:
    """Convert a cell to text. None and NaN become the empty string."""
    if isinstance(cell, str):
        return cell
    if isinstance(cell, np.ndarray) and cell.ndim:  # a list in a data frame
        return str(cell.tolist())
    return "" if cell is None or cell != cell or str(cell) in {"<NA>", "NaT"} else str(cell)  # noqa: PLR0124 - NaN
