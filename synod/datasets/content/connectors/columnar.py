"""Connectors for Parquet and Arrow IPC (Feather), whose files contain their own schema."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import IO, Any, Final

import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq

from synod.datasets.content.connectors.metering import decompressed_size, metered_batches, parquet_batches
from synod.datasets.content.connectors.registry import FileWarn, Form
from synod.datasets.content.connectors.schemas import conform, decode_schema, encode_schema
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.reading.file_reader import FileReader
from synod.datasets.content.tables.formats import MeteredStream, TableFile
from synod.filestore.errors import NotATable

STREAMED_ROWS: Final = 1 << 17

PRELOADED_BYTES_MAX: Final = 8 << 20
"""An Arrow file of up to this size is read whole."""

Opener = Callable[[IO[bytes]], tuple[Any, Iterator[Any]]]
"""Returns the schema and the batches of an open file."""


class Parquet:
    """A `FormatConnector` that fetches neither unrequested columns nor row groups that a condition excludes."""

    def __init__(self, files: Sequence[TableFile], form: Form) -> None:
        self._files = files
        # Layout 1 did not store the schema.
        self.schema = decode_schema(form["schema"]) if form else _unify_schemas(_read_schemas(files, _open_parquet))

    @staticmethod
    def learn(files: Sequence[TableFile], options: ReadOptions, warn: FileWarn) -> tuple[Form, list[int]]:
        """See `FormatConnector`."""
        return _learn(files, _open_parquet, warn)

    def batches(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """See `FormatConnector`."""
        with self._files[index].open(seekable=True) as stream:
            if (meter := self._files[index].meter) is not None:
                yield from parquet_batches(stream, columns, meter)
                return
            file = pq.ParquetFile(stream, pre_buffer=False)
            groups: Sequence[int] = range(file.num_row_groups)
            if condition is not None:
                matching = ds.ParquetFileFormat().make_fragment(stream).subset(condition, schema=self.schema)
                groups = [group.id for group in matching.row_groups]
            leaves = _find_leaves(file, set(columns))
            is_partial = len(groups) < file.num_row_groups or len(leaves) < file.metadata.num_columns
            if is_partial and isinstance(stream, FileReader):
                # Arrow reads adjacent columns one after the other, which looks like a scan of the whole file.
                stream.limit_read_ahead(_chunk_ranges(file.metadata, groups, leaves))
            schema = pa.schema(map(self.schema.field, columns))
            for batch in _decode_groups(file, groups, leaves):
                yield conform(batch, schema).replace_schema_metadata()


class ArrowIpc:
    """A `FormatConnector` for Arrow's file format, and for its stream format, which Hugging Face `datasets` writes."""

    def __init__(self, files: Sequence[TableFile], form: Form) -> None:
        self._files = files
        self.schema = decode_schema(form["schema"])

    @staticmethod
    def learn(files: Sequence[TableFile], options: ReadOptions, warn: FileWarn) -> tuple[Form, list[int]]:
        """See `FormatConnector`."""
        return _learn(files, _open_ipc, warn)

    def batches(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """See `FormatConnector`."""
        with self._files[index].open(seekable=True) as stream:
            if (meter := self._files[index].meter) is None:
                yield from _open_ipc(stream)[1]
            else:
                metered: Any = MeteredStream(stream, lambda content: meter(decompressed_size(content)))
                yield from metered_batches(_open_ipc(metered)[1], meter)


def _find_leaves(file: Any, columns: Collection[str]) -> list[int]:
    """Return the numbers of the columns' Parquet leaves. Arrow would take a dot in a name for a path into a struct."""
    return [number for number, path in enumerate(file.reader.column_paths) if path[0] in columns]


def _chunk_ranges(metadata: Any, groups: Iterable[int], leaves: list[int]) -> Iterator[tuple[int, int]]:
    """Yield the byte range of each column chunk."""
    for group in map(metadata.row_group, groups):
        for chunk in map(group.column, leaves):
            start = chunk.dictionary_page_offset or chunk.data_page_offset
            yield start, start + chunk.total_compressed_size


def _decode_groups(file: Any, groups: Iterable[int], leaves: list[int]) -> Iterator[Any]:
    """Yield some columns of some row groups of a `pq.ParquetFile` that was opened with ``pre_buffer=False``.

    Only this reader of Arrow's is safe on a Python file. After a scan, `read_row_group` or pre-buffering has returned,
    Arrow's threads still need the GIL to release the file. A process that exits meanwhile hangs or aborts.
    """
    for group in groups:
        rows = 0
        for batch in file.reader.iter_batches(STREAMED_ROWS, [group], column_indices=leaves):
            rows += len(batch)
            yield batch
        if rows != file.metadata.row_group(group).num_rows:
            # The batch reader stops without an error where a damaged column ends. This call raises one.
            file.reader.read_row_group(group, column_indices=leaves, use_threads=False)


def _open_parquet(stream: IO[bytes]) -> tuple[Any, Iterator[Any]]:
    file = pq.ParquetFile(stream, pre_buffer=False)
    return file.schema_arrow, _decode_groups(file, range(file.num_row_groups), list(range(file.metadata.num_columns)))


def _open_ipc(stream: IO[bytes]) -> tuple[Any, Iterator[Any]]:
    signature = stream.read(6)
    stream.seek(0)
    if signature == b"ARROW1":
        file = pa.ipc.open_file(_preload_small(stream))
        return file.schema, map(file.get_batch, range(file.num_record_batches))
    reader = pa.ipc.open_stream(stream)
    return reader.schema, iter(reader)


def _preload_small(stream: IO[bytes]) -> IO[bytes] | bytes:
    """Return the content of a small Arrow file, or else the stream.

    Arrow reads the footer of a Python file on a thread, which then needs the GIL to release the file. A process that
    exits meanwhile hangs or aborts. Bytes are read on the calling thread.
    """
    if isinstance(stream, MeteredStream):  # it must see each message separately
        return stream
    size = stream.seek(0, os.SEEK_END)
    stream.seek(0)
    return stream.read() if size <= PRELOADED_BYTES_MAX else stream


def _read_schemas(files: Sequence[TableFile], opener: Opener) -> list[Any]:
    """Return the schema of each file, without consecutive repeats."""
    schemas: list[Any] = []
    for file in files:
        with file.open(seekable=True) as stream:
            try:
                schema = opener(stream)[0].remove_metadata()
            except pa.ArrowException as error:
                raise NotATable(f"{file.name}: {error}") from None
        if not schemas or not schema.equals(schemas[-1]):
            schemas.append(schema)
    return schemas


def _unify_schemas(schemas: list[Any]) -> Any:
    try:
        schema = pa.unify_schemas(schemas, promote_options="permissive")
    except pa.ArrowException as error:
        raise NotATable(f"the columns of the files do not form one table: {error}") from None
    partial = {name for each in schemas for name in set(schema.names) - set(each.names)}
    return pa.schema([field.with_nullable(True) if field.name in partial else field for field in schema])


def _learn(files: Sequence[TableFile], opener: Opener, warn: FileWarn) -> tuple[Form, list[int]]:
    """Decode every file, so that damage or a lossy common type is found before the version exists."""
    schema, rows = _unify_schemas(_read_schemas(files, opener)), []
    if any(field.name == "__index_level_0__" and pa.types.is_integer(field.type) for field in schema):
        problem = "the column '__index_level_0__' is an unnamed pandas index, and counts in profiles and diffs"
        warn(files[0].name, f"{problem}: name the index, or write with index=False")
    for file in files:
        with file.open(seekable=True) as stream:
            try:
                own, batches = opener(stream)
                _check_decimals(file, own, schema)
                for name in _range_indexes(own):
                    warn(file.name, f"the pandas index {name!r} is not stored as a column: write with index=True")
                rows.append(sum(len(conform(batch, schema)) for batch in batches))
            except pa.ArrowException as error:
                raise NotATable(f"{file.name}: {error}") from None
    return {"schema": encode_schema(schema)}, rows


def _check_decimals(file: TableFile, own: Any, common: Any) -> None:
    """Raise `NotATable` if a decimal, also a nested one, would become a float: Arrow rounds that without an error."""
    for field in own:
        kind = common.field(field.name).type
        if field.type != kind and str(field.type).count("decimal") > str(kind).count("decimal"):
            raise NotATable(f"{file.name}: the column {field.name!r} is {field.type}, and would be rounded to {kind}")


def _range_indexes(schema: Any) -> list[str]:
    """Return the names of range indexes, which pandas stores only in the file's metadata."""
    with suppress(ValueError, LookupError, TypeError):
        indexes = schema.pandas_metadata["index_columns"]
        return [
            each["name"] for each in indexes if isinstance(each, dict) and each["name"] not in {None, *schema.names}
        ]
    return []
