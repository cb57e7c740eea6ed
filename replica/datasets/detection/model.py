"""Which cells are wrong: a model that begins with what errors look like anywhere, and learns from a few labels.

Before any label: errors of all kinds are made up in the table itself, and a logistic regression learns from the dense
measures to tell them from the cells as they are. Most of those are right, so that it finds out what is odd *in this
table*. With labels: its coefficients are where a second regression begins, which also has the tokens. It sees the
labelled cells, errors made after the pattern of the labelled ones (they stand for as many as the labels lack), and how
many errors each column may be expected to have.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Any

import numpy as np
from scipy import sparse

from replica.datasets.detection.augmentation import AugmentationPolicy, Example, random_error
from replica.datasets.detection.error_rates import ErrorRates
from replica.datasets.detection.labels import Labels
from replica.datasets.detection.profile import LETTER, NAMES, VALUE, CellFeatures, Profile
from replica.datasets.detection.regression import ExpectedRates, calibrate, fit, probability
from replica.datasets.detection.table import Bits, Floats, Ints, Singles


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """What the model takes for granted. A precision is one over the variance of a coefficient."""

    made_up: int = 2000
    """So many errors of any kind teach what is odd."""
    background: int = 4000
    """So many of the table's cells stand for all."""
    rate: float = 0.03
    """The share of wrong cells, for want of labels."""
    evidence: float = 3000.0
    """So many cells the errors of any kind and the background are worth."""
    rounds: int = 3
    """So often this is learnt again without the cells of the table that look like errors,"""
    doubtful: float = 0.1
    """which are those with such odds."""
    patterned: int = 600
    """So many errors are made after the pattern of labelled ones."""
    patterned_evidence: float = 40.0
    """So many labelled errors they are worth."""
    dense: float = 3.0
    """Precision of the coefficients of dense measures, around what the errors of any kind have taught."""
    letters: float = 0.2
    """Precision for letters that stand out, the same in all columns."""
    tokens: float = 1.0
    """Precision for the forms and signs of a column."""
    values: float = 0.5
    """Precision for the values of a column."""
    expectation: float = 0.1
    """How much the expected rates of the columns weigh."""
    alarms: float = 0.001
    """In a column without errors such a share of cells looks wrong all the same."""
    calibrated: bool = True
    """Are probabilities corrected by what labelled cells get when they are left out?"""


FREE = 3.0
"""Precision of the constant term."""

CHUNK = 100_000
"""So many cells are judged at once."""

MORE = 3.0
"""With a confidence of 95 %, labelled cells could have had so many more errors: none among n leaves a rate of 3 / n."""

SHIFT_MAX = 20.0
HALVINGS = 20
"""How the scores of a column are moved to a rate."""

FOLDS = 5
"""In so many parts the labelled rows are left out in turn."""

PAIRS = (
    ("rare", "against"),
    ("rare", "for_all"),
    ("letters", "against"),
    ("letters", "rare"),
    ("against", "for_all"),
    ("against", "part"),
    ("surprise", "part"),
)
"""Dense measures that say more together."""


class Model:
    """What is known of errors in a table before any label is seen."""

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
        draw = Random(seed)
        table = profile.table
        made: list[tuple[int, int, str]] = []
        for _ in range(chosen.made_up):
            row, column = draw.randrange(table.rows), draw.randrange(len(table.columns))
            value = random_error(table, row, column, draw)
            if value != table.value(row, column):
                made.append((row, column, value))
        size = len(profile.cells.dense)
        self._background = np.random.default_rng(seed).choice(size, min(chosen.background, size), replace=False)
        known = _expanded(profile.cells.dense[self._background])
        features = np.concatenate([known, _expanded(profile.measure(made).dense)]) if made else known
        wrong = np.repeat([0.0, 1.0], [len(known), len(made)])
        weights = np.where(wrong == 1, chosen.rate / max(len(made), 1), (1 - chosen.rate) / len(known))
        width = features.shape[1]
        self._mean = np.zeros(width)
        for _ in range(chosen.rounds + 1):
            # the table's own errors are among its cells: what looks like one does not count as right
            kept = (wrong == 1) | (features @ self._mean < np.log(chosen.doubtful))
            if not self._mean.any():
                kept[:] = True
            self._mean = fit(
                features,
                wrong,
                weights * chosen.evidence * kept,
                mean=np.zeros(width),
                precision=np.full(width, 0.3),
                start=self._mean,
            )

    def judge(self, labels: Labels) -> Floats:
        """The probability that each cell is wrong, in the order of the profile's cells."""
        if not len(labels):
            return probability(self._scores(self._mean))
        chosen, table, cells = self._settings, self.profile.table, self.profile.cells
        place = labels.columns * table.rows + labels.rows
        made, follows = self._patterned(labels)
        parts = [_part(cells, place)]
        if made:
            parts.append(_part(self.profile.measure(made)))
        # the tokens that these cases tell of
        seen = [np.asarray(wide.sum(axis=0)).ravel() for _, wide in parts]
        tokens = np.flatnonzero((seen[0] > 0) | (seen[-1] > 2))
        features = sparse.vstack([_joined(dense, wide[:, tokens]) for dense, wide in parts], format="csr")
        wrong = np.concatenate([labels.wrong, np.ones(len(made))])
        # the row that each case comes from: its label, or the label whose pattern it follows
        source = np.concatenate([labels.rows, labels.rows[follows]])
        precision = np.concatenate([np.full(len(self._mean), chosen.dense), self._precisions[tokens]])
        precision[0] = FREE
        mean = np.concatenate([self._mean, np.zeros(len(tokens))])
        dense, wide = _part(cells, self._background)
        sample, groups = _joined(dense, wide[:, tokens]), self._background // table.rows

        def learn(kept: Bits, start: Floats | None = None) -> Floats:
            """The coefficients from a part of the cases."""
            known = kept[: len(labels)]
            weights = kept.astype(float)
            weights[len(labels) :] *= chosen.patterned_evidence / max(kept[len(labels) :].sum(), 1)
            errors, labelled = self._counts(labels, known)
            rates = ErrorRates(errors, labelled)
            expected = ExpectedRates(sample, groups, rates.expected, rates.strengths * chosen.expectation)
            return fit(features, wrong, weights, mean=mean, precision=precision, expected=expected, start=start)

        coefficients = learn(np.ones(len(wrong), dtype=bool))
        scores = self._scores(coefficients, tokens)
        rows = np.unique(labels.rows)
        if labels.wrong.any() and len(rows) >= FOLDS and chosen.calibrated:
            unseen = np.zeros(len(labels))
            for fold in range(FOLDS):
                out = np.isin(source, rows[fold::FOLDS])
                mine = np.flatnonzero(out[: len(labels)])
                unseen[mine] = features[mine] @ learn(~out, coefficients)
            scores = scores + calibrate(unseen, labels.wrong)
        return self._sifted(probability(self._bounded(scores, labels)), labels)

    def _bounded(self, scores: Floats, labels: Labels) -> Floats:
        """The scores, less in columns that would have more errors than their labels allow.

        Where errors cannot be told from other cells, a few labelled ones would make all cells suspect.
        """
        by_column = scores.reshape(len(self.profile.table.columns), -1).copy()
        errors, labelled = self._counts(labels)
        for place, most in enumerate((errors + MORE) / (labelled + MORE)):
            column = by_column[place]
            low, high = 0.0, SHIFT_MAX
            if probability(column).mean() <= most:
                continue
            for _ in range(HALVINGS):
                middle = (low + high) / 2
                low, high = (middle, high) if probability(column - middle).mean() > most else (low, middle)
            by_column[place] = column - high
        return np.asarray(by_column.ravel())

    def _sifted(self, found: Floats, labels: Labels) -> Floats:
        """The probabilities less the false alarms.

        In a column where labels found no error, and errors keep to other columns, a few odd cells are probably right.
        """
        errors, labelled = self._counts(labels)
        clean = np.where(errors > 0, 0, ErrorRates(errors, labelled).clean)
        by_column = found.reshape(len(clean), -1)
        share = self._settings.alarms * clean / by_column.mean(axis=1)
        sifted: Floats = (by_column * np.maximum(1 - share, 0)[:, None]).ravel()
        return sifted

    def _counts(self, labels: Labels, which: Bits | slice = slice(None)) -> tuple[Floats, Floats]:
        """The number of labelled cells that are wrong, and of all labelled ones, by column."""
        columns, size = labels.columns[which], len(self.profile.table.columns)
        errors = np.bincount(columns, labels.wrong[which], size).astype(float)
        return errors, np.bincount(columns, minlength=size).astype(float)

    def _patterned(self, labels: Labels) -> tuple[list[tuple[int, int, str]], Ints]:
        """Errors made after the pattern of the labelled ones, and the position of the label that each one follows."""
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
        drawn = [made for _ in range(self._settings.patterned) if (made := policy.draw(draw)) is not None]
        drawn.sort(key=lambda made: made[1])
        return [made[:3] for made in drawn], np.array([positions[made[3]] for made in drawn], dtype=np.int64)

    def _scores(self, coefficients: Floats, tokens: Ints | None = None) -> Floats:
        """The logits of all cells."""
        cells, known = self.profile.cells, len(self._mean)
        scores = np.concatenate(
            [
                _expanded(cells.dense[start : start + CHUNK]) @ coefficients[:known]
                for start in range(0, len(cells.dense), CHUNK)
            ]
        )
        return scores if tokens is None else scores + (cells.wide[:, tokens] @ coefficients[known:])[cells.kinds]


def _part(measured: CellFeatures, which: Ints | slice = slice(None)) -> tuple[Floats, Any]:
    """The features of some cells."""
    return _expanded(measured.dense[which]), measured.wide[measured.kinds[which]]


def _joined(dense: Floats, wide: Any) -> Any:
    return sparse.hstack([sparse.csr_matrix(dense), wide], format="csr")


def _expanded(dense: Singles) -> Floats:
    """The dense measures behind a one, with their squares and what two of them say together."""
    clipped = np.clip(dense.astype(float), -3, 3)
    index = {name: i for i, name in enumerate(NAMES)}
    products = [clipped[:, index[a]] * clipped[:, index[b]] for a, b in PAIRS]
    return np.column_stack([np.ones(len(dense)), clipped, clipped**2 / 2, *products])
