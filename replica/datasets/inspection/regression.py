"""Logistic regressions on the same rows, trained as one.

A regression reads all activations for each step of its training, and multiplying them is what takes the time. Hundreds
of regressions on the same activations can read them once: their weights lie side by side in a matrix, and a step of all
of them is two matrix products, which a processor does many times quicker than as many products with a vector.

Each column is minimised by itself, with steps of its own, by the quasi-Newton method L-BFGS (Liu and Nocedal, 1989),
and for an L1 penalty by its variant that keeps to an orthant (OWL-QN, Andrew and Gao, 2007). All begin with the same
picture of how the activations vary together, so that units that mostly say the same do not slow the training down.

The penalties and the tolerance mean what they mean in scikit-learn: ``C`` divides the penalty of the summed losses, the
intercept is free, and a column has converged when no slope of its mean loss is steeper than the tolerance.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

import numpy as np

from replica.datasets.inspection.records import Array

Penalty: TypeAlias = Literal["l1", "l2"]

Rows: TypeAlias = Callable[[], Iterable[tuple[Array, Array]]]
"""Goes through the data: activations (rows, units) and labels (rows, hypotheses), part by part."""

MEMORY: Final = 12
"""Steps that a column remembers."""

PASSES_MAX: Final = 400
"""Times that the data are read at most; a column that needs more is told as it is."""

SAMPLE_ROWS: Final = 20_000
"""Rows that show how the activations vary together."""

DAMPING: Final = 0.05
"""Of the largest variance, added to all: what hardly varies would be learnt first, and is mostly noise."""

UNITS_EXACT_MAX: Final = 2048
"""Above so many units only their own variances are looked at: the time for more grows with the cube."""

PRECISION: Final = 1e-6
"""Of a loss, which is a sum of numbers of single precision."""

OVERSHOOT: Final = 0.8
"""How steep a step may end upwards, as a share of how steep it began downwards."""

PROGRESS: Final = 1e-4
SHRINK: Final = 0.25
STRIDE_MIN: Final = 1e-8
"""The share of the progress that its slope promises which a step has to make; what becomes of one that does not, and
when it is given up."""


@dataclass(slots=True)
class Weights:
    """Coefficients (units, hypotheses) and intercepts (hypotheses)."""

    coefficients: Array
    intercepts: Array
    converged: Array
    passes: int = 0
    """How often the data were read."""


class _Scale:
    """How the activations vary together: an approximation of the curvature that all columns share."""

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

    def divide(self, slopes: Array, spread: Array, penalty: float) -> Array:
        """The slopes by the curvature; ``spread`` is how uncertain each column's answers are."""
        curvature = (self.values + DAMPING * float(self.values.max())) * spread + penalty
        if self.vectors is None:
            plain: Array = slopes / curvature
            return plain
        turned: Array = self.vectors @ ((self.vectors.T @ slopes) / curvature)
        return turned


@dataclass(frozen=True, slots=True)
class _Losses:
    """What is minimised."""

    rows: Rows
    wanted: Array
    count: int
    ridge: float
    lasso: float

    def __call__(self, point: Array, columns: Array) -> tuple[Array, Array, Array]:
        """Mean loss with its penalty, its slopes without that of L1, and how uncertain the answers are."""
        coefficients, intercepts = point[:-1].astype(np.float32), point[-1].astype(np.float32)
        loss, spread = np.zeros(len(columns)), np.zeros(len(columns))
        slope = np.zeros(point.shape)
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
            spread += (wrong * (1 - wrong)).sum(axis=0, dtype=float)
            wrong *= sign
            slope[:-1] -= activations.T @ wrong
            slope[-1] -= wrong.sum(axis=0, dtype=float)
        slope /= self.count
        slope[:-1] += self.ridge * point[:-1]
        loss /= self.count
        loss += 0.5 * self.ridge * (point[:-1] ** 2).sum(axis=0) + self.lasso * np.abs(point[:-1]).sum(axis=0)
        return loss, slope, np.maximum(spread / self.count, 1e-4)

    def steepest(self, point: Array, slope: Array) -> Array:
        """The slope, and where the L1 penalty has a corner, the least steep of those around it."""
        if not self.lasso:
            return slope
        steep = slope.copy()
        inner, at = slope[:-1], point[:-1]
        corner = np.sign(inner) * np.maximum(np.abs(inner) - self.lasso, 0)
        steep[:-1] = np.where(at != 0, inner + self.lasso * np.sign(at), corner)
        return steep


class _Past:
    """The last steps of each column, and how its slopes changed with them."""

    def __init__(self, size: int, columns: int) -> None:
        self.steps = np.zeros((MEMORY, size, columns))
        self.bends = np.zeros((MEMORY, size, columns))
        self.inverse = np.zeros((MEMORY, columns))

    def remember(self, moved: Array, bend: Array, better: Array) -> None:
        """The steps of those columns that got better, where the slope grew on the way."""
        curved = (moved * bend).sum(axis=0)
        learnt = better & (curved > 1e-12 * (moved**2).sum(axis=0))
        for held, latest in ((self.steps, moved), (self.bends, bend)):
            held[:-1, :, learnt] = held[1:, :, learnt]
            held[-1][:, learnt] = latest[:, learnt]
        self.inverse[:-1, learnt] = self.inverse[1:, learnt]
        self.inverse[-1, learnt] = 1 / curved[learnt]

    def keep(self, columns: Array) -> None:
        """Forget the others."""
        self.steps, self.bends = self.steps[:, :, columns], self.bends[:, :, columns]
        self.inverse = self.inverse[:, columns]

    def direction(self, steep: Array, divide: Callable[[Array], Array]) -> Array:
        """Where L-BFGS goes from here: the two loops over what is remembered, for all columns at once."""
        vector = steep.copy()
        shares = np.zeros(self.inverse.shape)
        for age in reversed(range(MEMORY)):
            shares[age] = self.inverse[age] * (self.steps[age] * vector).sum(axis=0)
            vector -= shares[age] * self.bends[age]
        vector = divide(vector)
        for age in range(MEMORY):
            vector += (shares[age] - self.inverse[age] * (self.bends[age] * vector).sum(axis=0)) * self.steps[age]
        return -vector


def train(
    rows: Rows, units: int, wanted: Array, count: int, *, penalty: Penalty = "l2", strength: float, tolerance: float
) -> Weights:
    """Train until every column has converged.

    All weights begin at zero, also where fewer rows have been learnt before: what was learnt from those is too sure of
    itself, and takes longer to put right than to learn anew.

    Args:
        wanted: which of the labels' columns to learn.
        count: how many rows there are.
        strength: of the penalty of the mean loss, ``1 / (C rows)``.
    """
    scale = _Scale(rows, exact=penalty == "l2")
    ridge, lasso = (0.0, strength) if penalty == "l1" else (strength, 0.0)
    losses = _Losses(rows, wanted, count, ridge, lasso)
    point = np.zeros((units + 1, len(wanted)))
    converged = np.zeros(len(wanted), np.bool_)
    # What follows is about the columns that are still on their way, in their order.
    pending = np.arange(len(wanted))
    here = point.copy()
    past = _Past(*here.shape)
    loss, slope, spread = losses(here, pending)
    steep = losses.steepest(here, slope)
    direction = -scale.divide(steep, spread, ridge)
    stride = np.ones(len(pending))
    passes = 1
    while True:
        done = np.abs(steep).max(axis=0) <= tolerance
        # A stride that has become nothing: the numbers are not precise enough to get any further.
        stuck = stride < STRIDE_MIN
        if (done | stuck).any():
            point[:, pending] = here
            converged[pending[done]] = True
            kept = ~(done | stuck)
            pending, loss, spread, stride = pending[kept], loss[kept], spread[kept], stride[kept]
            here, slope, steep, direction = here[:, kept], slope[:, kept], steep[:, kept], direction[:, kept]
            past.keep(kept)
        if not len(pending) or passes >= PASSES_MAX:
            break
        if lasso:
            # Only weights that the penalty lets go move, and one that would change its sign stops at zero.
            direction = np.where(direction * steep < 0, direction, 0.0)
        trial = here + stride * direction
        if lasso:
            sign = np.where(here[:-1] != 0, np.sign(here[:-1]), -np.sign(steep[:-1]))
            trial[:-1] = np.where(np.sign(trial[:-1]) == sign, trial[:-1], 0.0)
        moved = trial - here
        found, new, uncertain = losses(trial, pending)
        passes += 1
        promised = (steep * moved).sum(axis=0)
        # Near the end the losses' digits no longer tell which is smaller; the slope at the end of the step still does
        # (Hager and Zhang, 2005).
        beyond = (losses.steepest(trial, new) * moved).sum(axis=0)
        better = (found <= loss + PROGRESS * promised) | (
            (found <= loss + PRECISION * np.abs(loss)) & (beyond <= -OVERSHOOT * promised)
        )
        past.remember(moved, new - slope, better)
        stride = np.where(better, 1.0, stride * SHRINK)
        here[:, better], slope[:, better] = trial[:, better], new[:, better]
        loss, spread = np.where(better, found, loss), np.where(better, uncertain, spread)
        steep = losses.steepest(here, slope)
        # A column whose step was too long tries a shorter one the same way, while the others go on.
        turned = past.direction(steep, functools.partial(scale.divide, spread=spread, penalty=ridge))
        direction = np.where(better, turned, direction)
    point[:, pending] = here
    return Weights(point[:-1], point[-1], converged, passes)
