"""Connectors, which read each file format as Arrow batches.

Filters, partitions, joins and row access know nothing of formats. A new format is a module here, a line in
`CONNECTORS` and its suffixes in `formats`.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, Protocol

from replica.datasets.content.errors import MissingLibrary, NotATable
from replica.datasets.content.formats import TableFile
from replica.datasets.content.options import ReadOptions

Form = dict[str, Any]
"""What a connector found out about a table's files, as JSON values. It is stored with the version."""

FileWarn = Callable[[str, str], None]
"""Receives the name of a file and the description of a guess about it."""


class Connector(Protocol):
    """Reads files of one format. Its constructor takes all of a table's files and their `Form`."""

    schema: Any
    """The columns and their types, as an Arrow schema."""

    def __init__(self, files: Sequence[TableFile], form: Form) -> None: ...

    @staticmethod
    def learn(files: Sequence[TableFile], options: ReadOptions, warn: FileWarn) -> tuple[Form, list[int]]:
        """Read all files once; return their form and the number of rows in each. Raises `NotATable`."""

    def batches(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """The rows of one file, in order. It may omit rows that fail the condition, and columns that it lacks."""


CONNECTORS: Final = {
    "csv": "delimited_text:DelimitedText",
    "text": "delimited_text:DelimitedText",
    "json": "jsonlines:JsonLines",
    "parquet": "columnar:Parquet",
    "arrow": "columnar:ArrowIpc",
    "excel": "excel:Excel",
}
"""By format: module and class."""


def connector(name: str) -> type[Connector]:
    """The connector of a format. Raises `NotATable` and `MissingLibrary`."""
    if name not in CONNECTORS:
        raise NotATable(f"there is no connector for the format {name!r}: upgrade, or read the files one by one")
    module, _, kind = CONNECTORS[name].partition(":")
    try:
        found: type[Connector] = getattr(importlib.import_module(f"{__name__}.{module}"), kind)
    except ModuleNotFoundError as error:
        if (error.name or "").startswith("replica"):
            raise
        raise MissingLibrary(f"tables are read with {error.name}: pip install 'synod[data]'") from None
    return found
