"""Recoded values: a valid value that was systematically replaced by another valid one, as by a wrong code list.

Such a cell looks normal. In this noisy-channel model, a labelled error names a pair of a source and a target value. A
classifier tells the source's rows from the target's by their other columns and their position. There are three
explanations of what it finds. If a share ``s`` of the target's cells came from the source, one of them in a row ``x``
is wrong with the probability

- ``s * P(x | source) / P(x | target)`` if the true value depends on the row, and errors do not;
- ``1 - q / P(target | x)`` if errors depend on the row, as in one batch or supplier, and the target's true frequency is
  ``q`` everywhere;
- ``s`` if the row says nothing, which amounts to counting the labels.

The explanation and the share are inferred from the target's labelled cells, and from how far its count exceeds those of
the column's other values, with a prior from the column's error rate. The pair may also be a random swap, whose target
follows the column's distribution. All pairs of a table share the evidence for which kind of error it has.
"""

from __future__ import annotations

import functools
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

import numpy as np
from scipy.special import expit, softmax

from synod.datasets.detection.augmentation import learn
from synod.datasets.detection.contrast import RowContrast, Scores
from synod.datasets.detection.error_rates import ErrorRates
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.model import folds
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.repairs import abbreviates
from synod.datasets.detection.table import Bits, Floats, Ints, Table
from synod.datasets.detection.values import form
from synod.datasets.missing_values import is_missing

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
MIXTURES: Final = np.array(
    [[0.97, 0.03, 0.001, 0.001], [0.15, 0.82, 0.01, 0.02], [0.01, 0.96, 0.01, 0.02], [0.02, 0.08, 0.75, 0.15]]
)
"""For each kind of table, the shares of its pairs that are swaps, and that have each of the three explanations."""
KINDS: Final = np.array([0.45, 0.22, 0.22, 0.11])
"""The priors of tables with swaps, with swaps and recodings, with independent recodings, and with clustered ones."""
ONLY_SWAPS: Final = 0.02
"""The factor on the first prior if all labelled errors are pairs. Random noise also makes typos and gaps."""
POPULAR: Final = 0.4
"""The share of recodings that prefer frequent targets as a swap does, such as those to a default value."""
PREDICTABLE: Final = 0.5
"""The log likelihood ratio from which a source's typical row counts as telling it from the target."""
CHUNK_ROWS: Final = 50_000
CERTAINTY_MAX: Final = 0.98
THRESHOLD_MIN: Final = 0.2
"""A less probable substitution is never flagged, however many errors the labels suggest elsewhere."""


@dataclass(frozen=True, slots=True)
class Substitution:
    """A labelled pair of values of a column, by their codes."""

    column: int
    source: int
    target: int
    rows: Ints
    """The rows that hold the target."""
    probabilities: Floats
    """That each of them should hold the source, under each explanation."""
    evidence: Floats
    """The log Bayes factor of each explanation against a random swap."""


class Substitutions:
    """The substitutions that the labels of a table show. Several sets of labels can share a ``contrast``."""

    def __init__(self, table: Table, labels: Labels, contrast: RowContrast | None = None) -> None:
        self._table, self._labels = table, labels
        self._codes = functools.cache(lambda column: {v: k for k, v in enumerate(table.columns[column].values)})
        self._contrast = contrast or RowContrast(table)
        self._pairs = [self._pair(*cell) for cell in labels.cells()]
        counts = Counter(pair for pair in self._pairs if pair is not None)
        rates = _substitution_rates(table, labels, counts)
        self._found = [self._estimate(pair, float(rates[pair[0]])) for pair, _ in counts.most_common(PAIRS_MAX)]
        evidence = np.reshape([each.evidence for each in self._found], (-1, 3))
        self._weights = _weigh_explanations(evidence, other_errors=labels.wrong.sum() - counts.total())

    @property
    def explained(self) -> Bits:
        """Which labels are errors of a systematic pair."""
        systematic = {(each.column, each.source, each.target) for each in self._systematic()}
        return np.array([pair in systematic for pair in self._pairs], dtype=bool)

    @property
    def are_predictable(self) -> bool:
        """True if, on average, the other columns tell the two values of a systematic pair apart."""
        contrasts = [self._contrast.of(each.column, each.source, each.target) for each in self._systematic()]
        return sum(each.by_columns.typical for each in contrasts) > PREDICTABLE * len(contrasts)

    def cross_validate(self) -> tuple[Floats, Bits]:
        """Return the labelled cells' probabilities, and which cells hold a target. For labels, both are out of fold."""
        labels, held_out, targets = self._labels, np.zeros(len(self._labels)), self._targets()
        for out in folds(labels):
            others = Substitutions(self._table, labels.select(~out), self._contrast)
            cells = labels.columns[out], labels.rows[out]
            held_out[out], targets[cells] = others._probabilities()[cells], others._targets()[cells]
        return held_out, targets

    def _targets(self) -> Bits:
        """Return which cells hold the target of a systematic pair, as (columns, rows)."""
        targets = np.zeros((len(self._table.columns), self._table.rows), dtype=bool)
        for each in self._systematic():
            targets[each.column, each.rows] = True
        return targets

    def _systematic(self) -> list[Substitution]:
        return [each for each, weights in zip(self._found, self._weights, strict=True) if weights.sum() > 0.5]

    def _probabilities(self) -> Floats:
        """Return the probability that each cell was recoded, as (columns, rows)."""
        added = np.zeros((len(self._table.columns), self._table.rows))
        for each, weights in zip(self._found, self._weights, strict=True):
            added[each.column, each.rows] += weights @ each.probabilities
        return np.minimum(added, CERTAINTY_MAX)

    def apply(self, predictions: Predictions) -> None:
        """Raise the cells of each target to the probability of its substitution, and suggest its source."""
        if not self._found:
            return
        for each, weights in zip(self._found, self._weights, strict=True):
            chances = weights @ each.probabilities
            has_one_label = self._pairs.count((each.column, each.source, each.target)) == 1
            if has_one_label and chances.sum() > self._table.columns[each.column].counts[each.source]:
                continue  # the target may be a placeholder, which hides a different value in each row
            codes = np.full(self._table.rows, -1)
            codes[each.rows[chances > 0.25]] = each.source
            predictions.suggest(each.column, codes)
        added = self._probabilities()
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
        expected = rate * column.counts[source] / len(rows)
        contrast = self._contrast.of(*pair)
        scores, typical = contrast.by_columns
        explanations = (
            _independent(scores, typical, expected),
            _clustered(contrast.alternatives, np.log(column.counts[source] / len(rows)), expected),
            _independent(np.zeros(len(rows)), 0.0, expected),
        )
        # A recoding can only have a target with enough cells; a swap draws its target from the column's cells.
        others = np.delete(column.counts, source)
        sizes, times = np.unique(others[others > 1], return_counts=True)
        feasible = _share_prior(rate * column.counts[source] / sizes).sum(axis=1) @ times
        known = np.flatnonzero((labels.columns == place) & (column.codes[labels.rows] == target))
        hits = np.array([self._pairs[each] == pair for each in known])
        positions = np.searchsorted(rows, labels.rows[known])
        other_counts = np.delete(column.counts, [source, target])

        def log_joint(each: _Explanation) -> Floats:
            chances = np.clip(each.chances(positions), 1e-4, CERTAINTY_MAX)
            fits = np.log(np.where(hits, chances, 1 - chances)).sum(axis=1)
            fits += _count_likelihoods(len(rows) * (1 - each.shares), other_counts)
            # The first label of the pair is why it is examined, so only where it lies is evidence.
            return np.asarray(np.log(each.prior / (each.prior @ each.shares)) + fits)

        swapped = np.array([rate * column.counts[source] / self._table.rows])
        ratios = np.exp(np.minimum(scores, typical))
        (swap,) = log_joint(_Explanation(swapped, np.ones(1), 1.0, lambda at: np.outer(swapped, ratios[at])))
        probabilities, evidence = [], []
        for each in explanations:
            joint = log_joint(each)
            choice = np.log(POPULAR + (1 - POPULAR) * each.feasibility / feasible / (len(rows) / others.sum()))
            evidence.append(choice + np.logaddexp.reduce(joint) - swap)
            chunks = np.array_split(np.arange(len(rows)), len(rows) // CHUNK_ROWS + 1)
            probabilities.append(np.concatenate([softmax(joint) @ each.chances(chunk) for chunk in chunks]))
        return Substitution(place, source, target, rows, np.minimum(probabilities, CERTAINTY_MAX), np.array(evidence))


def _substitution_rates(table: Table, labels: Labels, counts: Counter[tuple[int, int, int]]) -> Floats:
    """Return the share of each column's cells that were substituted, from the labels of each pair.

    The estimate is post-stratified: a target's frequency is known, so it should not matter how often it was drawn.
    """
    labelled = np.bincount(labels.columns, minlength=len(table.columns)).astype(float)
    errors = np.zeros(len(labelled))
    for (place, _, target), count in counts.items():
        column = table.columns[place]
        drawn = np.count_nonzero(column.codes[labels.rows[labels.columns == place]] == target)
        expected = labelled[place] * column.counts[target] / table.rows
        chance_of_any = -np.expm1(-expected)  # a rare target also stands for those that were not drawn
        errors[place] += count / drawn * expected / chance_of_any
    return ErrorRates(np.minimum(errors, labelled), labelled).expected


class _Explanation(NamedTuple):
    """Candidates for the share of a target's cells that are wrong, and for where these lie."""

    shares: Floats
    prior: Floats
    feasibility: float
    """The probability that the column's error rate fits into the target's cells."""
    chances: Callable[[Ints], Floats]
    """Returns the error probabilities of some of the target's cells, as (candidates, cells)."""


def _independent(scores: Floats, typical: float, expected: float) -> _Explanation:
    """Errors are in the rows that resemble the source's. The scores are those of `RowContrast`."""
    # If no correct row of the target resembles the source, the ratio is 1 / share in all rows that do.
    ratios, share_max = np.exp(np.minimum(scores, typical)), np.exp(-typical)
    shares, prior = SHARES * share_max, _share_prior(np.array([expected / share_max]))[0]
    feasibility = float(prior.sum())
    # The better the rows tell both values apart, the likelier it is that only errors make them overlap.
    prior[-1] += SEPARABLE * (1 - share_max) * feasibility
    return _Explanation(shares, prior, feasibility, lambda at: np.outer(shares, ratios[at]))


def _clustered(alternatives: list[Scores], base: float, expected: float) -> _Explanation:
    """Errors are the target's excess over its frequency in typical rows. ``base`` is the source's overall log odds.

    A candidate is one of the classifiers, with a share of further errors in all rows.
    """
    excess = np.array([1 - expit(-typical - base) / expit(-scores - base) for scores, typical in alternatives])
    excess = np.maximum(excess, 0)[:, None, :]
    further = SHARES[::-4, None]

    def chances(cells: Floats) -> Floats:
        return np.asarray(cells + further * (1 - cells)).reshape(-1, cells.shape[2])

    shares = chances(excess.mean(axis=2, keepdims=True))[:, 0]
    prior = np.exp(-0.5 * (np.log(shares / min(expected, 1)) / RATE_SPREAD) ** 2) + VAGUE
    prior[: len(further)] *= len(alternatives)  # all predictors together count as much as the single ones
    feasibility = float(_share_prior(np.array([expected])).sum())
    return _Explanation(shares, prior, feasibility, lambda at: chances(excess[:, :, at]))


def _weigh_explanations(evidence: Floats, other_errors: float) -> Floats:
    """Return the posterior probability of each pair's explanations. The rest is that of a random swap."""
    priors = KINDS.copy()
    if not other_errors:
        priors[0] *= ONLY_SWAPS
    likelihoods = softmax(np.column_stack([np.zeros(len(evidence)), evidence]), axis=1) + 1e-12
    joint = likelihoods[:, None, :] * MIXTURES
    kinds = softmax(np.log(joint.sum(axis=2)).sum(axis=0) + np.log(priors))
    shared = (kinds @ (joint / joint.sum(axis=2, keepdims=True)))[:, 1:]
    # A few labels say little about the table, so they do not overrule a pair's own evidence.
    own = likelihoods[:, 1] / likelihoods[:, :2].sum(axis=1)
    confidence = np.maximum(shared.sum(axis=1), np.where(own > 0.5, own, 0))
    return np.asarray(shared * (confidence / shared.sum(axis=1))[:, None])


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
