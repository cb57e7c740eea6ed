"""Semi-supervised logistic regression with a Gaussian prior, for the error classifier.

The prior mean comes from pretraining on synthetic errors, so a few labels move a coefficient only as far as their
evidence supports. The mean probability of each column's unlabelled cells is pulled towards its expected error rate
(expectation regularization; Mann and McCallum, "Simple, Robust, Scalable Semi-supervised Learning via Expectation
Regularization", ICML 2007).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

import numpy as np
from scipy.optimize import minimize

from synod.datasets.detection.table import Floats, Ints

STEPS_MAX: Final = 200
TOLERANCE: Final = 1e-5
SHIFTS: Final = np.linspace(-2.5, 2.5, 51)
SHIFT_PENALTY: Final = 0.015
"""Quadratic penalty on the calibration shift, in units of F1."""
FEW_ERRORS: Final = 30
"""The penalty doubles at this many labelled errors, and grows below it: one cell must not move the threshold."""


@dataclass(frozen=True, slots=True)
class ExpectedRates:
    """Features and groups of unlabelled cells, with each group's expected rate and effective sample size."""

    features: Any
    groups: Ints
    rates: Floats
    strengths: Floats
    penalties: Floats
    """The cost of each group's mean probability, which balances its synthetic positive examples."""


def fit(
    features: Any,
    wrong: Floats,
    weights: Floats,
    *,
    mean: Floats,
    precision: Floats,
    expected: ExpectedRates | None = None,
    start: Floats | None = None,
    nonnegative: bool = False,
) -> Floats:
    """Return the maximum a posteriori coefficients.

    Args:
        features: One row per example, as an array or a sparse matrix.
        wrong: The target of each example, 0 or 1.
        weights: Sample weights.
        mean: The prior mean of each coefficient.
        precision: The inverse prior variance of each coefficient.
        expected: The targets of expectation regularization.
        start: The initial coefficients. Defaults to ``mean``.
        nonnegative: Whether to constrain the coefficients to be at least 0.
    """
    sizes = None if expected is None else np.maximum(np.bincount(expected.groups, minlength=len(expected.rates)), 1)

    def loss(coefficients: Floats) -> tuple[float, Floats]:
        scores = features @ coefficients
        offset = coefficients - mean
        value = weights @ (np.logaddexp(0, scores) - wrong * scores) + 0.5 * precision @ offset**2
        gradient = features.T @ (weights * (probability(scores) - wrong)) + precision * offset
        if expected is not None and sizes is not None:
            each = probability(expected.features @ coefficients)
            rate = np.clip(np.bincount(expected.groups, each, len(sizes)) / sizes, 1e-9, 1 - 1e-9)
            value -= expected.strengths @ (expected.rates * np.log(rate) + (1 - expected.rates) * np.log1p(-rate))
            value += expected.penalties @ rate
            by_group = (expected.strengths * (rate - expected.rates) / (rate * (1 - rate)) + expected.penalties) / sizes
            gradient = gradient + expected.features.T @ (by_group[expected.groups] * each * (1 - each))
        return float(value), gradient

    bounds = [(0, None)] * len(mean) if nonnegative else None
    options = {"maxiter": STEPS_MAX, "ftol": TOLERANCE}
    initial = mean if start is None else start
    return np.asarray(minimize(loss, initial, jac=True, method="L-BFGS-B", bounds=bounds, options=options).x)


def probability(scores: Floats) -> Floats:
    """The logistic function."""
    return np.asarray(0.5 * (1 + np.tanh(0.5 * scores)))


def calibrate(held_out_scores: Floats, wrong: Floats) -> float:
    """Return the logit shift that maximizes F1 at threshold 0, penalized so that a few labels cannot move it far.

    Args:
        held_out_scores: Cross-validated logits of the labelled examples.
        wrong: The target of each example, 0 or 1.
    """
    found = held_out_scores[None, :] + SHIFTS[:, None] > 0
    f1 = 2 * (found @ wrong) / np.maximum(found.sum(axis=1) + wrong.sum(), 1)
    return float(SHIFTS[np.argmax(f1 - SHIFT_PENALTY * (1 + FEW_ERRORS / wrong.sum()) * SHIFTS**2)])
