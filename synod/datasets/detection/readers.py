"""File readers for the tables and labels of error detection.

Tables are parsed like datasets (`synod.datasets.content`), but cells remain text. Row 1 is the first row below the
header; blank lines and a title above the header are not counted.
"""

from __future__ import annotations

import logging
import unicodedata
import zipfile
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache, partial
from itertools import chain, compress
from pathlib import Path
from typing import Any, Final

import msgspec

from replica.extras import extra
from replica.files.textfiles import read_text
from synod.datasets.content.data import Data
from synod.datasets.content.options import ReadOptions, Warn, declared_decimal, is_guess, is_parsed_type, read_options
from synod.datasets.content.tables.cells import float_fields, read_cells
from synod.datasets.content.tables.formats import SUFFIXES, suffix_of
from synod.datasets.detection.cells import Column, are_present, text
from synod.datasets.detection.findings import Finding
from synod.datasets.detection.label_reader import LabelReader
from synod.datasets.detection.labels import NO, YES, Labels
from synod.datasets.detection.notation import normalize_text
from synod.datasets.detection.origin import read_origin
from synod.datasets.detection.table import Table, TableError, with_arrow_values, with_version_facts
from synod.datasets.missing_values import MISSING
from synod.datasets.simple_csv import CsvError, parse_csv
from synod.filestore.errors import NotATable, warn_about

CELLS_MAX: Final = 20_000_000
"""Larger tables are rejected."""

BATCH_ROWS: Final = 4096


def read_table(path: str | Path | Data, options: ReadOptions | Mapping[str, Any] | None = None) -> Table:
    """Read a table from a file or URL. One with several plausible readings is refused unless ``options`` decide.

    ``path`` may also be the data of a version (``md.open("name@1.0.0")``), which is read with its own options and
    those that `Data.with_options` accepts.

    Raises `TableError`, `OSError`, and `ContentError` if a URL or a version cannot be read.
    """
    if isinstance(path, Data):
        return _read_version(path, read_options(options))

    def warn(message: str) -> None:
        if is_guess(message):
            raise TableError(f"{path}: {message}")
        warn_about(path, message)

    try:
        given = read_options(options)
        names, columns, floats, file_format, stored, separator = read_cells(str(path), given, warn, CELLS_MAX)
    except NotATable as error:
        raise TableError(str(error)) from None
    if not any(columns):
        raise TableError(f"{path}: has a header and no rows")
    names = [normalize_text(name) for name in names]
    try:
        table = Table.from_cells(names, map(_normalize_cells, columns))
    except TableError as error:
        raise TableError(f"{path}: {error}") from None
    table = table.with_floats((normalize_text(name), cells) for name, cells in floats.items())
    unparsed = frozenset(names if file_format in {"csv", "excel"} else ())
    table = replace(table, decimal=declared_decimal(given), unparsed=unparsed, missing=frozenset(given.missing or ()))
    table = replace(table, options=msgspec.structs.replace(given, format=file_format, separator=separator or None))
    table = _with_file_values(table, stored, table.options)
    return _as_delimited_text(table) if file_format == "csv" else table


def _normalize_cells(cells: list[str]) -> list[str]:
    joined = "".join(cells)
    return cells if joined.isascii() and "\r" not in joined else list(map(cache(normalize_text), cells))


def _with_file_values(table: Table, stored: Any, options: ReadOptions) -> Table:
    """Add the stored and declared types of a file that is not published, and its nulls."""
    if stored is None:
        table = replace(table, columns=tuple(_with_placeholders(each, options) for each in table.columns))
    else:
        table = with_arrow_values(table, stored)
    if unknown := [name for name in options.types if normalize_text(name) not in table.names]:
        raise TableError(f"types names the column {unknown[0]!r}; there are {', '.join(table.names)}")
    if not options.types and not (options.missing and table.checked):
        return table
    with extra("detection"):
        from synod.datasets.content.tables.checked import apply_options
        from synod.datasets.detection.typed_columns import with_declared_values

    columns = tuple(with_declared_values(each, options) for each in table.columns)
    return replace(table, columns=columns, checked=table.checked and apply_options(table.checked, options))


def _with_placeholders(column: Column, options: ReadOptions) -> Column:
    """Make the declared spellings null, and the placeholders that publishing makes null among numbers and dates."""
    is_typed = options.types.get(column.name, "string") != "string"
    absent = column.values if is_typed else compress(column.values, ~are_present(column.values))
    return replace(column, nulls=frozenset(options.missing or ()) | set(MISSING).intersection(absent))


def require_size(data: Data, columns: int) -> None:
    """Raise `TableError` if that many columns of a version have more than `CELLS_MAX` cells."""
    if (cells := columns * len(data)) > CELLS_MAX:
        raise TableError(f"{data.name}: has {cells} cells, more than {CELLS_MAX}: use a split or a subset")


def _read_version(data: Data, options: ReadOptions) -> Table:
    with extra("data"):
        import pyarrow as pa

        from synod.datasets.content.tables.checked import read_for_check

    if options == ReadOptions():
        table = _read_published(data)
    else:
        table = _read_published(data.with_options(msgspec.structs.replace(options, types={})))
        table = replace(table, checked=read_for_check(data, options))
    pa.default_memory_pool().release_unused()  # NumPy cannot reuse it: 90 MB after a million rows of CSV
    return table


def _read_published(data: Data) -> Table:
    require_size(data, len(data.schema.names))
    verbatim, values = data._verbatim(), data.to_arrow()
    rows = values if verbatim is data else verbatim.to_arrow()
    table = Table.from_cells([normalize_text(name) for name in rows.column_names], map(_texts, rows.columns))
    table = with_arrow_values(table, values, data, is_spelt=verbatim is not data)
    # The text of a parsed type, such as 1,200, is not the spelling of a float.
    parsed = {name for name, kind in data.options.types.items() if is_parsed_type(kind)} - float_fields(rows.schema)
    float_columns = set(map(normalize_text, float_fields(data.schema) - parsed))
    table = table.with_floats((each.name, each.values) for each in table.columns if each.name in float_columns)
    table = with_version_facts(table, data)
    if data._joined_tables or data._base._table_manifest.format != "csv":
        return table
    typed = frozenset(normalize_text(each.name) for each in data.schema if str(each.type) != "string")
    return _as_delimited_text(replace(table, unparsed=typed, missing=frozenset(data.options.missing or ())))


def _texts(column: Any) -> Iterator[str]:
    """Iterate over the text of an Arrow column's cells. Only a batch of them is converted at once."""
    batches = (column.slice(start, BATCH_ROWS).to_pylist() for start in range(0, len(column), BATCH_ROWS))
    return chain.from_iterable(_normalize_cells(list(map(text, cells))) for cells in batches)


def _as_delimited_text(table: Table) -> Table:
    """Delimited text stores no floats. Their columns only show what a mark means, unless the options declare that."""
    return replace(table, floats={}) if table.decimal else table


def read_labels(
    path: str | Path,
    table: Table,
    *,
    other_version: bool = False,
    reformat: bool | None = None,
    warn: Warn | None = None,
) -> Labels:
    """Read the labels for a table from a file. Raises `TableError`, `TextFileError` and `OSError`.

    There are two formats:

    - Whole rows: a column `row`, and the table's columns with the correct values.
    - Single cells: the columns `row`, `column` and `wrong` (yes, no, or empty if unchecked), and optionally `right`
      with the correct value. A right value that differs from the cell's implies yes.

    Args:
        path: The file. If ``synod data check`` wrote it, its companion identifies the rows.
        table: The table to label.
        other_version: Follow the rows by the companion, even if their numbers contradict this table.
        reformat: If false, values that a spreadsheet may have rewritten are left out, and if true, none is. By default,
            the answers for single cells that `repair` leaves out by itself are kept.
        warn: Receives the lines that were left out, with the reasons. By default they are logged.
    """
    names, rows = read_rows(path)
    reader = _label_reader(path, table, warn, other_version=other_version, reformat=reformat)
    try:
        return reader.labels(names, rows)
    except TableError as error:
        raise TableError(f"{path}: {error}") from None


def salvage_labels(path: Path, table: Table, *, reformat: bool | None, warn: Warn) -> Labels:
    """Like `read_labels` with ``other_version``, but skip each line whose answer is neither yes nor no."""
    names, rows = read_rows(path)
    kinds = [name.lower() for name in names]
    if {"column", "wrong"} <= set(kinds):
        rows = [row for row in rows if row[kinds.index("wrong")].strip().lower() in {"", *YES, *NO}]
    return _label_reader(path, table, warn, other_version=True, reformat=reformat).labels(names, rows)


def read_findings(
    path: str | Path, table: Table, *, other_version: bool = False, reformat: bool = False, warn: Warn | None = None
) -> list[Finding]:
    """Read what is left of a file of ``--findings`` after a review. The arguments and errors are `read_labels`'s.

    A suggestion that was not edited is taken from the file's companion, so a spreadsheet cannot alter it.
    """
    names, rows = read_rows(path)
    names = [name.lower() for name in names]
    if missing := [name for name in ("row", "column", "value", "suggestion") if name not in names]:
        raise TableError(f"{path} has no column {missing[0]!r}: give a file that --findings wrote")
    reader = _label_reader(path, table, warn, other_version=other_version, reformat=reformat)
    try:
        return reader.findings([dict(zip(names, row, strict=True)) for row in rows])
    except ValueError as error:
        raise TableError(f"{path}: {error}") from None


def _label_reader(
    path: str | Path, table: Table, warn: Warn | None, *, other_version: bool, reformat: bool | None
) -> LabelReader:
    report = warn or partial(logging.getLogger("synod.datasets").warning, "%s")
    return LabelReader(
        table,
        read_origin(Path(path)),
        lambda message: report(f"{path}: {message}"),
        other_version=other_version,
        reformat=reformat,
        is_workbook=_is_workbook(path),
    )


def _is_workbook(path: str | Path) -> bool:
    return SUFFIXES.get(suffix_of(Path(path).name)) == "excel" and zipfile.is_zipfile(path)


def read_rows(path: str | Path) -> tuple[list[str], list[list[str]]]:
    """Read a file's header and rows, all of equal width. Raises `TableError`, `TextFileError`, `OSError`."""
    if _is_workbook(path):
        book = read_table(path, {"header": True, "empty_rows": "drop"})
        return list(book.names), [[book.value(row, k) for k in range(len(book.names))] for row in range(book.rows)]
    try:
        return parse_csv(unicodedata.normalize("NFC", read_text(path)))
    except CsvError as error:
        raise TableError(f"{path}: {error}") from None
