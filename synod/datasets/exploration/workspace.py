"""A temporary DuckDB database with a memory limit, into which samples are streamed.

No name or value of the data ever becomes part of a query: columns are renamed ``c0``, ``c1`` and so on.
"""

from __future__ import annotations

import errno
import tempfile
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import chain
from typing import IO, Any, Final

import duckdb
import numpy as np
import pyarrow as pa

from synod.datasets.content import ContentError
from synod.datasets.content.connectors.schemas import empty_table
from synod.datasets.content.tables.values import plain_values
from synod.datasets.exploration.column_groups import COLUMNS_MAX, ColumnSpill, column_groups
from synod.datasets.exploration.sample_table import SampleTable
from synod.datasets.missing_values import MISSING

MEMORY_LIMIT: Final = "400MB"
THREADS: Final = 2
"""Each thread needs buffers of its own within the limit."""
KEPT_BYTES_MAX: Final = 128 << 20
"""Columns of this size in all are decoded once. That saves 20 to 30 % of a diff of a million rows."""
VIEW_BYTES_MAX: Final = KEPT_BYTES_MAX // 2
"""Columns of this size are queried in place. A diff has two such views at a time."""


class Workspace:
    """The tables of one profile or diff."""

    def __init__(self, connection: Any, spill_file: IO[bytes]) -> None:
        self._connection, self._spill_file = connection, spill_file
        self._spills: dict[SampleTable, ColumnSpill] = {}
        self._kept: dict[tuple[SampleTable, frozenset[str]], list[Any]] = {}
        self._read_bytes = 0
        self._views: set[str] = set()
        self._common_types: dict[str, Any] = {}

    def unify_nested_types(self, one: Any, other: Any) -> None:
        """Load the lists and records of two schemas as a common type, so that equal values have the same text."""
        for name in set(one.names) & set(other.names):
            kinds = [plain_type(schema.field(name).type) for schema in (one, other)]
            # Arrow rounds a decimal to a float without an error.
            if kinds[0] != kinds[1] and all(pa.types.is_nested(kind) and "decimal" not in str(kind) for kind in kinds):
                with suppress(pa.ArrowException):
                    schemas = [pa.schema({name: kind}) for kind in kinds]
                    self._common_types[name] = pa.unify_schemas(schemas, promote_options="permissive").types[0]

    def load(self, table: str, samples: SampleTable, columns: Sequence[str], expressions: Sequence[str]) -> int:
        """Append expressions of ``position`` and of the columns to a table, which is created. Return the row count."""
        return self._insert(table, self._chunks(samples, columns), expressions)

    def load_view(self, name: str, samples: SampleTable, columns: Sequence[str], expressions: Sequence[str]) -> int:
        """Like `load`, for a new table that is scanned once or twice. Small columns become a view, without a copy."""
        chunks, held, size = self._chunks(samples, columns), deque[Any](), 0
        for chunk in chunks:
            held.append(chunk)
            size += chunk.nbytes
            if size > VIEW_BYTES_MAX or chunk.schema != held[0].schema:  # `_column` may not cast every chunk
                return self._insert(name, chain((held.popleft() for _ in range(len(held))), chunks), expressions)
        self._connection.register(f"{name}_cells", pa.concat_tables(held))
        self.rows(f"CREATE TEMPORARY VIEW {name} AS SELECT {', '.join(expressions)} FROM {name}_cells")
        self._views.add(name)
        return sum(map(len, held))

    def _chunks(self, samples: SampleTable, columns: Sequence[str]) -> Iterator[Any]:
        """Yield Arrow tables of ``position``, ``c0``, ``c1`` and so on. The first one is empty."""
        distinct, count = list(dict.fromkeys(columns)), 0
        empty = empty_table(pa.schema(map(samples.schema.field, distinct)))
        for chunk in chain([empty], _coalesced(self.batches(samples, distinct))):
            arrays = {f"c{number}": self._column(chunk, name) for number, name in enumerate(columns)}
            yield pa.table({"position": np.arange(count, count + len(chunk)), **arrays})
            count += len(chunk)

    def _insert(self, table: str, chunks: Iterator[Any], expressions: Sequence[str]) -> int:
        """Append `_chunks` to a table, which gets the types of the first. Return the row count."""
        count = 0
        for number, chunk in enumerate(chunks):
            statement = f"INSERT INTO {table}" if number else f"CREATE TABLE IF NOT EXISTS {table} AS"
            self._connection.register("batch", chunk)
            self._connection.execute(f"{statement} SELECT {', '.join(expressions)} FROM batch")
            self._connection.unregister("batch")
            count += len(chunk)
            pa.default_memory_pool().release_unused()
        return count

    def load_hashes(self, table: str, samples: SampleTable, columns: Sequence[str], other: Any, *, split: int) -> int:
        """Like `load`, for ``split``, ``position`` and ``content``: a hash that is the same in the ``other`` schema."""
        groups, count = column_groups(columns), 0
        for number, group in enumerate(groups):
            digest = f"hash(hash({', '.join([str(number), *comparable_cells(group, samples.schema, other)])}))"
            stored = [f"{split} AS split", "position", f"{digest} AS content"]
            count = self.load(table if len(groups) == 1 else "partial_hashes", samples, group, stored)
        if len(groups) > 1:
            self.rows(f"CREATE TABLE IF NOT EXISTS {table} AS FROM partial_hashes LIMIT 0")
            self.rows(f"INSERT INTO {table} SELECT split, position, bit_xor(content) FROM partial_hashes GROUP BY ALL")
            self.drop("partial_hashes")
        return count

    def drop(self, *tables: str) -> None:
        """Delete tables, and the views of `load_view`."""
        for table in tables:
            if table in self._views:
                self._views.remove(table)
                self.rows(f"DROP VIEW {table}")
                self._connection.unregister(f"{table}_cells")
            else:
                self.rows(f"DROP TABLE {table}")

    def batches(self, samples: SampleTable, columns: Sequence[str]) -> Iterator[Any]:
        """Yield some columns of all samples. A wide table of text is parsed only once."""
        if not columns:
            return samples.batches(columns)
        if samples.is_columnar or len(samples.schema) <= COLUMNS_MAX:
            for (owner, names), batches in self._kept.items():
                if owner is samples and names.issuperset(columns):
                    return (batch.select(columns) for batch in batches)
            return self._read_and_keep(samples, columns)
        if samples not in self._spills:
            self._spills[samples] = ColumnSpill(self._spill_file, samples.schema.names, samples.batches())
        return self._spills[samples].batches(columns)

    def _read_and_keep(self, samples: SampleTable, columns: Sequence[str]) -> Iterator[Any]:
        """Keep nothing once the limit is exceeded, because DuckDB then needs the memory."""
        kept: list[Any] = []
        for batch in samples.batches(columns):
            self._read_bytes += batch.get_total_buffer_size()
            kept.append(batch)
            if self._read_bytes > KEPT_BYTES_MAX:
                kept.clear()
                self._kept.clear()
            yield batch
        if self._read_bytes <= KEPT_BYTES_MAX:
            self._kept[samples, frozenset(columns)] = kept

    def _column(self, batch: Any, name: str) -> Any:
        column = plain_column(batch.column(name))
        if name in self._common_types:
            with suppress(pa.ArrowException):  # a lossy cast would hide a change
                return column.cast(self._common_types[name])
        return column

    def rows(self, query: str, *parameters: Any) -> list[tuple[Any, ...]]:
        """Run a query."""
        return list(self._connection.execute(query, parameters).fetchall())

    def array(self, query: str) -> Any:
        """Run a query that returns one column, as a NumPy array."""
        (values,) = self._connection.execute(query).fetchnumpy().values()
        return values

    def row(self, query: str, *parameters: Any) -> tuple[Any, ...]:
        """Run a query that returns one row."""
        return self.rows(query, *parameters)[0]


@contextmanager
def open_workspace() -> Iterator[Workspace]:
    """Create a workspace in the temporary directory. Errors of the database become `ContentError`."""
    with tempfile.TemporaryDirectory(prefix="synod-data-") as directory:
        config: dict[str, Any] = {
            "memory_limit": MEMORY_LIMIT,
            "temp_directory": directory,
            "threads": THREADS,
            "preserve_insertion_order": False,
            "autoinstall_known_extensions": False,
            "allocator_flush_threshold": "16MB",
            "allocator_bulk_deallocation_flush_threshold": "16MB",
        }
        try:
            with duckdb.connect(config=config) as connection, tempfile.TemporaryFile() as spill_file:
                connection.execute("SET enable_progress_bar = false")
                yield Workspace(connection, spill_file)
        except (duckdb.Error, pa.ArrowException, OSError) as error:
            if isinstance(error, OSError) and (isinstance(error, ContentError) or error.errno != errno.ENOSPC):
                raise
            message = f"the samples cannot be analysed ({str(error).splitlines()[0]})"
            if isinstance(error, duckdb.IOException | OSError) or "max_temp_directory_size" in str(error):
                message += f". If {tempfile.gettempdir()} is full, name another directory in TMPDIR"
            raise ContentError(message) from error


def hashed(expression: str, kind: Any) -> str:
    """Return the SQL for a 64-bit hash of a value of an Arrow type."""
    return f"hash({expression}::VARCHAR)" if pa.types.is_nested(plain_type(kind)) else f"hash({expression})"


def comparable_cells(columns: Sequence[str], schema: Any, other: Any) -> list[str]:
    """Return `comparable` for each of the columns that `Workspace.load` is given."""
    return [comparable(f"c{n}", schema.field(name).type, other.field(name).type) for n, name in enumerate(columns)]


def comparable(expression: str, one: Any, other: Any) -> str:
    """Return the SQL that converts a column to a type for both versions, in which unequal values hash differently.

    DuckDB hashes the parts of a 128-bit number or an interval alike, so that -1 collides with 0, and 1 day with 30.
    """
    kinds = plain_type(one), plain_type(other)
    if kinds[0] == kinds[1]:
        tests = pa.types.is_nested, pa.types.is_decimal, pa.types.is_duration
        return f"{expression}::VARCHAR" if any(test(kinds[0]) for test in tests) else expression
    if all(map(pa.types.is_integer, kinds)):
        return f"{expression}::VARCHAR"
    if all(map(is_number, kinds)) and any(kind in (pa.int64(), pa.uint64()) for kind in kinds):
        # A double rounds larger integers, which would hide that the conversion did.
        return (
            f"CASE WHEN abs({expression}::DOUBLE) BETWEEN {2**53} AND 1e30 THEN {expression}::HUGEINT::VARCHAR "
            f"ELSE ({expression}::DOUBLE + 0.0)::VARCHAR END"
        )
    if set(kinds) == {pa.float32(), pa.float64()}:
        # A float32 equals the double that it shows, as in its CSV export, and the double that it widens to.
        single = f"TRY_CAST({expression} AS FLOAT)"
        return f"CASE WHEN {single}::DOUBLE = {expression} THEN {single}::VARCHAR::DOUBLE ELSE {expression} END"
    if all(map(is_number, kinds)):
        return f"{expression}::DOUBLE"
    if all(pa.types.is_timestamp(kind) or pa.types.is_date(kind) for kind in kinds):
        return f"{expression}::TIMESTAMP"
    if pa.string() in kinds:
        return _canonical_text(f"{expression}::VARCHAR", kinds[kinds[0] == pa.string()])
    return f"{expression}::VARCHAR"


def _canonical_text(text: str, kind: Any) -> str:
    """Return the SQL that spells a text like the value of another type that it stands for, if it loses no digits.

    One odd cell makes a CSV column text, which does not change the other cells.
    """
    if pa.types.is_floating(kind) or pa.types.is_decimal(kind):
        plain = f"length({text}) <= 15 AND regexp_full_match({text}, '-?(0|[1-9][0-9]*)([.][0-9]+)?(e[-+]?[0-9]+)?')"
        value = f"CASE WHEN {plain} THEN TRY_CAST({text} AS DOUBLE)::VARCHAR END"
    elif pa.types.is_timestamp(kind):
        plain = f"regexp_full_match({text}, '[0-9-]{{10}}[T ][0-9:]+([.][0-9]{{1,6}})?')"
        value = f"CASE WHEN {plain} THEN TRY_CAST({text} AS TIMESTAMP)::VARCHAR END"
    elif pa.types.is_boolean(kind):
        value = f"CASE WHEN lower({text}) IN ('true', 'false') THEN lower({text}) END"
    else:
        value = "NULL"
    missing = ", ".join(f"'{each}'" for each in ("", *MISSING))
    return f"CASE WHEN {text} NOT IN ({missing}) THEN coalesce({value}, {text}) END"


def is_number(kind: Any) -> bool:
    """Return True for Arrow's integers, floats and decimals."""
    return bool(pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind))


def plain_type(kind: Any) -> Any:
    """Return the Arrow type as which DuckDB receives a column."""
    if isinstance(kind, pa.BaseExtensionType):
        return plain_type(kind.storage_type)
    if pa.types.is_dictionary(kind):
        return plain_type(kind.value_type)
    if pa.types.is_timestamp(kind):
        return pa.timestamp(kind.unit)  # in UTC
    if pa.types.is_null(kind) or pa.types.is_large_string(kind) or pa.types.is_string_view(kind):
        return pa.string()
    if pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        return pa.list_(plain_type(kind.value_type))
    return pa.float64() if pa.types.is_float16(kind) or pa.types.is_decimal256(kind) else kind


def plain_column(column: Any) -> Any:
    """Convert a column to its `plain_type`, and make NaN null."""
    return plain_values(column if (kind := plain_type(column.type)) == column.type else column.cast(kind))


def _coalesced(batches: Iterator[Any], bytes_min: int = 8 << 20) -> Iterator[Any]:
    """Yield batches as tables of some size, because each statement has a fixed cost."""
    held: list[Any] = []
    size = 0
    for batch in batches:
        held.append(batch)
        if (size := size + batch.nbytes) >= bytes_min:
            yield pa.Table.from_batches(held)
            held, size = [], 0
    if held:
        yield pa.Table.from_batches(held)
