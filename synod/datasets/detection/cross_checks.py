"""Checks that need no labels: of amounts by regression, of categories by the free text, and of malformed values.

They apply after the stages that learn from labels. So a sample that shows only typos cannot
hide the amounts in another unit.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

import numpy as np

from synod.datasets.detection.amount_errors import score_amounts
from synod.datasets.detection.amounts import Amounts, read_numbers
from synod.datasets.detection.discrepancies import (
    CLEAR_CELLS_MIN,
    CLEAR_SCORE,
    DOUBTFUL_SCORE,
    SOUND_ODDS,
    UNPROVEN_ODDS,
    weigh_by_labels,
)
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.malformed import find_malformed
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.table import Bits, Floats, Table
from synod.datasets.detection.text_categories import score_categories

GROUP_COLUMNS: Final = 40
"""More numeric columns are split into groups of adjacent ones, so that the time grows linearly with their number."""


class _Suspects(NamedTuple):
    """The scores of one column by one check."""

    place: int
    scores: Floats
    offsets: Iterable[Floats] = ()
    """By how much each cell misses its prediction, in any number of measures."""
    odds: float = SOUND_ODDS
    related: Sequence[int] = ()
    """The columns whose errors would make this one's cells miss their predictions."""

    def weigh(self, labels: Labels, is_flagged: Bits) -> Floats:
        """Return the scores, given the labels and the cells that other stages flag, as (columns, rows).

        A labelled cell of a correct row clears those that miss by just as much: they have the same fee or discount.
        A doubtful cell is cleared too if a related cell of its row is flagged already.
        """
        scores = weigh_by_labels(self.scores, self.place, labels, self.odds)
        right = np.setdiff1d(labels.rows[labels.columns == self.place], labels.rows[labels.wrong > 0])
        for offsets in self.offsets:
            scores = np.where(np.isin(offsets, offsets[right]), 0, scores)
        is_explained = is_flagged[list(self.related)].any(axis=0) & (self.scores < CLEAR_SCORE)
        return np.where(is_explained, 0, scores)


class CrossChecks:
    """The suspects of one table.

    ``is_anomalous``, as (columns, rows), are the cells that the classifier flags without labels.
    """

    def __init__(self, table: Table, is_anomalous: Bits) -> None:
        self._categories = score_categories(table)
        self._suspects = [_Suspects(k, each.scores) for k, each in self._categories.items()]
        found = chain(_check_amounts(table, is_anomalous), _check_texts(table))
        self._suspects += [each for each in found if each.scores.any()]

    def apply(self, labels: Labels, predictions: Predictions, threshold: float) -> None:
        """Raise the scores of the suspects, and suggest categories."""
        probabilities = predictions.probabilities
        is_flagged = probabilities >= threshold
        for suspects in self._suspects:
            scores = suspects.weigh(labels, is_flagged)
            probabilities[suspects.place] = np.maximum(probabilities[suspects.place], scores)
        for place, each in self._categories.items():
            predictions.suggest(place, each.suggested)


def _check_texts(table: Table) -> Iterator[_Suspects]:
    for place, column in enumerate(table.columns):
        yield _Suspects(place, np.where(find_malformed(column), CLEAR_SCORE, 0.0))


def _check_amounts(table: Table, is_anomalous: Bits) -> Iterator[_Suspects]:
    numeric = {k: numbers for k, column in enumerate(table.columns) if (numbers := read_numbers(column)) is not None}
    if not numeric:
        return
    for group in np.array_split(list(numeric), -(-len(numeric) // GROUP_COLUMNS)):
        amounts = Amounts(np.column_stack([numeric.pop(k) for k in group]))
        scores, is_unusual = score_amounts(amounts)
        for at in amounts.fits:
            place, offsets = int(group[at]), amounts.offsets(at)
            related = [int(group[k]) for k in np.flatnonzero(amounts.related[at]) if k != at]
            yield _Suspects(place, scores[:, at].copy(), offsets, related=related)
            # Labels of other errors make the classifier drop its anomalies, most of which are indeed correct.
            # Those that the regression doubts too are kept, if clear errors or labels show that the column has wrong
            # amounts. Otherwise, or if they outnumber the clear errors, they are its long tail.
            is_clear = scores[:, at] >= CLEAR_SCORE
            is_doubted = is_unusual[:, at] & is_anomalous[place] & ~is_clear
            odds = SOUND_ODDS if is_clear.sum() >= max(CLEAR_CELLS_MIN, is_doubted.sum()) else UNPROVEN_ODDS
            yield _Suspects(place, DOUBTFUL_SCORE * is_doubted, np.where(is_doubted, offsets, np.nan), odds, related)
