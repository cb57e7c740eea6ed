"""Logistic probes: linear classifiers that predict a hypothesis from a group of units, scored on held-out records.

A probe is trained on 80 % of the records and evaluated on the rest. It is significant only if it beats two baselines
that ignore the activations: the majority class, and random predictions with the label's frequency.

More data cannot raise the held-out score above the current training score, so until all records are read the confidence
interval is extended upwards by the gap between the two.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, Final, Literal, TypeAlias, get_args

import numpy as np
from scipy import special

from synod.datasets.inspection.errors import InspectionError
from synod.datasets.inspection.hypotheses import Columns
from synod.datasets.inspection.measures import Scores
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.regression import Penalty, train
from synod.datasets.inspection.resampling import BUCKETS, RECORDS_MIN, AnalysisSchedule, bucket_edges, jackknife

TRAINING_SHARE: Final = 0.8
"""The leading fraction of each (shuffled) block that is used for training."""

_SCORE_FIELDS: Final = Scores.__slots__

BlockData: TypeAlias = tuple[Array, Array, Array]
"""A block's activations, labels and rows per record."""


def training_records(count: int) -> int:
    """Return how many leading records of a block are used for training."""
    return min(round(count * TRAINING_SHARE), count - 1) if count > 1 else count


def accuracy(tp: Array, fp: Array, fn: Array, tn: Array) -> Array:
    """Return the fraction of correct predictions."""
    with np.errstate(invalid="ignore"):
        found: Array = (tp + tn) / (tp + fp + fn + tn)
    return found


def balanced_accuracy(tp: Array, fp: Array, fn: Array, tn: Array) -> Array:
    """Return the mean of sensitivity and specificity."""
    with np.errstate(divide="ignore", invalid="ignore"):
        found: Array = (tp / (tp + fn) + tn / (tn + fp)) / 2
    return found


def f1(tp: Array, fp: Array, fn: Array, tn: Array) -> Array:
    """Return the harmonic mean of precision and recall."""
    with np.errstate(divide="ignore", invalid="ignore"):
        found: Array = 2 * tp / (2 * tp + fp + fn)
    return found


Metric: TypeAlias = Literal["accuracy", "balanced accuracy", "f1"]
METRICS: Final[dict[str, Callable[[Array, Array, Array, Array], Array]]] = {
    "accuracy": accuracy,
    "balanced accuracy": balanced_accuracy,
    "f1": f1,
}


@dataclass(frozen=True)
class LogisticProbe:
    """A logistic regression probe.

    Args:
        penalty: ``l1`` or ``l2``.
        C: The inverse regularization strength, as in scikit-learn.
        tolerance: The convergence tolerance, like scikit-learn's ``tol``.
        precision: The half-width of the confidence interval at which scoring stops.
        `judgement`: The metric: ``accuracy``, ``balanced accuracy`` or ``f1``.
        groups: Named groups of units to probe together. Defaults to the whole layer.
    """

    penalty: Penalty = "l2"
    C: float = 1.0
    tolerance: float = 1e-4
    precision: float = 0.02
    judgement: Metric = "accuracy"
    groups: Mapping[str, Sequence[int]] | None = None
    kinds: ClassVar[tuple[str, ...]] = ("binary", "categorical")

    def __post_init__(self) -> None:
        if self.penalty not in get_args(Penalty) or self.judgement not in METRICS:
            raise InspectionError(f"a probe's penalty must be l1 or l2, and its `judgement` one of {list(METRICS)}")
        if not (self.C > 0 and self.tolerance > 0 and self.precision > 0):
            raise InspectionError("a probe's C, tolerance and precision must be above 0")

    @property
    def name(self) -> str:
        """The name used in findings."""
        return f"logistic {self.penalty}{self.suffix}"

    @property
    def suffix(self) -> str:
        """The suffix of the names of the probe and its baselines."""
        return "" if self.judgement == "accuracy" else f" {self.judgement}"

    def columns(self, units: int) -> dict[str, Array]:
        """Return the units of each group."""
        return group_columns(self.groups, units)


def group_columns(groups: Mapping[str, Sequence[int]] | None, units: int) -> dict[str, Array]:
    """Return the units of each group of a probe; without groups there is one, ``all``."""
    if groups is None:
        return {"all": np.arange(units)}
    found = {name: np.asarray(list(group), np.intp) for name, group in groups.items()}
    for name, group in found.items():
        if not len(group) or group.min() < 0 or group.max() >= units:
            raise InspectionError(f"the group {name!r} must list units from 0 to {units - 1}")
    return found


def _multiclass(metric: Metric) -> Callable[[Array, Array, Array, Array], Array]:
    """Return a metric's multi-class form: accuracy, or macro-averaged recall or F1 over the classes present."""

    def score(tp: Array, fp: Array, fn: Array, tn: Array) -> Array:
        present = tp + fn
        with np.errstate(divide="ignore", invalid="ignore"):
            if metric == "accuracy":
                return np.asarray(tp.sum(axis=-1, keepdims=True) / present.sum(axis=-1, keepdims=True))
            each = np.where(present > 0, f1(tp, fp, fn, tn) if metric == "f1" else tp / present, 0)
            return np.asarray(each.sum(axis=-1, keepdims=True) / (present > 0).sum(axis=-1, keepdims=True))

    return score


class _ConfusionCounts:
    """True positives, false positives, false negatives and true negatives, per bucket of records."""

    def __init__(self, hypotheses: int) -> None:
        self.training = np.zeros((4, BUCKETS, hypotheses))
        self.held_out = np.zeros((4, BUCKETS, hypotheses))
        self.records = 0
        self.error_records, self.positive_records, self.negative_records = np.zeros((3, hypotheses))
        """Numbers of held-out records with any wrong prediction, any positive label and any negative label."""

    def add(self, predicted: Array, actual: Array, lengths: Array) -> None:
        """Add the predictions for a block."""
        records = training_records(len(lengths))
        cut = int(lengths[:records].sum())
        _count(self.training, predicted[:cut], actual[:cut], bucket_edges(lengths[:records]))
        if cut == len(predicted):
            return
        predicted, actual, lengths = predicted[cut:], actual[cut:], lengths[records:]
        _count(self.held_out, predicted, actual, bucket_edges(lengths))
        begins = np.cumsum(lengths) - lengths
        self.records += len(lengths)
        self.error_records += np.logical_or.reduceat(predicted != actual, begins).sum(axis=0)
        self.positive_records += np.logical_or.reduceat(actual, begins).sum(axis=0)
        self.negative_records += np.logical_or.reduceat(~actual, begins).sum(axis=0)

    def baselines(self, *, exclusive: bool) -> dict[str, Array]:
        """Return the expected held-out counts of the majority and random baselines."""
        # The label frequency also comes from the training records.
        frequency = (self.training[0] + self.training[2]).sum(axis=0) / self.training.sum(axis=(0, 1))
        actual, negatives = self.held_out[0] + self.held_out[2], self.held_out[1] + self.held_out[3]
        majority = np.arange(len(frequency)) == frequency.argmax() if exclusive else frequency > 0.5
        shares = {"majority": majority.astype(float), "random": frequency}
        return {
            name: np.stack([actual * yes, negatives * yes, actual * (1 - yes), negatives * (1 - yes)])
            for name, yes in shares.items()
        }

    def error_rate_bound(self, error: float) -> Array:
        """Return an upper bound on the error rate where few records have errors, and 0 elsewhere.

        Error-free buckets have no variance, so the jackknife is overconfident. This takes the Poisson upper bound on
        the number of records with errors, and adds one imaginary record that is entirely wrong.
        """
        if not self.records:
            return np.ones(len(self.error_records))
        total = self.held_out.sum(axis=(0, 1))
        errors = (self.held_out[1] + self.held_out[2]).sum(axis=0)
        most: Array = special.chdtri(2 * (self.error_records + 1), error) / 2
        share = most * (errors + total / self.records) / (self.error_records + 1) / total
        return np.asarray(np.where(self.error_records < RECORDS_MIN, np.minimum(share, 1.0), 0.0))


def _count(counts: Array, predictions: Array, actual: Array, borders: Array) -> None:
    """Add to the confusion counts of each bucket."""
    for bucket, (begin, end) in enumerate(itertools.pairwise(borders)):
        if begin == end:
            continue
        predicted, true = predictions[begin:end], actual[begin:end]
        tp, yes, label = (predicted & true).sum(axis=0), predicted.sum(axis=0), true.sum(axis=0)
        counts[:, bucket] += np.stack([tp, yes - tp, label - tp, end - begin - yes - label + tp])


class LogisticProbeTrainer:
    """The probes of one group of units, for all hypotheses."""

    def __init__(self, probe: LogisticProbe, units: Array, width: int, columns: Columns, *, merged: bool) -> None:
        hypotheses = len(columns.names)
        self._classes = columns.classes
        self.probe = probe
        self.units = units
        # A copy of all columns for each pass would cost as much as the pass.
        self._all_units = len(units) == width and bool((units == np.arange(width)).all())
        self.merged = merged
        self.coefficients, self.intercepts = np.zeros((len(units), hypotheses)), np.zeros(hypotheses)
        self.converged = np.ones(hypotheses, np.bool_)

    def _select_units(self, activations: Array) -> Array:
        return activations if self._all_units else activations[:, self.units]

    def fit(self, parts: Sequence[BlockData], pending: Array, share: float) -> None:
        """Fit on the training records of each block. ``share`` is the fraction of the data read so far."""
        cuts = [int(lengths[: training_records(len(lengths))].sum()) for _, _, lengths in parts]
        count = sum(cuts)
        # A categorical hypothesis is predicted by the probes of its classes, one against the rest.
        pending = np.unique(np.concatenate([self._classes.get(column, [column]) for column in pending]))

        def rows() -> Iterable[tuple[Array, Array]]:
            for cut, (activations, labels, _) in zip(cuts, parts, strict=True):
                if cut:
                    yield self._select_units(activations[:cut]), labels[:cut]

        for group in [pending] if self.merged else pending[:, None]:
            # Scale the penalty to the full dataset, so that every interim analysis estimates the same probe.
            found = train(
                rows,
                len(self.units),
                group,
                count,
                penalty=self.probe.penalty,
                strength=share / (self.probe.C * count),
                tolerance=self.probe.tolerance,
            )
            self.coefficients[:, group], self.intercepts[group] = found.coefficients, found.intercepts
            self.converged[group] = found.converged

    def evaluate(
        self, parts: Sequence[BlockData], pending: Array, schedule: AnalysisSchedule, *, complete: bool
    ) -> dict[str, Scores]:
        """Return the scores of the probe and then of both baselines, (1, hypotheses) each."""
        binary = np.array([column for column in pending if column not in self._classes], np.intp)
        groups = [(binary, binary, False)] if len(binary) else []
        groups += [(np.array([column]), self._classes[column], True) for column in pending if column in self._classes]
        found = [
            self._evaluate_group(parts, each, schedule, complete=complete, exclusive=one) for _, each, one in groups
        ]
        order = np.argsort(np.concatenate([columns for columns, _, _ in groups]))
        return {
            name: Scores(
                *(np.hstack([getattr(each[name], part) for each in found])[:, order] for part in _SCORE_FIELDS)
            )
            for name in found[0]
        }

    def _evaluate_group(
        self, parts: Sequence[BlockData], pending: Array, schedule: AnalysisSchedule, *, complete: bool, exclusive: bool
    ) -> dict[str, Scores]:
        """Score yes/no hypotheses, or (``exclusive``) the classes of one categorical hypothesis together."""
        confusion = self._count_predictions(parts, pending, exclusive=exclusive)
        metric = _multiclass(self.probe.judgement) if exclusive else METRICS[self.probe.judgement]
        baselines = {
            f"{name}{self.probe.suffix}": each for name, each in confusion.baselines(exclusive=exclusive).items()
        }
        filled = confusion.held_out.sum(axis=(0, 2)) > 0
        probe_scores = self._scores(metric, filled, confusion.held_out, schedule)
        if self.probe.judgement == "accuracy":
            possible = confusion.error_rate_bound(schedule.error)
            probe_scores.low[:] = np.fmin(probe_scores.low, 1 - (possible.max() if exclusive else possible))
        else:
            few = np.fmin(confusion.positive_records, confusion.negative_records) < RECORDS_MIN
            few = np.array([few.any()]) if exclusive else few
            probe_scores.low[:, few], probe_scores.high[:, few] = 0.0, 1.0
        if not complete:
            # More data cannot raise the held-out score above the current training score.
            gap = np.fmax(metric(*confusion.training.sum(axis=1)) - probe_scores.score, 0)
            probe_scores.high[:] = np.fmin(probe_scores.high + gap, 1.0)
        for counts in baselines.values():
            # The probe must beat both baselines, so keep the larger p-value.
            advantage = jackknife(
                lambda *each: np.nan_to_num(metric(*each[:4])) - np.nan_to_num(metric(*each[4:])),
                filled,
                *confusion.held_out,
                *counts,
            )
            p_value = np.where(advantage.score > 0, advantage.p_value() / 2, 1.0) * len(schedule.block_counts)
            probe_scores.p_value[:] = np.fmax(probe_scores.p_value, np.fmin(p_value, 1.0))
        return {self.probe.name: probe_scores} | {
            name: self._scores(metric, filled, counts, schedule) for name, counts in baselines.items()
        }

    def _count_predictions(self, parts: Sequence[BlockData], pending: Array, *, exclusive: bool) -> _ConfusionCounts:
        """Predict every record and count the outcomes."""
        coefficients = self.coefficients[:, pending].astype(np.float32)
        intercepts = self.intercepts[pending].astype(np.float32)
        found = _ConfusionCounts(len(pending))
        for activations, labels, lengths in parts:
            margins = self._select_units(activations) @ coefficients + intercepts
            predicted = np.arange(len(pending)) == margins.argmax(axis=1)[:, None] if exclusive else margins > 0
            found.add(predicted, labels[:, pending].astype(np.bool_), lengths)
        return found

    @staticmethod
    def _scores(metric: Callable[..., Array], filled: Array, counts: Array, schedule: AnalysisSchedule) -> Scores:
        estimate = jackknife(metric, filled, *counts)
        half = estimate.half_width(schedule.error)
        low, high = np.fmax(estimate.score - half, 0), np.fmin(estimate.score + half, 1)
        unknown = np.isnan(half)
        low, high = np.where(unknown, 0.0, low), np.where(unknown, 1.0, high)
        return Scores(*(each[None] for each in (estimate.score, low, high, np.zeros_like(half))))
