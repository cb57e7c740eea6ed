"""Streaming connector for CSV and plain text. Regular files use Arrow's parser, and others use Python's."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.csv as arrow_csv
from msgspec.structs import replace

from replica.files.textfiles import decode_text
from synod.datasets.content.connectors.registry import FileWarn, Form
from synod.datasets.content.connectors.schemas import make_batch
from synod.datasets.content.connectors.text_columns import TextColumns, text_batches
from synod.datasets.content.connectors.type_inference import COMMA, TYPES, blank_out, convert_column, resolve_types
from synod.datasets.content.delimited.detection import LINES, detect
from synod.datasets.content.delimited.dialect import Dialect, read_chunks, read_rows
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.formats import TableFile
from synod.datasets.missing_values import MISSING
from synod.datasets.simple_csv import parse_csv

CHUNK_CHARACTERS: Final = 4 << 20


class DelimitedText:
    """A `FormatConnector` for delimited text.

    The form has ``columns`` (name and kind), the distinct ``dialects``, and for each of the ``files`` the index of its
    dialect and its number of rows. In layout 1 it has ``columns``, ``way`` and ``delimiter``.
    """

    def __init__(self, files: Sequence[TableFile], form: Form) -> None:
        self._files, self._form = files, form
        self._kinds: dict[str, str] = dict(form["columns"])
        self._dialects = msgspec.convert(form.get("dialects", []), list[Dialect])
        self.schema = pa.schema([(name, TYPES[kind]) for name, kind in self._kinds.items()])

    @staticmethod
    def learn(files: Sequence[TableFile], options: ReadOptions, warn: FileWarn) -> tuple[Form, list[int]]:
        """See `FormatConnector`."""
        columns, text = TextColumns(options, warn), options.format == "text"
        dialects: dict[Dialect, int] = {}
        entries = []
        for file in files:
            if len(files) > 1 and _is_empty(file):  # Spark writes such a file for an empty partition
                dialect, rows = Dialect(), 0
            else:
                dialect, rows = detect(file, options, partial(warn, file.name))
                if not columns.inferences and (dialect.names, dialect.quoting, dialect.skip) == (LINES.names, False, 0):
                    text, options = True, replace(options, format="text")
                columns.add(file, dialect.names)
                if not text:
                    dialect = _infer_types(file, dialect, rows, columns)
            entries.append((dialects.setdefault(dialect, len(dialects)), rows))
        kinds = resolve_types(columns.inferences, {each.separator for each in dialects if each.names})
        form = {"columns": list(kinds.items()), "dialects": list(dialects), "files": entries}
        form_options = {"thousands": options.thousands, "text": text, "declared": list(options.types)}
        if padded := columns.padded(kinds):
            form_options["padded"] = padded
        if options.missing:
            form_options["missing"] = list(options.missing)
        return msgspec.to_builtins(form | form_options), [rows for _, rows in entries]

    def batches(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """See `FormatConnector`."""
        thousands, missing = self._form.get("thousands"), self._form.get("missing", ())
        for batch in self._parse(index, columns):
            parsed = set(batch.schema.names)
            present = {name: batch.column(name) for name in columns if name in parsed}
            for name, column in present.items():
                if column.type == pa.string() and not self._form.get("text"):
                    present[name] = convert_column(blank_out(column, missing), self._kinds[name], thousands)
            yield make_batch(present, len(batch))

    def _parse(self, index: int, columns: list[str]) -> Iterator[Any]:
        """Return batches in which each column either has its final type or is still text."""
        file, rows = self._files[index], None
        if self._form.get("way") == "untidy":
            with file.open() as stream:
                return text_batches(*parse_csv(decode_text(stream.read(), file.name)))
        if "way" in self._form:
            skip = 1 + sum(name.count("\n") for name in self._kinds)
            dialect = Dialect(names=tuple(self._kinds), separator=self._form["delimiter"], skip=skip, multiline=True)
        else:
            number, rows = self._form["files"][index]
            dialect = self._dialects[number]
            if not rows:
                return iter(())
            if not dialect.regular:
                return text_batches(dialect.names, read_rows(file, dialect, rows))
        known = set(dialect.names)
        kinds = {name: self._kinds[name] for name in columns if name in known} or {dialect.names[0]: "string"}
        # Arrow converts while it parses, but has no thousands separator and one decimal mark for all columns.
        late = {COMMA, "int64", "double"} if self._form.get("thousands") else {COMMA}
        declared = (
            kinds if self._form.get("missing") else {*self._form.get("declared", ()), *self._form.get("padded", ())}
        )
        types = {name: TYPES["string" if kind in late or name in declared else kind] for name, kind in kinds.items()}
        return _arrow_batches(file, dialect, rows, types)


def _is_empty(file: TableFile) -> bool:
    with file.open() as stream:
        return not stream.read(1)


def _infer_types(file: TableFile, dialect: Dialect, rows: int, columns: TextColumns) -> Dialect:
    """Pass every cell to ``columns``. Return the dialect, marked irregular if Arrow cannot read the file."""
    if dialect.regular and rows:
        with suppress(pa.ArrowInvalid):
            batches = _arrow_batches(file, dialect, rows, dict.fromkeys(dialect.names, pa.string()))
            if columns.observe(file, batches) == rows:
                return dialect
    columns.observe(file, text_batches(dialect.names, read_rows(file, dialect, rows)))
    return replace(dialect, regular=False)


def _arrow_batches(file: TableFile, dialect: Dialect, rows: int | None, types: dict[str, Any]) -> Iterator[Any]:
    parse = arrow_csv.ParseOptions(
        delimiter=dialect.separator, quote_char='"' if dialect.quoting else False, newlines_in_values=True
    )
    convert = arrow_csv.ConvertOptions(
        column_types=types, include_columns=list(types), null_values=["", *MISSING], strings_can_be_null=False
    )
    # Not Arrow's streaming reader: its read-ahead thread calls into Python, and aborts a process that exits meanwhile.
    for chunk in read_chunks(file, dialect, CHUNK_CHARACTERS):
        read = arrow_csv.ReadOptions(block_size=len(chunk) + 1, column_names=dialect.names, use_threads=False)
        table = arrow_csv.read_csv(pa.BufferReader(chunk), read, parse, convert)
        yield from table[:rows].to_batches()
        rows = None if rows is None else max(rows - len(table), 0)
