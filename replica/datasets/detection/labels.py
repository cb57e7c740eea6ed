"""What somebody found out about some cells: whether they are wrong, and what they should hold."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final

import numpy as np

from replica.datasets.detection.spreadsheets import may_be_same
from replica.datasets.detection.table import Floats, Ints, Table, TableError, position, text

YES: Final = frozenset({"yes", "y", "true", "1", "x", "wrong"})
NO: Final = frozenset({"no", "n", "false", "0", "right"})


@dataclass(frozen=True, slots=True)
class Labels:
    """Cells by row and column (positions from 0); `wrong` is 1 or 0, `right` what the cell should hold, if known."""

    rows: Ints
    columns: Ints
    wrong: Floats
    right: tuple[str | None, ...]

    def __len__(self) -> int:
        return len(self.rows)

    @classmethod
    def of(cls, table: Table, examples: Any) -> Labels:
        """The labels that `examples` hold.

        Args:
            table: what they are about.
            examples: `Labels`; or rows as they should be, by their position from 0: a mapping of positions to rows,
                each a mapping of column names to values, or a pandas frame whose index is the position.

        Raises:
            TableError: a row or a column is not in the table.
        """
        if examples is None:
            examples = {}
        if isinstance(examples, Labels):
            return examples
        if hasattr(examples, "iterrows"):
            examples = dict(examples.iterrows())
        if not isinstance(examples, Mapping):
            raise TypeError(f"examples are a mapping of positions to rows or a pandas frame, not {type(examples)}")
        cells = []
        for row, values in examples.items():
            for name, value in values.items():
                cells.append((_position(row, table, first=0), position(str(name), table.names), text(value)))
        return cls._right(table, cells)

    @classmethod
    def from_rows(cls, table: Table, names: Sequence[str], rows: Sequence[Sequence[str]]) -> Labels:
        """Labels from the rows of a file, in either of its two forms; its rows count from 1.

        Raises:
            TableError: the columns are of neither form, or a row, a column or an answer is not one.
        """
        kinds = [name.lower() for name in names]
        if kinds.count("row") != 1 and kinds[:1] != ["row"]:
            raise TableError("one column of labels is called 'row' and holds the number of a row, from 1")
        if at := kinds.index("row"):
            names, kinds = _begun_with(at, names), _begun_with(at, kinds)
            rows = [_begun_with(at, row) for row in rows]
        if not {"column", "wrong"} <= set(kinds):
            columns = [position(name, table.names) for name in names[1:]]
            if not columns:
                raise TableError("beside 'row' there must be the table's columns, or 'column' and 'wrong'")
            cells = []
            for row in rows:
                number = _position(row[0], table, first=1)
                for column, value in zip(columns, row[1:], strict=True):
                    # Written with an apostrophe, so that a spreadsheet computes nothing.
                    held = table.value(number, column)
                    cells.append((number, column, held if value == f"'{held}" else value))
            return cls._right(table, cells)
        found: dict[tuple[int, int], tuple[bool, str | None]] = {}
        for row in rows:
            cell = dict(zip(kinds, row, strict=True))
            answer = cell["wrong"].strip().lower()
            if not answer:
                continue
            if answer not in YES | NO:
                raise TableError(f"row {cell['row']}: 'wrong' is yes or no, not {cell['wrong']!r}")
            place = _position(cell["row"], table, first=1), position(cell["column"], table.names)
            value = table.value(*place)
            if "value" in cell and cell["value"].strip().removeprefix("'") != value.strip().removeprefix("'"):
                raise TableError(
                    f"row {cell['row']}, column {cell['column']!r} holds {value!r} and the label is about "
                    f"{cell['value']!r}: it belongs to another version of the table"
                )
            right = cell.get("right") or None
            found[place] = answer in YES, right if answer in YES and right != value else None
        return cls._of((row, column, wrong, right) for (row, column), (wrong, right) in found.items())

    def respelt(self, table: Table) -> dict[str, tuple[str, str]]:
        """Columns whose wrong cells all hold the right number or date in another spelling, each with an example.

        That is what a spreadsheet makes of labels (12.50 becomes 12.5), and maybe not what was meant.
        """
        found: dict[str, tuple[str, str]] = {}
        others = set()
        for i in np.flatnonzero(self.wrong):
            column, right = int(self.columns[i]), self.right[i]
            value = table.value(int(self.rows[i]), column)
            if right is not None and may_be_same(value, right):
                found[table.names[column]] = value, right
            else:
                others.add(table.names[column])
        return {name: pair for name, pair in found.items() if name not in others}

    @classmethod
    def _right(cls, table: Table, cells: Iterable[tuple[int, int, str]]) -> Labels:
        last = {(row, column): value for row, column, value in cells}
        return cls._of((row, column, table.value(row, column) != value, value) for (row, column), value in last.items())

    @classmethod
    def _of(cls, cells: Iterable[tuple[int, int, bool, str | None]]) -> Labels:
        known = list(cells)
        return cls(
            np.array([each[0] for each in known], dtype=np.int64),
            np.array([each[1] for each in known], dtype=np.int64),
            np.array([each[2] for each in known], dtype=np.float64),
            tuple(each[3] for each in known),
        )


def _begun_with(place: int, cells: Sequence[str]) -> list[str]:
    """The cells with that at ``place`` before all others."""
    return [cells[place], *cells[:place], *cells[place + 1 :]]


def _position(row: Any, table: Table, *, first: int) -> int:
    try:
        number = int(row) if isinstance(row, int) else int(Decimal(str(row).strip()))  # spreadsheets write 1.0
        if number != Decimal(str(row).strip()):
            raise ValueError
    except (ArithmeticError, ValueError):
        raise TableError(f"{row!r} is not the number of a row") from None
    if not first <= number < table.rows + first:
        raise TableError(f"there is no row {number}: the table has rows {first} to {table.rows + first - 1}")
    return number - first
