"""`LabelReader`: decides which cell each line of a label file is about, and what the user changed in it.

A line that the file's companion (`origin`) knows goes to its row, wherever that is now, and counts only if the cell
still has its original value. Any other line goes by its row number. Whatever is left out is recorded with its reason.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Final, NamedTuple

from synod.datasets.detection.dependencies import GROUP_MIN
from synod.datasets.detection.findings import Finding
from synod.datasets.detection.labels import (
    Labels,
    column_name,
    locate_cell,
    parse_answer,
    parse_correction,
    parse_row_number,
    require_own_rows,
    row_column_first,
    shows,
    spellings,
    unescaped,
)
from synod.datasets.detection.omissions import Omissions
from synod.datasets.detection.origin import Origin, RowLocator
from synod.datasets.detection.row_index import Agreement, Cells, RowIndex
from synod.datasets.detection.spreadsheets import (
    PANDAS_NULLS,
    REWRITTEN,
    ColumnFormats,
    SpreadsheetEvidence,
    has_lost_last_zeros,
    is_bare_number_of,
    is_date,
    is_rewrite,
    restore_date,
)
from synod.datasets.detection.table import Table, TableError, position
from synod.datasets.detection.values import are_similar
from synod.datasets.missing_values import is_missing

GONE: Final = "corrections whose row is gone, or cannot be told from another, are not applied: {}"
CHANGED: Final = "corrections of cells that have changed since the check are not applied: {}"
DONE: Final = "corrections that the table already has: {}"
FOREIGN: Final = (
    "corrections of rows that have little in common with the table's row of that number are not applied: {}. If they "
    "are meant, give them as single cells, with the columns row, column, wrong and right"
)
CONTRADICTED: Final = "right values beside the answer 'no' are not applied: {}"
RESTORED: Final = (
    "suggestions that a spreadsheet seems to have rewritten are taken as the check wrote them: {}. If you have edited "
    "one yourself, put its line in a file of another name, and pass reformat=True (--reformat)"
)
RESPELT: Final = (
    "cells that pandas or a spreadsheet seems to have respelt or emptied are no corrections, and are not applied: {}. "
    "If they are meant, pass reformat=True (--reformat)"
)
EMPTIED: Final = (
    "emptied placeholders count as corrections: {}. If pandas has emptied them, restore them, and read the file with "
    "dtype=str and keep_default_na=False"
)
SUSPECT: Final = (
    "corrections that may have a program's spelling are taken as they are: {}. If pandas or a spreadsheet has changed "
    "them, restore them, and open the file as text"
)
REPEATED: Final = "corrections that a later line replaces are not applied: {}"

_Label = tuple[int, int, bool, str | None]
"""A row, a column, whether the cell is wrong, and the right value."""


class _Cell(NamedTuple):
    """The cell that a line names, as it was when the file was written."""

    number: int
    """Its zero-based row then."""
    column: str
    value: str
    row: int | None
    """Its row now, or None if that was not found."""
    is_recorded: bool


class LabelReader:
    """Reads the lines of one file.

    Args:
        table: The table to which they are applied.
        origin: The file's companion, if it has one.
        warn: Receives what was left out.
        other_version: Do not refuse a file whose row numbers contradict the table, if the companion knows its rows.
        reformat: Whether a value that a spreadsheet may have rewritten counts as a correction. With None it does only
            if `repair` will recognize it by itself, so that no other can come back as a suggestion or in a later file.
        is_workbook: Whether the file is a workbook.
    """

    def __init__(
        self,
        table: Table,
        origin: Origin | None,
        warn: Callable[[str], None],
        *,
        other_version: bool,
        reformat: bool | None,
        is_workbook: bool,
    ) -> None:
        self._table, self._origin, self._warn = table, origin, warn
        self._other_version, self._reformat, self._is_workbook = other_version, reformat, is_workbook
        self._index = RowIndex(table)
        self._locator = None if origin is None else RowLocator(origin, self._index)
        self._formats = cache(
            lambda name: ColumnFormats(table.columns[table.names.index(name)], in_workbook=is_workbook)
        )
        self._omissions = Omissions()
        self._evidence = SpreadsheetEvidence((), is_workbook=is_workbook)

    def labels(self, names: Sequence[str], rows: Sequence[Sequence[str]]) -> Labels:
        """Parse corrected rows or answered questions. Raises `TableError`."""
        names, rows = row_column_first(names, rows)
        kinds = [name.lower() for name in names]
        if {"column", "wrong"} <= set(kinds):
            found = self._read_answers([dict(zip(kinds, row, strict=True)) for row in rows])
        else:
            found = self._read_rows(*self._without_remarks(names, rows))
        latest: dict[tuple[int, int], _Label] = {}
        for label in found:
            row, column, was_wrong, earlier = latest.get(label[:2], label)
            if was_wrong and earlier not in {None, label[3]}:
                self._omissions.add(REPEATED, row, self._table.names[column], earlier)
            latest[row, column] = label
        self._omissions.report(self._warn)
        return Labels.from_cells(latest.values())

    def findings(self, lines: Sequence[Mapping[str, str]]) -> list[Finding]:
        """Parse reviewed findings. Raises `TableError`, and `ValueError` for an invalid probability."""
        findings = []
        for line, cell in zip(lines, self._identify_cells(lines), strict=True):
            probability = float(line.get("probability", "").replace(",", ".") or 1)
            right = self._read_correction(cell, line, "suggestion")
            if (place := self._place(cell, right, is_wrong=True)) is None:
                continue
            if right is not None and self._looks_rewritten(cell, line, right, is_suggestion=True):
                self._omissions.add(REWRITTEN, cell.number, cell.column, right)
            else:
                findings.append(Finding(place[0], cell.column, cell.value, probability, right))
        self._omissions.report(self._warn)
        return findings

    # -------------------------------------------------------------------------------------------- lines of one cell

    def _read_answers(self, lines: Sequence[Mapping[str, str]]) -> Iterator[_Label]:
        answered = [line for line in lines if line["wrong"].strip() or line.get("right", "").strip()]
        for line, cell in zip(answered, self._identify_cells(answered), strict=True):
            right = self._read_correction(cell, line, "right")
            # A value that was copied beside its own cell is no correction, however a spreadsheet spells both.
            is_copy = right == cell.value or line.get("right") == line.get("value", cell.value)
            answer = parse_answer(line)
            is_wrong = not is_copy if answer is None else answer
            if answer is False and right is not None and not is_copy:
                self._omissions.add(CONTRADICTED, cell.number, cell.column, right)
            if not is_wrong or right == cell.value:
                right = None
            if (place := self._place(cell, right, is_wrong=is_wrong)) is None:
                continue
            if right is not None and self._looks_rewritten(cell, line, right, is_suggestion=False):
                self._omissions.add(REWRITTEN, cell.number, cell.column, right)
                right = None
            if right is not None:
                self._report_spelling(cell, right, is_explicit=True)
            yield *place, is_wrong, right

    def _identify_cells(self, lines: Sequence[Mapping[str, str]]) -> list[_Cell]:
        recorded = [self._recorded_cell(line) for line in lines]
        values = [
            (cell.value, line.get("value", cell.value)) for line, cell in zip(lines, recorded, strict=True) if cell
        ]
        self._evidence = SpreadsheetEvidence(
            [pair for pair in values if is_rewrite(*pair)], is_workbook=self._is_workbook
        )
        is_moved = any(recorded) and not self._is_same_table
        cells = []
        for line, cell in zip(lines, recorded, strict=True):
            if cell is not None and (self._other_version or self._is_same_table):
                cells.append(cell)
                continue
            try:
                row, column = locate_cell(self._table, line)
            except TableError as error:
                if cell is None and is_moved and self._other_version:
                    cells.append(self._added_cell(line))
                    continue
                raise (self._with_advice(error) if cell or is_moved else error) from None
            # A line that was added by hand has the numbering of its file, which is not this table's.
            now = self._find(row) if is_moved else row
            cells.append(cell or _Cell(row, self._table.names[column], self._table.value(row, column), now, False))
        self._require_any_row([cell.row for cell in recorded if cell])
        return cells

    def _added_cell(self, line: Mapping[str, str]) -> _Cell:
        """Identify a line that was added by hand, and that does not fit this table's row of its number."""
        number, names = parse_row_number(line["row"]), self._table.names
        column = position(column_name(line["column"], names), names)
        row = None if self._locator is None else self._locator.find_unchanged(number)
        if row is not None and shows(line.get("value", value := self._table.value(row, column)), value):
            return _Cell(number, names[column], value, row, False)
        return _Cell(number, names[column], line.get("value", ""), None, False)

    def _recorded_cell(self, line: Mapping[str, str]) -> _Cell | None:
        if self._origin is None:
            return None
        number, name = parse_row_number(line["row"]), column_name(line["column"], self._origin.columns)
        value = self._origin.values(number).get(name)
        if value is None or name not in self._table.names:
            return None
        shown = line.get("value", value)
        is_emptied = not shown and is_missing(value)  # pandas reads N/A as null, and saves that as an empty cell
        if not (shows(shown, value) or is_bare_number_of(value, shown) or is_emptied):
            return None
        return _Cell(number, name, value, self._find(number), True)

    def _read_correction(self, cell: _Cell, line: Mapping[str, str], field: str) -> str | None:
        """Return a line's right value, with the spelling that it had before a spreadsheet saved it."""
        shown = line.get(field, "")
        if (proposed := self._unedited_proposal(cell, shown)) is not None:
            return proposed
        right = parse_correction(shown)
        if right is not None and is_date(right) and line.get("value", cell.value) not in spellings(cell.value):
            return restore_date(right, cell.value, line["value"])
        return right

    def _looks_rewritten(self, cell: _Cell, line: Mapping[str, str], right: str, *, is_suggestion: bool) -> bool:
        if self._is_in_doubt(cell, right):
            return True
        if self._is_trusted(cell, right):
            return False
        formats = self._formats(cell.column)
        # What a user types may have any spelling, unless the value beside it shows a spreadsheet at work.
        was_saved = line.get("value", cell.value) not in spellings(cell.value)
        is_suspect = was_saved or (is_suggestion and not cell.is_recorded)
        return formats.is_damaged(right) or (is_suspect and formats.is_respelt(right))

    # ------------------------------------------------------------------------------------------ lines of whole rows

    def _without_remarks(
        self, names: Sequence[str], rows: Sequence[Sequence[str]]
    ) -> tuple[Sequence[str], Sequence[Sequence[str]]]:
        """Drop the columns that the table lacks. If one of its own is missing, they may be misspelt, and stay."""
        known = [column_name(name, self._table.names) for name in names]
        expected = set(self._table.names) & set(self._table.names if self._origin is None else self._origin.columns)
        kept = [at for at, name in enumerate(known) if at == 0 or name in self._table.names]
        if len(kept) == len(names) or not expected or not expected <= set(known[1:]):
            return names, rows
        ignored = [repr(name) for at, name in enumerate(names) if at not in kept]
        self._warn(f"columns that the table does not have are ignored: {', '.join(ignored)}")
        return [names[at] for at in kept], [[row[at] for at in kept] for row in rows]

    def _read_rows(self, names: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[_Label]:
        table = self._table
        columns = [position(column_name(name, table.names), table.names) for name in names[1:]]
        lines = [(parse_row_number(row[0]), dict(zip(columns, row[1:], strict=True))) for row in rows]
        recorded = {number for number, shown in lines if self._is_recorded_row(number, shown)}
        is_moved = bool(recorded) and not self._is_same_table
        if not (recorded and self._other_version):
            self._require_fitting_numbers(names, rows, is_moved=is_moved)
        self._require_any_row([self._find(number) for number in recorded])
        parsed = []
        for number, shown in lines:
            if self._origin is not None and number in recorded:
                values, row = self._origin.values(number), self._find(number)
            else:
                parse_row_number(number + 1, table)
                values, row = {table.names[k]: table.value(number, k) for k in shown}, number
                if is_moved:
                    row = self._find(number)
            cells = {
                k: _Cell(number, name, values[name], row, number in recorded)
                for k in shown
                if (name := table.names[k]) in values
            }
            for k in sorted(shown.keys() - cells.keys()):  # the origin had no such column
                self._omissions.add(CHANGED, number, table.names[k], shown[k])
            parsed.append((cells, shown))
        rewrites = [
            (cell.value, shown[k])
            for cells, shown in parsed
            for k, cell in cells.items()
            if is_rewrite(cell.value, shown[k]) and self._formats(cell.column).is_reformatting(cell.value, shown[k])
        ]
        has_placeholders = any(cell in PANDAS_NULLS for row in rows for cell in row)
        self._evidence = SpreadsheetEvidence(rewrites, is_workbook=self._is_workbook, has_placeholders=has_placeholders)
        by_number = dict(lines)
        for cells, shown in parsed:
            yield from self._read_row(cells, shown, by_number)

    def _read_row(self, cells: Mapping[int, _Cell], shown: Cells, lines: Mapping[int, Cells]) -> Iterator[_Label]:
        rights = {}
        for k, cell in cells.items():
            if shown[k] in spellings(cell.value):
                rights[k] = cell.value
            else:
                rights[k] = self._unedited_proposal(cell, shown[k]) or self._as_typed(cell, unescaped(shown[k]))
        is_foreign = self._check_row(cells, rights, lines)
        for k, cell in cells.items():
            right = rights[k]
            is_wrong = right != cell.value
            if is_foreign:
                if is_wrong:
                    self._omissions.add(FOREIGN, cell.number, cell.column, right)
            elif is_wrong and self._is_respelt_by_program(cell, right):
                self._omissions.add(RESPELT, cell.number, cell.column, right)
                if (place := self._place(cell, cell.value, is_wrong=False)) is not None:
                    yield *place, False, cell.value
            elif is_wrong and self._is_rewritten_in_row(cell, right):
                self._omissions.add(REWRITTEN, cell.number, cell.column, right)
            elif (place := self._place(cell, right, is_wrong=is_wrong)) is not None:
                if is_wrong:
                    self._report_spelling(cell, right, is_explicit=False)
                yield *place, is_wrong, right

    def _as_typed(self, cell: _Cell, right: str) -> str:
        """Remove the fraction that pandas has given to a corrected integer, as it has to the unedited ones."""
        if self._reformat or not self._evidence.is_from_pandas or self._is_rewrite(cell.value, right):
            return right
        return right.removesuffix(".0") if self._formats(cell.column).has_unusual_fraction(right) else right

    def _is_respelt_by_program(self, cell: _Cell, right: str) -> bool:
        """Return True if a cell differs only because a program saved the file. It then counts as unedited."""
        if self._reformat or self._proposal(cell) is not None or not self._evidence.is_conclusive:
            return False
        if not right:
            return cell.value in PANDAS_NULLS and self._evidence.is_from_pandas
        return is_rewrite(cell.value, right) and self._formats(cell.column).is_reformatting(cell.value, right)

    def _report_spelling(self, cell: _Cell, right: str, *, is_explicit: bool) -> None:
        """Report a correction that counts, although a program may have caused or respelt it."""
        if self._reformat or right == self._proposal(cell):
            return
        is_respelt = not is_explicit and is_rewrite(cell.value, right)
        if is_respelt or self._formats(cell.column).may_be_program_spelling(right):
            self._omissions.add(SUSPECT, cell.number, cell.column, right)
        elif not is_explicit and not right and cell.value in PANDAS_NULLS:
            self._omissions.add(EMPTIED, cell.number, cell.column)

    def _is_rewritten_in_row(self, cell: _Cell, right: str) -> bool:
        """Respelling a value as its column does is a correction, unless the file shows a spreadsheet at work."""
        if self._is_in_doubt(cell, right):
            return True
        if self._is_trusted(cell, right):
            return False
        if self._is_rewrite(cell.value, right) and (self._evidence.was_saved or has_lost_last_zeros(cell.value, right)):
            return True
        return self._formats(cell.column).is_damaged(right)

    def _is_recorded_row(self, number: int, shown: Mapping[int, str]) -> bool:
        """Return False also for a line that fits this table's row better: it has replaced the one that was written."""
        if self._origin is None or not (values := self._origin.values(number)):
            return False
        names = self._table.names
        shared = {k: cell for k, cell in shown.items() if names[k] in values}
        then = sum(shows(cell, values[names[k]]) for k, cell in shared.items())
        if number >= self._table.rows or self._find(number) == number:
            return True
        return then >= sum(shows(cell, self._table.value(number, k)) for k, cell in shared.items())

    def _require_fitting_numbers(self, names: Sequence[str], rows: Sequence[Sequence[str]], *, is_moved: bool) -> None:
        try:
            by_number = Labels.from_rows(self._table, names, rows)
            if is_moved:
                require_own_rows(self._table, by_number)
        except TableError as error:
            raise (self._with_advice(error) if is_moved else error) from None

    def _check_row(self, cells: Mapping[int, _Cell], rights: Cells, lines: Mapping[int, Cells]) -> bool:
        """Return True if a corrected row has too little of its own row to be trusted. ``lines`` are the whole file's.

        Raises:
            TableError: It matches another row better than its own.
        """
        first = next(iter(cells.values()), None)
        if first is None or first.row is None:
            return False
        index, row = self._index, first.row
        changed = {k for k, cell in cells.items() if rights[k] != cell.value}
        edits = {k for k in changed if not self._is_rewrite(cells[k].value, rights[k])}
        line = {k: rights[k] if k in edits else self._table.value(row, k) for k in cells}
        # Filling a gap, or replacing a misspelling by a frequent value, makes a row resemble others legitimately.
        replaced = {k for k in edits if not self._is_obvious_error(k, cells[k].value, rights[k])}
        own, rival = index.agreement(row, line), index.best_rival(row, line)
        if rival is not None and rival[1] > own and len(cells) > 1:
            is_identified = rival[1].identifying > own.identifying
            if first.is_recorded:
                is_other_row = is_identified and len(replaced) > 1
            else:
                is_other_row = is_identified or len(replaced) > 1
            keeps_identity = first.is_recorded and self._keeps_identity(own, *rival)
            if is_other_row and (keeps_identity or self._is_twin(line, edits, rival[0], lines)):
                self._warn(
                    f"the corrected row {first.number + 1} resembles row {rival[0] + 1} of the table. Its corrections "
                    "count, so make sure that they are in the right line"
                )
            elif is_other_row:
                raise TableError(
                    f"the line for row {first.number + 1} matches row {rival[0] + 1} of the table better than its own: "
                    "it was numbered in another order or version. Check this table again, or, if the corrections are "
                    "meant, give them as single cells, with the columns row, column, wrong and right"
                )
        if first.is_recorded or own.identifying:
            return False
        return len(replaced) > 1 and len(cells) == len(self._table.columns) and 2 * len(replaced) >= len(cells)

    def _keeps_identity(self, own: Agreement, rival_row: int, rival: Agreement) -> bool:
        """Return True if a line only shares values with another row, as two shops share an address.

        One identifying value of its own is too little, because that may be a serial number. If the other row is in the
        file too, some of the file's columns may have been sorted without the others.
        """
        if self._origin is None or not self._is_same_table or rival_row in self._origin.rows:
            return False
        return own.identifying > 1 or own.cells > rival.cells

    def _is_twin(self, line: Cells, edits: set[int], rival: int, lines: Mapping[int, Cells]) -> bool:
        """Return True if a line is its own row, and its few edits only restore what that shares with a similar row.

        Two buildings at one address share their coordinates, so correcting those makes one resemble the other. The line
        still has a cell that tells them apart. If the other row has given up a shared value in its own line, some of
        the file's columns were sorted without the others.
        """
        if self._origin is not None and not self._is_same_table:
            return False
        theirs = {k: self._table.value(rival, k) for k in line}
        shared = {k for k in line if theirs[k] == line[k]}
        # A misnumbered line of the other row would differ from it too, where it corrects a typo or a rare value.
        is_distinct = any(
            not self._is_obvious_error(k, theirs[k], line[k])
            and self._index.count(k, line[k]) < GROUP_MIN * self._index.count(k, theirs[k])
            for k in line.keys() - shared - edits
        )
        is_exchanged = rival in lines and not all(shows(lines[rival][k], theirs[k]) for k in shared & edits)
        return is_distinct and not is_exchanged and 3 * len(edits) <= len(line) < 2 * len(shared)

    def _is_obvious_error(self, column: int, value: str, right: str) -> bool:
        is_more_frequent = self._index.count(column, right) > self._index.count(column, value)
        return is_missing(value) or (is_more_frequent and are_similar(value, right))

    # ------------------------------------------------------------------------------------------------- both formats

    @property
    def _is_same_table(self) -> bool:
        return self._locator is not None and self._locator.is_same_table

    def _find(self, number: int) -> int | None:
        return None if self._locator is None else self._locator.find(number)

    def _proposal(self, cell: _Cell) -> str | None:
        if self._origin is None or not cell.is_recorded:
            return None
        return self._origin.proposed.get(cell.number, {}).get(cell.column)

    def _unedited_proposal(self, cell: _Cell, shown: str) -> str | None:
        """Return what the check wrote for a cell, if the file still shows that or a spreadsheet's copy of it."""
        proposed = self._proposal(cell)
        if not proposed or shown in spellings(proposed):
            return proposed or None
        if not (self._is_rewrite(proposed, shown) and self._evidence.explains(proposed, shown)):
            return None
        if self._current_value(cell) == cell.value:  # otherwise `_place` skips the line, and reports that
            self._omissions.add(RESTORED, cell.number, cell.column, proposed)
        return proposed

    def _current_value(self, cell: _Cell) -> str | None:
        """Return the cell's value in this table, or None if its row was not found."""
        return None if cell.row is None else self._table.value(cell.row, self._table.names.index(cell.column))

    def _is_in_doubt(self, cell: _Cell, right: str) -> bool:
        """Return True if either the user or a spreadsheet changed what the check wrote, as from 1,234 to 1.234."""
        proposed = self._proposal(cell)
        return bool(proposed and not self._reformat and self._is_rewrite(proposed, right))

    def _is_rewrite(self, value: str, shown: str) -> bool:
        return is_rewrite(value, shown) or (self._is_workbook and is_bare_number_of(value, shown))

    def _is_trusted(self, cell: _Cell, right: str) -> bool:
        """Return True if a correction counts however it is spelt."""
        if self._reformat or right == self._proposal(cell):
            return True
        return self._reformat is None and self._formats(cell.column).is_reformatting(cell.value, right)

    def _place(self, cell: _Cell, right: str | None, *, is_wrong: bool) -> tuple[int, int] | None:
        """Return the row and the column of a cell, if it is still there with its original value."""
        column = self._table.names.index(cell.column)
        reason = GONE
        if cell.row is not None:
            held = self._table.value(cell.row, column)
            if held == cell.value:
                return cell.row, column
            reason = DONE if held == right else CHANGED
        if is_wrong:
            self._omissions.add(reason, cell.number, cell.column, right)
        return None

    def _require_any_row(self, rows: Sequence[int | None]) -> None:
        if self._origin is not None and len(rows) > 2 and all(row is None for row in rows):
            raise TableError(f"it was written for {self._origin.version}, and this table has none of its rows")

    def _with_advice(self, error: TableError) -> TableError:
        if self._origin is None:
            return error
        return TableError(
            f"{error}. The file was written for {self._origin.version}: other_version=True (--other-version) finds "
            "its rows in this table"
        )
