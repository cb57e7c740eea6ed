"""Batching and type inference for rows of strings, shared by the CSV and Excel connectors."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

import pyarrow as pa

from synod.datasets.content.connectors.registry import FileWarn
from synod.datasets.content.connectors.type_inference import PATTERNS, TypeInference
from synod.datasets.content.delimited.headers import fill_names
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.formats import TableFile
from synod.filestore.errors import NotATable

BATCH_CELLS: Final = 1 << 18


def text_batches(names: Sequence[str], rows: Iterable[list[str]]) -> Iterator[Any]:
    """Convert rows of strings to batches of string columns."""
    remaining = iter(rows)
    while chunk := list(islice(remaining, max(BATCH_CELLS // len(names), 1))):
        yield pa.record_batch([pa.array(column, pa.string()) for column in zip(*chunk, strict=True)], names=names)


class TextColumns:
    """The columns of a table's files. A column is null in the rows of a file that lacks it."""

    def __init__(self, options: ReadOptions, warn: FileWarn, patterns: dict[str, str] = PATTERNS) -> None:
        self._options, self._warn, self._patterns = options, warn, patterns
        self._previous: dict[str, tuple[str, Sequence[str]]] = {}
        """By split, the last file and its columns."""
        self.inferences: dict[str, TypeInference] = {}

    def add(self, file: TableFile, names: Sequence[str]) -> None:
        """Register a file's column names. Raises `NotATable`."""
        if len(set(names)) < len(names):
            duplicates = ", ".join(sorted({name for name in names if names.count(name) > 1}))
            raise NotATable(f"{file.name}: two columns are called {duplicates}: rename one, or set names and header")
        self._compare(file.name, names, *self._previous.get(file.split, (file.name, names)))
        self._previous[file.split] = file.name, names
        for name in names:
            if name not in self.inferences:
                self.inferences[name] = TypeInference(name, self._options, self._patterns)

    def _compare(self, file: str, names: Sequence[str], other: str, expected: Sequence[str]) -> None:
        """A file may add columns or lack some. One that does both has renamed a column, or is another table."""
        added, lacking = set(names) - set(expected), set(expected) - set(names)
        is_unnamed = tuple(names) == fill_names([""] * len(names))  # nothing then says which column is the new one
        if (added and lacking) or (is_unnamed and (added or lacking)):
            raise NotATable(
                f"{file} has the columns {list(names)}, and {other} has {list(expected)}: give the same columns the "
                "same names, or publish the files separately"
            )
        if lacking:
            self._warn(file, f"lacks the columns {sorted(lacking)} of {other}, which are null in its rows")

    def padded(self, kinds: dict[str, str]) -> list[str]:
        """Return the columns that are converted once the spaces around their cells are dropped."""
        return [name for name, kind in kinds.items() if kind != "string" and self.inferences[name].is_padded]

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
