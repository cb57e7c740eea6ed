"""How the rows of one value of a column differ from those of another, without any labels."""

from __future__ import annotations

import functools
from typing import Final, NamedTuple

import numpy as np

from synod.datasets.detection.cells import Column
from synod.datasets.detection.regression import fit
from synod.datasets.detection.table import Floats, Ints, Table

ROWS_MIN: Final = 40
"""With fewer rows of both values, the other columns are not used."""
TRAINING_ROWS_MAX: Final = 3000
SMOOTHING: Final = 3.0
NUMBER_BINS: Final = 12
POSITION_BINS: Final = 60
"""Consecutive rows form this many groups, in which an imported batch stands out."""
SINGLE_PREDICTORS_MAX: Final = 6


class Scores(NamedTuple):
    """One classifier's log P(row | source) / P(row | target)."""

    targets: Floats
    """For each row of the target."""
    typical: float
    """The median over the source's rows, and at least 0."""


class Contrast(NamedTuple):
    """The scores of several classifiers for one pair of values."""

    by_columns: Scores
    """From all other columns."""
    alternatives: list[Scores]
    """From all columns and the position, and then from each of the strongest of these alone."""


class RowContrast:
    """Classifiers of a table's rows. ``of(column, source, target)`` trains those of a pair once."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._predictors = functools.cache(lambda column: _coarse_codes(table.columns[column]))
        self.of = functools.cache(self._train)

    def _train(self, place: int, source: int, target: int) -> Contrast:
        table = self._table
        sources, targets = (np.flatnonzero(table.columns[place].codes == each) for each in (source, target))
        rows = np.concatenate([sources, targets])
        if len(rows) < ROWS_MIN or len(table.columns) < 2:
            return Contrast(Scores(np.zeros(len(targets)), 0), [Scores(np.zeros(len(targets)), 0)])
        predictors = [self._predictors(k)[rows] for k in range(len(table.columns)) if k != place]
        predictors.append(rows * POSITION_BINS // table.rows)
        is_source = (np.arange(len(rows)) < len(sources)).astype(float)
        base = np.log(len(sources) / len(targets))
        features = np.column_stack([_log_odds(codes, is_source) - base for codes in predictors])
        # Only positive signals count: a leave-one-out count without any signal predicts its own row's opposite.
        signals = (is_source - is_source.mean()) @ features
        useful = np.flatnonzero(signals > 0)
        strongest = useful[np.argsort(-signals[useful])][:SINGLE_PREDICTORS_MAX]
        subsets = [useful[useful < len(predictors) - 1], useful, *strongest[:, None]]
        by_columns, *alternatives = (_classify(features[:, subset], is_source, base) for subset in subsets)
        return Contrast(by_columns, alternatives)


def _classify(features: Floats, is_source: Floats, base: float) -> Scores:
    sample = np.random.default_rng(0).permutation(len(features))[:TRAINING_ROWS_MAX]
    design = np.column_stack([np.ones(len(sample)), features[sample]])
    mean, precision = np.zeros(design.shape[1]), np.full(design.shape[1], 4.0)
    mean[0], precision[0] = base, 0.01
    weights = fit(design, is_source[sample], np.ones(len(sample)), mean=mean, precision=precision)
    scores = np.clip(weights[0] + features @ np.maximum(weights[1:], 0) - base, -20, 20)
    return Scores(scores[is_source == 0], max(float(np.median(scores[is_source == 1])), 0))


def _log_odds(codes: Ints, is_source: Floats) -> Floats:
    """Return the smoothed log odds of the source among the other rows with the same code."""
    codes, share = np.unique(codes, return_inverse=True)[1], is_source.mean()
    strength = SMOOTHING / (2 * min(share, 1 - share))
    sources = np.bincount(codes, is_source)[codes] - is_source + strength * share
    targets = np.bincount(codes, 1 - is_source)[codes] - (1 - is_source) + strength * (1 - share)
    return np.asarray(np.log(sources / targets))


def _coarse_codes(column: Column) -> Ints:
    """Return a column's codes, or the quantile of each cell if it holds many different numbers."""
    if len(column.values) <= 4 * NUMBER_BINS:
        return column.codes
    numbers = np.array(
        [float(each) if each.removeprefix("-").replace(".", "", 1).isdecimal() else np.nan for each in column.values]
    )
    cells = numbers[column.codes]
    if np.isfinite(cells).mean() < 0.8:
        return column.codes
    return np.searchsorted(np.quantile(cells[np.isfinite(cells)], np.linspace(0, 1, NUMBER_BINS + 1)[1:]), cells)
