"""Errors put into a clean table on purpose, to see which of them are found.

They are made here in other ways than the detector makes up its own: on a keyboard, by exchanging cells of two rows, by
writing a share of a column in another form, by emptying cells.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from replica.datasets.detection.table import Table

KINDS: Final = ("typos", "swaps", "formats", "missing")

_KEYBOARD: Final = ("1234567890", "qwertyuiop", "asdfghjkl", "zxcvbnm")
_SPLIT: Final = re.compile(r"(\W+)")


def inject_errors(table: Table, kinds: Sequence[str], rate: float, seed: int) -> Table:
    """The table with about `rate` of its cells wrong, in equal parts of these kinds."""
    draw = Random(seed)
    columns = [[column.values[code] for code in column.codes] for column in table.columns]
    spoilt: set[tuple[int, int]] = set()
    forms = [_form(column, draw) for column in columns]
    # the other form is a habit: it stays in a third of the columns
    habitual = draw.sample(range(len(columns)), max(1, len(columns) // 3))
    for k, kind in enumerate(kinds):
        wanted = round(rate * table.rows * len(columns) * (k + 1) / len(kinds))
        for _ in range(20 * wanted):
            if len(spoilt) >= wanted:
                break
            column = draw.choice(habitual) if kind == "formats" else draw.randrange(len(columns))
            row, cells = draw.randrange(table.rows), columns[column]
            other = draw.randrange(table.rows)
            if (column, row) in spoilt or (column, other) in spoilt:
                continue
            value = cells[row]
            if kind == "swaps":
                if cells[other] != value:
                    cells[row], cells[other] = cells[other], value
                    spoilt |= {(column, row), (column, other)}
                continue
            if kind == "missing":
                cells[row] = ""
            else:
                cells[row] = _mistype(value, draw) if kind == "typos" else forms[column](value)
            if cells[row] != value:
                spoilt.add((column, row))
    return Table.from_cells(table.names, columns)


def _mistype(value: str, draw: Random) -> str:
    """A slip on a keyboard."""
    if not value:
        return value
    place = draw.randrange(len(value))
    letter = value[place]
    slip = draw.choice(("neighbour", "neighbour", "omitted", "doubled", "turned"))
    if slip == "neighbour":
        for keys in _KEYBOARD:
            if letter.lower() in keys:
                near = keys.index(letter.lower())
                other = keys[near + draw.choice((-1, 1))] if 0 < near < len(keys) - 1 else keys[abs(near - 1)]
                return value[:place] + (other.upper() if letter.isupper() else other) + value[place + 1 :]
    if slip == "turned" and place + 1 < len(value):
        return value[:place] + value[place + 1] + letter + value[place + 2 :]
    if slip == "omitted" and len(value) > 1:
        return value[:place] + value[place + 1 :]
    return value[:place] + letter + value[place:]


def _form(cells: Sequence[str], draw: Random) -> Callable[[str], str]:
    """Another way to write the values of this column."""
    filled = [cell for cell in cells if cell]
    if filled and sum(cell.replace(".", "", 1).isdigit() for cell in filled) > 0.8 * len(filled):
        ways: list[Callable[[str], str]] = [
            lambda value: f"{value}.0" if value.isdigit() else value.replace(".", ","),
            lambda value: f"00{value}",
            lambda value: f"{value} units",
            lambda value: f"{int(value):,}" if value.isdigit() and len(value) > 3 else f"~{value}",
        ]
    else:
        ways = [
            str.upper,
            lambda value: value.title() if value != value.title() else value.lower(),
            lambda value: "_".join(value.split()) if " " in value else f"{value}.",
            lambda value: f'"{value}"',
            lambda value: "".join(each[:3] for each in _SPLIT.split(value)),
            lambda value: f"{value} ",
        ]
    way = draw.choice(ways)
    return lambda value: way(value) if value else value
