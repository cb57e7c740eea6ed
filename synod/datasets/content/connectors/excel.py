"""Connector for Excel and OpenDocument workbooks. It reads one sheet of each file."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import pyarrow as pa

from synod.datasets.content.connectors.registry import FileWarn, Form
from synod.datasets.content.connectors.schemas import make_batch
from synod.datasets.content.connectors.text_columns import TextColumns, text_batches
from synod.datasets.content.connectors.type_inference import (
    TYPES,
    WORKBOOK_PATTERNS,
    blank_out,
    convert_column,
    resolve_types,
)
from synod.datasets.content.options import ReadOptions
from synod.datasets.content.tables.formats import TableFile
from synod.datasets.content.tables.workbooks import Sheet
from synod.filestore.errors import NotATable


class Excel:
    """Reads workbooks. The form has ``columns``, and the sheet, first row and names of the ``files``."""

    def __init__(self, files: Sequence[TableFile], form: Form) -> None:
        self._files, self._form = files, form
        self._kinds: dict[str, str] = dict(form["columns"])
        self.schema = pa.schema([(name, TYPES[kind]) for name, kind in self._kinds.items()])

    @staticmethod
    def learn(files: Sequence[TableFile], options: ReadOptions, warn: FileWarn) -> tuple[Form, list[int]]:
        """See `FormatConnector`."""
        # A workbook stores numbers in binary, whichever decimal mark it displays.
        columns = TextColumns(
            ReadOptions(decimal=".", types=options.types, missing=options.missing, earlier_types=options.earlier_types),
            warn,
            WORKBOOK_PATTERNS,
        )
        drop_empty = options.empty_rows == "drop"
        entries, rows = [], []
        text: set[str] = set()
        for file in files:
            sheet = Sheet(file, options.sheet, partial(warn, file.name))
            start, names = sheet.header(options, partial(warn, file.name))
            columns.add(file, names)
            for name in (each for each in names if options.types.get(each) == "number_comma"):
                if sheet.stored_floats(start, names)[name]:  # a stored 1.234 would be read as 1234
                    raise NotATable(f"{file.name}: the column {name!r} mixes numbers and text: store them all alike")
            rows.append(columns.observe(file, text_batches(names, sheet.rows(start, drop_empty=drop_empty))))
            text.update(names[index] for index in sheet.text_columns(start))
            entries.append([sheet.name, start, list(names)])
        text -= options.types.keys() | options.earlier_types.keys()
        kinds = [[name, "string" if name in text else kind] for name, kind in resolve_types(columns.inferences).items()]
        form: Form = {"columns": kinds, "files": entries, "drop_empty": drop_empty}
        if padded := columns.padded(dict(kinds)):
            form["padded"] = padded
        if options.missing:
            form["missing"] = list(options.missing)
        return form, rows

    def stored_floats(self) -> Iterator[tuple[str, set[str]]]:
        """Yield the columns of each file with their `Sheet.stored_floats`. Other cells may have made a column text."""
        for file, (name, start, names) in zip(self._files, self._form["files"], strict=True):
            yield from Sheet(file, name, lambda _: None).stored_floats(start, names).items()

    def batches(self, index: int, columns: list[str], condition: Any) -> Iterator[Any]:
        """See `FormatConnector`."""
        name, start, names = self._form["files"][index]
        rows = Sheet(self._files[index], name, lambda _: None).rows(start, drop_empty=self._form["drop_empty"])
        missing = self._form.get("missing", ())
        for batch in text_batches(names, rows):
            cells = {each: blank_out(batch.column(each), missing) for each in columns if each in names}
            present = {each: convert_column(column, self._kinds[each]) for each, column in cells.items()}
            yield make_batch(present, len(batch))
