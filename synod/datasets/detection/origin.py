"""The companion of a label file: which table its rows were taken from, and what they held.

A label file names rows by number, and a spreadsheet may rewrite its values. Its companion, ``NAME.origin.json``, is
not edited, so it tells the user's changes from the spreadsheet's, and finds each row again in another version.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final

import msgspec

from synod.datasets.detection.row_index import RowIndex
from synod.datasets.detection.table import Table, TableError

SUFFIX: Final = ".origin.json"
FORMAT: Final = 1
"""The companion's format version. A reader rejects later ones."""
CHECKSUM_BYTES: Final = 8


class Origin(msgspec.Struct, frozen=True, kw_only=True):
    """What a label file was written from. Rows are zero-based."""

    format: int
    version: str
    """The name of the version or the file that was checked."""
    columns: tuple[str, ...]
    key: tuple[str, ...]
    checksums: bytes
    """`CHECKSUM_BYTES` for every row of the table, in order."""
    rows: dict[int, tuple[str, ...]]
    """The original values of the rows that the file names."""
    proposed: dict[int, dict[str, str]]
    """The suggestions and earlier corrections that were written into the file, by row and column."""
    labelled_cells: int | None = None
    """How many labels the check had. Release 0.7.0 did not record that."""
    probabilities: dict[int, dict[str, str]] = {}
    """Each finding's probability as it was written, by row and column. Release 0.8.0 did not record it."""

    @classmethod
    def of(
        cls,
        table: Table,
        rows: Iterable[int],
        proposed: Mapping[tuple[int, str], str],
        *,
        version: str,
        key: Sequence[str] = (),
        labelled_cells: int | None = None,
    ) -> Origin:
        """Describe some rows of a table, and the values that a file proposes for their cells."""
        by_row: dict[int, dict[str, str]] = {}
        for (row, column), value in proposed.items():
            by_row.setdefault(row, {})[column] = value
        return cls(
            format=FORMAT,
            version=version,
            columns=table.names,
            key=tuple(name for name in key if name in table.names),
            checksums=b"".join(_checksums(table, table.names)),
            rows={row: tuple(table.value(row, k) for k in range(len(table.columns))) for row in set(rows)},
            proposed=by_row,
            labelled_cells=labelled_cells,
        )

    def values(self, row: int) -> dict[str, str]:
        """Return the original values of a row by column, or nothing if the file did not name it."""
        return dict(zip(self.columns, self.rows.get(row, ()), strict=False))


def origin_path(path: Path) -> Path:
    """Return where the companion of a label file is written."""
    return Path(f"{path.resolve()}{SUFFIX}")


def read_origin(path: Path) -> Origin | None:
    """Read the companion of a label file, or of the CSV file from which a workbook was saved. Raises `TableError`."""
    names = [path, path.with_suffix(".csv")] if path.suffix.lower() in {".xlsx", ".xlsm", ".ods"} else [path]
    companion = next((each for each in map(origin_path, names) if each.is_file()), None)
    if companion is None:
        return None
    try:
        origin = msgspec.json.decode(companion.read_bytes(), type=Origin)
    except msgspec.DecodeError as error:
        raise TableError(f"{companion} is damaged ({error}): delete it to match the rows by number") from None
    if origin.format > FORMAT:
        raise TableError(f"{companion} was written by a later release: upgrade Synod")
    return origin


class RowLocator:
    """Finds the rows of an origin in a table, which may be a later version."""

    def __init__(self, origin: Origin, index: RowIndex) -> None:
        self._origin, self._index, self._table = origin, index, index.table
        packed = origin.checksums
        self._old = [packed[at : at + CHECKSUM_BYTES] for at in range(0, len(packed), CHECKSUM_BYTES)]
        has_columns = set(origin.columns) <= set(self._table.names)
        self._new = _checksums(self._table, origin.columns) if has_columns else []
        self.is_same_table = self._old == self._new

    def find(self, row: int) -> int | None:
        """Return where a row of the origin is now, or None if it is gone or cannot be told from another."""
        if row < min(len(self._old), len(self._new)) and self._old[row] == self._new[row]:
            return row
        if row not in self._origin.rows or row >= len(self._old):
            return None
        if (unchanged := self.find_unchanged(row)) is not None:
            return unchanged
        values = {name: value for name, value in self._origin.values(row).items() if name in self._table.names}
        cells = {self._table.names.index(name): value for name, value in values.items()}
        key = self._origin.key
        if key and set(key) <= set(values):
            found = self._index.rows_with({self._table.names.index(name): values[name] for name in key})
            candidate = int(found[0]) if len(found) == 1 else None
        else:
            candidate = row if self._has_same_order and not self._index.has_equal_rival(row, cells) else None
        if candidate is None or (self._new and self._new[candidate] in self._old_counts):
            return None
        # A key may have been given to another row, as when rows are numbered afresh.
        return candidate if 2 * self._index.agreement(candidate, cells).cells > len(cells) else None

    def find_unchanged(self, row: int) -> int | None:
        """Find any row of the origin's table by its checksum, if both tables have it exactly once."""
        if row >= len(self._old) or self._old_counts[self._old[row]] > 1:
            return None
        return self._unique_rows.get(self._old[row])

    @cached_property
    def _old_counts(self) -> Counter[bytes]:
        return Counter(self._old)

    @cached_property
    def _unique_rows(self) -> dict[bytes, int]:
        counts = Counter(self._new)
        return {checksum: row for row, checksum in enumerate(self._new) if counts[checksum] == 1}

    @cached_property
    def _has_same_order(self) -> bool:
        """True if cells were edited but no row was moved, as by a repair."""
        unique = ((row, each) for row, each in enumerate(self._old) if self._old_counts[each] == 1)
        return len(self._old) == self._table.rows and all(self._unique_rows.get(c, row) == row for row, c in unique)


def _checksums(table: Table, names: Sequence[str]) -> list[bytes]:
    columns = [table.columns[table.names.index(name)] for name in names]
    cells = (map(column.values.__getitem__, column.codes.tolist()) for column in columns)
    return [
        hashlib.blake2b("\0".join(row).encode(errors="surrogatepass"), digest_size=CHECKSUM_BYTES).digest()
        for row in zip(*cells, strict=True)
    ]
