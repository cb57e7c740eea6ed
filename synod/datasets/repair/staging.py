"""`StagedCopy`: a version's files in a temporary directory, where they are edited and compared with the original."""

from __future__ import annotations

import bz2
import gzip
import lzma
import shutil
import zipfile
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from replica.files.textfiles import split_bom
from synod.datasets.content import Data, File, ReadOptions
from synod.datasets.content.connectors.type_inference import COMMA
from synod.datasets.content.delimited.dialect import Dialect
from synod.datasets.content.layouts.discovery import describe
from synod.datasets.content.manifest import Manifest
from synod.datasets.content.options import TYPE_NAMES, Warn, is_guess, read_options
from synod.datasets.content.publishing.omissions import confirm_omissions
from synod.datasets.content.tables.formats import TableFile, archive_members
from synod.datasets.content.tables.table import Table
from synod.datasets.content.tables.type_decision import earlier_types
from synod.datasets.detection import TableError
from synod.datasets.repair.columnar_files import edit_arrow, edit_parquet, edit_table, parse_cells, to_parquet
from synod.datasets.repair.corrections import Correction
from synod.datasets.repair.text_files import Edits, edit_delimited, edit_json
from synod.filestore.listing import check_name

_COMPRESSORS: Final[dict[str, Callable[[bytes], bytes]]] = {
    **dict.fromkeys((".gz", ".gzip"), partial(gzip.compress, mtime=0)),
    **dict.fromkeys((".zst", ".zstd"), partial(pa.compress, codec="zstd", asbytes=True)),
    **dict.fromkeys((".xz", ".lzma"), lzma.compress),
    ".bz2": bz2.compress,
    ".lz4": partial(pa.compress, codec="lz4", asbytes=True),
    ".br": partial(pa.compress, codec="brotli", asbytes=True),
}


class StagedCopy:
    """A copy of all files of a version, even if ``data`` is one of its splits."""

    def __init__(self, data: Data, directory: Path, warn: Warn) -> None:
        self._data, self._directory, self._warn = data, directory, warn
        self._files = list(data.manifest.files)
        stored = data._table_manifest
        self._options = confirm_omissions(_with_found_encoding(stored), stored, data._fileset.open)
        self._edits: dict[int, dict[int, dict[str, str]]] = {}
        """By the position of a file in the table."""
        self._places: list[tuple[int, int, str]] = []
        """The file, the row in it and the column of each correction."""
        self._changed: set[tuple[int, int, str]] = set()
        for file in self._files:
            self._path(file).parent.mkdir(parents=True, exist_ok=True)
            with data._fileset.open(file) as source, self._path(file).open("wb") as target:
                shutil.copyfileobj(source, target)

    @property
    def path(self) -> Path:
        """The file or directory to publish."""
        return self._directory if self._data._fileset.is_directory else self._path(self._files[0])

    def apply(self, corrections: Sequence[Correction]) -> None:
        """Rewrite the corrected cells. Raises `TableError` and `ContentError`."""
        manifest = self._data._table_manifest
        if manifest.table is None:  # layout 1 stored no dialects
            manifest = self._describe(self._options)
        assert manifest.table is not None
        members = self._data._members or range(len(manifest.table.members))
        starts = [0, *accumulate(manifest.table.rows[member] for member in members)]
        for row, column, _, right in corrections:
            number = bisect_right(starts, row) - 1
            self._edits.setdefault(members[number], {}).setdefault(row - starts[number], {})[column] = right
            self._places.append((members[number], row - starts[number], column))
        if manifest.format == "excel":
            self._convert_workbooks(manifest.table.members)
            return
        for member, edits in self._edits.items():
            file = self._files[manifest.table.members[member]]
            with TableFile(file.name, partial(self._open, file)).open() as stream:
                content = stream.read()
            try:
                _write_compressed(self._path(file), self._edit(manifest, member, content, edits))
            except (ValueError, pa.ArrowException) as error:
                raise TableError(f"{file.name}: {error}") from None

    def verify(self, types: Mapping[str, Any]) -> ReadOptions:
        """Return the read options under which only the corrected cells, and the columns in ``types``, have changed.

        Raises:
            TableError: Something else would change.
            ContentError: A correction does not fit its column.
        """
        declared = read_options({"types": types}).types
        options = replace(self._options, types=self._options.types | declared)
        before, after = self._data._table, Table(self._describe(options), self._open)
        if after.schema.names != before.schema.names or len(after.file_names) != len(before.file_names):
            raise TableError("the corrected files would have other columns: publish the table with the option header")
        inferred = {n: kind for n, kind in earlier_types(self._data._table_manifest).items() if n not in declared}
        retyped = {
            old.name: (TYPE_NAMES[str(old.type)], new.type)
            for old, new in zip(before.schema, after.schema, strict=True)
            if old.type != new.type and old.name not in declared and str(old.type) in TYPE_NAMES
        }
        # Text is kept without being declared, which would give it an order.
        kept = {name: kind for name, kind in inferred.items() if kind in {"string", COMMA} or "%" in kind}
        old_types = {name: old for name, (old, _) in retyped.items() if name not in kept}
        options = replace(options, types=options.types | old_types, earlier_types=kept)
        if retyped or kept.keys() & {column for _, _, column in self._places}:
            after = Table(self._describe(options), self._open)
        for member in range(len(before.file_names)):
            old_rows, new_rows, edits = _read(before, member), _read(after, member), self._edits.get(member, {})
            _compare(old_rows, new_rows, edits, declared)
            self._changed.update(
                (member, row, name)
                for row, cells in edits.items()
                for name in cells
                if not old_rows[name][row].equals(new_rows[name][row])
            )
        for name, (old, new) in retyped.items():
            self._warn(f"the column {name!r} stays {old}, though it could now be {new}: types= (--type) converts it")
        return options

    def changed_values(self) -> list[bool]:
        """After `verify`, return for each correction whether its cell is now read as another value."""
        return [place in self._changed for place in self._places]

    def _edit(self, manifest: Manifest, member: int, content: bytes, edits: Edits) -> bytes:
        if manifest.format == "parquet":
            return edit_parquet(content, edits)
        if manifest.format == "arrow":
            return edit_arrow(content, edits)
        if manifest.format == "json":
            field = self._data.schema.field
            values = {
                row: {name: parse_cells([text], field(name))[0].as_py() for name, text in cells.items()}
                for row, cells in edits.items()
            }
            return _edit_text(content, manifest.form.get("encoding") or "utf-8", partial(edit_json, edits=values))
        dialect = msgspec.convert(manifest.form["dialects"][manifest.form["files"][member][0]], Dialect)
        return _edit_text(content, dialect.encoding, partial(edit_delimited, dialect=dialect, edits=edits))

    def _convert_workbooks(self, members: Sequence[int]) -> None:
        for member, index in enumerate(members):
            table = edit_table(_read(self._data._table, member), self._edits.get(member, {}))
            self._path(self._files[index]).unlink()
            self._files[index] = replace(self._files[index], name=f"{self._files[index].name}.parquet")
            self._path(self._files[index]).write_bytes(to_parquet(table))
        if self._options.format:
            self._options = replace(self._options, format="parquet")
        self._warn("workbooks cannot be written, so the repaired table is stored as Parquet, without any other sheets")

    def _path(self, file: File) -> Path:
        return self._directory / check_name(file.name)

    def _open(self, file: File) -> Any:
        return self._path(file).open("rb")

    def _describe(self, options: ReadOptions) -> Manifest:
        manifest = describe(self._files, self._open, options, directory=self._data._fileset.is_directory)
        if not manifest.format:
            raise TableError("; ".join(["the corrected files would not be a table", *manifest.warnings]))
        if guess := next(filter(is_guess, manifest.warnings), None):
            raise TableError(f"{guess}. Publish the table again with that option, and repair that version")
        return manifest


def _with_found_encoding(manifest: Manifest) -> ReadOptions:
    """Return a version's read options, with the encoding that an earlier release has detected."""
    found = {each.get("encoding") for each in manifest.form.get("dialects", ())} - {None, "utf-16", "utf-32"}
    return replace(manifest.options, encoding=manifest.options.encoding or min(found, default=None))


def _edit_text(content: bytes, encoding: str, edit: Callable[[str], str]) -> bytes:
    """Edit decoded text, and keep its encoding and its byte-order mark."""
    mark, encoding = split_bom(content, encoding.removesuffix("-sig"))
    try:
        return mark + edit(content[len(mark) :].decode(encoding)).encode(encoding)
    except UnicodeEncodeError as error:
        raise TableError(f"its encoding {encoding} has no {error.object[error.start]!r}: publish it as UTF-8") from None


def _write_compressed(path: Path, content: bytes) -> None:
    """Replace a file, with the compression that its name says."""
    suffix = path.suffix.lower()
    if suffix != ".zip" or not zipfile.is_zipfile(path):
        path.write_bytes(_COMPRESSORS.get(suffix, bytes)(content))
        return
    with zipfile.ZipFile(path) as archive:
        (name,) = archive_members(archive)
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr(name, content)


def _read(table: Table, member: int) -> Any:
    return pa.Table.from_batches(list(table.batches(table.schema.names, members=[member])), table.schema)


def _compare(before: Any, after: Any, edits: Edits, converted: Mapping[str, str]) -> None:
    """Raise `TableError` if two tables differ outside the edited cells and the converted columns."""
    if len(before) != len(after):
        raise TableError(f"a corrected file would have {len(after)} rows instead of {len(before)}")
    for name in set(before.column_names) - set(converted):
        untouched = np.ones(len(before), dtype=bool)
        untouched[[row for row, cells in edits.items() if name in cells]] = False
        old, new = before.column(name).filter(untouched), after.column(name).filter(untouched)
        # For Arrow, NaN differs from itself, and so do equal cells under different dictionaries.
        if not old.equals(new) and repr(old.to_pylist()) != repr(new.to_pylist()):
            raise TableError(f"other cells of {name!r} would be read differently: publish the table with read options")
