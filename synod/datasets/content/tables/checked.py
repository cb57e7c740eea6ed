"""`read_for_check`: reads a table so that a cell that misses its declared type is reported, and the others compared."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from synod.datasets.content.connectors.integer_times import restore_zeros
from synod.datasets.content.connectors.missing_cells import MissingCells
from synod.datasets.content.connectors.parsed_types import NUMBER_PATTERNS, normalize_numbers, trim_cells
from synod.datasets.content.connectors.type_inference import strip_thousands
from synod.datasets.content.data import Data
from synod.datasets.content.layouts.discovery import describe
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.cells import format_of, local_copy
from synod.datasets.content.tables.column_types import ColumnType, column_type
from synod.datasets.content.tables.declared_types import (
    DeclarationCheck,
    convert,
    describe_misreading,
    is_parsed,
    options_for,
)
from synod.datasets.content.tables.formats import TableFile
from synod.datasets.content.tables.table import Table
from synod.datasets.content.tables.type_advice import is_about_text
from synod.filestore.errors import NotATable, Undecidable, warn_about
from synod.filestore.files import File
from synod.filestore.sources import Source, file_name

Columns = Callable[[list[str]], list[str]]
"""Chooses among the names of a table's columns."""

_PLAUSIBLE: Final = {
    "int64": r"^[-+]?(\d+|0[xX][\da-fA-F]+)$",
    "double": r"(?i)^[-+]?([\d.,]+(e[-+]?\d+)?|inf|infinity|nan)$",
    "bool": r"(?i)^(true|false|0|1)$",
    "date32": r"^\d{4}-\d\d-\d\d$",
    "timestamp": r"^\d{4}-\d\d-\d\d([ T][\d:.]+)?$",
    "timestamptz": r"^\d{4}-\d\d-\d\d[ T][\d:.]+(Z| UTC|[-+][\d:]+)$",
}
"""A text that does not match cannot have the type. One that matches may still fail, as 30 February does."""


class Misfits(NamedTuple):
    """The zero-based rows in which a column's cell misses its declared type. They violate the declaration."""

    column: str
    type: str
    rows: tuple[int, ...]

    @property
    def rule(self) -> str:
        """The declaration, as a check names it."""
        return f"type {self.column}={self.type}"


class CheckedTable(NamedTuple):
    """The values that a check compares."""

    rows: Any
    """An Arrow table, in which each misfit is null."""
    types: Mapping[str, ColumnType]
    misfits: tuple[Misfits, ...] = ()


def read_for_check(source: str | Data, options: ReadOptions | None = None, columns: Columns = list) -> CheckedTable:
    """Read a version, or a file or URL as publishing would read it.

    Args:
        source: the data of a version or of one of its splits, or the location of a file.
        options: how to read a file. For a version, what `Data.with_options` accepts.
        columns: chooses the columns to read. Those that ``options`` declares are always read.

    Raises:
        Undecidable: a declared type would misread a whole column.
        ContentError: the table cannot be read, or lacks a declared column.
    """
    options = options or ReadOptions()
    if not isinstance(source, Data):
        return _read_file(source, options, columns)
    data = source
    if options != ReadOptions():
        data = source._declaring(replace(source._declared.adding(options), unconverted=frozenset(options.types)))
    names = list(dict.fromkeys([*columns(data.schema.names), *options.types]))
    checked = CheckedTable(data.to_arrow(names), {name: data._column_type(name) for name in names})
    if not options.types:
        return checked
    return convert_declared(checked, replace(data.options, types=options.types), data._base._table_manifest.format)


def _read_file(location: str, options: ReadOptions, columns: Columns) -> CheckedTable:
    with local_copy(Source(location)) as path:
        name, open_path = file_name(location), partial(open, path, "rb")
        file_format = format_of(TableFile(name, open_path), options)
        as_text = dict.fromkeys(options.types, "string") if file_format not in {"parquet", "arrow"} else {}
        lenient, files = (
            replace(options, format=options.format or file_format, types=as_text),
            [File(name, os.path.getsize(path), "")],
        )
        manifest = describe(files, lambda _: open_path(), lenient, directory=False)
        for message in manifest.warnings:
            if not is_about_text(message):  # a rule that depends on such a column is refused
                warn_about(location, message)
        table = Table(manifest, lambda _: open_path())
        if unknown := [each for each in options.types if each not in table.schema.names]:
            raise NotATable(f"types names the column {unknown[0]!r}; there are {', '.join(table.schema.names)}")
        names = list(dict.fromkeys([*columns(table.schema.names), *options.types]))
        rows = pa.Table.from_batches(list(table.batches(names)), pa.schema(map(table.schema.field, names)))
    return convert_declared(CheckedTable(rows, {each: table.column_type(each) for each in names}), options, file_format)


def apply_options(table: CheckedTable, options: ReadOptions) -> CheckedTable:
    """Apply the options ``missing`` and ``types`` to a table as a connector of ``options.format`` has read it."""
    missing, rows = MissingCells(options), table.rows
    if missing:
        rows = pa.table({name: missing.clear(rows[name].combine_chunks()) for name in rows.column_names})
    return convert_declared(table._replace(rows=rows), options, options.format or "")


def convert_declared(table: CheckedTable, options: ReadOptions, file_format: str) -> CheckedTable:
    """Convert the columns that ``options`` declares, which are still as the file stores them. Raises `Undecidable`."""
    rows, types, misfits, missing = table.rows, dict(table.types), list(table.misfits), MissingCells(options)
    for name, kind in options.types.items():
        cells = rows[name].combine_chunks()
        if kind == "number_comma" and file_format in {"excel", "json"}:
            _require_no_stored_fraction(name, cells)
        values, wrong = _convert_fitting(name, missing.clear(cells), kind, options_for(file_format, options))
        if kind in NUMBER_PATTERNS:
            _require_one_scale(name, cells.filter(values.is_valid()), options, file_format)
        rows = rows.set_column(rows.schema.get_field_index(name), name, missing.clear(values))
        types[name] = column_type(name, options, file_format)
        if wrong:
            misfits.append(Misfits(name, kind, wrong))
    return CheckedTable(rows, types, tuple(misfits))


def _require_no_stored_fraction(name: str, cells: Any) -> None:
    """Raise `Undecidable` if a cell may be the text of a stored number, whose point is no thousands separator."""
    if len(found := cells.filter(pc.match_substring_regex(cells.cast(pa.string()), r"^-?\d{1,3}\.\d\d[1-9]$"))):
        raise Undecidable(
            f"in the column {name!r}, {found[0].as_py()!r} may be stored as a number, which number_comma would "
            "misread. Publish the file with this type, and check the version"
        )


def _require_one_scale(name: str, cells: Any, options: ReadOptions, file_format: str) -> None:
    """Raise `Undecidable` for percentages beside plain numbers, which publishing refuses."""
    try:
        DeclarationCheck(name, options, file_format).observe(cells.unique())
    except pa.ArrowInvalid as error:
        raise Undecidable(str(error)) from None


def _convert_fitting(name: str, cells: Any, kind: str, options: ReadOptions) -> tuple[Any, tuple[int, ...]]:
    """Return a column's values, and the rows whose cells do not fit and have become null."""
    if problem := describe_misreading(name, cells, kind):
        raise Undecidable(problem)
    try:
        return convert(name, cells, kind, options), ()
    except pa.ArrowNotImplementedError:
        raise Undecidable(f"the column {name!r} is {cells.type}, which cannot be {kind}: correct --type") from None
    except pa.ArrowInvalid:
        pass
    encoded = cells.dictionary_encode()
    distinct = encoded.dictionary
    fits = np.array(pc.fill_null(_are_plausible(distinct, kind, options), True))

    def rule_out(positions: Any) -> None:
        with suppress(pa.ArrowInvalid):
            convert(name, distinct.take(positions), kind, options)
            return
        if len(positions) == 1:
            fits[positions] = False
        else:
            for half in np.array_split(positions, 2):
                rule_out(half)

    rule_out(np.flatnonzero(fits))
    values = convert(name, distinct.take(pa.array(np.arange(len(fits)), mask=~fits)), kind, options)
    is_wrong = pc.fill_null(pa.array(~fits).take(encoded.indices), False)
    return values.take(encoded.indices), tuple(np.flatnonzero(is_wrong).tolist())


def _are_plausible(cells: Any, kind: str, options: ReadOptions) -> Any:
    """Rule out most misfits at once, because finding one by bisection takes many conversions."""
    if not is_parsed(cells, kind):
        is_rounded = kind == "int64" and pa.types.is_floating(cells.type)
        return pc.equal(cells, pc.floor(cells)) if is_rounded else pc.is_valid(cells)
    texts = trim_cells(cells)
    if kind in NUMBER_PATTERNS:
        return pc.match_substring_regex(normalize_numbers(texts), NUMBER_PATTERNS[kind])
    if kind in _PLAUSIBLE:
        return pc.match_substring_regex(strip_thousands(texts, options.thousands), _PLAUSIBLE[kind])
    return pc.or_(texts.is_null(), pc.strptime(restore_zeros(texts, kind), kind, "us", error_is_null=True).is_valid())
