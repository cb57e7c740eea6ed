"""How much one unit has to do with one hypothesis.

Every measure here is a function of the same few sums: how often a label is given, how large something about a unit is,
and how large it is where the label is given, which is one matrix product a block. What that something is (a `View`) is
the measure's choice: the activation itself, whether it is among the largest, which part of its range it is in. Measures
with the same view share the sums.

Thresholds and ranges are quantiles of the first block, which is a random sample of the records, and stay as they are.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, Final, NamedTuple, Protocol, TypeAlias

import numpy as np

from replica.datasets.inspection.errors import InspectionError
from replica.datasets.inspection.records import Array
from replica.datasets.inspection.resampling import BUCKETS, RECORDS_MIN, AnalysisSchedule, bucket_edges, jackknife

COLUMNS_AT_ONCE: Final = 16
"""Hypotheses whose scores are computed together: their buckets times units are held several times over."""

SUMS_BYTES_MAX: Final = 4 << 30
"""Of one layer and view."""

SINGLE_RANGE: Final = 1e9
"""Units that vary by more than this, or by less than its inverse, are rescaled and summed in double precision."""

Transform: TypeAlias = Callable[[Array], Array]
"""From activations (rows, units) to (rows, units × columns a unit)."""


class View(Protocol):
    """What about an activation is summed; equal views are summed once."""

    def columns(self) -> int:
        """How many numbers a unit."""

    def learn(self, sample: Array) -> Transform:
        """What to do with activations, given those of the first block."""


@dataclass(frozen=True, slots=True)
class Activation:
    """The activation, less the mean of the first block: sums of small numbers lose little."""

    def columns(self) -> int:
        """See `View`."""
        return 1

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

    def columns(self) -> int:
        """See `View`."""
        return 1

    def learn(self, sample: Array) -> Transform:
        """See `View`."""
        threshold = np.quantile(sample, self.quantile, axis=0).astype(sample.dtype)
        return lambda rows: (rows > threshold).astype(np.float32)


@dataclass(frozen=True, slots=True)
class QuantileBins:
    """In which of so many equally frequent parts of its unit's range the activation is."""

    count: int

    def columns(self) -> int:
        """See `View`."""
        return self.count

    def learn(self, sample: Array) -> Transform:
        """See `View`."""
        borders = np.quantile(sample, np.arange(1, self.count) / self.count, axis=0).astype(sample.dtype)

        def see(rows: Array) -> Array:
            part = (rows[:, :, None] > borders.T).sum(axis=2)
            found: Array = (part[:, :, None] == np.arange(self.count)).reshape(len(rows), -1).astype(np.float32)
            return found

        return see


class Totals(NamedTuple):
    """Sums, each (…, units, columns, hypotheses) or with ones in their place."""

    rows: Array
    """How many there are."""
    unit: Array
    square: Array
    """What is seen of the unit, and its square."""
    label: Array
    both: Array
    """How often the label is given, and what is seen of the unit there."""
    label_square: Array
    """The same as ``label``, except for numeric hypotheses."""


class Measure(Protocol):
    """A score for each pair of a unit and a hypothesis.

    It applies to yes/no hypotheses, unless an attribute ``kinds`` names others.
    """

    @property
    def name(self) -> str:
        """What the table calls it."""

    @property
    def precision(self) -> float:
        """An interval is narrow enough when it reaches no further than this from its middle."""

    @property
    def view(self) -> View:
        """What it needs summed."""

    @property
    def range(self) -> tuple[float, float]:
        """The least and the largest score that there can be."""

    @property
    def from_none(self) -> bool:
        """The least score means that unit and label are independent, and no other does."""

    def score(self, of: Totals) -> Array:
        """From sums to scores (…, units, hypotheses)."""

    def straight(self, score: Array) -> Array:
        """The score on a scale on which its error hardly depends on it."""

    def back(self, straight: Array) -> Array:
        """The inverse of `straight`."""


def _vary(of: Totals) -> Array:
    """Neither the unit nor the label is always the same; a difference in the last digits is none."""
    unit = of.square - of.unit**2 / of.rows > 1e-9 * of.square
    found: Array = unit & (of.label_square - of.label**2 / of.rows > 1e-9 * of.label_square)
    return found


class _Plain:
    """A measure whose own scale is as good as any."""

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
            found: Array = np.where(_vary(of), shared / np.sqrt(spread), np.nan)
        return found[..., 0, :]

    def straight(self, score: Array) -> Array:
        """Fisher's z."""
        found: Array = np.arctanh(np.clip(score, -1 + 1e-12, 1 - 1e-12))
        return found

    def back(self, straight: Array) -> Array:
        """See `Measure`."""
        return np.tanh(straight)


@dataclass(frozen=True)
class MeanDifference(_Plain):
    """How much larger the activation is where the label is given, in standard deviations of the unit."""

    precision: float = 0.1
    name: str = "difference of means"
    view: View = Activation()
    range: tuple[float, float] = (-np.inf, np.inf)

    def score(self, of: Totals) -> Array:
        """See `Measure`."""
        with np.errstate(divide="ignore", invalid="ignore"):
            found: Array = of.both / of.label - (of.unit - of.both) / (of.rows - of.label)
            found = np.where(_vary(of), found / np.sqrt(of.square / of.rows - (of.unit / of.rows) ** 2), np.nan)
        return found[..., 0, :]


@dataclass(frozen=True)
class Jaccard(_Plain):
    """Of the symbols where the unit is among its most active or the label is given, the share where both hold.

    Network dissection (Bau and others, 2017) asks this of convolutions and image masks.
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
    """How many bits an activation, as one of some equally frequent parts of its range, tells about the label."""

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
        """Near none, information grows with the square of the dependence."""
        return np.sqrt(score)

    def back(self, straight: Array) -> Array:
        """See `Measure`."""
        return np.maximum(straight, 0) ** 2


@dataclass(frozen=True, slots=True)
class Scores:
    """What a look found: arrays (units or groups, hypotheses). ``chance``: of such a score without dependence."""

    score: Array
    low: Array
    high: Array
    chance: Array


class Sums:
    """What measures of one view need to know of one layer, in buckets of records."""

    def __init__(self, view: View, units: int, hypotheses: int) -> None:
        self.view = view
        self.units = units
        self._see: Transform | None = None
        columns = units * view.columns()
        needed = 8 * BUCKETS * columns * hypotheses
        if needed > SUMS_BYTES_MAX:
            raise InspectionError(
                f"{units} units and {hypotheses} hypotheses need {needed >> 20} MiB of sums; the limit is "
                f"{SUMS_BYTES_MAX >> 20}: ask about fewer hypotheses or layers at a time"
            )
        self.rows = np.zeros(BUCKETS)
        self.unit = np.zeros((BUCKETS, columns))
        self.square = np.zeros((BUCKETS, columns))
        self.label = np.zeros((BUCKETS, hypotheses))
        self.label_square = np.zeros((BUCKETS, hypotheses))
        self.both = np.zeros((BUCKETS, columns, hypotheses))

    def add(self, activations: Array, labels: Array, lengths: Array, pending: Array) -> None:
        """The rows of another block; ``lengths`` are its records', ``pending`` the hypotheses to go on with."""
        if self._see is None:
            self._see = self.view.learn(activations)
        every = len(pending) == self.label.shape[1]
        borders = bucket_edges(lengths)
        for bucket, (begin, end) in enumerate(itertools.pairwise(borders)):
            if begin == end:
                continue
            seen = self._see(activations[begin:end])
            given = labels[begin:end].astype(np.float32)
            self.rows[bucket] += end - begin
            self.unit[bucket] += seen.sum(axis=0)
            self.square[bucket] += np.einsum("ij,ij->j", seen, seen)
            self.label_square[bucket, pending] += np.einsum("ij,ij->j", given, given)
            if every:
                self.label[bucket] += given.sum(axis=0)
                self.both[bucket] += seen.T @ given
            else:
                self.label[bucket, pending] += given.sum(axis=0)
                self.both[bucket][:, pending] += seen.T @ given

    def scores(self, measure: Measure, schedule: AnalysisSchedule, seldom: Array, chosen: Array) -> Scores:
        """The scores of the chosen hypotheses; of those that are ``is_rare`` given the interval is all that can be."""
        found = [
            self._some(measure, schedule, seldom[some], some)
            for some in np.array_split(chosen, max(1, -(-len(chosen) // COLUMNS_AT_ONCE)))
        ]
        return Scores(*(np.concatenate([getattr(each, name) for each in found], axis=1) for name in Scores.__slots__))

    def _some(self, measure: Measure, schedule: AnalysisSchedule, seldom: Array, chosen: Array) -> Scores:
        columns = self.view.columns()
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
        half = estimate.half(schedule.error)
        least, most = measure.range
        # Without any dependence, unit and label vary together by nothing, whatever else the measure looks at.
        together = jackknife(_together, filled, *sums)
        together = dataclasses.replace(together, error=np.fmax(together.error, _error_apart(sums)))
        chance = np.minimum(1.0, together.chance().min(axis=1) * columns * len(schedule.after))
        # What may be chance is no surer on the measure's scale: its distance from independence is as many errors long.
        apart = measure.straight(measure.score(whole._replace(both=whole.unit * whole.label / whole.rows)))
        with np.errstate(divide="ignore", invalid="ignore"):
            errors = np.abs(together.score / together.error).max(axis=1)
            least_half = np.abs(estimate.score - apart) / errors * estimate.reach(schedule.error)
        half = np.where(chance > 1 - schedule.confidence, np.fmax(half, least_half), half)
        low = measure.back(estimate.score - estimate.bias - half)
        high = measure.back(estimate.score - estimate.bias + half)
        if measure.from_none:
            low = np.where(chance > 1 - schedule.confidence, least, low)
        # The correction of the bias may push an interval beyond the score itself.
        low, high = np.fmax(np.fmin(low, score), least), np.fmin(np.fmax(high, score), most)
        low, high = np.where(seldom, least, low), np.where(seldom, most, high)
        return Scores(score, low, high, np.where(seldom | np.isnan(score), 1.0, chance))


def _together(*sums: Array) -> Array:
    """The covariance of what is seen of the unit and the label."""
    of = Totals(*sums)
    return of.both / of.rows - of.unit / of.rows * (of.label / of.rows)


def _error_apart(of: Totals) -> Array:
    """The standard error of `_together` if unit and label have nothing to do with each other.

    A unit that is rarely active and a rare label may never have met. Then no bucket differs from another, and the
    jackknife takes for certain what is chance. What both are by themselves says how often they would meet, and how much
    the symbols of a record are alike: of two that are independent, together no more than the less alike of them.
    """
    rows, unit, square, label = (each.sum(axis=0) for each in of[:4])
    found = []
    for sums, total, spread in (
        (of.unit, unit, square - unit**2 / rows),
        (of.label, label, of.label_square.sum(axis=0) - label**2 / rows),
    ):
        between = ((sums - total / rows * of.rows) ** 2).sum(axis=0)
        with np.errstate(divide="ignore", invalid="ignore"):
            found.append((spread / rows, np.fmax(between / spread, 1.0)))
    (units, alike), (labels, also) = found
    with np.errstate(invalid="ignore"):  # neither ever changes
        error: Array = np.sqrt(np.fmax(units * labels, 0) * np.fmin(alike, also) / rows)
    return error


def is_rare(given: Array, spared: Array) -> Array:
    """Which hypotheses hold, or do not hold, in too few records to tell an interval."""
    return np.minimum(given, spared) < RECORDS_MIN


MEASURES: Final[dict[str, Callable[[], Measure]]] = {
    "correlation": Correlation,
    "difference of means": MeanDifference,
    "mutual information": MutualInformation,
    "jaccard": Jaccard,
}
"""By the names that the table has."""
