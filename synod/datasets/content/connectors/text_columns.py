"""Batching and type inference for rows of strings, shared by the CSV and Excel connectors."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

import pyarrow as pa

from synod.datasets.content.connectors.type_inference import TypeInference
from synod.datasets.content.errors import NotATable
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.formats import TableFile

BATCH_CELLS: Final = 1 << 18


def text_batches(names: Sequence[str], rows: Iterable[list[str]]) -> Iterator[Any]:
    """Convert rows of strings to batches of string columns."""
    remaining = iter(rows)
    while chunk := list(islice(remaining, max(BATCH_CELLS // len(names), 1))):
        yield pa.record_batch([pa.array(column, pa.string()) for column in zip(*chunk, strict=True)], names=names)


class TextColumns:
    """The columns of a table's files. Files of one split must agree; a test split may lack the label."""

    def __init__(self, options: ReadOptions) -> None:
        self._options = options
        self._first: dict[str, tuple[str, Sequence[str]]] = {}
        self.inferences: dict[str, TypeInference] = {}

    def add(self, file: TableFile, names: Sequence[str]) -> None:
        """Register a file's column names. Raises `NotATable`."""
        if len(set(names)) < len(names):
            duplicates = ", ".join(sorted({name for name in names if names.count(name) > 1}))
            raise NotATable(f"{file.name}: two columns are called {duplicates}: rename one, or set names and header")
        other, expected = self._first.setdefault(file.split, (file.name, names))
        if set(names) != set(expected):
            raise NotATable(f"{file.name} has the columns {list(names)}, and {other} has {list(expected)}")
        for name in names:
            if name not in self.inferences:
                self.inferences[name] = TypeInference(name, self._options)

    def observe(self, file: TableFile, batches: Iterable[Any]) -> int:
        """Infer types from batches of strings; return the number of rows."""
        rows = 0
        for batch in batches:
            rows += len(batch)
            for name, column in zip(batch.schema.names, batch.columns, strict=True):
                try:
                    self.inferences[name].observe(column)
                except NotATable as error:
                    raise NotATable(f"{file.name}: {error}") from None
        return rows
