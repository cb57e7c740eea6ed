"""Calibration of the stages that revise the classifier's probabilities, by cross-validation on the labels.

A stage proposes new probabilities, and a cell moves towards its proposal by a weight between 0 and 1. The weight is
inferred from labelled cells that neither the stage nor the classifier has seen. Only cells on which the two disagree
are evidence, so typos that the classifier finds anyway cannot confirm a dependency whose other exceptions are correct.
"""

from __future__ import annotations

from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy.special import logsumexp, softmax

from synod.datasets.detection.dependencies import GROUP_MIN
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.numbers import group_medians
from synod.datasets.detection.table import Bits, Floats, Table

Kinds = NDArray[np.int8]

WEIGHTS: Final = np.linspace(0, 1, 11)
PRIORS: Final = np.array([[0.02, *[0.01] * 6, 0.03, 0.04, 0.05, 0.8], [0.77, *[0.02] * 9, 0.05]])
"""Distributions over `WEIGHTS` if a stage suits a table, and if it does not. Columns share evidence through them."""
LABEL_NOISE: Final = 0.01
MISPLACED_SHARE: Final = 0.25
"""The expected share of misplaced values among the errors of a table that has any."""
INDEPENDENT_ERRORS_MAX: Final = 10
SUSPECT: Final = 0.1
KINDS: Final = 3
UNUSUAL, MISSING, ESTABLISHED = range(KINDS)
"""Kinds of value. An established one looks correct in most of its rows, so it can be wrong only by being misplaced."""
STRATA: Final = 2 * KINDS
"""In each column, the raised and the lowered probabilities of each kind of value have their own weight."""

CONTESTED: Final = 0.3
"""Between two classifiers, only cells above this probability are evidence: lower ones are flagged by neither."""
WEIGHT_MIN: Final = 0.25
"""A second classifier with a lower weight would only add noise."""
UNPREDICTABLE_WEIGHT_MIN: Final = 0.85
"""If rows say nothing about the values, it can learn only that rare ones are suspect, which needs clear evidence."""


class StageWeights:
    """The posterior mean weights of one stage.

    Args:
        labels: The labelled cells.
        kinds: The kind of value in each cell of the table, as (columns, rows).
        before: The out-of-fold probabilities of the labelled cells before the stage.
        after: The stage's out-of-fold proposals for them.
        odds: The prior odds that the stage suits the table, for each kind of value.
    """

    def __init__(self, labels: Labels, kinds: Kinds, before: Floats, after: Floats, odds: Floats) -> None:
        self._kinds = kinds
        blended = np.clip(before[:, None] + np.outer(after - before, WEIGHTS), LABEL_NOISE, 1 - LABEL_NOISE)
        strata = labels.columns, _strata(before, after, kinds[labels.columns, labels.rows])
        likelihood = np.zeros((len(kinds), STRATA, len(WEIGHTS)))
        np.add.at(likelihood, strata, np.log(np.where(labels.wrong[:, None] > 0, blended, 1 - blended)))
        joint = likelihood[:, :, None, :] + np.log(PRIORS)
        shared = softmax(
            logsumexp(joint, axis=3).sum(axis=0) + np.log([odds, np.ones(KINDS)]).T.repeat(2, axis=0), axis=1
        )
        self._weights = (softmax(joint, axis=3) @ WEIGHTS * shared).sum(axis=2)
        self.held_out: Floats = before + self._weights[strata] * (after - before)
        """The calibrated out-of-fold probabilities of the labelled cells."""

    def blend(self, before: Floats, after: Floats, weight_min: float = 0.0) -> Floats:
        """Return the calibrated probabilities of all cells, as (columns, rows). Lower weights count as 0."""
        blended = np.empty(before.shape)
        for k, (old, new) in enumerate(zip(before, after, strict=True)):  # by column, for small temporary arrays
            weights = self._weights[k, _strata(old, new, self._kinds[k])]
            weights[weights < weight_min] = 0
            blended[k] = old + weights * (new - old)
        return blended


def without_context(table: Table, missing: Bits, probabilities: Floats) -> tuple[Floats, Kinds]:
    """Return the probabilities with each established value's capped at its median, and the kind of each cell."""
    capped, kinds = probabilities.copy(), np.where(missing, MISSING, UNUSUAL).astype(np.int8)
    for position, column in enumerate(table.columns):
        usual = group_medians(column.codes, probabilities[position], column.counts)
        established = ((usual < SUSPECT) & (column.counts >= GROUP_MIN))[column.codes] & ~missing[position]
        kinds[position, established] = ESTABLISHED
        np.minimum(capped[position], usual[column.codes], out=capped[position], where=established)
    return capped, kinds


def misplacement_factors(labels: Labels, kinds: Kinds) -> Floats:
    """Return a factor on the odds of each kind: the chance that no labelled error is misplaced, if that is so."""
    factors = np.ones(KINDS)
    if not labels.wrong[kinds[labels.columns, labels.rows] == ESTABLISHED].any():
        # A gamma-Poisson count of zero. A column's errors beyond the first few are probably of one systematic kind.
        errors = np.minimum(np.bincount(labels.columns, labels.wrong), INDEPENDENT_ERRORS_MAX).sum()
        factors[ESTABLISHED] = (1 + errors * MISPLACED_SHARE / 2) ** -2
    return factors


def generalization_kinds(table: Table, probabilities: Floats, targets: Bits) -> Kinds:
    """Return `ESTABLISHED` where a value is rarely suspected, else 1 for the target of a substitution, else 0."""
    kinds = targets.astype(np.int8)
    for position, column in enumerate(table.columns):
        usual = group_medians(column.codes, probabilities[position], column.counts)
        kinds[position, (usual < CONTESTED)[column.codes]] = ESTABLISHED
    return kinds


def generalization_weights(
    labels: Labels, kinds: Kinds, before: Floats, after: Floats, *, predictable: bool
) -> StageWeights:
    """Return the weights of the classifier that has learned from substitutions; see `StageWeights`.

    It is expected to help only with targets and established values, and only if they are ``predictable``.
    """
    odds = np.array([0.1, 20.0, 20.0]) if predictable else np.full(KINDS, 0.05)
    return StageWeights(labels, kinds, before, np.where(np.maximum(before, after) > CONTESTED, after, before), odds)


def _strata(before: Floats, after: Floats, kinds: Kinds) -> Kinds:
    return np.asarray(2 * kinds + (after > before))
