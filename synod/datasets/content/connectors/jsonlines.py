"""Streaming connector for JSON Lines. A single JSON document, such as a list of objects, is read in memory."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.json as arrow_json

from synod.datasets.content.connectors.json_values import (
    Shape,
    convert_value,
    is_lossless,
    parse_rows,
    with_times_as_text,
)
from synod.datasets.content.connectors.registry import FileWarn, Form
from synod.datasets.content.connectors.schemas import decode_schema, encode_schema
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.formats import TableFile, suffix_of
from synod.filestore.errors import ContentError, NotATable

CHUNK_BYTES: Final = 4 << 20
"""Approximate size of the chunks that are parsed at once. A chunk ends at a line end."""

DOCUMENT_BYTES_MAX: Final = 256 << 20


class JsonLines:
    """A `FormatConnector` for JSON. The form has the Arrow ``schema``, and the ``encoding`` if one was given."""

    def __init__(self, files: Sequence[TableFile], form: Form) -> None:
        self._files, self._encoding = files, form.get("encoding")
        self.schema = decode_schema(form["schema"])

    @staticmethod
    def learn(files: Sequence[TableFile], options: ReadOptions, warn: FileWarn) -> tuple[Form, list[int]]:
        """See `FormatConnector`."""
        shape, rows = Shape(), []
        for file in files:
            rows.append(0)
            for line, chunk in _read_chunks(file, options.encoding):
                with _translate_errors(file, line):
                    rows[-1] += _observe(shape, chunk)
        if not shape.fields:
            raise NotATable(f"{files[0].name}: no object has any field")
        is_document = rows == [1] and _is_object_document(files[0])
        if is_document and all(each.tags & {"object", "list"} for each in shape.fields.values()):
            warn(files[0].name, "one object was read as one row: write an object per row (pandas: orient='records')")
        for name, each in shape.fields.items():
            if options.types.get(name) == "number_comma" and each.tags & {"float", "inexact"}:  # 1.234 is not 1234
                problem = f"the field {name!r} has JSON numbers, whose point number_comma would misread"
                raise NotATable(f"{problem}: write all of its values as numbers, or all as text")
        # A declared column is read as the text that was written, and cast afterwards.
        fields = [
            (name, pa.string() if name in options.types else each.arrow_type(lambda text: warn("", text), name))
            for name, each in shape.fields.items()
        ]
        return {"schema": encode_schema(pa.schema(fields)), "encoding": options.encoding}, rows

    def batches(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """See `FormatConnector`."""
        # Rows are counted by a column, so one is read even if none is wanted.
        kind = pa.struct([self.schema.field(name) for name in columns or self.schema.names[:1]])
        for line, chunk in _read_chunks(self._files[index], self._encoding):
            with _translate_errors(self._files[index], line):
                try:
                    table = _parse_with_arrow(chunk, kind)
                except pa.ArrowException:  # a number in a column of text, or a line above a megabyte
                    rows = [convert_value(row, kind) for row in parse_rows(chunk)]
                    table = pa.Table.from_struct_array(pa.array(rows, kind))
            yield from table.to_batches()


def _is_object_document(file: TableFile) -> bool:
    """Return True if a file of one row is neither a list nor named as JSON Lines."""
    with file.open() as stream:
        return suffix_of(file.name) not in {"jsonl", "ndjson"} and b"[" not in stream.read(256).partition(b"{")[0]


@contextmanager
def _translate_errors(file: TableFile, line: int) -> Iterator[None]:
    try:
        yield
    except json.JSONDecodeError as error:
        raise NotATable(f"{file.name}: line {line + error.lineno} is not JSON: {error.msg}") from None
    except (ValueError, RecursionError, pa.ArrowException) as error:
        if isinstance(error, ContentError):
            raise
        raise NotATable(f"{file.name}: {error}") from None


def _observe(shape: Shape, chunk: bytes) -> int:
    """Add the rows of a chunk to a shape; return their number."""
    with suppress(pa.ArrowException):
        table = _parse_with_arrow(chunk, None)
        kind = pa.struct(table.schema)
        if (textual := with_times_as_text(kind)) != kind:
            table = _parse_with_arrow(chunk, textual)
        if table.num_columns and is_lossless(rows := table.to_struct_array().combine_chunks(), chunk):
            shape.add_array(rows)
            return len(rows)
    count = 0
    for row in parse_rows(chunk):
        shape.add_value(row)
        count += 1
    return count


def _parse_with_arrow(chunk: bytes, kind: Any) -> Any:
    """Parse a chunk with the fields of the struct type ``kind``, or infer them if it is None."""
    if not chunk.lstrip().startswith(b"{"):
        raise pa.ArrowInvalid("a row is not an object")
    parse = arrow_json.ParseOptions(
        explicit_schema=None if kind is None else pa.schema(kind),
        unexpected_field_behavior="infer" if kind is None else "ignore",
    )
    # Threads would order inferred columns by which thread meets one first.
    read = arrow_json.ReadOptions(use_threads=kind is not None)
    table = arrow_json.read_json(pa.BufferReader(chunk), parse_options=parse, read_options=read)
    table.validate(full=True)  # the parser passes invalid UTF-8, and builds wrong lists around leading nulls
    return table


def _read_chunks(file: TableFile, encoding: str | None) -> Iterator[tuple[int, bytes]]:
    """Yield UTF-8 chunks of whole rows, each with the number of lines before it."""
    with file.open_text(file.find_encoding(encoding)) as text:
        chunk, line = text.read(CHUNK_BYTES).encode(), 0
        first = io.BytesIO(chunk.lstrip()).readline()
        document = first.startswith(b"[") or (first.endswith(b"\n") and not first.rstrip().endswith(b"}"))
        while more := text.read(CHUNK_BYTES).encode():
            if document and len(chunk) + len(more) > DOCUMENT_BYTES_MAX:
                raise NotATable(f"{file.name} is one document above {DOCUMENT_BYTES_MAX} bytes: use JSON Lines")
            end = 0 if document else chunk.rfind(b"\n") + 1
            if chunk[:end].strip():
                yield line, chunk[:end]
            line, chunk = line + chunk.count(b"\n", 0, end), chunk[end:] + more
    if first.startswith(b"["):
        with suppress(msgspec.DecodeError, RecursionError):  # Python's parser then reads it, or names the line
            items = msgspec.json.decode(chunk, type=list[msgspec.Raw])
            chunk = b"\n".join(bytes(item).replace(b"\n", b" ").replace(b"\r", b" ") for item in items)
    if chunk.strip():
        yield line, chunk
