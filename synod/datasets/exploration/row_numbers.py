"""Finds the columns that only number or name the rows. They differ between two copies of a sample, and hide a leak."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import Final

import pyarrow as pa

from synod.datasets.exploration.column_groups import column_groups
from synod.datasets.exploration.sample_table import SampleTable
from synod.datasets.exploration.workspace import Workspace, plain_type

ROWS_MIN: Final = 20
"""In a smaller table, any small integers may look like row numbers."""

_UUID: Final = pa.binary(16)
_UNNAMED_INDEX: Final = re.compile(r"column 1|Unnamed: 0(\.\d+)*|__index_level_0__")
"""What an unnamed index of pandas or R is called: in a CSV file, after pandas has read that, and in Parquet."""
_ID_NAME: Final = re.compile(r"(?i:(^|[^a-z])(id|idx|index|row|rownames|no|nr|number|level_0))$|[a-z](Id|ID|No)$")


def find_row_numbers(space: Workspace, samples: SampleTable, columns: Sequence[str]) -> list[str]:
    """Return the integer columns that are an unnamed index, or that count the rows.

    A column counts them if no split repeats or lacks a value, and the values fill at least half of their range, since
    rows may have been dropped. The range starts at 0, because years do not count rows. If the name is that of an id,
    it may start anywhere, and each split may have a range of its own.
    """
    if samples.unit == "files":
        return []
    integers = [name for name in columns if pa.types.is_integer(samples.schema.field(name).type)]
    has_header = len([name for name in samples.schema.names if re.fullmatch(r"column \d+", name)]) < len(samples.schema)
    found = {name for name in integers if has_header and _UNNAMED_INDEX.fullmatch(name)}
    if candidates := _distinct_at_first(space, samples, [name for name in integers if name not in found]):
        found.update(name for group in column_groups(candidates) for name in _counting(space, samples, group))
    return [name for name in integers if name in found]


def find_possible_keys(space: Workspace, samples: SampleTable, columns: Sequence[str]) -> list[str]:
    """Return the columns of integers, or of text without spaces, in which no split repeats a value.

    Such a column may be content, as a year is, or an identifier that hides a leak.
    """
    if samples.unit == "files":
        return []
    kinds = {name: plain_type(samples.schema.field(name).type) for name in columns}
    codes = [name for name, kind in kinds.items() if pa.types.is_integer(kind) or kind in (pa.string(), _UUID)]
    found = []
    for name in _distinct_at_first(space, samples, codes):
        is_prose = "contains(trim(c0), ' ')" if kinds[name] == pa.string() else "false"
        stored = ["hash(c0) AS code", f"{is_prose} AS is_prose"]
        splits = enumerate(samples.splits.values())
        rows = sum(space.load("codes", split, [name], [f"{number} AS split", *stored]) for number, split in splits)
        (distinct,) = space.row("SELECT count(*) FROM (SELECT DISTINCT split, code FROM codes WHERE NOT is_prose)")
        space.drop("codes")
        found += [name] * (distinct == rows)
    return found


def _distinct_at_first(space: Workspace, samples: SampleTable, columns: list[str]) -> list[str]:
    """Rule out most columns by their first rows."""
    found = []
    for group in column_groups(columns) if columns else ():
        first = next(iter(space.batches(next(iter(samples.splits.values()), samples), group)), None)
        found += [name for name in group if first is None or len(first.column(name).unique()) == len(first)]
    return found


def _counting(space: Workspace, samples: SampleTable, names: list[str]) -> list[str]:
    stored = [f"c{number}" for number in range(len(names))]
    splits = enumerate(list(samples.splits.values()) or [samples])
    rows = sum(space.load("numbers", split, names, [f"{number} AS split", *stored]) for number, split in splits)
    found = []
    for name, column in zip(names, stored, strict=True) if rows >= ROWS_MIN else ():
        present = f"FROM numbers WHERE {column} IS NOT NULL"
        (within_splits,) = space.row(f"SELECT count(*) FROM (SELECT DISTINCT split, {column} {present})")
        if within_splits == rows:
            query = f"SELECT count(*), min({column}), max({column}) FROM (SELECT DISTINCT {column} {present})"
            distinct, low, high = space.row(query)
            span = high
            if _ID_NAME.search(name):
                spans = f"SELECT max({column})::HUGEINT - min({column}) AS span {present} GROUP BY split"
                span = min(high - low, space.row(f"SELECT sum(span) FROM ({spans})")[0])
            if low >= 0 and 2 * distinct > span:
                found.append(name)
    space.drop("numbers")
    return found


def without_row_numbers(content: Sequence[str], row_numbers: Collection[str]) -> list[str]:
    """Return the columns on which splits are compared. A table of nothing but row numbers is compared on those."""
    return [name for name in content if name not in row_numbers] or list(content)
