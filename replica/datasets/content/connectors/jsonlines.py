"""JSON Lines, streamed. A file that is one JSON document, such as a list of objects, is read in memory."""

from __future__ import annotations

import codecs
import io
import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.json as arrow_json

from replica.datasets.content.connectors import FileWarn, Form
from replica.datasets.content.connectors.json_values import Shape, is_faithful, parse_rows, typed, with_times_as_text
from replica.datasets.content.connectors.schemas import decode_schema, encode_schema
from replica.datasets.content.errors import ContentError, NotATable
from replica.datasets.content.formats import TableFile
from replica.datasets.content.options import ReadOptions

PIECE_BYTES: Final = 16 << 20
"""About so much is parsed at once, up to the end of a line."""

DOCUMENT_BYTES_MAX: Final = 256 << 20


class JsonLines:
    """A `Connector` for JSON. The form has the Arrow ``schema``, and the ``encoding`` if one was given."""

    def __init__(self, files: Sequence[TableFile], form: Form) -> None:
        self._files, self._encoding = files, form.get("encoding")
        self.schema = decode_schema(form["schema"])

    @staticmethod
    def learn(files: Sequence[TableFile], options: ReadOptions, warn: FileWarn) -> tuple[Form, list[int]]:
        """See `Connector`."""
        shape, rows = Shape(), []
        for file in files:
            rows.append(0)
            for line, piece in _pieces(file, options.encoding):
                with _errors(file, line):
                    rows[-1] += _see(shape, piece)
        if not shape.fields:
            raise NotATable(f"{files[0].name}: there is no object with a field")
        # A declared column is read as the text that was written, and cast afterwards.
        fields = [
            (name, pa.string() if name in options.types else each.arrow_type(lambda text: warn("", text), name))
            for name, each in shape.fields.items()
        ]
        return {"schema": encode_schema(pa.schema(fields)), "encoding": options.encoding}, rows

    def batches(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """See `Connector`."""
        # Rows are counted by a column, so one is read even if none is wanted.
        kind = pa.struct([self.schema.field(name) for name in columns or self.schema.names[:1]])
        for line, piece in _pieces(self._files[index], self._encoding):
            with _errors(self._files[index], line):
                try:
                    table = _parse_with_arrow(piece, kind)
                except pa.ArrowException:  # a number in a column of text, or a line above a megabyte
                    table = pa.Table.from_struct_array(pa.array([typed(row, kind) for row in parse_rows(piece)], kind))
            yield from table.to_batches()


@contextmanager
def _errors(file: TableFile, line: int) -> Iterator[None]:
    try:
        yield
    except json.JSONDecodeError as error:
        raise NotATable(f"{file.name}: line {line + error.lineno} is not JSON: {error.msg}") from None
    except UnicodeDecodeError:
        raise NotATable(f"{file.name}: is not UTF-8: set the option encoding") from None
    except (ValueError, RecursionError, pa.ArrowException) as error:
        if isinstance(error, ContentError):
            raise
        raise NotATable(f"{file.name}: {error}") from None


def _see(shape: Shape, piece: bytes) -> int:
    """Add the rows of a piece to a shape; return their number."""
    with suppress(pa.ArrowException):
        table = _parse_with_arrow(piece, None)
        kind = pa.struct(table.schema)
        if (textual := with_times_as_text(kind)) != kind:
            table = _parse_with_arrow(piece, textual)
        if table.num_columns and is_faithful(rows := table.to_struct_array().combine_chunks(), piece):
            shape.see_array(rows)
            return len(rows)
    count = 0
    for row in parse_rows(piece):
        shape.see_value(row)
        count += 1
    return count


def _parse_with_arrow(piece: bytes, kind: Any) -> Any:
    """The rows of a piece with the fields of a struct type, or with inferred ones."""
    if not piece.lstrip().startswith(b"{"):
        raise pa.ArrowInvalid("a row is not an object")
    parse = arrow_json.ParseOptions(
        explicit_schema=None if kind is None else pa.schema(kind),
        unexpected_field_behavior="infer" if kind is None else "ignore",
    )
    # Threads would order inferred columns by which thread meets one first.
    read = arrow_json.ReadOptions(use_threads=kind is not None)
    table = arrow_json.read_json(pa.BufferReader(piece), parse_options=parse, read_options=read)
    table.validate(full=True)  # the parser passes invalid UTF-8, and builds wrong lists around leading nulls
    return table


def _pieces(file: TableFile, encoding: str | None) -> Iterator[tuple[int, bytes]]:
    """Whole rows in UTF-8, each piece with the number of lines before it."""
    with file.open() as stream:
        piece = stream.read(PIECE_BYTES)
        marked = piece.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        decoder = codecs.getincrementaldecoder(encoding or "utf-16")() if encoding or marked else None

        def utf8(raw: bytes) -> bytes:
            try:
                return raw if decoder is None else decoder.decode(raw, final=not raw).encode()
            except UnicodeError as error:
                raise NotATable(f"{file.name}: {error}: set the option encoding") from None

        piece, line = utf8(piece).removeprefix(codecs.BOM_UTF8), 0
        first = io.BytesIO(piece.lstrip()).readline()
        document = first.startswith(b"[") or (first.endswith(b"\n") and not first.rstrip().endswith(b"}"))
        while more := utf8(stream.read(PIECE_BYTES)):
            if document and len(piece) + len(more) > DOCUMENT_BYTES_MAX:
                raise NotATable(f"{file.name} is one document above {DOCUMENT_BYTES_MAX} bytes: write an object a line")
            end = 0 if document else piece.rfind(b"\n") + 1
            if piece[:end].strip():
                yield line, piece[:end]
            line, piece = line + piece.count(b"\n", 0, end), piece[end:] + more
    if first.startswith(b"["):
        with suppress(msgspec.DecodeError, RecursionError):  # Python's parser then reads it, or names the line
            items = msgspec.json.decode(piece, type=list[msgspec.Raw])
            piece = b"\n".join(bytes(item).replace(b"\n", b" ").replace(b"\r", b" ") for item in items)
    if piece.strip():
        yield line, piece
