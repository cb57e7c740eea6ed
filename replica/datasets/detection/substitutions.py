"""Recoded values: a valid value that was systematically replaced by another valid one, as by a wrong code list.

Such a cell looks normal, so the classifier cannot learn it, and would learn to suspect rare correct values instead.
In this noisy-channel model, a labelled error names a pair of a source and a target value. If a share ``s`` of the
target's cells came from the source, one of them in a row ``x`` is wrong with the probability

    s * P(x | source) / P(x | target)

The ratio comes from a classifier that tells the source's rows from the target's by their other columns. The share is
inferred from the target's labelled cells, and from how far its count exceeds those of the column's other values, with a
prior from the column's error rate. The pair may also be a random swap, whose target follows the column's distribution;
all pairs of a table share the evidence for which kind of error it has.
"""

from __future__ import annotations

import functools
from collections import Counter
from dataclasses import dataclass
from typing import Final

import numpy as np
from scipy.special import softmax

from replica.datasets.detection.augmentation import learn
from replica.datasets.detection.error_rates import ErrorRates
from replica.datasets.detection.labels import Labels
from replica.datasets.detection.predictions import Predictions
from replica.datasets.detection.regression import fit
from replica.datasets.detection.repairs import abbreviates
from replica.datasets.detection.table import Bits, Column, Floats, Ints, Table
from replica.datasets.detection.values import form, is_missing

CELLS_MIN: Final = 5
"""A value with fewer cells that resembles its correction is a typo, not a category."""
PAIRS_MAX: Final = 100
"""The most often labelled pairs are modelled."""

SHARES: Final = np.geomspace(0.005, 1, 48)
"""The candidate shares, as fractions of the largest that the rows allow."""
RATE_SPREAD: Final = 0.5
"""The standard deviation of the logarithm of a pair's rate around its column's."""
VAGUE: Final = 0.1
"""The prior probability that a pair's rate is unrelated to its column's."""
SEPARABLE: Final = 0.1
"""The largest prior odds that all of a target's rows that resemble the source are wrong, whatever the column's rate."""
SYSTEMATIC: Final = np.array([0.03, 0.85, 0.99])
KINDS: Final = np.array([0.5, 0.25, 0.25])
"""The share of systematic pairs in a table with swaps, with both kinds, and with recodings; and their priors."""
POPULAR: Final = 0.4
"""The share of recodings that prefer frequent targets as a swap does, such as those to a default value."""
CERTAINTY_MAX: Final = 0.98
THRESHOLD_MIN: Final = 0.2
"""A less probable substitution is never flagged, however many errors the labels suggest elsewhere."""

ROWS_MIN: Final = 40
"""With fewer rows of both values, the other columns are not used."""
TRAINING_ROWS_MAX: Final = 3000
SMOOTHING: Final = 3.0
NUMBER_BINS: Final = 12


@dataclass(frozen=True, slots=True)
class Substitution:
    """A labelled pair of values of a column, by their codes."""

    column: int
    source: int
    target: int
    rows: Ints
    """The rows that hold the target."""
    probabilities: Floats
    """That each of them should hold the source, if the pair is systematic."""
    evidence: float
    """The log Bayes factor for a systematic pair against a random swap."""


class Substitutions:
    """The substitutions that the labels of a table show."""

    def __init__(self, table: Table, labels: Labels) -> None:
        self._table, self._labels = table, labels
        self._codes = functools.cache(lambda column: {v: k for k, v in enumerate(table.columns[column].values)})
        self._predictors = functools.cache(lambda column: _coarse_codes(table.columns[column]))
        self._pairs = [self._pair(*cell) for cell in labels.cells()]
        counts = Counter(pair for pair in self._pairs if pair is not None)
        size = len(table.columns)
        errors = np.bincount(labels.columns, [pair is not None for pair in self._pairs], size).astype(float)
        rates = ErrorRates(errors, np.bincount(labels.columns, minlength=size).astype(float)).expected
        self._found = [self._estimate(pair, float(rates[pair[0]])) for pair, _ in counts.most_common(PAIRS_MAX)]
        factors = np.exp(np.clip([each.evidence for each in self._found], -30, 30))[:, None]
        likelihoods = SYSTEMATIC * factors + 1 - SYSTEMATIC
        shared = (SYSTEMATIC * factors / likelihoods) @ softmax(np.log(likelihoods).sum(axis=0) + np.log(KINDS))
        # A few labels say little about the table, so they do not overrule a pair's own evidence.
        self._confidences = np.maximum(shared, np.where(factors > 1, factors / (1 + factors), 0)[:, 0])

    @property
    def explained(self) -> Bits:
        """Which labels are errors of a systematic pair."""
        found = zip(self._found, self._confidences, strict=True)
        systematic = {(each.column, each.source, each.target) for each, confidence in found if confidence > 0.5}
        return np.array([pair in systematic for pair in self._pairs], dtype=bool)

    def apply(self, predictions: Predictions) -> None:
        """Raise the cells of each target to the probability of its substitution, and suggest its source."""
        if not self._found:
            return
        added = np.zeros_like(predictions.probabilities)
        for each, confidence in zip(self._found, self._confidences, strict=True):
            added[each.column, each.rows] += confidence * each.probabilities
            codes = np.full(self._table.rows, -1)
            codes[each.rows[confidence * each.probabilities > 0.25]] = each.source
            predictions.suggest(each.column, codes)
        # Pairs without a label are missed, so the best threshold is below the detector's 0.5. Move it there.
        threshold = _best_threshold(np.maximum(predictions.probabilities, added), float(self._labels.wrong.mean()))
        odds = (1 - threshold) / threshold
        added = np.minimum(odds * added / (1 + (odds - 1) * added), CERTAINTY_MAX)
        predictions.probabilities = np.maximum(predictions.probabilities, added)

    def _pair(self, row: int, place: int, wrong: bool, right: str | None) -> tuple[int, int, int] | None:
        """Return the column, source and target of a labelled error between two established values."""
        if not wrong or right is None or (source := self._codes(place).get(right)) is None:
            return None
        column = self._table.columns[place]
        target = int(column.codes[row])
        value = column.values[target]
        if column.counts[target] < 2 or is_missing(value) or is_missing(right):
            return None
        # Another format, such as "2 hr. 5 min." for "125 min", is left to the classifier, which generalizes it.
        if form(value) != form(right) and (any(map(str.isdigit, value + right)) or abbreviates(value, right)):
            return None
        is_code = column.counts[target] >= CELLS_MIN and form(value) == form(right) and value.lower() != right.lower()
        return (place, source, target) if is_code or not learn(right, value) else None

    def _estimate(self, pair: tuple[int, int, int], rate: float) -> Substitution:
        place, source, target = pair
        column, labels = self._table.columns[place], self._labels
        rows = np.flatnonzero(column.codes == target)
        ratios, share_max = self._likelihood_ratios(place, np.flatnonzero(column.codes == source), rows)
        shares = SHARES * share_max
        prior = _share_prior(rate * column.counts[source] / column.counts[[target]] / share_max)[0]
        # A recoding can only have a target with enough cells; a swap draws its target from the column's cells.
        others = np.delete(column.counts, source)
        sizes, times = np.unique(others[others > 1], return_counts=True)
        feasible = _share_prior(rate * column.counts[source] / sizes).sum(axis=1) @ times
        choice = np.log(POPULAR + (1 - POPULAR) * prior.sum() / feasible / (column.counts[target] / others.sum()))
        # The better the rows tell both values apart, the likelier it is that only errors make them overlap.
        prior[-1] += SEPARABLE * (1 - share_max) * prior.sum()

        known = np.flatnonzero((labels.columns == place) & (column.codes[labels.rows] == target))
        hits = np.array([self._pairs[each] == pair for each in known])
        swapped = rate * column.counts[source] / self._table.rows
        chances = np.clip(
            np.outer([*shares, swapped], ratios[np.searchsorted(rows, labels.rows[known])]), 1e-4, CERTAINTY_MAX
        )
        fits = np.log(np.where(hits, chances, 1 - chances)).sum(axis=1)
        correct_counts = column.counts[target] * (1 - np.array([*shares, swapped]))
        fits += _count_likelihoods(correct_counts, np.delete(column.counts, [source, target]))
        # The first label of the pair is why it is examined, and was counted as the choice of its target.
        first = chances[:, hits.argmax()]
        joint = np.log(prior / (prior @ first[:-1])) + fits[:-1]
        evidence = choice + np.logaddexp.reduce(joint) - (fits[-1] - np.log(first[-1]))
        probabilities = np.minimum(softmax(joint) @ shares * ratios, CERTAINTY_MAX)
        return Substitution(place, source, target, rows, probabilities, float(evidence))

    def _likelihood_ratios(self, place: int, sources: Ints, targets: Ints) -> tuple[Floats, float]:
        """Return P(row | source) / P(row | target) for the target's rows, and the largest share that this allows."""
        rows = np.concatenate([sources, targets])
        if len(rows) < ROWS_MIN or len(self._table.columns) < 2:
            return np.ones(len(targets)), 1.0
        is_source = (np.arange(len(rows)) < len(sources)).astype(float)
        base = np.log(len(sources) / len(targets))
        others = [k for k in range(len(self._table.columns)) if k != place]
        features = np.column_stack([_log_odds(self._predictors(k)[rows], is_source) - base for k in others])
        # Only positive weights: a leave-one-out count without any signal predicts its own row's opposite.
        features = features[:, (is_source - is_source.mean()) @ features > 0]
        sample = np.random.default_rng(0).permutation(len(rows))[:TRAINING_ROWS_MAX]
        design = np.column_stack([np.ones(len(rows)), features])
        mean, precision = np.zeros(design.shape[1]), np.full(design.shape[1], 4.0)
        mean[0], precision[0] = base, 0.01
        weights = fit(design[sample], is_source[sample], np.ones(len(sample)), mean=mean, precision=precision)
        scores = np.clip(weights[0] + features @ np.maximum(weights[1:], 0) - base, -20, 20)
        # If no correct row of the target resembles the source, the ratio is 1 / share in all rows that do.
        typical = float(np.median(scores[: len(sources)]))
        return np.exp(np.minimum(scores[len(sources) :], max(typical, 0))), float(np.exp(-max(typical, 0)))


def _best_threshold(probabilities: Floats, error_rate: float) -> float:
    """Return the threshold with the highest expected F1, which is half of that F1.

    A further cell raises ``2 * hits / (flagged + errors)`` exactly if its probability exceeds half of that ratio.
    """
    errors = max(float(probabilities.sum()), error_rate * probabilities.size)
    hits = np.cumsum(np.sort(probabilities[probabilities > THRESHOLD_MIN])[::-1])
    return float((hits / (np.arange(1, len(hits) + 1) + errors)).max(initial=THRESHOLD_MIN))


def _count_likelihoods(candidates: Floats, others: Ints) -> Floats:
    """Return the log likelihood, up to a constant, of each candidate for the number of a value's correct cells.

    With equal probability the value is about as frequent as some of its column's ``others`` (a kernel density of their
    logarithms, with Silverman's bandwidth and Poisson noise), or unrelated to them (log-uniform).
    """
    if len(others) < 2:
        return np.zeros(len(candidates))
    logs = np.log1p(others)
    spread = min(logs.std(), np.subtract(*np.percentile(logs, [75, 25])) / 1.34)
    widths = np.sqrt((0.9 * spread * len(logs) ** -0.2) ** 2 + 1 / (candidates + 1))[:, None]
    distinct, times = np.unique(logs, return_counts=True)
    kernels = np.exp(-0.5 * ((np.log1p(candidates)[:, None] - distinct) / widths) ** 2) / (widths * np.sqrt(2 * np.pi))
    return np.asarray(np.log1p(kernels @ times / len(logs) * np.log(others.sum() + candidates.max())))


def _share_prior(expected: Floats) -> Floats:
    """Return the prior over `SHARES` for each expected share. It sums to less than 1 if that is too large."""
    step = np.log(SHARES[1] / SHARES[0])
    distances = np.log(SHARES / np.maximum(expected, SHARES[0])[:, None]) / RATE_SPREAD
    related = np.exp(-0.5 * distances**2) * step / (RATE_SPREAD * np.sqrt(2 * np.pi))
    # The last candidate also stands for shares that exceed it by chance.
    related[:, -1] *= 3
    return np.asarray((1 - VAGUE) * related + VAGUE / len(SHARES) / np.maximum(expected, 1)[:, None])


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
