"""Misplacement features: the evidence that a valid value belongs to another row.

The score of a value is the log likelihood ratio ``log P(value) - log P(value | rest of the row)``. Each related column
contributes a term, and a logistic regression that separates the column from a shuffled copy weights the terms
(noise-contrastive estimation). A dependency with many exceptions therefore counts for little.

A misplaced key makes all its attributes look wrong. So a cell's evidence about another is discounted by the probability
that it is misplaced itself, given the remaining cells: one round of belief propagation.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import Final

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from synod.datasets.detection.cells import Column
from synod.datasets.detection.context import Cells
from synod.datasets.detection.regression import fit, probability
from synod.datasets.detection.table import Floats, Ints, Table
from synod.datasets.missing_values import is_missing

NAMES: Final = ("misplaced", "misplaced_excess")

SAMPLE_ROWS: Final = 3000
"""Rows on which terms are selected and weighted."""
TERMS_MAX: Final = 8
INFORMATION_MIN: Final = 0.05
"""Minimum mutual information of a term, in nats."""
BINS: Final = 16
"""Number of quantiles into which a numeric column is divided."""
CONCENTRATIONS: Final = np.geomspace(0.03, 1000, 10)
"""Candidates for the Dirichlet prior that smooths a group's distribution towards its column's."""
PRIOR_LOGIT: Final = -4.0
"""The log odds that a cell is misplaced."""
ROW_ORDER: Final = -1
"""The source of a term that compares a number with those of the adjacent rows."""

_BySource = list[tuple[int, Ints]]
"""Source columns, each with the group of every row, or with an order of the rows."""


class _Encoding:
    """A column's values as categories and, if they are numbers, as ranks. -1 stands for neither."""

    def __init__(self, column: Column) -> None:
        self.codes = column.codes
        self._present = ~column.looks_missing
        self._notation, numbers = column.notation, column.numbers
        self._sorted = np.sort(numbers[self.codes][~np.isnan(numbers[self.codes])])
        self.numeric = len(numbers) > 2 * BINS and 2 * len(self._sorted) > column.counts[self._present].sum()
        self._ranks = self._rank(numbers)
        self.views = [False] * (len(numbers) <= 0.9 * len(self.codes)) + [True] * bool(self.numeric)
        """The useful values of ``binned``."""

    def ranks(self, extra: tuple[str, ...] = ()) -> Ints:
        """Return the rank of each distinct value, and of ``extra``."""
        return np.append(self._ranks, self._rank(np.array([self._notation.number(value) for value in extra])))

    def categories(self, extra: tuple[str, ...] = (), *, binned: bool) -> Ints:
        """Return the quantile or the code of each distinct value. All of ``extra`` share one new code."""
        if binned:
            return self.ranks(extra) * BINS // (len(self._sorted) + 1)
        size = len(self._present)
        new = np.array([-1 if is_missing(value) else size for value in extra], dtype=np.int64)
        return np.append(np.where(self._present, np.arange(size), -1), new)

    def _rank(self, numbers: Floats) -> Ints:
        return np.where(np.isnan(numbers), -1, np.searchsorted(self._sorted, numbers))


class _Cooccurrence:
    """A term from the leave-one-out frequency of a value among the rows that share a category of the source."""

    def __init__(self, source: int, groups: Ints, target: _Encoding, sample: Cells, *, binned: bool) -> None:
        self.source, self._groups, self._target, self._binned = source, groups, target, binned
        categories = target.categories(binned=binned)
        values, self._width = categories[target.codes], len(categories) + 1
        known = (groups >= 0) & (values >= 0)
        pairs, counts = np.unique(groups[known] * self._width + values[known], return_counts=True)
        self._pairs, self._counts = np.append(pairs, np.iinfo(np.int64).max), np.append(counts, 0)
        self._sizes = np.bincount(groups[known], minlength=groups.max() + 2)
        self._totals = np.bincount(values[known], minlength=self._width)
        information = -self._log_ratio(sample, CONCENTRATIONS[:, None]).mean(axis=1)
        self._concentration, self.information = CONCENTRATIONS[information.argmax()], float(information.max())

    def score(self, cells: Cells) -> Floats:
        return self._log_ratio(cells, np.asarray(self._concentration))

    def _log_ratio(self, cells: Cells, concentration: Floats) -> Floats:
        categories = self._target.categories(cells.extra, binned=self._binned)
        groups, values = self._groups[cells.rows], categories[cells.codes]
        actual = categories[self._target.codes[cells.rows]]
        own = values == actual
        known = (groups >= 0) & (values >= 0) & (self._totals[values] > own)
        pairs = groups * self._width + values
        position = np.searchsorted(self._pairs, pairs)
        together = known * (self._pairs[position] == pairs) * (self._counts[position] - own)
        marginal = np.maximum(self._totals[values] - own, 1) / max(int(self._totals.sum()), 1)
        others = known * (self._sizes[groups] - (actual >= 0))
        return np.asarray(np.log((others + concentration) / (together / marginal + concentration)))


class _Trend:
    """A term from the distance in rank between a number and its neighbours, when rows are sorted by the source."""

    def __init__(self, source: int, order: Ints, target: _Encoding, sample: Cells, shuffled: Cells) -> None:
        self.source, self._target = source, target
        ranks = target.ranks()[target.codes]
        order = order[ranks[order] >= 0]
        # The middle two of four neighbours: robust to one wrong neighbour, and to a jump between two groups.
        self._bounds = np.full((len(ranks), 2), -1, dtype=np.int32)
        if len(order) > BINS:
            neighbours = sliding_window_view(np.pad(ranks[order], 2, mode="reflect"), 5)[:, [0, 1, 3, 4]]
            self._bounds[order] = np.sort(neighbours, axis=1)[:, 1:3]
        real, noise = (np.bincount(self._bins(cells), minlength=64) + 2 for cells in (sample, shuffled))
        self._log_ratios = np.append(0, np.log(noise / real)[1:])
        self.information = -float(self.score(sample).mean())

    def score(self, cells: Cells) -> Floats:
        return np.asarray(self._log_ratios[self._bins(cells)])

    def _bins(self, cells: Cells) -> Ints:
        ranks, (low, high) = self._target.ranks(cells.extra)[cells.codes], self._bounds[cells.rows].T
        distance = np.abs(ranks - np.clip(ranks, low, high))
        return np.asarray(np.where((ranks < 0) | (low < 0), 0, 1 + np.log2(1 + distance).astype(np.int64)))


class Misplacement:
    """The weighted terms of each column of a table."""

    def __init__(self, table: Table) -> None:
        self._encodings = [_Encoding(column) for column in table.columns]
        groups = [
            (k, each.categories(binned=binned)[each.codes])
            for k, each in enumerate(self._encodings)
            for binned in each.views
        ]
        rows = np.arange(table.rows)
        orders = [(ROW_ORDER, rows)]
        for k, each in enumerate(self._encodings):
            if each.numeric:
                ranks = each.ranks()[each.codes]
                orders.append((k, np.argsort(ranks, kind="stable")[(ranks < 0).sum() :]))
        self._terms = [self._fit(column, groups, orders) for column in range(len(table.columns))]
        self._scores = [self._evidence(column, rows).astype(np.float32) for column in range(len(table.columns))]

    def trust(self, source: int, target: int, rows: Ints) -> Floats:
        """Return the probability that the source's cells are in their own rows, ignoring the target column."""
        if source == ROW_ORDER:
            return np.ones(len(rows))
        return 1 - probability(PRIOR_LOGIT + self._scores[source][rows] - self._evidence(source, rows, target))

    def measure(self, cells: Cells) -> Floats:
        """Return the features of each cell (see `NAMES`)."""
        score = np.zeros(len(cells.rows))
        for term, weight in self._terms[cells.column]:
            trust = self.trust(term.source, cells.column, cells.rows)
            score -= weight * np.log(trust * np.exp(-term.score(cells)) + (1 - trust))
        return np.column_stack([np.clip(score, -3, 6) / 3, np.clip(score - 2, 0, 4) / 2])

    def _evidence(self, column: int, rows: Ints, source: int | None = None) -> Floats:
        """Return the undiscounted score of actual cells, from one source or from all."""
        cells = Cells(column, rows, self._encodings[column].codes[rows])
        terms = (weight * term.score(cells) for term, weight in self._terms[column] if source in {None, term.source})
        return sum(terms, np.zeros(len(rows)))

    def _fit(self, column: int, groups: _BySource, orders: _BySource) -> list[tuple[_Cooccurrence | _Trend, float]]:
        rng, codes = np.random.default_rng(0), self._encodings[column].codes
        rows = rng.choice(len(codes), min(len(codes), SAMPLE_ROWS), replace=False)
        sample, shuffled = Cells(column, rows, codes[rows]), Cells(column, rows, rng.permutation(codes[rows]))
        candidates = self._candidates(sample, shuffled, groups, orders)
        useful = (term for term in candidates if term.information >= INFORMATION_MIN)
        if not (terms := heapq.nlargest(TERMS_MAX, useful, key=lambda term: term.information)):
            return []
        features = np.column_stack([np.append(term.score(sample), term.score(shuffled)) for term in terms])
        noise, ones = np.repeat([0.0, 1.0], len(rows)), np.ones(len(terms))
        weights = fit(features, noise, np.ones(len(noise)), mean=0 * ones, precision=10 * ones, nonnegative=True)
        return [(term, weight) for term, weight in zip(terms, weights.tolist(), strict=True) if weight]

    def _candidates(
        self, sample: Cells, shuffled: Cells, groups: _BySource, orders: _BySource
    ) -> Iterator[_Cooccurrence | _Trend]:
        target = self._encodings[sample.column]
        for source, group in groups:
            if source != sample.column:
                yield from (_Cooccurrence(source, group, target, sample, binned=binned) for binned in target.views)
        for source, order in orders:
            if source != sample.column and target.numeric:
                yield _Trend(source, order, target, sample, shuffled)
