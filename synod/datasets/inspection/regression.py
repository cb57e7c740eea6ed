"""Batched L-BFGS training of many logistic regressions that share the same activations.

Training time is dominated by multiplying the activations at every step. With the weights of all regressions as the
columns of one matrix, a step reads the activations once and takes two matrix products, which is many times faster than
one matrix-vector product per regression.

Each column is minimized independently, with its own step size, by L-BFGS (Liu and Nocedal, 1989) or, for an L1 penalty,
OWL-QN (Andrew and Gao, 2007). All columns share a preconditioner built from the second moments of the activations, so
that correlated units do not slow convergence.

The penalty and tolerance follow scikit-learn: ``C`` divides the penalty on the summed loss, the intercept is not
penalized, and a column has converged when no component of its mean loss gradient exceeds the tolerance.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

import numpy as np

from synod.datasets.inspection.records import Array

Penalty: TypeAlias = Literal["l1", "l2"]

Rows: TypeAlias = Callable[[], Iterable[tuple[Array, Array]]]
"""Makes one pass over the data, yielding activations (rows, units) and labels (rows, hypotheses) per block."""

MEMORY: Final = 12
"""L-BFGS history length."""

PASSES_MAX: Final = 400
"""Maximum passes over the data; a column that needs more is reported as not converged."""

SAMPLE_ROWS: Final = 20_000
"""Sample size for the preconditioner."""

DAMPING: Final = 0.05
"""Fraction of the largest variance added to all, so that noisy low-variance directions are not fitted first."""

UNITS_EXACT_MAX: Final = 2048
"""With more units the preconditioner is diagonal, since an eigendecomposition takes cubic time."""

PRECISION: Final = 1e-6
"""Relative precision of a loss, which is summed from single-precision terms."""

OVERSHOOT: Final = 0.8
"""Maximum upward slope at the end of a step, relative to its initial downward slope."""

ARMIJO: Final = 1e-4
SHRINK: Final = 0.25
STEP_SIZE_MIN: Final = 1e-8
"""Line search: a step that misses the `ARMIJO` decrease is scaled by `SHRINK`, and abandoned below this size."""


@dataclass(slots=True)
class Weights:
    """Coefficients (units, hypotheses) and intercepts (hypotheses)."""

    coefficients: Array
    intercepts: Array
    converged: Array
    passes: int = 0
    """The number of passes over the data."""


class _Preconditioner:
    """An approximate Hessian, shared by all columns, from the second moments of the activations."""

    def __init__(self, rows: Rows, exact: bool) -> None:
        seen, parts = 0, []
        for activations, _ in rows():
            parts.append(activations[: SAMPLE_ROWS - seen])
            seen += len(parts[-1])
            if seen >= SAMPLE_ROWS:
                break
        sample = np.concatenate([np.concatenate(parts), np.ones((seen, 1), np.float32)], axis=1)
        self.vectors: Array | None = None
        if exact and sample.shape[1] <= UNITS_EXACT_MAX + 1:
            values, self.vectors = np.linalg.eigh((sample.T @ sample).astype(float) / seen)
        else:
            values = np.einsum("ij,ij->j", sample, sample, dtype=float) / seen
        self.values = np.maximum(values, 0)[:, None]

    def solve(self, gradients: Array, variance: Array, penalty: float) -> Array:
        """Apply the inverse Hessian. ``variance`` is each column's mean p(1 - p)."""
        curvature = (self.values + DAMPING * float(self.values.max())) * variance + penalty
        if self.vectors is None:
            plain: Array = gradients / curvature
            return plain
        next_direction: Array = self.vectors @ ((self.vectors.T @ gradients) / curvature)
        return next_direction


@dataclass(frozen=True, slots=True)
class _Objective:
    """The penalized logistic loss."""

    rows: Rows
    wanted: Array
    count: int
    ridge: float
    lasso: float

    def __call__(self, point: Array, columns: Array) -> tuple[Array, Array, Array]:
        """Return the penalized mean loss, its gradient without the L1 term, and the mean p(1 - p)."""
        coefficients, intercepts = point[:-1].astype(np.float32), point[-1].astype(np.float32)
        loss, variance = np.zeros(len(columns)), np.zeros(len(columns))
        gradient = np.zeros(point.shape)
        wanted = self.wanted[columns]
        for activations, labels in self.rows():
            sign = labels[:, wanted].astype(np.float32)
            sign *= 2
            sign -= 1
            margin = activations @ coefficients
            margin += intercepts
            margin *= sign
            # exp(-margin), within what single precision holds.
            np.clip(margin, -80, 80, out=margin)
            wrong = np.exp(np.negative(margin, out=margin), out=margin)
            total = 1 + wrong
            loss += np.log(total).sum(axis=0, dtype=float)
            wrong /= total
            variance += (wrong * (1 - wrong)).sum(axis=0, dtype=float)
            wrong *= sign
            gradient[:-1] -= activations.T @ wrong
            gradient[-1] -= wrong.sum(axis=0, dtype=float)
        gradient /= self.count
        gradient[:-1] += self.ridge * point[:-1]
        loss /= self.count
        loss += 0.5 * self.ridge * (point[:-1] ** 2).sum(axis=0) + self.lasso * np.abs(point[:-1]).sum(axis=0)
        return loss, gradient, np.maximum(variance / self.count, 1e-4)

    def pseudo_gradient(self, point: Array, gradient: Array) -> Array:
        """Return the gradient, or the minimum-norm subgradient where the L1 penalty is not differentiable."""
        if not self.lasso:
            return gradient
        pseudo = gradient.copy()
        inner, at = gradient[:-1], point[:-1]
        corner = np.sign(inner) * np.maximum(np.abs(inner) - self.lasso, 0)
        pseudo[:-1] = np.where(at != 0, inner + self.lasso * np.sign(at), corner)
        return pseudo


class _History:
    """The L-BFGS history of each column: recent steps and gradient changes."""

    def __init__(self, size: int, columns: int) -> None:
        self.steps = np.zeros((MEMORY, size, columns))
        self.gradient_changes = np.zeros((MEMORY, size, columns))
        self.inverse = np.zeros((MEMORY, columns))

    def update(self, moved: Array, gradient_change: Array, improved: Array) -> None:
        """Record the steps of the columns that improved and satisfy the curvature condition."""
        curved = (moved * gradient_change).sum(axis=0)
        accepted = improved & (curved > 1e-12 * (moved**2).sum(axis=0))
        for held, latest in ((self.steps, moved), (self.gradient_changes, gradient_change)):
            held[:-1, :, accepted] = held[1:, :, accepted]
            held[-1][:, accepted] = latest[:, accepted]
        self.inverse[:-1, accepted] = self.inverse[1:, accepted]
        self.inverse[-1, accepted] = 1 / curved[accepted]

    def keep(self, columns: Array) -> None:
        """Drop all other columns."""
        self.steps, self.gradient_changes = self.steps[:, :, columns], self.gradient_changes[:, :, columns]
        self.inverse = self.inverse[:, columns]

    def direction(self, pseudo: Array, solve: Callable[[Array], Array]) -> Array:
        """Return the search direction of every column, by the two-loop recursion."""
        vector = pseudo.copy()
        alphas = np.zeros(self.inverse.shape)
        for age in reversed(range(MEMORY)):
            alphas[age] = self.inverse[age] * (self.steps[age] * vector).sum(axis=0)
            vector -= alphas[age] * self.gradient_changes[age]
        vector = solve(vector)
        for age in range(MEMORY):
            vector += (
                alphas[age] - self.inverse[age] * (self.gradient_changes[age] * vector).sum(axis=0)
            ) * self.steps[age]
        return -vector


def train(
    rows: Rows, units: int, wanted: Array, count: int, *, penalty: Penalty = "l2", strength: float, tolerance: float
) -> Weights:
    """Train until every column has converged.

    Weights always start at zero. Those fitted on fewer rows are overconfident, so a warm start converges more slowly.

    Args:
        rows: The training data.
        units: The number of features.
        wanted: The label columns to fit.
        count: The number of rows.
        penalty: ``l1`` or ``l2``.
        strength: The weight of the penalty on the mean loss, ``1 / (C rows)``.
        tolerance: The largest gradient component at convergence.
    """
    preconditioner = _Preconditioner(rows, exact=penalty == "l2")
    ridge, lasso = (0.0, strength) if penalty == "l1" else (strength, 0.0)
    objective = _Objective(rows, wanted, count, ridge, lasso)
    point = np.zeros((units + 1, len(wanted)))
    converged = np.zeros(len(wanted), np.bool_)
    # The arrays below cover only the pending columns, in order.
    pending = np.arange(len(wanted))
    current = point.copy()
    history = _History(*current.shape)
    loss, gradient, variance = objective(current, pending)
    pseudo = objective.pseudo_gradient(current, gradient)
    direction = -preconditioner.solve(pseudo, variance, ridge)
    step_size = np.ones(len(pending))
    passes = 1
    while True:
        done = np.abs(pseudo).max(axis=0) <= tolerance
        # A vanishing step size means that rounding error prevents further progress.
        stuck = step_size < STEP_SIZE_MIN
        if (done | stuck).any():
            point[:, pending] = current
            converged[pending[done]] = True
            kept = ~(done | stuck)
            pending, loss, variance, step_size = pending[kept], loss[kept], variance[kept], step_size[kept]
            current, gradient, pseudo, direction = (
                current[:, kept],
                gradient[:, kept],
                pseudo[:, kept],
                direction[:, kept],
            )
            history.keep(kept)
        if not len(pending) or passes >= PASSES_MAX:
            break
        if lasso:
            # Stay in the orthant: a weight that would change its sign stops at zero.
            direction = np.where(direction * pseudo < 0, direction, 0.0)
        trial = current + step_size * direction
        if lasso:
            sign = np.where(current[:-1] != 0, np.sign(current[:-1]), -np.sign(pseudo[:-1]))
            trial[:-1] = np.where(np.sign(trial[:-1]) == sign, trial[:-1], 0.0)
        moved = trial - current
        trial_loss, trial_gradient, trial_variance = objective(trial, pending)
        passes += 1
        expected_change = (pseudo * moved).sum(axis=0)
        # Near the optimum, rounding hides the decrease in loss, so test the slope at the end of the step instead (Hager
        # and Zhang, 2005).
        end_slope = (objective.pseudo_gradient(trial, trial_gradient) * moved).sum(axis=0)
        improved = (trial_loss <= loss + ARMIJO * expected_change) | (
            (trial_loss <= loss + PRECISION * np.abs(loss)) & (end_slope <= -OVERSHOOT * expected_change)
        )
        history.update(moved, trial_gradient - gradient, improved)
        step_size = np.where(improved, 1.0, step_size * SHRINK)
        current[:, improved], gradient[:, improved] = trial[:, improved], trial_gradient[:, improved]
        loss, variance = np.where(improved, trial_loss, loss), np.where(improved, trial_variance, variance)
        pseudo = objective.pseudo_gradient(current, gradient)
        # A column whose step failed backtracks along the same direction, while the others advance.
        next_direction = history.direction(
            pseudo, functools.partial(preconditioner.solve, variance=variance, penalty=ridge)
        )
        direction = np.where(improved, next_direction, direction)
    point[:, pending] = current
    return Weights(point[:-1], point[-1], converged, passes)
