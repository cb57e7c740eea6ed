"""The connector API of an earlier release, as an adapter over `FormatConnector`."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol

from synod.datasets.content.connectors.registry import Form, connector_class
from synod.datasets.content.errors import warn_about
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.reading.file_reader import FileReader
from synod.datasets.content.tables.formats import SUFFIXES, TableFile, suffix_of

ENDINGS = SUFFIXES
Reader = FileReader
Opener = Callable[[], FileReader]


class Connector(Protocol):
    """Reads the files of a version as one table."""

    def learn(self, files: Sequence[Opener]) -> Form:
        """Read the files once, and return the description that the other methods need. Raises `NotATable`."""

    def schema(self, files: Sequence[Opener], form: Form) -> Any:
        """Return the Arrow schema."""

    def batches(self, files: Sequence[Opener], form: Form, columns: list[str], condition: Any) -> Iterator[Any]:
        """Yield these columns of the rows that satisfy an Arrow expression, or of all rows if it is None."""


class _Adapter:
    def __init__(self, name: str) -> None:
        self._class = connector_class(name)

    def learn(self, files: Sequence[Opener]) -> Form:
        return self._class.learn(_table_files(files), ReadOptions(), warn_about)[0]

    def schema(self, files: Sequence[Opener], form: Form) -> Any:
        return self._class(_table_files(files), form).schema

    def batches(self, files: Sequence[Opener], form: Form, columns: list[str], condition: Any) -> Iterator[Any]:
        from synod.datasets.content.connectors.schemas import conform, empty_table
        from synod.datasets.content.tables.filters import filter_batch, referenced_columns

        reader = self._class(_table_files(files), form)
        needed = set(columns).union(() if condition is None else referenced_columns(condition, reader.schema))
        schema = empty_table(reader.schema).select(sorted(needed, key=reader.schema.get_field_index)).schema
        for index in range(len(files)):
            for batch in reader.batches(index, schema.names, condition):
                yield filter_batch(conform(batch, schema), condition).select(columns)


def _table_files(openers: Sequence[Opener]) -> list[TableFile]:
    files = []
    for opener in openers:
        with opener() as reader:
            files.append(TableFile(reader.name, opener))
    return files


def connector(name: str) -> Connector:
    """Return the connector of a format. Raises `NotATable` and `MissingLibrary`."""
    return _Adapter(name)


def format_of(names: Sequence[str]) -> str:
    """Return the format that the suffixes of all the names indicate, or an empty string."""
    found = {SUFFIXES.get(suffix_of(name), "") for name in names}
    return found.pop() if len(found) == 1 else ""
