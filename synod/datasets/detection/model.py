"""The error classifier: a logistic regression pretrained on synthetic errors and fine-tuned on a few labels.

Pretraining needs no labels. It uses the dense features to separate generic synthetic errors from the table's own cells;
most of those are correct, so it learns what is anomalous *in this table*. Its coefficients are the prior mean of a
second regression, which adds the token features. That one is trained on the labelled cells, on augmented errors that
compensate for the scarcity of labelled ones, and on each column's expected error rate.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from random import Random
from typing import Any

import numpy as np
from scipy import sparse

from synod.datasets.detection.augmentation import AugmentationPolicy, Example, random_error
from synod.datasets.detection.error_rates import ErrorRates
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.profile import LETTER, NAMES, VALUE, CellFeatures, Profile
from synod.datasets.detection.regression import ExpectedRates, calibrate, fit, probability
from synod.datasets.detection.table import Bits, Floats, Ints, Singles


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Hyperparameters. A precision is the inverse prior variance of a coefficient."""

    synthetic_errors: int = 2000
    """Number of generic synthetic errors for pretraining."""
    background: int = 4000
    """Number of cells sampled to represent the table."""
    rate: float = 0.03
    """Prior error rate."""
    evidence: float = 3000.0
    """Total sample weight of the pretraining data."""
    rounds: int = 6
    """Number of refits that exclude the table's suspect cells."""
    suspect_odds: float = 0.1
    """Error odds at or above which a cell is suspect."""
    augmented_errors: int = 600
    """Number of errors generated from the labelled ones."""
    augmented_evidence: float = 40.0
    """Their maximum total sample weight, in labelled errors."""
    augmented_per_error: float = 3.0
    """Their total sample weight for each labelled error."""
    corrections: float = 0.5
    """Sample weight of a correction, as an example of a correct value."""
    balance: float = 0.2
    """Weight of the table's cells against the augmented errors. At 1, augmentation does not change the error rate."""
    stage_odds: float = 9.0
    """Prior odds that voting, or propagation, suits a table."""
    per_column: float = 3.0
    """Precision of a column's deviation from the shared dense coefficients."""
    dense: float = 3.0
    """Precision of the dense coefficients around their pretrained values."""
    letters: float = 0.2
    """Precision for unusual-character tokens, which all columns share."""
    tokens: float = 1.0
    """Precision for a column's form and punctuation tokens."""
    values: float = 0.5
    """Precision for a column's value tokens."""
    expectation: float = 0.1
    """Weight of the expectation regularization."""
    false_positive_rate: float = 0.001
    """Fraction of the cells of a clean column that look like errors."""
    calibrated: bool = True
    """Whether to calibrate the probabilities by cross-validation."""


INTERCEPT_PRECISION = 3.0

CHUNK = 4000
"""Cells scored per batch. Their design matrix fits into the CPU's cache."""

RULE_OF_THREE = 3.0
"""No errors among n labels bound the error rate by 3 / n with 95 % confidence."""

SHIFT_MAX = 20.0
BISECTION_STEPS = 20
"""Steps of the search, up to `SHIFT_MAX`, for the logit shift that caps a column's error rate."""

RARE_VARIANT = 1.6
"""A spelling that another outnumbers five to one is suspect from the start, however many cells have such spellings."""

FOLDS = 5
"""Cross-validation folds."""

INTERACTIONS = (
    ("rare", "against"),
    ("rare", "for_all"),
    ("letters", "against"),
    ("letters", "rare"),
    ("against", "for_all"),
    ("against", "part"),
    ("surprise", "part"),
    ("letters", "resembles"),
)
"""Pairs of dense features whose products are also features."""


class Model:
    """The pretrained classifier of one table."""

    def __init__(self, profile: Profile, settings: Settings | None = None, seed: int = 0) -> None:
        self.profile = profile
        self._settings = chosen = settings or Settings()
        self._seed = seed
        self._precisions = np.array(
            [
                chosen.letters if each.startswith(LETTER) else chosen.values if VALUE in each else chosen.tokens
                for each in profile.tokens
            ]
        )
        rng = Random(seed)
        table = profile.table
        synthetic: list[tuple[int, int, str]] = []
        for _ in range(chosen.synthetic_errors):
            row, column = rng.randrange(table.rows), rng.randrange(len(table.columns))
            value = random_error(table, row, column, rng)
            if value != table.value(row, column):
                synthetic.append((row, column, value))
        size = table.rows * len(table.columns)
        self._background = np.random.default_rng(seed).choice(size, min(chosen.background, size), replace=False)
        known = _expand_features(profile.dense(self._background))
        features = np.concatenate([known, _expand_features(profile.measure(synthetic).dense)]) if synthetic else known
        wrong = np.repeat([0.0, 1.0], [len(known), len(synthetic)])
        weights = np.where(wrong == 1, chosen.rate / max(len(synthetic), 1), (1 - chosen.rate) / len(known))
        width = features.shape[1]
        self._mean = np.zeros(width)
        for _ in range(chosen.rounds + 1):
            # The table contains real errors, so suspect cells are not used as negatives.
            kept = (wrong == 1) | (features @ self._mean < np.log(chosen.suspect_odds))
            if not self._mean.any():
                kept[:] = True
            kept[: len(known)] &= known[:, 1 + NAMES.index("variant")] < RARE_VARIANT
            self._mean = fit(
                features,
                wrong,
                weights * chosen.evidence * kept,
                mean=np.zeros(width),
                precision=np.full(width, 0.3),
                start=self._mean,
            )

    @cached_property
    def _pretrained_probabilities(self) -> Floats:
        found = self._scores(self._mean).reshape(len(self.profile.table.columns), -1)
        for column in found:
            column[:] = probability(column)
        found.flags.writeable = False
        return found

    def predict(self, labels: Labels, settings: Settings) -> Floats:
        """Fine-tune on the labels, and return each cell's error probability as (columns, rows).

        A labelled cell's probability comes from a fit without its fold (see `folds`).
        """
        table = self.profile.table
        columns = len(table.columns)
        if not len(labels):
            return self._pretrained_probabilities
        place = labels.columns * table.rows + labels.rows
        synthetic, source_labels = self._augment(labels)
        corrected = np.array(
            [i for i in np.argsort(labels.columns, kind="stable") if labels.wrong[i] and labels.right[i] is not None],
            dtype=np.int64,
        )
        corrections = [(labels.rows[i], labels.columns[i], labels.right[i]) for i in corrected]
        parts = [_design(self.profile.select(place))]
        parts += [_design(self.profile.measure(each)) for each in (corrections, synthetic) if each]
        synthetic_columns = np.array([column for _, column, _ in synthetic], dtype=np.int64)
        # Use only the tokens that occur in the training examples.
        seen = [np.asarray(wide.sum(axis=0)).ravel() for _, wide in parts]
        tokens = np.flatnonzero((seen[0] > 0) | (sum(seen) > 2))
        features = _stack_features(
            np.concatenate([d for d, _ in parts]),
            sparse.vstack([w for _, w in parts], format="csr")[:, tokens],
            np.concatenate([labels.columns, labels.columns[corrected], synthetic_columns]),
            columns,
        )
        wrong = np.concatenate([labels.wrong, np.zeros(len(corrected)), np.ones(len(synthetic))])
        precision = np.concatenate(
            [
                np.full(len(self._mean), settings.dense),
                np.full(columns * len(NAMES), settings.per_column),
                self._precisions[tokens],
            ]
        )
        precision[0] = INTERCEPT_PRECISION
        mean = np.pad(self._mean, (0, len(precision) - len(self._mean)))
        dense, wide = _design(self.profile.select(self._background))
        groups = self._background // table.rows
        sample = _stack_features(dense, wide[:, tokens], groups, columns)

        def learn(kept: Bits, start: Floats | None = None) -> Floats:
            """Fit on a subset of the labels, and on the examples that derive from them."""
            errors, labelled = self._counts(labels, kept)
            evidence = min(settings.augmented_evidence, settings.augmented_per_error * errors.sum())
            augmented = kept[source_labels] * evidence / max(kept[source_labels].sum(), 1)
            weights = np.concatenate([kept, kept[corrected] * settings.corrections, augmented]).astype(np.float64)
            rates = ErrorRates(errors, labelled)
            penalties = settings.balance * np.bincount(synthetic_columns, augmented, columns) * (1 / rates.expected - 1)
            expected = ExpectedRates(sample, groups, rates.expected, rates.strengths * settings.expectation, penalties)
            return fit(features, wrong, weights, mean=mean, precision=precision, expected=expected, start=start)

        coefficients = learn(np.ones(len(labels), dtype=bool))
        scores = self._scores(coefficients, tokens)
        held_out = np.zeros(len(labels))
        for out in folds(labels):
            held_out[out] = features[np.flatnonzero(out)] @ learn(~out, coefficients)
        scores[place] = held_out
        if settings.calibrated and labels.wrong.any():
            scores += calibrate(held_out, labels.wrong)
        found = self._discount_false_positives(probability(self._cap_error_rates(scores, labels)), labels)
        return found.reshape(columns, -1)

    def _cap_error_rates(self, scores: Floats, labels: Labels) -> Floats:
        """Lower the scores of columns that would have more errors than their labels allow.

        Otherwise, if errors look like correct cells, a few labelled ones would make the whole column suspect.
        """
        by_column = scores.reshape(len(self.profile.table.columns), -1).copy()
        errors, labelled = self._counts(labels)
        for place, most in enumerate((errors + RULE_OF_THREE) / (labelled + RULE_OF_THREE)):
            column = by_column[place]
            low, high = 0.0, SHIFT_MAX
            if probability(column).mean() <= most:
                continue
            for _ in range(BISECTION_STEPS):
                middle = (low + high) / 2
                low, high = (middle, high) if probability(column - middle).mean() > most else (low, middle)
            by_column[place] = column - high
        return np.asarray(by_column.ravel())

    def _discount_false_positives(self, found: Floats, labels: Labels) -> Floats:
        """Subtract the expected false positives from the probabilities.

        If the labelled errors are concentrated in other columns, a few unusual cells are probably correct.
        """
        errors, labelled = self._counts(labels)
        clean = np.where(errors > 0, 0, ErrorRates(errors, labelled).clean)
        by_column = found.reshape(len(clean), -1)
        share = self._settings.false_positive_rate * clean / by_column.mean(axis=1)
        discounted: Floats = (by_column * np.maximum(1 - share, 0)[:, None]).ravel()
        return discounted

    def _counts(self, labels: Labels, which: Bits | slice = slice(None)) -> tuple[Floats, Floats]:
        """Return the numbers of labelled errors and of labelled cells, per column."""
        columns, size = labels.columns[which], len(self.profile.table.columns)
        errors = np.bincount(columns, labels.wrong[which], size).astype(float)
        return errors, np.bincount(columns, minlength=size).astype(float)

    def _augment(self, labels: Labels) -> tuple[list[tuple[int, int, str]], Ints]:
        """Return augmented errors, and the index of the label that each derives from."""
        table = self.profile.table
        positions, examples = [], []
        for i in np.flatnonzero(labels.wrong):
            row, column, right = int(labels.rows[i]), int(labels.columns[i]), labels.right[i]
            if right is not None:
                positions.append(i)
                examples.append(Example(column, right, table.value(row, column)))
        if not examples:
            return [], np.zeros(0, dtype=np.int64)
        policy, draw = AugmentationPolicy(table, examples), Random(self._seed)
        drawn = [
            synthetic for _ in range(self._settings.augmented_errors) if (synthetic := policy.draw(draw)) is not None
        ]
        drawn.sort(key=lambda synthetic: synthetic[1])
        return [synthetic[:3] for synthetic in drawn], np.array(
            [positions[synthetic[3]] for synthetic in drawn], dtype=np.int64
        )

    def _scores(self, coefficients: Floats, tokens: Ints | None = None) -> Floats:
        """Return the logits of all cells."""
        profile, table, known = self.profile, self.profile.table, len(self._mean)
        scores = np.zeros(table.rows * len(table.columns))
        for cells in _chunks(0, len(scores)):
            scores[cells] = _expand_features(profile.dense(cells)) @ coefficients[:known]
        if tokens is None:
            return scores
        slopes, wide = np.split(coefficients[known:], [len(table.columns) * len(NAMES)])
        for column, own in enumerate(slopes.reshape(-1, len(NAMES)).astype(np.float32)):
            for cells in _chunks(column * table.rows, (column + 1) * table.rows):
                scores[cells] += np.clip(profile.dense(cells), -3, 3) @ own
        scores += profile.weigh_tokens(tokens, wide)
        return scores


def folds(labels: Labels) -> list[Bits]:
    """Return the labels that each cross-validation fold holds out. A row's labels stay together."""
    fold = np.unique(labels.rows, return_inverse=True)[1] % FOLDS
    return [fold == each for each in np.unique(fold)]


def _chunks(start: int, end: int) -> Iterator[Ints]:
    return (np.arange(first, min(first + CHUNK, end)) for first in range(start, end, CHUNK))


def _design(measured: CellFeatures) -> tuple[Floats, Any]:
    return _expand_features(measured.dense), measured.wide


def _stack_features(dense: Floats, wide: Any, columns: Ints, column_count: int) -> Any:
    """Return the shared features, a copy of the linear ones for each cell's own column, and the tokens."""
    linear = sparse.coo_matrix(dense[:, 1 : 1 + len(NAMES)])
    positions = linear.row, columns[linear.row] * len(NAMES) + linear.col
    own = sparse.csr_matrix((linear.data, positions), shape=(len(dense), column_count * len(NAMES)))
    return sparse.hstack([sparse.csr_matrix(dense), own, wide], format="csr")


def _expand_features(dense: Singles) -> Floats:
    """Return the design matrix: intercept, clipped dense features, their squares and interactions."""
    clipped = np.clip(dense.astype(float), -3, 3)
    index = {name: i for i, name in enumerate(NAMES)}
    products = [clipped[:, index[a]] * clipped[:, index[b]] for a, b in INTERACTIONS]
    return np.column_stack([np.ones(len(dense)), clipped, clipped**2 / 2, *products])
