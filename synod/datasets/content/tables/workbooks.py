"""Reading one sheet of an Excel or OpenDocument workbook as rows of strings."""

from __future__ import annotations

import datetime as dt
import io
import re
import zipfile
import zlib
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from replica.extras import extra
from synod.datasets.content.delimited.detection import SAMPLE_LINES
from synod.datasets.content.delimited.headers import fill_names, find_header
from synod.datasets.content.options import ReadOptions, Warn
from synod.datasets.content.tables.formats import TableFile
from synod.datasets.content.tables.sheet_size import load_sheet, measure_sheet
from synod.datasets.missing_values import MISSING
from synod.datasets.non_data_rows import describe_non_data_row
from synod.filestore.errors import NotATable

_UNCALCULATED: Final = re.compile(rb'<c (?![^<>]*t="str")[^<>]*><f[^<>]*>[^<>]*</f>(?:<v ?/>|<v></v>)?</c>')
"""A cell of the type ``str`` is left out, because its formula may have given an empty text."""


class Sheet:
    """One sheet, held in memory. Raises `NotATable`."""

    def __init__(self, file: TableFile, name: str | None, warn: Warn) -> None:
        with extra("data"):
            from python_calamine import CalamineError, CalamineWorkbook
        self._file = file.name
        with file.open() as stream:
            content = io.BytesIO(stream.read())
        if file.meter is not None:
            declared = 0
            with suppress(zipfile.BadZipFile), zipfile.ZipFile(content) as archive:  # .xls is not compressed
                file.meter(declared := sum(each.file_size for each in archive.infolist()))
            file.meter(max(measure_sheet(content.getvalue(), name) - declared, 0))
            content.seek(0)
        try:
            book = CalamineWorkbook.from_filelike(content)
            if name is None:
                used = [each for each in book.sheet_names if load_sheet(book, each).end is not None]
                name = next(iter(used or book.sheet_names), "")
                if len(used) > 1:
                    warn(f"only the sheet {name!r} was read, of {', '.join(used)}: set sheet to confirm or change that")
            if name not in book.sheet_names:
                raise NotATable(f"{file.name} has no sheet {name!r}; it has {', '.join(book.sheet_names)}")
            sheet = load_sheet(book, name)
            self._values: list[list[Any]] = sheet.to_python()
        except CalamineError as error:
            raise NotATable(f"{file.name} cannot be read as a workbook: {error}") from None
        self.name, self._content = name, content
        self._offset = sheet.start[0] if sheet.start else 0

    def header(self, options: ReadOptions, warn: Warn) -> tuple[int, tuple[str, ...]]:
        """Return the index of the first data row, and the column names."""
        if _has_uncalculated_formulas(self._content):
            warn("formulas without stored values are read as empty: open and save the workbook in Excel or the like")
        skip = max((options.skip_rows or 0) - self._offset, 0)
        try:
            sample = [[_text(value) for value in row] for row in self._values[skip : skip + SAMPLE_LINES]]
            start, names = find_header(sample, options, warn)
        except NotATable as error:
            raise NotATable(f"{self._file}: {error}") from None
        columns = fill_names(names)
        if options.header is not False and (problem := describe_non_data_row(columns, self.rows(skip + start))):
            raise NotATable(f"{self._file}: {problem}")
        return skip + start, columns

    def rows(self, start: int, *, drop_empty: bool = False) -> list[list[str]]:
        """Return the rows from ``start`` on."""
        rows = self._values[start:]
        timed = {index for row in rows for index, value in enumerate(row) if isinstance(value, dt.datetime)}
        found = [[_text(value, timed=index in timed) for index, value in enumerate(row)] for row in rows]
        return [row for row in found if any(row)] if drop_empty else found

    def first_rows(self, count: int) -> list[list[str]]:
        """Return up to ``count`` rows from the top of the sheet, including the empty ones above its first cell."""
        rows = [[_text(value) for value in row] for row in self._values[: max(count - self._offset, 0)]]
        return [[] for _ in range(min(self._offset, count))] + rows

    def text_columns(self, start: int) -> set[int]:
        """Return the columns with cells stored as text. They stay text even if they look like numbers."""
        absent = {"", *MISSING}
        cells = (each for row in self._values[start:] for each in enumerate(row))
        return {index for index, value in cells if isinstance(value, str) and value not in absent}

    def stored_floats(self, start: int, names: Sequence[str]) -> dict[str, set[str]]:
        """Return by column the text of the cells that are stored as fractional numbers."""
        rows = self._values[start:]
        return {
            name: {_text(value) for row in rows if isinstance(value := row[index], float) and not value.is_integer()}
            for index, name in enumerate(names)
        }


def _has_uncalculated_formulas(content: io.BytesIO) -> bool:
    """Return True if a formula has no result, as in a workbook that openpyxl has saved."""
    with suppress(zipfile.BadZipFile, zlib.error), zipfile.ZipFile(content) as archive:
        for name in archive.namelist():
            if name.startswith("xl/worksheets/") and name.endswith(".xml"):
                with archive.open(name) as sheet:
                    if any(map(_UNCALCULATED.search, iter(partial(sheet.read, 1 << 20), b""))):
                        return True
    return False


def _text(value: Any, *, timed: bool = False) -> str:
    if isinstance(value, float) and value.is_integer() and abs(value) <= 1 << 53:
        return str(int(value))
    # The library gives midnight as a date.
    return f"{value} 00:00:00" if timed and type(value) is dt.date else str(value)
