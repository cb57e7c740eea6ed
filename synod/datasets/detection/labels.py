"""User-provided cell labels for error detection: whether a cell is an error, and its correct value."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from itertools import islice
from typing import Any, Final

import numpy as np

from replica.text.spreadsheets import escape_formulas
from synod.datasets.detection.corrected_rows import match_frame, spell_cell
from synod.datasets.detection.spreadsheets import is_date, may_be_rewritten, may_be_same, restore_date
from synod.datasets.detection.table import Bits, Floats, Ints, Table, TableError, position

YES: Final = frozenset({"yes", "y", "true", "1", "1.0", "x", "wrong"})
NO: Final = frozenset({"no", "n", "false", "0", "0.0", "right"})
"""pandas writes 1.0 and 0.0 in a column that also has unanswered lines."""

EMPTY: Final = "(empty)"
"""In the column ``right`` of a label file: the cell should be empty."""

CORRECTED_SHARE_MAX: Final = 0.6

SAMPLE_ROWS: Final = 100
"""How many corrected rows `find_reordering` examines."""


@dataclass(frozen=True, slots=True)
class Labels:
    """Labelled cells by zero-based row and column. `wrong` is 1 or 0; `right` is the correct value, if known."""

    rows: Ints
    columns: Ints
    wrong: Floats
    right: tuple[str | None, ...]

    def select(self, which: Bits) -> Labels:
        """Return the labels at which a mask is true."""
        right = tuple(self.right[i] for i in np.flatnonzero(which))
        return Labels(self.rows[which], self.columns[which], self.wrong[which], right)

    def __len__(self) -> int:
        return len(self.rows)

    def __add__(self, later: Labels) -> Labels:
        """Combine two rounds of labelling. Where both label a cell the later counts, but a correction is not lost."""
        cells: dict[tuple[int, int], tuple[bool, str | None]] = {}
        for row, column, wrong, right in (*self.cells(), *later.cells()):
            was_wrong, known = cells.get((row, column), (False, None))
            cells[row, column] = wrong, known if wrong and was_wrong and right is None else right
        return self.from_cells((*place, *label) for place, label in cells.items())

    def cells(self) -> list[tuple[int, int, bool, str | None]]:
        """Return each label as its row, its column, whether the cell is wrong, and the right value."""
        return list(zip(self.rows.tolist(), self.columns.tolist(), (self.wrong > 0).tolist(), self.right, strict=True))

    @classmethod
    def of(cls, table: Table, examples: Any) -> Labels:
        """Convert examples to labels.

        Args:
            table: The table that the examples refer to.
            examples: `Labels`, or corrected rows: a mapping of zero-based positions to mappings of column names to
                values, or a pandas data frame whose index is the position or the table's own index. A list of these
                is added up.

        Raises:
            TableError: A row or column is not in the table, or it is not clear which rows a data frame has.
        """
        if examples is None:
            examples = {}
        if isinstance(examples, Labels):
            return examples
        if isinstance(examples, list) and examples and all(map(_is_round, examples)):
            return sum((cls.of(table, each) for each in examples), cls.of(table, None))
        if hasattr(examples, "iterrows"):
            positions: list[int] | TableError
            try:
                positions = [parse_row_number(row, table, first=0) for row in examples.index]
            except TableError as error:
                positions = error
            return cls._from_corrections(table, match_frame(table, examples, positions))
        if not isinstance(examples, Mapping):
            raise TypeError(f"examples must be a mapping of positions to rows or a data frame, not {type(examples)}")
        cells = []
        for row, values in examples.items():
            for name, value in values.items():
                place = parse_row_number(row, table, first=0), position(str(name), table.names)
                cells.append((*place, spell_cell(table, *place, value)))
        return cls._from_corrections(table, cells)

    @classmethod
    def from_rows(cls, table: Table, names: Sequence[str], rows: Sequence[Sequence[str]]) -> Labels:
        """Parse the rows of a label file in either format of `read_labels`. Row numbers start at 1.

        Raises:
            TableError: The header matches neither format, or a row number, column name or answer is invalid.
        """
        names, rows = row_column_first(names, rows)
        kinds = [name.lower() for name in names]
        if not {"column", "wrong"} <= set(kinds):
            columns = [_column_index(name, table) for name in names[1:]]
            if not columns:
                raise TableError("besides 'row', labels need the table's columns, or 'column' and 'wrong'")
            cells = []
            for row in rows:
                number = parse_row_number(row[0], table)
                for column, value in zip(columns, row[1:], strict=True):
                    held = table.value(number, column)
                    cells.append((number, column, held if value in spellings(held) else unescaped(value)))
            return cls._from_corrections(table, cells)
        found: dict[tuple[int, int], tuple[bool, str | None]] = {}
        for row in rows:
            cell = dict(zip(kinds, row, strict=True))
            answer = parse_answer(cell)
            if answer is None and not cell.get("right", "").strip():
                continue
            place = locate_cell(table, cell)
            value, right = table.value(*place), parse_correction(cell.get("right", ""))
            if right is not None and is_date(right) and cell.get("value", value) not in spellings(value):
                right = restore_date(right, value, cell["value"])
            is_wrong = right != value if answer is None else answer
            found[place] = is_wrong, right if is_wrong and right != value else None
        return cls.from_cells((row, column, wrong, right) for (row, column), (wrong, right) in found.items())

    def respelt(self, table: Table) -> dict[str, tuple[str, str]]:
        """Return the columns whose corrections only reformat numbers or dates, each with an example.

        Spreadsheets do this on saving (12.50 becomes 12.5), so the corrections may be unintended.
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
    def _from_corrections(cls, table: Table, cells: Iterable[tuple[int, int, str]]) -> Labels:
        last = {(row, column): value for row, column, value in cells}
        if (moved := find_reordering(table, last)) is not None:
            raise TableError(
                f"the corrected rows are other rows of the table ({moved}): they were numbered in another order or "
                "version. Check the table that they were taken from"
            )
        return cls.from_cells(
            (row, column, table.value(row, column) != value, value) for (row, column), value in last.items()
        )

    @classmethod
    def from_cells(cls, cells: Iterable[tuple[int, int, bool, str | None]]) -> Labels:
        """The inverse of `cells`."""
        known = list(cells)
        return cls(
            np.array([each[0] for each in known], dtype=np.int64),
            np.array([each[1] for each in known], dtype=np.int64),
            np.array([each[2] for each in known], dtype=np.float64),
            tuple(each[3] for each in known),
        )


def row_column_first(
    names: Sequence[str], rows: Sequence[Sequence[str]]
) -> tuple[Sequence[str], Sequence[Sequence[str]]]:
    """Move the column ``row`` of a label file to the front. Raises `TableError`."""
    kinds = [name.lower() for name in names]
    if kinds.count("row") != 1 and kinds[:1] != ["row"]:
        raise TableError("labels need one column called 'row' with row numbers, starting at 1")
    at = kinds.index("row")
    return _move_to_front(at, names), [_move_to_front(at, row) for row in rows]


def parse_answer(line: Mapping[str, str]) -> bool | None:
    """Return whether a line calls its cell wrong, or None if it does not say. Raises `TableError`."""
    answer = line["wrong"].strip().lower()
    if answer and answer not in YES | NO:
        raise TableError(f"row {line['row']}: 'wrong' must be yes or no, not {line['wrong']!r}")
    return answer in YES if answer else None


def locate_cell(table: Table, line: Mapping[str, str]) -> tuple[int, int]:
    """Return the row and the column that a line of a file names. Raises `TableError` if it shows another value."""
    place = parse_row_number(line["row"], table), _column_index(line["column"], table)
    value = table.value(*place)
    if not shows(line.get("value", value), value):
        raise TableError(
            f"row {line['row']}, column {line['column']!r} holds {value!r} and the label is about "
            f"{line['value']!r}: it belongs to another version of the table"
        )
    return place


def shows(cell: str, value: str) -> bool:
    """Return True if a cell of a label file is a value, or a spreadsheet's copy of it."""
    return _trim(cell) in map(_trim, spellings(value)) or may_be_rewritten(value.strip(), _trim(cell))


def require_own_rows(table: Table, labels: Labels) -> None:
    """Raise `TableError` if whole rows correct most of their cells, as those of another table would."""
    rows, columns = len(set(labels.rows.tolist())), len(table.columns)
    if min(rows, columns) > 2 and len(labels) == rows * columns and labels.wrong.mean() > CORRECTED_SHARE_MAX:
        raise TableError("most cells of the corrected rows differ from the table's: they belong to another table")


def parse_correction(cell: str) -> str | None:
    """Return the right value that a cell of a file gives, or None if it gives none."""
    return "" if cell == EMPTY else unescaped(cell) or None


def find_reordering(table: Table, corrected: Mapping[tuple[int, int], str]) -> str | None:
    """Describe an example if most corrected rows are really other rows of the table, as after sorting it.

    Such a row has a value that is unique to the other row, and agrees with it in most cells, more than with its own.
    """
    rows: dict[int, dict[int, str]] = {}
    for (row, column), value in corrected.items():
        rows.setdefault(row, {})[column] = value
    sample = dict(islice(rows.items(), SAMPLE_ROWS))

    def agreement(cells: dict[int, str], row: int) -> int:
        return sum(table.value(row, column) == value for column, value in cells.items())

    changed = {row: cells for row, cells in sample.items() if len(cells) - agreement(cells, row) > 1}
    needed = max(len(sample) // 2 + 1, 3)
    if len(changed) < needed:
        return None
    owners: dict[tuple[int, str], int] = {}
    for index, held in enumerate(table.columns):
        wanted = {cells.get(index) for cells in changed.values()}
        for code, value in enumerate(held.values):
            if value in wanted and held.counts[code] == 1:
                owners[index, value] = int((held.codes == code).argmax())
    moved = {
        row: other
        for row, cells in changed.items()
        for other in {owners[each] for each in cells.items() if each in owners}
        if agreement(cells, other) > max(len(cells) / 2, agreement(cells, row) + 1)
    }
    if len(moved) < needed:
        return None
    row, other = next(iter(moved.items()))
    return f"counting from 1, row {row + 1} has the values of row {other + 1}"


def _is_round(examples: Any) -> bool:
    if isinstance(examples, Mapping):
        return all(hasattr(row, "items") for row in examples.values())
    return isinstance(examples, Labels) or hasattr(examples, "iterrows")


def spellings(value: str) -> set[str]:
    """Return the forms of an unchanged cell in a label file. A spreadsheet may drop a leading apostrophe."""
    escaped = escape_formulas(value)
    return {value, f"'{value}", escaped, escaped if value.startswith("'") else escaped.removeprefix("'")}


def unescaped(cell: str) -> str:
    """Return a correction without the apostrophe that kept it from being a formula."""
    return cell[1:] if cell.startswith("'") and escape_formulas(cell[1:]) == cell else cell


def _trim(cell: str) -> str:
    return cell.strip().removeprefix("'")


def column_name(label: str, names: Sequence[str]) -> str:
    """Return the name that a label file means, which may be escaped or in another case; else ``label`` itself."""
    if label in names:
        return label
    with suppress(TableError):
        return next((name for name in names if label in spellings(name)), None) or names[position(label, names)]
    return label


def _column_index(label: str, table: Table) -> int:
    return position(column_name(label, table.names), table.names)


def _move_to_front(place: int, cells: Sequence[str]) -> list[str]:
    return [cells[place], *cells[:place], *cells[place + 1 :]]


def parse_row_number(row: Any, table: Table | None = None, *, first: int = 1) -> int:
    """Return the zero-based position of a row. Raises `TableError`, also if ``table`` has no such row."""
    try:
        number = int(row) if isinstance(row, int) else int(Decimal(str(row).strip()))  # spreadsheets write 1.0
        if number != Decimal(str(row).strip()):
            raise ValueError
    except (ArithmeticError, ValueError):
        raise TableError(f"{row!r} is not the number of a row") from None
    if table is not None and not first <= number < table.rows + first:
        raise TableError(f"there is no row {number}: the table has rows {first} to {table.rows + first - 1}")
    return number - first
