"""JSON Lines: an object a line. A file that is one list of objects is read as well, up to a bound."""

from __future__ import annotations

import base64
import io
import json
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.json as arrow_json

from replica.datasets.content.conditions import kept
from replica.datasets.content.connectors import Opener, long_lines
from replica.datasets.content.errors import NotATable
from replica.datasets.content.reading import Reader

PIECE_BYTES: Final = 16 << 20
"""So much is read at once, to the end of a line."""

LIST_BYTES_MAX: Final = 256 << 20
"""A file that is one list is held in memory."""

_MARK: Final = b"\xef\xbb\xbf"


class JsonLines:
    """See `replica.datasets.content.connectors.Connector`. The form has the Arrow ``schema``, in its own encoding."""

    def learn(self, files: Sequence[Opener]) -> dict[str, Any]:
        """See `Connector`."""
        found: Any = None
        for opener in files:
            with opener() as reader:
                for piece in _pieces(reader):
                    schema = _table(piece, None, reader.name).schema
                    try:
                        found = (
                            schema if found is None else pa.unify_schemas([found, schema], promote_options="permissive")
                        )
                    except pa.ArrowTypeError as error:
                        raise NotATable(f"{reader.name}: a field holds values of different types: {error}") from None
        if found is None:
            raise NotATable("there is no object in the files")
        return {"schema": base64.b64encode(found.serialize()).decode()}

    def schema(self, files: Sequence[Opener], form: dict[str, Any]) -> Any:
        """See `Connector`."""
        return pa.ipc.read_schema(pa.py_buffer(base64.b64decode(form["schema"])))

    def batches(
        self, files: Sequence[Opener], form: dict[str, Any], columns: list[str], condition: Any
    ) -> Iterator[Any]:
        """See `Connector`."""
        schema = self.schema(files, form)
        wanted = pa.schema([schema.field(name) for name in columns])
        for opener in files:
            with opener() as reader:
                for piece in _pieces(reader):
                    # A line needs a field to be seen; the first one stands for none.
                    table = _table(piece, wanted if columns else pa.schema([schema.field(0)]), reader.name)
                    for batch in table.select(columns).to_batches():
                        yield kept(batch, condition)


def _table(piece: bytes, schema: Any, name: str) -> Any:
    """The rows of a piece with that schema; without one, any table that has theirs."""
    parse = arrow_json.ParseOptions(
        explicit_schema=schema, unexpected_field_behavior="infer" if schema is None else "ignore"
    )
    # Threads would order the columns by which of them meets one first.
    read = arrow_json.ReadOptions(use_threads=schema is not None)
    try:
        return arrow_json.read_json(io.BytesIO(piece), parse_options=parse, read_options=read)
    except pa.ArrowInvalid as error:
        if not long_lines.has_long_line(piece):
            raise NotATable(f"{name}: {error}") from None
    try:
        if schema is None:
            return arrow_json.read_json(io.BytesIO(long_lines.shortened(piece)), parse_options=parse, read_options=read)
        return long_lines.table_of(piece, schema)
    except (ValueError, RecursionError, pa.ArrowException) as error:
        raise NotATable(f"{name}: {error}") from None


def _pieces(reader: Reader) -> Iterator[bytes]:
    """Whole lines, some at a time."""
    rest = reader.read(PIECE_BYTES).removeprefix(_MARK)
    if rest.lstrip()[:1] == b"[":
        yield _lines_of_list(reader, rest)
        return
    while rest:
        more = reader.read(PIECE_BYTES)
        end = len(rest) if not more else rest.rfind(b"\n") + 1
        if rest[:end].strip():
            yield rest[:end]
        rest = rest[end:] + more


def _lines_of_list(reader: Reader, beginning: bytes) -> bytes:
    if reader.size() > LIST_BYTES_MAX:
        raise NotATable(f"{reader.name} is one list and has more than {LIST_BYTES_MAX} bytes: write an object a line")
    try:
        values = json.loads(beginning + reader.read())
    except ValueError as error:
        raise NotATable(f"{reader.name}: {error}") from None
    return "\n".join(json.dumps(value) for value in values).encode()
