"""Injects errors into a clean table, for evaluating the detector.

The errors deliberately differ from the detector's own synthetic ones: keyboard typos, cells swapped between rows,
alternative formats and missing values.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from synod.datasets.detection.table import Table

KINDS: Final = ("typos", "swaps", "formats", "missing")

_KEYBOARD: Final = ("1234567890", "qwertyuiop", "asdfghjkl", "zxcvbnm")
_SPLIT: Final = re.compile(r"(\W+)")


def inject_errors(table: Table, kinds: Sequence[str], rate: float, seed: int) -> Table:
    """Return a copy with errors in about `rate` of the cells, divided equally among `kinds`."""
    rng = Random(seed)
    columns = [[column.values[code] for code in column.codes] for column in table.columns]
    corrupted: set[tuple[int, int]] = set()
    formatters = [_choose_formatter(column, rng) for column in columns]
    # Format errors are systematic, so they are confined to a third of the columns.
    reformatted_columns = rng.sample(range(len(columns)), max(1, len(columns) // 3))
    for k, kind in enumerate(kinds):
        wanted = round(rate * table.rows * len(columns) * (k + 1) / len(kinds))
        for _ in range(20 * wanted):
            if len(corrupted) >= wanted:
                break
            column = rng.choice(reformatted_columns) if kind == "formats" else rng.randrange(len(columns))
            row, cells = rng.randrange(table.rows), columns[column]
            other = rng.randrange(table.rows)
            if (column, row) in corrupted or (column, other) in corrupted:
                continue
            value = cells[row]
            if kind == "swaps":
                if cells[other] != value:
                    cells[row], cells[other] = cells[other], value
                    corrupted |= {(column, row), (column, other)}
                continue
            if kind == "missing":
                cells[row] = ""
            else:
                cells[row] = _mistype(value, rng) if kind == "typos" else formatters[column](value)
            if cells[row] != value:
                corrupted.add((column, row))
    return Table.from_cells(table.names, columns)


def _mistype(value: str, rng: Random) -> str:
    """Return the value with one keyboard typo."""
    if not value:
        return value
    place = rng.randrange(len(value))
    letter = value[place]
    slip = rng.choice(("neighbour", "neighbour", "omitted", "doubled", "turned"))
    if slip == "neighbour":
        for keys in _KEYBOARD:
            if letter.lower() in keys:
                near = keys.index(letter.lower())
                other = keys[near + rng.choice((-1, 1))] if 0 < near < len(keys) - 1 else keys[abs(near - 1)]
                return value[:place] + (other.upper() if letter.isupper() else other) + value[place + 1 :]
    if slip == "turned" and place + 1 < len(value):
        return value[:place] + value[place + 1] + letter + value[place + 2 :]
    if slip == "omitted" and len(value) > 1:
        return value[:place] + value[place + 1 :]
    return value[:place] + letter + value[place:]


def _choose_formatter(cells: Sequence[str], rng: Random) -> Callable[[str], str]:
    """Return a function that writes the column's values in another format."""
    filled = [cell for cell in cells if cell]
    if filled and sum(cell.replace(".", "", 1).isdigit() for cell in filled) > 0.8 * len(filled):
        formatters: list[Callable[[str], str]] = [
            lambda value: f"{value}.0" if value.isdigit() else value.replace(".", ","),
            lambda value: f"00{value}",
            lambda value: f"{value} units",
            lambda value: f"{int(value):,}" if value.isdigit() and len(value) > 3 else f"~{value}",
        ]
    else:
        formatters = [
            str.upper,
            lambda value: value.title() if value != value.title() else value.lower(),
            lambda value: "_".join(value.split()) if " " in value else f"{value}.",
            lambda value: f'"{value}"',
            lambda value: "".join(each[:3] for each in _SPLIT.split(value)),
            lambda value: f"{value} ",
        ]
    formatter = rng.choice(formatters)
    return lambda value: formatter(value) if value else value
