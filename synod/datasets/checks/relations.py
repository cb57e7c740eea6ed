"""A version as a view of DuckDB. Its columns are read once, when a query first needs them."""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from itertools import chain
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from synod.datasets.checks.syntax import TableName, quote_name
from synod.datasets.content import Data, ReadOptions
from synod.datasets.content.connectors.schemas import empty_table
from synod.datasets.content.tables.checked import read_for_check
from synod.datasets.content.tables.column_types import ColumnType
from synod.datasets.content.tables.values import plain_values, shown_numbers
from synod.datasets.exploration.sample_table import SampleTable
from synod.datasets.exploration.workspace import plain_column

MEMORY_BYTES_MAX: Final = 256 << 20
"""Columns that take more are kept in a temporary file, and mapped into memory."""


class Relation:
    """The rows of all splits of some data, or a row for each of its files.

    ``options`` are those that a reader declares. A cell that misses its declared type is null.
    """

    def __init__(self, data: Data, options: ReadOptions, directory: str) -> None:
        self.data = data if options == ReadOptions() else data.with_options(options)
        self._undeclared, self._options, self._directory = data, options, directory
        self._samples = SampleTable(self.data)
        self.schema = self._samples.schema
        self.names = _sql_names(self.schema.names)
        """The names of the columns, by the names that a query uses."""
        self._columns: dict[str, Any] = {}
        self.misfits: dict[str, list[int]] = {name: [] for name in options.types}
        """For each column that `options` declares, the zero-based rows whose cells miss its type."""
        if options.types:
            self._read_declared()

    def _read_declared(self) -> None:
        tables: list[Any] = []
        for section in self._undeclared._sections():
            checked, start = read_for_check(section, self._options, lambda _: []), sum(map(len, tables))
            tables.append(_as_values(checked.rows))
            for each in checked.misfits:
                self.misfits[each.column] += [start + row for row in each.rows]
        table = pa.concat_tables(tables)
        self._columns.update(zip(table.column_names, table.columns, strict=True))

    def misfit_cells(self, name: str, limit: int | None) -> Any:
        """Return the first `misfits` of a column as they are written, with their row numbers from 1."""
        written = SampleTable(self._undeclared.with_options(replace(self._options, types={name: "string"})))
        rows = pa.array(self.misfits[name][:limit])
        cells = pa.chunked_array([batch.column(0) for batch in written.batches([name])]).take(rows)
        return pa.table([pc.add(rows, 1), cells], ["row" if name != "row" else "row number", name])

    def column_type(self, name: str) -> ColumnType:
        """Describe a column. The names of files are text for certain."""
        return self.data._column_type(name) if self.data.is_table else ColumnType(name, is_declared=True)

    @property
    def is_columnar(self) -> bool:
        """True if reading some columns now and others later costs no more than reading all at once."""
        return self._samples.is_columnar

    @property
    def read_count(self) -> int:
        """The number of columns that have been read."""
        return len(self._columns)

    def __len__(self) -> int:
        return len(next(iter(self._columns.values()))) if self._columns else sum(map(len, self.data._sections()))

    def named(self, names: Collection[str]) -> list[str]:
        """Return the columns whose names in a query, in lower case, are among these."""
        return [own for name, own in self.names.items() if name.lower() in names]

    def column(self, name: str) -> Any:
        """Return the values of a column as a query sees them."""
        self.read([name])
        return self._columns[name]

    def read(self, names: Collection[str]) -> bool:
        """Read those of the columns that have not been read yet. Return False if there were none."""
        missing = [name for name in names if name not in self._columns]
        if missing:
            schema = self._empty(missing).schema
            table = self._keep(map(_as_values, self._samples.batches(missing)), schema)
            self._columns.update(zip(missing, table.columns, strict=True))
        return bool(missing)

    def create_view(self, connection: Any, name: TableName, replacements: Mapping[str, Any]) -> None:
        """Create or replace a view. A column that has not been read fails the query that evaluates it."""
        self.read(() if self._columns else self.schema.names[:1])
        codes = {column: f"c{number}" for number, column in enumerate(self.schema.names)}
        source = f"source {id(self)}"
        values = {**self._columns, **replacements}
        connection.register(source, pa.table({codes[column]: cells for column, cells in values.items()}))
        cells = {column: codes[column] for column in self._columns}
        if unread := [column for column in codes if column not in cells]:
            kinds = connection.from_arrow(self._empty(unread).rename_columns([codes[each] for each in unread])).types
            cells |= {each: f"error('unread')::{kind}" for each, kind in zip(unread, kinds, strict=True)}
        view = quote_name(name.version)
        if name.split:
            connection.execute(f"CREATE SCHEMA IF NOT EXISTS {view}")
            view += f".{quote_name(name.split)}"
        selected = ", ".join(f"{cells[column]} AS {quote_name(alias)}" for alias, column in self.names.items())
        connection.execute(f"CREATE OR REPLACE VIEW {view} AS SELECT {selected} FROM {quote_name(source)}")

    def _empty(self, names: list[str]) -> Any:
        return _as_values(empty_table(pa.schema(map(self.schema.field, names))))

    def _keep(self, tables: Iterator[Any], schema: Any) -> Any:
        held, size = [empty_table(schema)], 0
        for table in tables:
            held.append(table)
            if (size := size + table.nbytes) > MEMORY_BYTES_MAX:
                break
        else:
            return pa.concat_tables(held)
        with (
            tempfile.NamedTemporaryFile(dir=self._directory, delete=False) as file,
            pa.ipc.new_stream(file, schema) as writer,
        ):
            for table in chain(held, tables):
                writer.write_table(table)
        return pa.ipc.open_stream(pa.memory_map(file.name)).read_all()


def _as_values(batch: Any) -> Any:
    return pa.table(list(map(_column_values, batch.columns)), batch.schema.names)


def _column_values(cells: Any) -> Any:
    """Like `plain_column`, but a time keeps its zone, and a 16-bit float is the number that it shows."""
    if pa.types.is_timestamp(cells.type):
        return cells
    if pa.types.is_float16(cells.type) and len(cells):
        return shown_numbers(plain_values(cells))
    return plain_column(cells)


def _sql_names(names: list[str]) -> dict[str, str]:
    """SQL ignores case, so ``a`` and ``A`` become ``a:1`` and ``A:2``, after their positions."""
    counts = Counter(name.lower() for name in names)
    return {
        name if name and counts[name.lower()] == 1 else f"{name}:{position}": name
        for position, name in enumerate(names, 1)
    }
