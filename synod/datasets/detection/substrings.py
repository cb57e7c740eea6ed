"""Substring features for columns that are contained in others, such as a state in a code or a name in an email address.

If containment usually holds, and not by chance, a row that satisfies it supports both cells however rare their values
are, and a row that violates it has an error in one of them.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import numpy as np

from synod.datasets.detection.context import Cells
from synod.datasets.detection.table import Bits, Floats, Ints, Table

ROWS: Final = 300
"""Sample size for discovering containment."""
SHIFTS: Final = (7, 101)
"""Row offsets for estimating how often containment holds by chance."""
LIFT_MIN: Final = 0.5
"""Minimum chance-corrected containment rate."""
LENGTH_MIN: Final = 2

NAMES: Final = ("part", "no_part")


def relations(table: Table) -> list[tuple[int, int, float]]:
    """Return (containing column, contained column, weight of a violation from 0 to 1) for each relation."""
    rows = np.linspace(0, table.rows - 1, min(ROWS, table.rows)).astype(int)
    cells = [[column.values[code] for code in column.codes[rows]] for column in table.columns]
    found = []
    for j, wholes in enumerate(cells):
        for k, parts in enumerate(cells):
            eligible = [i for i, part in enumerate(parts) if len(part) >= LENGTH_MIN]
            if j == k or 2 * len(eligible) < len(rows) or len(set(parts)) == 1:
                continue
            share = sum(parts[i] in wholes[i] for i in eligible) / len(eligible)
            if share < LIFT_MIN:
                continue
            others = [parts[i] in wholes[(i + shift) % len(rows)] for shift in SHIFTS for i in eligible]
            chance = sum(others) / len(others)
            lift = (share - chance) / max(1 - chance, 1 / len(rows))
            if lift >= LIFT_MIN:
                # The rarer violations are, the more each one weighs.
                found.append((j, k, math.log(1.01 - share) / math.log(0.01)))
    return found


def measure(table: Table, pairs: Sequence[tuple[int, int, float]], cells: Cells) -> Floats:
    """Return each cell's weighted fraction of satisfied relations, and the weight of its worst violation."""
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
    """Return whether each value is a substring of the other value (``within``), or contains it."""
    distinct, inverse = np.unique(codes * len(others) + other_codes, return_inverse=True)
    pairs = ((values[each // len(others)], others[each % len(others)]) for each in distinct.tolist())
    return np.asarray(np.array([(a in b) if within else (b in a) for a, b in pairs], dtype=bool)[inverse])
