"""Matches the rows of a checked table with those of a published version, by key or content.

The checked table may be a copy that was sorted, filtered or saved in another format. Cells are compared as values, so
``3.10`` equals ``3.1`` unless the text alone already tells the rows apart.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

import numpy as np

from synod.datasets.content import Data
from synod.datasets.detection.cells import Column
from synod.datasets.detection.findings import Findings
from synod.datasets.detection.notation import value_key
from synod.datasets.detection.readers import read_table
from synod.datasets.detection.table import Ints, Table, TableError


class Match(NamedTuple):
    """Where the checked rows are in a version."""

    rows: Ints | None
    """The version's number of each row; None if the numbers are the same."""
    split: str


def match_rows(findings: Findings, data: Data) -> Match:
    """Find the checked rows in a version, or in one of its splits.

    Raises:
        TableError: They are not its rows.
        ContentError: The version cannot be read.
    """
    sections = data._sections()
    problems = []
    for section in sections:
        try:
            rows = _match_section(findings, section)
        except TableError as error:
            problems.append(f"{section.split_name}: {error}" if len(sections) > 1 else str(error))
        else:
            return Match(None if np.array_equal(rows, np.arange(len(rows))) else rows, section.split_name)
    raise TableError(
        f"the findings are not about {data.name} ({'; '.join(problems)}). They were not published: check the version "
        "itself, or publish the checked table as a new version"
    )


def _match_section(findings: Findings, data: Data) -> Ints:
    verbatim = read_table(data)
    with suppress(TableError):
        return _match(findings, verbatim, data.key, str)
    with suppress(TableError):
        return _match(findings, verbatim, data.key, value_key)
    return _match(findings, Table.of(data), data.key, value_key)


def _match(findings: Findings, version: Table, key: tuple[str, ...], spell: Callable[[str], str]) -> Ints:
    checked = findings.table
    shared = [name for name in checked.names if name in version.names]
    for name, flagged in zip(checked.names, findings.wrong.sum(axis=0), strict=True):
        if name not in shared and (flagged or not shared):
            raise TableError(f"it has no column {name!r}")
    keyed = bool(key) and set(key) <= set(shared)
    own, published = (_respelt(table, key if keyed else shared, spell) for table in (checked, version))
    if all(a.values == b.values and np.array_equal(a.codes, b.codes) for a, b in zip(own, published, strict=True)):
        rows = np.arange(checked.rows)
    else:
        rows = _look_up(_rows(own), _rows(published), interchangeable=len(shared) == len(version.names))
    for row, column in np.argwhere(findings.wrong).tolist() if keyed else ():
        name = checked.names[column]
        if spell(checked.value(row, column)) != spell(version.value(int(rows[row]), version.names.index(name))):
            raise TableError(f"row {row + 1} has another value in the column {name!r} there")
    return rows


def _look_up(own: list[tuple[str, ...]], published: list[tuple[str, ...]], *, interchangeable: bool) -> Ints:
    """Return the position of each row. Equal rows are taken in order if they are ``interchangeable``."""
    positions: dict[tuple[str, ...], deque[int]] = defaultdict(deque)
    for number, row in enumerate(published):
        positions[row].append(number)
    found = np.empty(len(own), np.int64)
    for number, row in enumerate(own):
        if not (candidates := positions.get(row)):
            raise TableError(f"row {number + 1} is not among its rows")
        if len(candidates) > 1 and not interchangeable:
            raise TableError(f"without its other columns, row {number + 1} matches several of its rows")
        found[number] = candidates.popleft()
    return found


def _respelt(table: Table, names: Sequence[str], spell: Callable[[str], str]) -> list[Column]:
    columns = (table.columns[table.names.index(name)] for name in names)
    return [each.respell(map(spell, each.values)) for each in columns]


def _rows(columns: Sequence[Column]) -> list[tuple[str, ...]]:
    return list(zip(*(each.cells() for each in columns), strict=True))
