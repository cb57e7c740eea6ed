"""A version's samples as one stream of Arrow batches: its rows, or a row for each file."""

from __future__ import annotations

import functools
import posixpath
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import pyarrow as pa

from synod.datasets.content import ContentError, Data, File
from synod.datasets.content.connectors.schemas import empty_table
from synod.datasets.content.manifest import PATH
from synod.datasets.content.tables.frames import periods_as_text
from synod.datasets.content.tables.joins import SPLIT_COLUMNS
from synod.datasets.content.tables.values import has_values
from synod.datasets.exploration.column_groups import column_groups
from synod.datasets.exploration.results import Sample, Unit
from synod.datasets.missing_values import MISSING
from synod.datasets.reports import shorten

DIGEST: Final = "file digest"
LABEL_COLUMNS: Final = ("label_name", "label", "class", "target")
"""The first of these columns holds the classes, unless another is named."""

BATCH_ROWS: Final = 1 << 18


class SampleTable:
    """The samples of all splits of some data, with the columns that a package adds."""

    def __init__(self, data: Data) -> None:
        if not hasattr(data, "_sections"):  # a wrapper that delegates to a `Data` works too
            raise TypeError(
                f'expected an opened version, not {type(data).__name__}: pass md.open("NAME@VERSION"). '
                'For a frame that is not published, pass md.open(md.draft("dataset", "NAME", data=frame))'
            )
        self.data = data
        self.unit: Unit = "rows" if data.is_table else "files"
        self._sections = data._sections()

    @functools.cached_property
    def _files(self) -> Any:
        return pa.concat_tables(map(_describe_files, self._sections))

    @functools.cached_property
    def schema(self) -> Any:
        """The Arrow schema."""
        if self.unit == "files":
            return self._files.schema
        return periods_as_text(empty_table(self.data.schema)).schema

    @property
    def key(self) -> tuple[str, ...]:
        """The columns that should identify a sample."""
        return self.data.key if self.unit == "rows" else (PATH,)

    @functools.cached_property
    def splits(self) -> dict[str, SampleTable]:
        """The splits, unless one has been selected."""
        return {} if self.data.split_name else {name: SampleTable(each) for name, each in self.data.splits.items()}

    @property
    def is_columnar(self) -> bool:
        """True if some columns can be read without decoding the others."""
        return self.unit == "files" or self.data._base._table_manifest.format == "parquet"

    @property
    def has_class_directories(self) -> bool:
        """True if ``label`` is the position of ``label_name`` among the names of the class directories."""
        return {"label", "label_name"} <= set(self.schema.names) and bool(self.data.classes)

    def label(self, given: str | None = None) -> str:
        """Return the column of the classes; empty if there is none. Raises `ContentError`."""
        if given:
            self.require([given])
        named = {name.lower(): name for name in self.schema.names}
        return given or next((named[name] for name in LABEL_COLUMNS if name in named), "")

    def content(self, label: str = "") -> list[str]:
        """Return the columns that make two samples copies of each other: not keys, labels, splits or annotations."""
        if self.unit == "files":
            return [DIGEST]
        own: list[str] = self.data._base.schema.names
        values = [name for name in own if name not in self.key]
        inputs = [name for name in values if name != label and name.lower() not in (*LABEL_COLUMNS, SPLIT_COLUMNS[0])]
        return inputs or own

    @functools.cached_property
    def empty_columns(self) -> set[str]:
        """The columns with no value but placeholders, such as a target that a test file lacks or fills with ``?``."""
        found: set[str] = set()
        for group in column_groups(self.schema.names) if self.is_columnar else [self.schema.names]:
            empty = group
            for batch in self.batches(group):
                empty = [name for name in empty if not has_values(batch.column(name), MISSING)]
                if not empty:
                    break
            found.update(empty)
        return found

    def empty_by_split(self, columns: Sequence[str]) -> dict[str, tuple[str, ...]]:
        """Return for each split those of its `empty_columns` in which another split has values."""
        used = [name for name in columns if any(name not in each.empty_columns for each in self.splits.values())]
        found = {split: tuple(n for n in used if n in each.empty_columns) for split, each in self.splits.items()}
        return {split: names for split, names in found.items() if names}

    def require(self, columns: Iterable[str]) -> None:
        """Raise `ContentError` if a column is missing."""
        if missing := [name for name in columns if name not in self.schema.names]:
            raise ContentError(f"{self.data.name} has no column {missing[0]!r}; it has {', '.join(self.schema.names)}")

    def batches(self, columns: Sequence[str] | None = None) -> Iterator[Any]:
        """Yield the samples in a fixed order."""
        if self.unit == "files":
            yield from self._files.select(columns or self.schema.names).to_batches(BATCH_ROWS)
            return
        for section in self._sections:
            yield from map(periods_as_text, section.batches(columns, rows=BATCH_ROWS))

    def spread_files(self, count: int) -> list[tuple[File, Any]]:
        """Return evenly spaced files, each with its row. The first files of a directory would be of one class."""
        table, files = self._files, self.data._base._by_name
        rows = (
            table.slice(each, 1)
            for each in sorted({n * len(table) // count for n in range(count if len(table) else 0)})
        )
        return [(files[row.column(PATH)[0].as_py()], row) for row in rows]

    def take(
        self, positions: Iterable[int], read: Callable[[SampleTable, Sequence[str]], Iterator[Any]]
    ) -> dict[int, dict[str, str | None]]:
        """Return some samples as text, reading no further than the last of them. ``read`` stands for `batches`."""
        found: dict[int, dict[str, str | None]] = {position: {} for position in sorted(positions)}
        for group in column_groups(self.schema.names) if self.is_columnar else [self.schema.names]:
            for position, row in _rows_at(read(self, group), found) if found else ():
                found[position] |= {name: cell_text(row.column(name)) for name in group}
        return found

    def identify(self, positions: Iterable[int]) -> dict[int, Sample]:
        """Return the split, the index and the key of some samples."""
        found: dict[int, Sample] = {}
        wanted, start = set(positions), 0
        for section in self._sections if wanted else ():
            indexes = [each - start for each in wanted if 0 <= each - start < len(section)]
            keys = {}
            if self.key:
                samples = self if section is self.data else SampleTable(section)
                for index, row in _rows_at(samples.batches(self.key), indexes):
                    keys[index] = {name: str(cell_value(row.column(name))) for name in self.key}
            found |= {start + index: Sample(section.split_name, index, keys.get(index, {})) for index in indexes}
            start += len(section)
        return found


def _rows_at(batches: Iterator[Any], positions: Iterable[int]) -> Iterator[tuple[int, Any]]:
    wanted, start = sorted(positions, reverse=True), 0
    for batch in batches if wanted else ():
        while wanted and wanted[-1] < start + len(batch):
            position = wanted.pop()
            yield position, batch.slice(position - start, 1)
        if not wanted:
            return
        start += len(batch)


def _describe_files(data: Data) -> Any:
    samples = data._by_file()
    table, files = samples.describe(), [samples.file(index) for index in range(len(samples))]
    table = table.select([PATH, *(name for name in table.column_names if name != PATH)])
    types = [posixpath.splitext(file.name)[1].lower() for file in files]
    table = table.append_column("file type", pa.array(types, pa.string()))
    table = table.append_column("file size", pa.array([file.size for file in files], pa.int64()))
    return table.append_column(DIGEST, pa.array([file.digest for file in files], pa.string()))


def cell_value(cell: Any) -> Any:
    """Return the value of an Arrow array of one element."""
    try:
        return cell[0].as_py()
    except (ValueError, OverflowError):  # Python's times have no nanoseconds, and end with the year 9999
        return cell.cast(pa.string())[0].as_py()


def cell_text(cell: Any) -> str | None:
    """Return the value of an Arrow array of one element as a short text."""
    value = cell_value(cell)
    if isinstance(value, bytes):
        return f"({len(value):,} bytes)"
    return None if value is None else shorten(str(value))
