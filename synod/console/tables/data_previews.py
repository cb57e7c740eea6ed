"""What the console shows of a version's samples: rows and images. All calls block."""

from __future__ import annotations

import base64
import re
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

import msgspec

from synod.datasets.content import ContentError, Data, File
from synod.datasets.content.manifest import PATH
from synod.datasets.content.reading.block_fetcher import BlockFetcher
from synod.datasets.content.reading.file_reader import FileReader
from synod.datasets.content.tables.frames import periods_as_text
from synod.datasets.content.tables.table import Table
from synod.datasets.exploration.sample_table import DIGEST, SampleTable, cell_text

SAMPLES: Final = 24
COLUMNS_MAX: Final = 60
TABLE_BYTES_MAX: Final = 64 << 20
"""How much of a table's files is read. The first rows may be in a large row group, or a split's far into the table."""
EXPANSION_MAX: Final = 4
"""Decoded data may be this many times a limit on stored bytes."""
IMAGE_BYTES_MAX: Final = 4 << 20
PAGE_IMAGE_BYTES_MAX: Final = 16 << 20
"""Images are part of the page, so that the manifest is read once and they are verified like any read."""

_SIGNATURES: Final = {
    "png": re.compile(rb"\x89PNG"),
    "jpeg": re.compile(rb"\xff\xd8\xff"),
    "gif": re.compile(rb"GIF8"),
    "webp": re.compile(rb"RIFF....WEBP", re.DOTALL),
    "bmp": re.compile(rb"BM....\0\0\0\0", re.DOTALL),
}
_IMAGE_SUFFIXES: Final = (".png", ".jpg", ".jpeg", ".gif", ".webp", ".bmp")


class Cell(msgspec.Struct, frozen=True):
    """A value as text, and as a ``data:`` URL if it is an image."""

    text: str | None
    image: str = ""


class Preview(msgspec.Struct, frozen=True):
    """The first rows of a table, or files from all over a directory."""

    columns: list[str]
    column_count: int
    rows: list[list[Cell]]
    is_gallery: bool
    """True if the first cell of each row is an image file."""


class _Images:
    """Encodes images until the page's budget is spent."""

    def __init__(self) -> None:
        self._free = PAGE_IMAGE_BYTES_MAX

    def fits(self, size: int) -> bool:
        return size <= min(self._free, IMAGE_BYTES_MAX)

    def encode(self, value: Any) -> str:
        content = value.get("bytes") if isinstance(value, dict) else value
        if not isinstance(content, bytes) or not self.fits(len(content)):
            return ""
        if kind := next((name for name, signature in _SIGNATURES.items() if signature.match(content)), ""):
            self._free -= len(content)
        return kind and f"data:image/{kind};base64,{base64.b64encode(content).decode()}"


class LimitReached(ContentError):
    """A read would exceed a limit on stored or decoded bytes."""


class _DecodedLimit:
    """A meter that stops reads at `EXPANSION_MAX` times a limit on stored bytes."""

    def __init__(self, name: str, stored_max: int) -> None:
        self._name, self._limit, self._used = name, EXPANSION_MAX * stored_max, 0

    def __call__(self, size: int) -> None:
        self._used += size
        if self._used > self._limit:
            raise LimitReached(
                f"the rows of {self._name} take more than {self._limit >> 20} MiB when decoded: "
                "use synod data, or open it in Python"
            )


def check_decoded_size(tables: Iterable[Data], stored_max: int) -> None:
    """Decode tables piece by piece, and raise `LimitReached` before one expands too far beyond ``stored_max``."""
    for data in tables:
        table = Table(data._table_manifest, data._fileset.open, meter=_DecodedLimit(data.name, stored_max))
        deque(table.batches(table.schema.names), maxlen=0)


class _LimitedFiles:
    """Opens a version's files, from which `TABLE_BYTES_MAX` can be read in total."""

    def __init__(self, data: Data) -> None:
        self._data, self._free = data, TABLE_BYTES_MAX

    def open(self, file: File) -> FileReader:
        return _LimitedReader(self._data._base._fileset.fetcher(file), self)

    def spend(self, size: int) -> None:
        self._free -= size
        if self._free < 0:
            raise LimitReached(
                f"the first rows of {self._data.name} take more than {TABLE_BYTES_MAX >> 20} MiB to read: "
                "open it in Python"
            )


class _LimitedReader(FileReader):
    def __init__(self, fetcher: BlockFetcher, files: _LimitedFiles) -> None:
        super().__init__(fetcher)
        self._files = files

    def read(self, size: int | None = -1, /) -> bytes:
        rest = max(self.size() - self.tell(), 0)
        self._files.spend(rest if size is None or size < 0 else min(size, rest))
        return super().read(size)


def preview(data: Data) -> Preview:
    """Read some samples. Raises `ContentError`."""
    samples, images = SampleTable(data), _Images()
    names = [name for name in samples.schema.names if name != DIGEST]
    shown, rows = names[:COLUMNS_MAX], []
    if samples.unit == "files":
        for file, row in samples.spread_files(SAMPLES):
            cells = [Cell(cell_text(row.column(name))) for name in shown]
            if file.name.lower().endswith(_IMAGE_SUFFIXES) and images.fits(file.size):
                with data._base.open(file.name) as content:
                    cells[shown.index(PATH)] = Cell(file.name, images.encode(content.read()))
            rows.append(cells)
        return Preview(shown, len(names), rows, is_gallery=any(cells[0].image for cells in rows))
    try:
        for row in islice(_rows(data, shown), SAMPLES):
            rows.append([_cell(column, images) for column in row.columns])  # noqa: PERF401 - kept at the limit
    except LimitReached:
        if not rows:
            raise
    return Preview(shown, len(names), rows, is_gallery=False)


def _rows(data: Data, columns: list[str]) -> Iterator[Any]:
    """Yield the rows of all splits as batches of one."""
    table = Table(data._base._table_manifest, _LimitedFiles(data).open, meter=_DecodedLimit(data.name, TABLE_BYTES_MAX))
    for section in data._sections():
        yield from map(periods_as_text, section._scan(table, columns, (), 1))


def _cell(column: Any, images: _Images) -> Cell:
    may_be_image = "binary" in str(column.type)
    return Cell(cell_text(column), images.encode(column[0].as_py()) if may_be_image else "")
