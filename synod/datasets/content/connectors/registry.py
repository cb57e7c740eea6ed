"""The `FormatConnector` protocol, and the lookup of a connector by format name."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, Protocol

from replica.extras import install_command
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.formats import TableFile
from synod.filestore.errors import MissingLibrary, NotATable

Form = dict[str, Any]
"""A connector's description of a table's files (schema, dialects), as JSON values. It is stored in the manifest."""

FileWarn = Callable[[str, str], None]
"""Receives the name of a file and the description of a guess about it."""


class FormatConnector(Protocol):
    """Reads files of one format. Its constructor takes all of a table's files and their `Form`."""

    schema: Any
    """The columns and their types, as an Arrow schema."""

    def __init__(self, files: Sequence[TableFile], form: Form) -> None: ...

    @staticmethod
    def learn(files: Sequence[TableFile], options: ReadOptions, warn: FileWarn) -> tuple[Form, list[int]]:
        """Read all files once; return their form and the number of rows in each. Raises `NotATable`."""

    def batches(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """Yield one file's rows in order. Rows that fail the condition, and columns the file lacks, may be omitted."""


CONNECTORS: Final = {
    "csv": "delimited_text:DelimitedText",
    "text": "delimited_text:DelimitedText",
    "json": "jsonlines:JsonLines",
    "parquet": "columnar:Parquet",
    "arrow": "columnar:ArrowIpc",
    "excel": "excel:Excel",
}
"""The module and class of each format's connector."""


def connector_class(name: str) -> type[FormatConnector]:
    """Import and return a format's connector class. Raises `NotATable` and `MissingLibrary`."""
    if name not in CONNECTORS:
        raise NotATable(f"there is no connector for the format {name!r}: upgrade, or read the files one by one")
    module, _, class_name = CONNECTORS[name].partition(":")
    try:
        found: type[FormatConnector] = getattr(importlib.import_module(f"{__package__}.{module}"), class_name)
    except ModuleNotFoundError as error:
        if (error.name or "").startswith(("replica", "synod")):
            raise
        raise MissingLibrary(f"reading tables requires {error.name}: {install_command('data')}") from None
    return found
