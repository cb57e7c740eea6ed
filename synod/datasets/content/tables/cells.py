"""Reading a table file or URL as columns of strings, for error detection. CSV and workbooks do not need Arrow."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from replica.extras import extra
from replica.files.scratch_files import scratch_file
from synod.datasets.content.connectors.registry import FormatConnector, connector_class
from synod.datasets.content.delimited.detection import detect
from synod.datasets.content.delimited.dialect import read_rows
from synod.datasets.content.options import ReadOptions, Warn
from synod.datasets.content.tables.formats import SUFFIXES, TableFile, suffix_of
from synod.datasets.content.tables.workbooks import Sheet
from synod.filestore.errors import NotATable
from synod.filestore.sources import Source, file_name

_FRACTIONAL_TYPES: Final = ("halffloat", "float", "double", "decimal")
"""How the names of Arrow's types of fractional numbers begin."""

_BATCH_ROWS: Final = 500


class Cells(NamedTuple):
    """A table whose cells are text."""

    names: list[str]
    columns: list[list[str]]
    floats: dict[str, set[str]]
    """By column, the cells that the file stores as fractional numbers, or that the option ``types`` declares so."""
    file_format: str
    stored: Any = None
    """The Arrow table, if the format stores types."""
    separator: str = ""


def read_cells(location: str, options: ReadOptions, warn: Warn, cells_max: int) -> Cells:
    """Read a table. Cells of delimited text are returned verbatim.

    Raises:
        NotATable: the file cannot be read, or has more than ``cells_max`` cells.
        ContentError: it cannot be fetched.
    """
    with local_copy(Source(location)) as path:
        file = TableFile(file_name(location), partial(open, path, "rb"))
        found = format_of(file, options)
        rows: Iterable[list[str]]
        dialect = stored = None
        floats: dict[str, set[str]] = {}
        float_columns = {name for name, kind in options.types.items() if kind == "double"}
        if found in {"csv", "text"}:
            dialect, count = detect(file, options, warn)
            names, rows = dialect.names, read_rows(file, dialect, count)
        elif found == "excel":
            sheet = Sheet(file, options.sheet, warn)
            start, names = sheet.header(options, warn)
            rows = sheet.rows(start, drop_empty=options.empty_rows == "drop")
            count = len(rows)
            floats = sheet.stored_floats(start, names)
        else:
            form, (count,) = connector_class(found).learn([file], options, lambda _, message: warn(message))
            reader = connector_class(found)([file], form)
            names = reader.schema.names
            float_columns |= float_fields(reader.schema)
            _require_size(file, count * len(names), cells_max)
            stored = _read_all(reader)
            rows = (row for batch in stored.to_batches(_BATCH_ROWS) for row in _string_rows(batch))
        _require_size(file, count * len(names), cells_max)
        columns = _to_columns(rows, len(names))
        if dialect is not None and options.empty_rows is None and _has_empty_row(columns):
            # In a table of one column, a quoted empty cell is a row whatever the option says.
            others = read_rows(file, replace(dialect, drop_empty=True), count)
            if sum(1 for _ in others) < count:
                warn(
                    "an empty row counts as a row: set empty_rows to keep to confirm, or to drop for labels from "
                    "releases that skipped such rows"
                )
        for name, column in zip(names, columns, strict=True):
            if name in float_columns:  # a declared type does not say what a comma means
                floats[name] = {cell for cell in column if "," not in cell}
        file_format, separator = (found, "") if dialect is None else ("csv", dialect.separator)
        return Cells(list(names), columns, floats, file_format, stored, separator)


def _to_columns(rows: Iterable[list[str]], width: int) -> list[list[str]]:
    """Transpose rows. The equal cells of a column share one string, so that memory grows with the distinct ones."""
    columns: list[list[str]] = [[] for _ in range(width)]
    distinct: list[dict[str, str]] = [{} for _ in range(width)]
    remaining = iter(rows)
    while batch := list(islice(remaining, _BATCH_ROWS)):
        for column, seen, cells in zip(columns, distinct, zip(*batch, strict=True), strict=True):
            column.extend(map(seen.setdefault, cells, cells))
    return columns


def _has_empty_row(columns: list[list[str]]) -> bool:
    return first_empty_row(zip(*columns, strict=True)) is not None


def format_of(file: TableFile, options: ReadOptions) -> str:
    """Return the format of a file that must be a table."""
    return options.format or SUFFIXES.get(suffix_of(file.name)) or file.sniff() or "csv"


def _require_size(file: TableFile, cells: int, cells_max: int) -> None:
    if cells > cells_max:
        raise NotATable(f"{file.name}: has {cells} cells, more than {cells_max}: use a subset")


def _read_all(reader: FormatConnector) -> Any:
    with extra("data"):
        import pyarrow as pa

        from synod.datasets.content.connectors.schemas import empty_table

    batches = list(reader.batches(0, reader.schema.names, None))
    return pa.Table.from_batches(batches) if batches else empty_table(reader.schema)


def float_fields(schema: Any) -> set[str]:
    """Return the names of an Arrow schema's columns of fractional numbers."""
    return {each.name for each in schema if str(each.type).startswith(_FRACTIONAL_TYPES)}


def first_empty_row(rows: Iterable[Iterable[str]]) -> int | None:
    """Return the index of the first blank row, or None."""
    return next((index for index, row in enumerate(rows) if not any(map(str.strip, row))), None)


def _string_rows(batch: Any) -> Iterator[list[str]]:
    for row in zip(*(column.to_pylist() for column in batch.columns), strict=True):
        yield ["" if value is None else str(value) for value in row]


@contextmanager
def local_copy(source: Source) -> Iterator[str]:
    """Yield a path that can be read repeatedly. A URL or a pipe is copied to a temporary file."""
    if source.path is not None and stat.S_ISREG(os.stat(source.path).st_mode):
        yield source.path
        return
    with scratch_file() as copy:
        copy.writelines(source.stream())
        copy.flush()
        yield copy.name
