"""Logistic regression for few labels and many cells that nobody looked at.

Each coefficient has a normal distribution before anything is seen: what errors that were made up have taught is its
mean, and a few labels then move it only as far as they can tell. Of unlabelled cells it is known how many are wrong,
about: the mean of their probabilities in each column is held near the rate that the labels let expect (expectation
regularisation; Mann and McCallum, "Simple, Robust, Scalable Semi-supervised Learning via Expectation Regularization",
ICML 2007).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import numpy as np
from scipy.optimize import minimize

from replica.datasets.detection.table import Floats, Ints

STEPS_MAX: Final = 200
SHIFTS: Final = np.linspace(-2.5, 2.5, 51)
RELUCTANCE: Final = 0.02
"""So much must F1 gain for scores to be moved by 1, and four times as much for 2."""


@dataclass(frozen=True, slots=True)
class ExpectedRates:
    """Unlabelled cells: `features`, the group of each, and for each group a rate and how many cells it is worth."""

    features: Any
    groups: Ints
    rates: Floats
    strengths: Floats


def fit(
    features: Any,
    wrong: Floats,
    weights: Floats,
    *,
    mean: Floats,
    precision: Floats,
    expected: ExpectedRates | None = None,
    start: Floats | None = None,
) -> Floats:
    """The most probable coefficients.

    Args:
        features: a row for each case, as an array or a sparse matrix.
        wrong: for each case 0 or 1.
        weights: how many cases each one stands for.
        mean: of the coefficients, beforehand.
        precision: one over the variance of each.
        expected: what is known of cells without labels.
        start: where to look first; by default at the mean.
    """
    sizes = None if expected is None else np.maximum(np.bincount(expected.groups, minlength=len(expected.rates)), 1)

    def loss(coefficients: Floats) -> tuple[float, Floats]:
        scores = features @ coefficients
        away = coefficients - mean
        value = weights @ (np.logaddexp(0, scores) - wrong * scores) + 0.5 * precision @ away**2
        slope = features.T @ (weights * (probability(scores) - wrong)) + precision * away
        if expected is not None and sizes is not None:
            each = probability(expected.features @ coefficients)
            rate = np.clip(np.bincount(expected.groups, each, len(sizes)) / sizes, 1e-9, 1 - 1e-9)
            value -= expected.strengths @ (expected.rates * np.log(rate) + (1 - expected.rates) * np.log1p(-rate))
            by_group = expected.strengths * (rate - expected.rates) / (rate * (1 - rate)) / sizes
            slope = slope + expected.features.T @ (by_group[expected.groups] * each * (1 - each))
        return float(value), slope

    return np.asarray(
        minimize(loss, mean if start is None else start, jac=True, method="L-BFGS-B", options={"maxiter": STEPS_MAX}).x
    )


def probability(scores: Floats) -> Floats:
    """The logistic function."""
    return np.asarray(0.5 * (1 + np.tanh(0.5 * scores)))


def calibrate(unseen: Floats, wrong: Floats) -> float:
    """How far scores are to be moved so that 0 parts wrong cases from right ones best.

    Best is the highest F1 among known cases, less a little for each step away from none at all: a few labels are not
    to move it far.

    Args:
        unseen: scores of known cases, from models that had not seen them.
        wrong: for each known case 0 or 1.
    """
    found = unseen[None, :] + SHIFTS[:, None] > 0
    f1 = 2 * (found @ wrong) / np.maximum(found.sum(axis=1) + wrong.sum(), 1)
    return float(SHIFTS[np.argmax(f1 - RELUCTANCE * SHIFTS**2)])
