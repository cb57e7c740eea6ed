"""Columns whose values stand within those of another one: a state in a code, a name in an address of mail.

Where one column's value is usually a part of another's in the same row, and not by chance, a row in which it is so is
right about both of them, however rare they are, and a row in which it is not has an error in one.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import numpy as np

from replica.datasets.detection.context import Cells
from replica.datasets.detection.table import Bits, Floats, Ints, Table

ROWS: Final = 300
"""In so many rows it is looked for columns that are part of others."""
SHIFTS: Final = (7, 101)
"""With rows so far away it is compared, to know what chance makes."""
LIFT_MIN: Final = 0.5
"""Chance set aside, such a share of values must be part of the other ones."""
LENGTH_MIN: Final = 2

NAMES: Final = ("part", "no_part")


def relations(table: Table) -> list[tuple[int, int, float]]:
    """Pairs of columns, the whole and the part, and from 0 to 1 how much an exception says."""
    rows = np.linspace(0, table.rows - 1, min(ROWS, table.rows)).astype(int)
    cells = [[column.values[code] for code in column.codes[rows]] for column in table.columns]
    found = []
    for j, wholes in enumerate(cells):
        for k, parts in enumerate(cells):
            asked = [i for i, part in enumerate(parts) if len(part) >= LENGTH_MIN]
            if j == k or 2 * len(asked) < len(rows) or len(set(parts)) == 1:
                continue
            share = sum(parts[i] in wholes[i] for i in asked) / len(asked)
            if share < LIFT_MIN:
                continue
            others = [parts[i] in wholes[(i + shift) % len(rows)] for shift in SHIFTS for i in asked]
            chance = sum(others) / len(others)
            lift = (share - chance) / max(1 - chance, 1 / len(rows))
            if lift >= LIFT_MIN:
                # the rarer the exceptions are, the more each one says
                found.append((j, k, math.log(1.01 - share) / math.log(0.01)))
    return found


def measure(table: Table, pairs: Sequence[tuple[int, int, float]], cells: Cells) -> Floats:
    """For each cell how much of what should be a part of it, or it of others, is so; and the worst that is not."""
    result = np.zeros((len(cells.rows), len(NAMES)))
    values = [*table.columns[cells.column].values, *cells.extra]
    total = 0.0
    for j, k, strength in pairs:
        if cells.column not in {j, k}:
            continue
        other = table.columns[k if cells.column == j else j]
        holds = _holds(values, cells.codes, other.values, other.codes[cells.rows], within=cells.column == k)
        total += strength
        result[:, 0] += strength * holds
        result[:, 1] = np.maximum(result[:, 1], strength * ~holds)
    result[:, 0] /= total or 1.0
    return result


def _holds(values: Sequence[str], codes: Ints, others: Sequence[str], other_codes: Ints, *, within: bool) -> Bits:
    """For each cell: does it stand within the other one, or the other one in it?"""
    distinct, inverse = np.unique(codes * len(others) + other_codes, return_inverse=True)
    pairs = ((values[each // len(others)], others[each % len(others)]) for each in distinct.tolist())
    return np.array([(a in b) if within else (b in a) for a, b in pairs], dtype=bool)[inverse]
