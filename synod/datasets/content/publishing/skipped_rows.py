"""Reads the lines that the option ``skip_rows`` left out, and checks whether they belong to the table."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

import msgspec
from msgspec.structs import replace

from synod.datasets.content.delimited.detection import SAMPLE_LINES
from synod.datasets.content.delimited.dialect import Dialect, open_lines, parse
from synod.datasets.content.delimited.headers import Row, is_evident_data
from synod.datasets.content.manifest import Manifest
from synod.datasets.content.tables.formats import TableFile
from synod.datasets.content.tables.workbooks import Sheet
from synod.datasets.simple_csv import count_filled
from synod.filestore.files import File


@dataclass(frozen=True, slots=True)
class SkippedRows:
    """The non-empty rows that were skipped in one file, and a sample of those below them."""

    file: str
    skipped: list[Row]
    below: list[Row]

    def belong_to_table(self, names: Collection[str], *, has_header: bool) -> bool:
        """Return True if the table evidently begins among the skipped rows. ``names`` are the expected columns."""
        if not self.skipped or not self.below:
            return False
        last, (first, *body) = self.skipped[-1], self.below
        if not has_header:  # skipping a header is then intended
            return is_evident_data(last, self.below)

        def is_header(row: Row) -> bool:
            return 2 * len({cell.strip() for cell in row}.intersection(names)) > len(names)

        if is_header(first):
            return False
        is_full = count_filled(last) >= max(count_filled(first), 2)
        return any(map(is_header, self.skipped)) or (is_full and is_evident_data(first, body))


def read_skipped_rows(manifest: Manifest, open_file: Callable[[File], Any], count: int) -> Iterator[SkippedRows]:
    """Yield the first ``count`` lines of each CSV file or workbook of a table. Other formats skip nothing."""
    if manifest.format not in {"csv", "excel"}:
        return
    members = manifest.files if manifest.table is None else [manifest.files[index] for index in manifest.table.members]
    for member, entry in zip(members, manifest.form["files"], strict=True):
        file = TableFile(member.name, partial(open_file, member))
        if manifest.format == "excel":
            rows = Sheet(file, entry[0], lambda _: None).first_rows(count + SAMPLE_LINES)
            parts = [rows[:count], rows[count:]]
        else:
            dialect = replace(msgspec.convert(manifest.form["dialects"][entry[0]], Dialect), skip=0)
            with open_lines(file, dialect) as lines:
                parts = [list(parse(islice(lines, size), dialect, strict=False)) for size in (count, SAMPLE_LINES)]
        yield SkippedRows(member.name, *([row for row in part if count_filled(row)] for part in parts))
