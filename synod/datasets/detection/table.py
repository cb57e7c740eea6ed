"""The detector's table representation: dictionary-encoded text columns.

Per-value features are computed once per distinct value, which keeps detection fast. Missing values are empty strings.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from importlib.util import find_spec
from itertools import chain
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from replica.extras import extra
from synod.datasets.content.options import ReadOptions, declared_decimal
from synod.datasets.detection.cells import FRACTIONAL, Column, text
from synod.datasets.detection.notation import normalize_text, number_of_key

if TYPE_CHECKING:
    from synod.datasets.content.tables.checked import CheckedTable

Ints = NDArray[np.int64]
Floats = NDArray[np.float64]
Singles = NDArray[np.float32]
Bits = NDArray[np.bool_]


class TableError(ValueError):
    """A table, label or constraint is invalid. The message gives the reason and the location."""


@dataclass(frozen=True, slots=True)
class Table:
    """A table of equally long text columns."""

    columns: tuple[Column, ...]
    rows: int
    decimal: str = field(default="", compare=False)
    """The decimal mark that the read options declare for the cells' text, if any."""
    floats: Mapping[str, frozenset[str]] = field(default_factory=dict, compare=False)
    """By column, the values that the source stores as fractional numbers. Such a ``1.125`` has only one reading."""
    unparsed: frozenset[str] = field(default=frozenset(), compare=False)
    """The columns that keep a file's text where a reader, such as pandas, would give numbers, times and nulls."""
    index: tuple[Hashable, ...] = field(default=(), compare=False, repr=False)
    """The index of a pandas frame, unless it is the position of each row."""
    missing: frozenset[str] = field(default=frozenset(), compare=False)
    """The further spellings of a missing value that the read options declare."""
    checked: CheckedTable | None = field(default=None, compare=False, repr=False)
    """The values that constraints compare, if the source has types. Otherwise `decided_values` converts the text."""
    options: ReadOptions = field(default_factory=ReadOptions, compare=False, repr=False)
    """For that, how the file was read, with the format and the separator that were found."""

    def __post_init__(self) -> None:
        """Give each column what the table knows about it."""
        columns = []
        for column in self.columns:
            floats, is_unparsed = self.floats.get(column.name, frozenset()), column.name in self.unparsed
            if (column.decimal, column.floats, column.is_unparsed) == (self.decimal, floats, is_unparsed):
                columns.append(column)  # with its cached properties
            else:
                columns.append(replace(column, decimal=self.decimal, floats=floats, is_unparsed=is_unparsed))
        object.__setattr__(self, "columns", tuple(columns))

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
        version = source if hasattr(source, "_workbook_floats") else None
        index = tuple(source.index) if hasattr(source, "iterrows") else ()
        if hasattr(source, "to_arrow") and not hasattr(source, "columns"):
            source = source.to_arrow()
        original = source
        if hasattr(source, "to_pydict"):
            source = source.to_pydict()
        names = list(source.keys() if isinstance(source, Mapping) else source.columns)
        known = _require_distinct([str(name) for name in names])
        columns, floats = [], []
        for name in names:
            cells = list(source[name])
            columns.append(list(map(text, cells)))
            floats.append((str(name), _stored_floats(cells, columns[-1])))
        table = cls.from_cells(known, columns).with_floats(floats)
        if hasattr(original, "to_pydict") and getattr(original, "num_columns", 0) == len(names):
            table = with_arrow_values(table, original, version)
        else:
            table = replace(table, columns=tuple(map(_with_dtype, table.columns, (source[name] for name in names))))
        if not all(type(label) is int and label == row for row, label in enumerate(index)):
            table = replace(table, index=index)
        return table if version is None else with_version_facts(table, version)

    @classmethod
    def from_cells(cls, names: Sequence[str], columns: Iterable[Iterable[str]]) -> Table:
        """Build a table from text columns."""
        if not names:
            raise TableError("the table has no columns")
        encoded = tuple(Column.of(*each) for each in zip(names, columns, strict=True))
        lengths = {len(column.codes) for column in encoded}
        if len(lengths) != 1:
            raise TableError(f"the columns have different lengths: {', '.join(map(str, sorted(lengths)))}")
        if not max(lengths):
            raise TableError("the table has no rows")
        _require_distinct(names)
        return cls(encoded, lengths.pop())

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


def _stored_floats(cells: Sequence[Any], texts: Sequence[str]) -> Iterable[str]:
    """Return the text of the fractional numbers. Only a column of mixed types is examined cell by cell."""
    fractional = [issubclass(kind, FRACTIONAL) for kind in set(map(type, cells)) - {type(None)}]
    if all(fractional) or not any(fractional):
        return texts if all(fractional) else ()
    return [value for cell, value in zip(cells, texts, strict=True) if isinstance(cell, FRACTIONAL)]


def _with_dtype(column: Column, series: Any) -> Column:
    """Add the types of a frame that the text of its cells does not show: narrow floats and ordered categories."""
    kind = getattr(series, "dtype", "")
    is_hidden = getattr(kind, "ordered", False) or str(kind).lower().startswith(("float32", "float16", "enum"))
    if not is_hidden or find_spec("pyarrow") is None:
        return column
    with extra("data"):
        from synod.datasets.detection.typed_columns import with_series_values

    return with_series_values(column, series)


def with_arrow_values(table: Table, rows: Any, version: Any = None, *, is_spelt: bool = False) -> Table:
    """Add the types and nulls of the same rows in Arrow. ``is_spelt`` says that the table has a file's own text."""
    with extra("data"):
        import pyarrow as pa

        from synod.datasets.content.tables.checked import CheckedTable
        from synod.datasets.content.tables.column_types import ColumnType
        from synod.datasets.detection.typed_columns import with_values

    rows = rows if isinstance(rows, pa.Table) else pa.table(rows)
    columns = zip(table.columns, rows.column_names, strict=True)
    types = {name: ColumnType(name) if version is None else version._column_type(name) for name in rows.column_names}
    return replace(
        table,
        checked=CheckedTable(rows, types),
        columns=tuple(with_values(c, rows[name], version, name, is_spelt=is_spelt) for c, name in columns),
    )


def with_version_facts(table: Table, version: Any) -> Table:
    """Add what a version knows about its columns of text: their decimal mark, and the floats of a workbook."""
    texts = (value for column in table.columns if not (column.floats or column.typed) for value in column.values)
    # The workbook is read again only if a cell of such a column is spelt as a float would be.
    may_have_workbooks = version._joined_tables or version._base._table_manifest.format == "excel"
    if may_have_workbooks and any("." in value and repr(number_of_key(value)) == value for value in texts):
        names = {normalize_text(name): name for name in table.names}
        table = table.with_floats(
            (names.get(normalize_text(name), name), cells) for name, cells in version._workbook_floats()
        )
    return (
        table
        if version._joined_tables
        else replace(table, decimal=declared_decimal(version._base._table_manifest.options))
    )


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
