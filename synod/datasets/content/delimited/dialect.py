"""The `Dialect` of a CSV file, and streaming readers for a file whose dialect is known."""

from __future__ import annotations

import csv
import io
import re
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import islice, takewhile
from typing import Any, Final

import msgspec

from synod.datasets.content.tables.formats import TableFile

CELL_CHARACTERS_MAX: Final = 1 << 26
FENCE: Final = "```"

_NO_SEPARATOR: Final = "\uffff"
"""A noncharacter: the csv module needs a delimiter even for one column."""
_PIECE_CHARACTERS: Final = 64 << 10
"""Pieces of this size are transcoded within the CPU's cache, in a third of the time that a whole chunk takes."""


class Dialect(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Everything needed to read a file again without guessing. It is part of the manifest."""

    names: tuple[str, ...] = ()
    encoding: str = "utf-8-sig"
    separator: str = ","
    """Empty for a table of one column."""
    quoting: bool = True
    escape: str | None = None
    spaced: bool = False
    """A space follows each separator."""
    fenced: bool = False
    """The table was copied with a Markdown fence around it."""
    skip: int = 0
    """Lines before the first row of data, the header included."""
    drop_empty: bool = False
    multiline: bool = False
    """Some quoted cell holds a line end."""
    regular: bool = False
    """Every row has one cell per name, so Arrow's reader gives the same rows."""


@contextmanager
def _open_text(file: TableFile, dialect: Dialect) -> Iterator[io.TextIOWrapper]:
    with file.open_text(dialect.encoding) as text:
        deque(islice(text, dialect.skip), maxlen=0)
        yield text


@contextmanager
def open_lines(file: TableFile, dialect: Dialect) -> Iterator[Iterator[str]]:
    """Yield the decoded lines from line ``dialect.skip`` on, with their line ends."""
    with _open_text(file, dialect) as text:
        yield ("\n" if line.startswith(FENCE) else line for line in text) if dialect.fenced else text


def read_chunks(file: TableFile, dialect: Dialect, characters: int) -> Iterator[bytes]:
    """Yield a regular file's data as UTF-8 chunks of about ``characters`` characters that end between rows."""
    # A quote opens a cell only at the cell's start; elsewhere it is an ordinary character.
    inside = f"[^{re.escape(dialect.separator)}\r\n]"
    closed = re.compile(rf'(?:[^"]*+(?:(?<!{inside})"[^"]*+(?:""[^"]*+)*+"|(?<={inside})"))*+[^"]*+')
    with _open_text(file, dialect) as text:
        while chunk := _read_lines(text, characters):
            if dialect.multiline:
                chunk = _finish_row(chunk.decode(), text, closed).encode()
            if chunk.lstrip(b"\r\n"):
                yield chunk


def _read_lines(text: io.TextIOWrapper, characters: int) -> bytes:
    """Return ``characters`` characters and the rest of their last line, as UTF-8."""
    sizes = (min(_PIECE_CHARACTERS, characters - start) for start in range(0, characters, _PIECE_CHARACTERS))
    return b"".join([*map(str.encode, takewhile(len, map(text.read, sizes))), text.readline().encode()])


def _finish_row(chunk: str, text: io.TextIOWrapper, closed: re.Pattern[str]) -> str:
    """Extend a chunk until it does not end inside a quoted cell. ``closed`` matches up to a quote that stays open."""
    position = 0
    while (found := closed.match(chunk, position)) and found.end() < len(chunk):
        position = found.end()
        if not (more := text.read((len(chunk) - position) // 8) + text.readline()):
            break
        chunk += more
    return chunk


def parse(lines: Iterable[str], dialect: Dialect, *, strict: bool = True) -> Any:
    """Return a `csv.reader` for the lines."""
    if csv.field_size_limit() < CELL_CHARACTERS_MAX:
        # The limit is global, and readers interleave: it is raised once and never restored.
        csv.field_size_limit(CELL_CHARACTERS_MAX)
    return csv.reader(
        lines,
        delimiter=dialect.separator or _NO_SEPARATOR,
        quoting=csv.QUOTE_MINIMAL if dialect.quoting else csv.QUOTE_NONE,
        escapechar=dialect.escape,
        skipinitialspace=dialect.spaced,
        strict=strict,
    )


def is_blank(row: list[str]) -> bool:
    """Return True for a line without separators or text. Only in a table of one column is that a row."""
    return len(row) < 2 and not "".join(row).strip()


def is_empty(row: list[str]) -> bool:
    """Return True for a row that the option ``empty_rows`` applies to: no cells, or several blank ones."""
    return len(row) != 1 and not "".join(row).strip()


def is_row(record: list[str], dialect: Dialect) -> bool:
    """Return True if a parsed record counts as a row of the table."""
    if dialect.drop_empty and is_empty(record):
        return False
    return len(dialect.names) == 1 or not is_blank(record)


def read_rows(file: TableFile, dialect: Dialect, count: int) -> Iterator[list[str]]:
    """Yield the first ``count`` data rows, each with one cell per column."""
    width = len(dialect.names)

    def rows(lines: Iterable[str]) -> Iterator[list[str]]:
        for row in parse(lines, dialect):
            if not is_row(row, dialect):
                continue
            if len(row) == width:
                yield row
            elif width == 1:
                yield row[:1] if dialect.separator and row else [_NO_SEPARATOR.join(row)]
            else:
                yield row[:width] + [""] * (width - len(row))

    with open_lines(file, dialect) as lines:
        yield from islice(rows(lines), count)
