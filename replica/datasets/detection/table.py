"""The detector's table representation: dictionary-encoded text columns.

Per-value features are computed once per distinct value, which keeps detection fast. Missing values are empty strings.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from decimal import Decimal
from itertools import chain
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

Ints = NDArray[np.int64]
Floats = NDArray[np.float64]
Singles = NDArray[np.float32]
Bits = NDArray[np.bool_]

_FRACTIONAL: Final = (float, np.floating, Decimal)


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
    floats: Mapping[str, frozenset[str]] = field(default_factory=dict, compare=False)
    """By column, the values that the source stores as fractional numbers. Such a ``1.125`` has only one reading."""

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
        floats = list(source._workbook_floats()) if hasattr(source, "_workbook_floats") else []
        if hasattr(source, "to_arrow") and not hasattr(source, "columns"):
            source = source.to_arrow()
        if hasattr(source, "to_pydict"):
            source = source.to_pydict()
        names = list(source.keys() if isinstance(source, Mapping) else source.columns)
        known = _require_distinct([str(name) for name in names])
        columns = []
        for name in names:
            cells = list(source[name])
            columns.append(column := [text(cell) for cell in cells])
            pairs = zip(cells, column, strict=True)
            floats.append((str(name), {value for cell, value in pairs if isinstance(cell, _FRACTIONAL)}))
        return cls.from_cells(known, columns).with_floats(floats)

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

    def with_floats(self, columns: Iterable[tuple[str, Iterable[str]]]) -> Table:
        """Return the table with more values in `floats`. A column may be named repeatedly."""
        added: defaultdict[str, set[str]] = defaultdict(set)
        for name, values in chain(self.floats.items(), columns):
            added[name].update(filter(None, values))
        return replace(self, floats={name: frozenset(values) for name, values in added.items() if values})

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the columns, in their order."""
        return tuple(column.name for column in self.columns)

    def value(self, row: int, column: int) -> str:
        """Return the text of a cell."""
        return str(self.columns[column].values[self.columns[column].codes[row]])


def _restore(self: Table, state: list[Any]) -> None:
    """Unpickle a table. Release 0.6.0 and earlier had no `decimal` and no `floats`."""
    defaults: list[Any] = ["", {}]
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
