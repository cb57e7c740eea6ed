"""Replaces cells in the text of a CSV or JSON file, and keeps all other characters."""

from __future__ import annotations

import io
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from synod.datasets.content.delimited.dialect import FENCE, Dialect, is_row, parse
from synod.datasets.detection import TableError

Edits = Mapping[int, Mapping[str, str]]
"""New texts by the row of a file, from 0, and by column."""

_BETWEEN_VALUES: Final = re.compile(r"[\s,:]*")


def edit_delimited(text: str, dialect: Dialect, edits: Edits) -> str:
    """Return delimited text with some cells replaced. Raises `TableError`."""
    lines = io.StringIO(text, newline="").readlines()
    output, lines = lines[: dialect.skip], lines[dialect.skip :]
    reader = parse(("\n" if dialect.fenced and line.startswith(FENCE) else line for line in lines), dialect)
    row, start, last = 0, 0, max(edits)
    for cells in reader:
        record, start = "".join(lines[start : reader.line_num]), reader.line_num
        if is_row(cells, dialect):
            if row in edits:
                record = _edit_record(record, dialect, edits[row])
            row += 1
        output.append(record)
        if row > last:
            break
    return "".join(output + lines[start:])


def _edit_record(record: str, dialect: Dialect, edits: Mapping[str, str]) -> str:
    body = record.rstrip("\r\n")
    fields = list(_split_fields(body, dialect)) if dialect.separator else [body]
    for name, value in edits.items():
        if name not in dialect.names:
            raise TableError(f"the column {name!r} is not in the file")
        index = dialect.names.index(name)
        fields += [""] * (index + 1 - len(fields))
        fields[index] = _spell(value, fields[index], dialect)
    return dialect.separator.join(fields) + record[len(body) :]


def _split_fields(record: str, dialect: Dialect) -> Iterator[str]:
    """Yield the fields of a record as they are written, with their quotes."""
    escaped = f"{re.escape(dialect.escape)}.|" if dialect.escape else ""
    quoted = f'(?:"(?:{escaped}""|[^"])*+")?' if dialect.quoting else ""
    spaces = " *" if dialect.spaced else ""
    field = re.compile(f"{spaces}{quoted}(?:{escaped}[^{re.escape(dialect.separator)}])*+", re.DOTALL)
    start = 0
    while start <= len(record):
        found = field.match(record, start)
        assert found is not None
        yield found[0]
        start = found.end() + 1


def _spell(value: str, old: str, dialect: Dialect) -> str:
    """Write a value in the style of the field that it replaces."""
    indent = old.removesuffix(old.lstrip(" ")) if dialect.spaced else ""
    has_delimiter = any(each in value for each in dialect.separator + "\r\n")
    if not dialect.quoting:
        if has_delimiter:
            raise TableError(f"{value!r} has a separator or a line end, which a file without quotes cannot hold")
        return indent + value
    if dialect.escape:
        value = value.replace(dialect.escape, dialect.escape * 2)
    is_ambiguous = '"' in value or value.startswith(" ") or (not value and len(dialect.names) == 1)
    if has_delimiter or is_ambiguous or old.startswith(indent + '"'):
        return indent + '"' + value.replace('"', (dialect.escape or '"') + '"') + '"'
    return indent + value


def edit_json(text: str, edits: Mapping[int, Mapping[str, Any]]) -> str:
    """Return JSON Lines, or a list of objects, with some members replaced or added."""
    decoder, output = json.JSONDecoder(strict=False), []
    end = copied = 0
    for row in range(max(edits) + 1):
        start = text.index("{", end)
        _, end = decoder.raw_decode(text, start)
        if row in edits:
            output += [text[copied:start], _edit_object(text[start:end], edits[row], decoder)]
            copied = end
    return "".join([*output, text[copied:]])


def _edit_object(text: str, edits: Mapping[str, Any], decoder: json.JSONDecoder) -> str:
    def skip(position: int) -> int:
        found = _BETWEEN_VALUES.match(text, position)
        return found.end() if found else position

    def spell(value: Any) -> str:
        return json.dumps(value, ensure_ascii=text.isascii(), default=str)

    output, names, end = ["{"], set(), 1
    while text[skip(end)] != "}":
        name, colon = decoder.raw_decode(text, skip(end))
        start = skip(colon)
        output.append(text[end:start])
        _, end = decoder.raw_decode(text, start)
        output.append(spell(edits[name]) if name in edits else text[start:end])
        names.add(name)
    for name, value in edits.items():
        if name not in names:
            output.append(f"{', ' if len(output) > 1 else ''}{spell(name)}: {spell(value)}")
    return "".join([*output, text[end:]])
