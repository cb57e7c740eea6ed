"""Wide tables are analysed a group of columns at a time, because DuckDB and Parquet need buffers for each column."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from typing import IO, Any, Final

import pyarrow as pa

COLUMNS_MAX: Final = 50


def column_groups(names: Sequence[str]) -> list[list[str]]:
    """Divide columns into groups. There is at least one."""
    return [list(names[start : start + COLUMNS_MAX]) for start in range(0, len(names) or 1, COLUMNS_MAX)]


class ColumnSpill:
    """A copy of a table in a temporary file, by groups of columns, so that a CSV file is parsed only once."""

    def __init__(self, file: IO[bytes], names: Sequence[str], batches: Iterable[Any]) -> None:
        self._file = file
        groups = column_groups(names)
        self._group_of = {name: number for number, group in enumerate(groups) for name in group}
        self._extents = [[self._append(batch.select(group)) for group in groups] for batch in batches]

    def _append(self, batch: Any) -> tuple[int, int]:
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, batch.schema) as writer:
            writer.write_batch(batch)
        return self._file.seek(0, os.SEEK_END), self._file.write(sink.getvalue())

    def _read(self, offset: int, size: int) -> Any:
        self._file.seek(offset)
        return pa.ipc.open_stream(self._file.read(size)).read_next_batch()

    def batches(self, columns: Sequence[str]) -> Iterator[Any]:
        """Yield some columns of all rows."""
        numbers = {self._group_of[name] for name in columns}
        for extents in self._extents:
            groups = {number: self._read(*extents[number]) for number in numbers}
            yield pa.record_batch({name: groups[self._group_of[name]].column(name) for name in columns})
