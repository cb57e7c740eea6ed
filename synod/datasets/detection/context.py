"""Co-occurrence features: how well a cell's value agrees with the other cells of its row.

Each other column is weighted by how well it predicts the target column over the whole table. Among the rows that share
a value with the cell's row, the frequency of the cell's value is compared with that of the most frequent other value.
The cell's own row is never counted.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
from rapidfuzz import process
from rapidfuzz.distance import Indel

from synod.datasets.detection.table import Bits, Floats, Ints, Table
from synod.datasets.detection.values import CHARACTERS_MAX

WEIGHT_MIN: Final = 0.03
"""Predictor columns with a lower weight are ignored."""

NAMES: Final = ("against", "against2", "against_all", "for_", "for_all", "surprise", "repair")

Trust = Callable[[int, int, Ints], Floats]
"""Gives the probability that some rows of a source column are valid evidence about a target column."""


@dataclass(frozen=True, slots=True)
class Cells:
    """Cells of one column to score: their rows, and the actual or hypothetical value of each.

    `codes` continues past the column's own values into `extra`, the values that do not occur in the column.
    """

    column: int
    rows: Ints
    codes: Ints
    extra: tuple[str, ...] = ()


class _Evidence:
    """Accumulates what the predictors say about each cell, so that memory does not grow with their number."""

    def __init__(self, count: int) -> None:
        self._against, self._second, self._against_sum = (np.zeros(count) for _ in range(3))
        self._support, self._support_sum, self._weight_sum = (np.zeros(count) for _ in range(3))
        self._surprise = np.full(count, -np.inf)
        self._alternative = np.zeros(count, np.int64)
        """The value that the first predictor with the most evidence against the cell prefers."""
        self._predictors = 0

    def add(self, weights: Floats, share: Floats, other: Ints, other_share: Floats) -> None:
        """Add a predictor, given the share of each cell's value in its group, and that of the best other value."""
        against, support = weights * np.maximum(other_share - share, 0), weights * share
        np.copyto(self._alternative, other, where=against > self._against)
        np.maximum(self._second, np.minimum(self._against, against), out=self._second)
        np.maximum(self._against, against, out=self._against)
        np.maximum(self._support, support, out=self._support)
        np.maximum(self._surprise, weights * np.log((other_share + 0.05) / (share + 0.05)), out=self._surprise)
        self._against_sum += against
        self._support_sum += support
        self._weight_sum += weights
        self._predictors += 1

    def features(self, values: list[str], codes: Ints) -> Floats:
        """Return the features of the cells, which have these ``codes`` of ``values``."""
        total = self._weight_sum + 0.3
        features = [
            self._against,
            self._second if self._predictors > 1 else self._against,
            self._against_sum / total,
            self._support,
            self._support_sum / total,
            self._surprise / 3,
            self._against * _similarity(values, codes, self._alternative, self._against > 0.1),
        ]
        return np.array(features).T


def measure(
    table: Table, cells: Cells, sources: Sequence[int] | None = None, trust: Trust | None = None
) -> tuple[Floats, list[int]]:
    """Return the features of each cell (see `NAMES`) and the columns that were useful predictors.

    Args:
        table: The table that contains the cells.
        cells: The cells to score.
        sources: The predictor columns, if an earlier call found them.
        trust: Discounts predictor cells that may be wrong themselves.
    """
    target = table.columns[cells.column]
    size = len(target.values) + len(cells.extra)
    original = target.codes[cells.rows]
    real = (original == cells.codes).astype(np.int64)
    evidence, predictors = _Evidence(len(cells.rows)), []
    for k in range(len(table.columns)) if sources is None else sources:
        source = table.columns[k]
        if k == cells.column or len(source.values) > 0.9 * table.rows:
            continue
        groups = len(source.values)
        pairs, counts = np.unique(source.codes * size + target.codes, return_counts=True)
        group = pairs // size
        order = np.lexsort((-counts, group))
        first = np.searchsorted(group[order], np.arange(groups))
        second = np.minimum(first + 1, len(order) - 1)
        top, top_count = pairs[order][first] % size, counts[order][first]
        has_second = (first + 1 < len(order)) & (group[order][second] == np.arange(groups))
        next_, next_count = pairs[order][second] % size, np.where(has_second, counts[order][second], 0)
        # Leave-one-out accuracy of predicting the target from the source.
        shared = source.counts > 1
        if not shared.any():
            continue
        right = np.where(top_count - 1 >= next_count, top_count, 0)[shared].sum() / source.counts[shared].sum()
        majority_baseline = target.counts.max() / table.rows
        lift = max(right - majority_baseline, 0) / (1 - majority_baseline + 1e-9)
        weight = max(right**4, lift**2)
        if weight < WEIGHT_MIN:
            continue
        predictors.append(k)
        held = source.codes[cells.rows]
        others = source.counts[held] - 1
        key = held * size + cells.codes
        place = np.minimum(np.searchsorted(pairs, key), len(pairs) - 1)
        own = np.where(pairs[place] == key, counts[place] - real, 0)
        is_top = top[held] == cells.codes
        other = np.where(is_top, next_[held], top[held])
        other_count = np.where(is_top, next_count[held], top_count[held]) - ((other == original) & ~real.astype(bool))
        reliability = others / (others + 1.0) * (trust(k, cells.column, cells.rows) if trust else 1)
        share, other_share = own / np.maximum(others, 1), np.maximum(other_count, 0) / np.maximum(others, 1)
        evidence.add(weight * reliability, share, other, other_share)
    if not predictors:
        return np.zeros((len(cells.rows), len(NAMES))), predictors
    return evidence.features([*target.values, *cells.extra], cells.codes), predictors


def _similarity(values: list[str], codes: Ints, others: Ints, selected: Bits) -> Floats:
    """Return the similarity of each cell's value to its alternative; 0 for cells that are not selected."""
    result = np.zeros(len(codes))
    if selected.any():
        distinct, inverse = np.unique(codes[selected] * len(values) + others[selected], return_inverse=True)
        left = [values[i][:CHARACTERS_MAX] for i in distinct // len(values)]
        right = [values[i][:CHARACTERS_MAX] for i in distinct % len(values)]
        similarity = process.cpdist(left, right, scorer=Indel.normalized_similarity, dtype=np.float64)
        result[selected] = np.maximum(similarity - 0.5, 0)[inverse] * 2
    return result
