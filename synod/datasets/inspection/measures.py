"""Single-unit measures: correlation, difference of means, Jaccard index and mutual information.

Every measure is a function of the same sufficient statistics: sums of the labels, of a unit feature, and of their
product, which takes one matrix multiplication per block. The measure chooses the feature (a `View`): the activation
itself, a threshold indicator, or a quantile bin. Measures with the same view share the sums.

Thresholds and bins are fixed at the quantiles of the first block, which is a random sample of the records.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, Final, NamedTuple, Protocol, TypeAlias

import numpy as np

from synod.datasets.inspection.errors import InspectionError
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.resampling import BUCKETS, RECORDS_MIN, AnalysisSchedule, bucket_edges, jackknife

COLUMNS_AT_ONCE: Final = 16
"""Hypotheses scored per chunk, to bound the (buckets, units, hypotheses) temporaries."""

SUMS_BYTES_MAX: Final = 4 << 30
"""Memory limit per layer and view."""

SINGLE_RANGE: Final = 1e9
"""Units that vary by more than this, or by less than its inverse, are rescaled and summed in double precision."""

Transform: TypeAlias = Callable[[Array], Array]
"""Maps activations (rows, units) to features (rows, units × columns per unit)."""


class View(Protocol):
    """The feature of an activation that a measure sums. Equal views share their sums."""

    @property
    def columns(self) -> int:
        """The number of features per unit."""

    def learn(self, sample: Array) -> Transform:
        """Fit the transform on the activations of the first block."""


@dataclass(frozen=True, slots=True)
class Activation:
    """The activation, centred on the first block's mean to limit rounding error."""

    columns: ClassVar[int] = 1

    def learn(self, sample: Array) -> Transform:
        """See `View`."""
        spread = np.ptp(sample, axis=0).astype(float)
        if ((spread > 1 / SINGLE_RANGE) & (spread < SINGLE_RANGE)).all():
            middle = sample.mean(axis=0)
            return lambda rows: rows - middle
        # Squares would underflow or overflow. No measure depends on the scale of a unit.
        exact = np.where(spread > 0, sample.mean(axis=0, dtype=float), sample[0])
        scale = np.where(spread > 0, spread, 1.0)
        return lambda rows: (rows - exact) / scale


@dataclass(frozen=True, slots=True)
class QuantileThreshold:
    """Whether the activation is above a quantile of its unit."""

    quantile: float
    columns: ClassVar[int] = 1

    def learn(self, sample: Array) -> Transform:
        """See `View`."""
        threshold = np.quantile(sample, self.quantile, axis=0).astype(sample.dtype)
        return lambda rows: (rows > threshold).astype(np.float32)


@dataclass(frozen=True, slots=True)
class QuantileBins:
    """The one-hot encoding of the activation among ``columns`` equal-frequency bins."""

    columns: int

    def learn(self, sample: Array) -> Transform:
        """See `View`."""
        borders = np.quantile(sample, np.arange(1, self.columns) / self.columns, axis=0).astype(sample.dtype)

        def transform(rows: Array) -> Array:
            part = (rows[:, :, None] > borders.T).sum(axis=2)
            found: Array = (part[:, :, None] == np.arange(self.columns)).reshape(len(rows), -1).astype(np.float32)
            return found

        return transform


class Totals(NamedTuple):
    """Sufficient statistics, each broadcastable to (…, units, columns, hypotheses)."""

    rows: Array
    """The number of rows."""
    unit: Array
    square: Array
    """The sum of squares of the unit feature; ``unit`` is its plain sum."""
    label: Array
    both: Array
    """The sum of the product of label and unit feature."""
    label_square: Array
    """The same as ``label``, except for numeric hypotheses."""


class Measure(Protocol):
    """A score for each pair of a unit and a hypothesis.

    It applies to yes/no hypotheses, unless an attribute ``kinds`` names others.
    """

    @property
    def name(self) -> str:
        """The name used in findings."""

    @property
    def precision(self) -> float:
        """The half-width of the confidence interval at which scoring stops."""

    @property
    def view(self) -> View:
        """The unit feature to sum."""

    @property
    def range(self) -> tuple[float, float]:
        """The minimum and maximum possible scores."""

    @property
    def from_none(self) -> bool:
        """True if the score is at its minimum exactly when unit and label are independent."""

    def score(self, of: Totals) -> Array:
        """Compute scores (…, units, hypotheses) from the sums."""

    def straight(self, score: Array) -> Array:
        """Apply a variance-stabilizing transformation to the score."""

    def back(self, straight: Array) -> Array:
        """The inverse of `straight`."""


def _both_vary(totals: Totals) -> Array:
    """Return where neither the unit nor the label is constant, ignoring rounding error."""
    unit = totals.square - totals.unit**2 / totals.rows > 1e-9 * totals.square
    found: Array = unit & (totals.label_square - totals.label**2 / totals.rows > 1e-9 * totals.label_square)
    return found


class _IdentityScale:
    """Mixin for measures that need no variance-stabilizing transformation."""

    from_none = False

    def straight(self, score: Array) -> Array:
        """See `Measure`."""
        return score

    def back(self, straight: Array) -> Array:
        """See `Measure`."""
        return straight


@dataclass(frozen=True)
class Correlation:
    """Pearson's correlation of activation and label."""

    precision: float = 0.05
    name: str = "correlation"
    view: View = Activation()
    range: tuple[float, float] = (-1.0, 1.0)
    from_none: bool = False
    kinds: ClassVar[tuple[str, ...]] = ("binary", "numeric")

    def score(self, of: Totals) -> Array:
        """See `Measure`."""
        shared = of.both - of.unit * of.label / of.rows
        spread = (of.square - of.unit**2 / of.rows) * (of.label_square - of.label**2 / of.rows)
        with np.errstate(divide="ignore", invalid="ignore"):
            found: Array = np.where(_both_vary(of), shared / np.sqrt(spread), np.nan)
        return found[..., 0, :]

    def straight(self, score: Array) -> Array:
        """Fisher's z."""
        found: Array = np.arctanh(np.clip(score, -1 + 1e-12, 1 - 1e-12))
        return found

    def back(self, straight: Array) -> Array:
        """See `Measure`."""
        return np.tanh(straight)


@dataclass(frozen=True)
class MeanDifference(_IdentityScale):
    """The difference in mean activation between positive and negative labels, in standard deviations."""

    precision: float = 0.1
    name: str = "difference of means"
    view: View = Activation()
    range: tuple[float, float] = (-np.inf, np.inf)

    def score(self, of: Totals) -> Array:
        """See `Measure`."""
        with np.errstate(divide="ignore", invalid="ignore"):
            found: Array = of.both / of.label - (of.unit - of.both) / (of.rows - of.label)
            found = np.where(
                _both_vary(of),
                found / np.sqrt(of.square / of.rows - (of.unit / of.rows) ** 2),
                np.nan,
            )
        return np.asarray(found[..., 0, :])


@dataclass(frozen=True)
class Jaccard(_IdentityScale):
    """The intersection over union of a unit's top activations and the positive labels.

    Network dissection (Bau et al., 2017) applies this to convolutions and image masks.
    """

    precision: float = 0.05
    quantile: float = 0.95
    name: str = "jaccard"
    range: tuple[float, float] = (0.0, 1.0)

    @property
    def view(self) -> View:
        """See `Measure`."""
        return QuantileThreshold(self.quantile)

    def score(self, of: Totals) -> Array:
        """See `Measure`."""
        with np.errstate(divide="ignore", invalid="ignore"):
            found: Array = of.both / (of.unit + of.label - of.both)
        return found[..., 0, :]


@dataclass(frozen=True)
class MutualInformation:
    """The mutual information in bits between the label and the activation, in ``parts`` quantile bins."""

    precision: float = 0.05
    parts: int = 8
    name: str = "mutual information"
    range: tuple[float, float] = (0.0, 1.0)
    from_none: bool = True

    @property
    def view(self) -> View:
        """See `Measure`."""
        return QuantileBins(self.parts)

    def score(self, of: Totals) -> Array:
        """See `Measure`."""
        found: Array = np.zeros(())
        # With the label, and without it.
        for cell, column in ((of.both, of.label), (of.unit - of.both, of.rows - of.label)):
            with np.errstate(divide="ignore", invalid="ignore"):
                term = cell / of.rows * np.log2(cell * of.rows / (of.unit * column))
            found = found + np.where(cell > 0, term, 0.0).sum(axis=-2)
        return np.maximum(found, 0.0)

    def straight(self, score: Array) -> Array:
        """Take the square root: near zero, mutual information is quadratic in the dependence."""
        return np.sqrt(score)

    def back(self, straight: Array) -> Array:
        """See `Measure`."""
        return np.asarray(np.maximum(straight, 0) ** 2)


@dataclass(frozen=True, slots=True)
class Scores:
    """Scores with confidence intervals and p-values against independence: (units or groups, hypotheses)."""

    score: Array
    low: Array
    high: Array
    p_value: Array


class Sums:
    """The sufficient statistics of one layer and view, per bucket of records."""

    def __init__(self, view: View, units: int, hypotheses: int) -> None:
        self.view = view
        self.units = units
        self._transform: Transform | None = None
        columns = units * view.columns
        needed = 8 * BUCKETS * columns * hypotheses
        if needed > SUMS_BYTES_MAX:
            raise InspectionError(
                f"{units} units and {hypotheses} hypotheses need {needed >> 20} MiB of sums; the limit is "
                f"{SUMS_BYTES_MAX >> 20}: inspect fewer hypotheses or layers at a time"
            )
        self.rows = np.zeros(BUCKETS)
        self.unit = np.zeros((BUCKETS, columns))
        self.square = np.zeros((BUCKETS, columns))
        self.label = np.zeros((BUCKETS, hypotheses))
        self.label_square = np.zeros((BUCKETS, hypotheses))
        self.both = np.zeros((BUCKETS, columns, hypotheses))

    def add(self, activations: Array, labels: Array, lengths: Array, pending: Array) -> None:
        """Add a block. ``lengths`` are its rows per record; ``pending`` indexes the hypotheses still being scored."""
        if self._transform is None:
            self._transform = self.view.learn(activations)
        # A slice avoids copying the sums when every hypothesis is pending.
        columns = slice(None) if len(pending) == self.label.shape[1] else pending
        for bucket, (begin, end) in enumerate(itertools.pairwise(bucket_edges(lengths))):
            if begin == end:
                continue
            features = self._transform(activations[begin:end])
            given = labels[begin:end].astype(np.float32)
            self.rows[bucket] += end - begin
            self.unit[bucket] += features.sum(axis=0)
            self.square[bucket] += np.einsum("ij,ij->j", features, features)
            self.label_square[bucket, pending] += np.einsum("ij,ij->j", given, given)
            self.label[bucket, columns] += given.sum(axis=0)
            self.both[bucket][:, columns] += features.T @ given

    def scores(self, measure: Measure, schedule: AnalysisSchedule, rare: Array, chosen: Array) -> Scores:
        """Score the chosen hypotheses. The interval of a ``rare`` one is the measure's whole range."""
        found = [
            self._score_chunk(measure, schedule, rare[chunk], chunk)
            for chunk in np.array_split(chosen, max(1, -(-len(chosen) // COLUMNS_AT_ONCE)))
        ]
        return Scores(*(np.concatenate([getattr(each, name) for each in found], axis=1) for name in Scores.__slots__))

    def _score_chunk(self, measure: Measure, schedule: AnalysisSchedule, rare: Array, chosen: Array) -> Scores:
        columns = self.view.columns
        shape = (BUCKETS, self.units, columns)
        filled = self.rows > 0
        sums = Totals(
            self.rows[:, None, None, None],
            self.unit.reshape(*shape, 1),
            self.square.reshape(*shape, 1),
            self.label[:, None, None, chosen],
            self.both[:, :, chosen].reshape(*shape, len(chosen)),
            self.label_square[:, None, None, chosen],
        )
        estimate = jackknife(lambda *each: measure.straight(measure.score(Totals(*each))), filled, *sums)
        whole = Totals(*(each.sum(axis=0) for each in sums))
        score = measure.score(whole)
        half = estimate.half_width(schedule.error)
        least, most = measure.range
        # Test the covariance: it is zero under independence, whatever the measure.
        covariance = jackknife(_covariance, filled, *sums)
        covariance = dataclasses.replace(covariance, error=np.fmax(covariance.error, _null_standard_error(sums)))
        p_value = np.minimum(1.0, covariance.p_value().min(axis=1) * columns * len(schedule.block_counts))
        # If not significant, widen the interval so that the score is as many errors from the null as the covariance.
        null_score = measure.straight(measure.score(whole._replace(both=whole.unit * whole.label / whole.rows)))
        with np.errstate(divide="ignore", invalid="ignore"):
            errors = np.abs(covariance.score / covariance.error).max(axis=1)
            least_half = np.abs(estimate.score - null_score) / errors * estimate.critical_value(schedule.error)
        half = np.where(p_value > 1 - schedule.confidence, np.fmax(half, least_half), half)
        low = measure.back(estimate.score - estimate.bias - half)
        high = measure.back(estimate.score - estimate.bias + half)
        if measure.from_none:
            low = np.where(p_value > 1 - schedule.confidence, least, low)
        # Bias correction may move the interval past the score itself.
        low, high = np.fmax(np.fmin(low, score), least), np.fmin(np.fmax(high, score), most)
        low, high = np.where(rare, least, low), np.where(rare, most, high)
        return Scores(score, low, high, np.where(rare | np.isnan(score), 1.0, p_value))


def _covariance(*sums: Array) -> Array:
    """Return the covariance of the unit feature and the label."""
    totals = Totals(*sums)
    return np.asarray(totals.both / totals.rows - totals.unit / totals.rows * (totals.label / totals.rows))


def _null_standard_error(totals: Totals) -> Array:
    """Return the standard error of `_covariance` if unit and label are independent.

    A rarely active unit and a rare label may never co-occur. All buckets then agree, and the jackknife underestimates
    the error. This estimate uses the marginal variances instead, and the smaller of the two design effects of
    within-record correlation, which bounds that of the product of independent variables.
    """
    rows, unit, square, label = (each.sum(axis=0) for each in totals[:4])
    found = []
    for sums, total, spread in (
        (totals.unit, unit, square - unit**2 / rows),
        (totals.label, label, totals.label_square.sum(axis=0) - label**2 / rows),
    ):
        between = ((sums - total / rows * totals.rows) ** 2).sum(axis=0)
        with np.errstate(divide="ignore", invalid="ignore"):
            found.append((spread / rows, np.fmax(between / spread, 1.0)))
    (units, unit_design_effect), (labels, label_design_effect) = found
    with np.errstate(invalid="ignore"):  # neither ever changes
        error: Array = np.sqrt(np.fmax(units * labels, 0) * np.fmin(unit_design_effect, label_design_effect) / rows)
    return error


def is_rare(positives: Array, negatives: Array) -> Array:
    """Return which hypotheses have too few positive or negative records for a confidence interval."""
    return np.minimum(positives, negatives) < RECORDS_MIN


MEASURES: Final[dict[str, Callable[[], Measure]]] = {
    "correlation": Correlation,
    "difference of means": MeanDifference,
    "mutual information": MutualInformation,
    "jaccard": Jaccard,
}
"""The measures by name."""
