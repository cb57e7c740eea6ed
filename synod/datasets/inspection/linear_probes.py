"""Linear probes of numeric hypotheses: ridge regression, scored by R² on held-out records.

Records are split as for logistic probes. The baseline always predicts the mean of the training labels.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, Final

import numpy as np

from synod.datasets.inspection.errors import InspectionError
from synod.datasets.inspection.measures import Scores
from synod.datasets.inspection.probes import BlockData, training_records
from synod.datasets.inspection.records import Array
from synod.datasets.inspection.resampling import BUCKETS, AnalysisSchedule, bucket_edges, jackknife

UNITS_MAX: Final = 8192
"""Maximum group size: the covariance matrix is held in memory and factorized."""


@dataclass(frozen=True)
class LinearProbe:
    """A ridge regression with scikit-learn's ``alpha``; ``groups`` is as in `LogisticProbe`."""

    alpha: float = 1.0
    precision: float = 0.05
    groups: Mapping[str, Sequence[int]] | None = None
    name: ClassVar[str] = "linear"
    judgement: ClassVar[str] = "R²"
    kinds: ClassVar[tuple[str, ...]] = ("numeric",)

    def __post_init__(self) -> None:
        if not (self.alpha > 0 and self.precision > 0):
            raise InspectionError("a linear probe's alpha and precision must be above 0")


class LinearProbeTrainer:
    """The linear probes of one group of units, for all numeric hypotheses."""

    def __init__(self, probe: LinearProbe, units: Array, hypotheses: int) -> None:
        if len(units) > UNITS_MAX:
            raise InspectionError(f"a linear probe takes at most {UNITS_MAX} units, not {len(units)}: give it groups")
        self.probe, self.units = probe, units
        self.coefficients = np.zeros((len(units), hypotheses))
        self.converged = np.ones(hypotheses, np.bool_)
        self._centre, self._means = np.zeros(len(units)), np.zeros(hypotheses)

    def fit(self, parts: Sequence[BlockData], pending: Array, share: float) -> None:
        """Fit on the training records of each block. ``share`` is the fraction of the data read so far."""
        cuts = [int(lengths[: training_records(len(lengths))].sum()) for _, _, lengths in parts]
        training = [(rows[:cut], labels[:cut]) for cut, (rows, labels, _) in zip(cuts, parts, strict=True)]
        self._centre = np.sum([x.sum(axis=0, dtype=float) for x, _ in training], axis=0)[self.units] / sum(cuts)
        self._means = np.sum([y.sum(axis=0, dtype=float) for _, y in training], axis=0) / sum(cuts)
        gram = np.eye(len(self.units)) * self.probe.alpha * share
        moments = np.zeros((len(self.units), len(pending)))
        for rows, labels in training:
            centred = rows[:, self.units] - self._centre
            gram += centred.T @ centred
            moments += centred.T @ (labels[:, pending] - self._means[pending])
        self.coefficients[:, pending] = np.linalg.lstsq(gram, moments, rcond=1e-14)[0]

    def evaluate(
        self, parts: Sequence[BlockData], pending: Array, schedule: AnalysisSchedule, *, complete: bool
    ) -> dict[str, Scores]:
        """Return the scores of the probe and of its baseline, (1, hypotheses) each."""
        # For training and held-out records: rows, labels, squared labels and squared errors, by bucket.
        training_sums, held_out_sums = np.zeros((2, 4, BUCKETS, len(pending)))
        for rows, labels, lengths in parts:
            wanted = labels[:, pending] - self._means[pending]
            errors = wanted - (rows[:, self.units] - self._centre) @ self.coefficients[:, pending]
            terms = np.stack([np.ones_like(wanted), wanted, wanted**2, errors**2])
            split = training_records(len(lengths))
            for sums, borders in (
                (training_sums, bucket_edges(lengths[:split])),
                (held_out_sums, bucket_edges(lengths[split:]) + sum(lengths[:split])),
            ):
                for bucket, (begin, end) in enumerate(itertools.pairwise(borders.astype(int))):
                    sums[:, bucket] += terms[:, begin:end].sum(axis=1)
        filled = held_out_sums[0, :, 0] > 0
        found = {}
        for name, errors in ((self.probe.name, held_out_sums[3]), ("mean", held_out_sums[2])):
            estimate = jackknife(_r2, filled, *held_out_sums[:3], errors)
            half = np.nan_to_num(estimate.half_width(schedule.error), nan=np.inf, posinf=np.inf)
            values = (estimate.score, estimate.score - half, np.fmin(estimate.score + half, 1), np.ones_like(half))
            found[name] = Scores(*(each[None] for each in values))
        probe_scores = found[self.probe.name]
        if not complete:
            # More data cannot raise the held-out score above the current training score.
            probe_scores.high[:] = np.fmin(
                probe_scores.high + np.fmax(_r2(*training_sums.sum(axis=1)) - probe_scores.score, 0), 1
            )
        advantage = jackknife(np.subtract, filled, held_out_sums[2], held_out_sums[3])
        probe_scores.p_value[:] = np.fmin(
            np.where(advantage.score > 0, advantage.p_value() / 2, 1.0) * len(schedule.block_counts), 1.0
        )
        return found


def _r2(rows: Array, labels: Array, squares: Array, errors: Array) -> Array:
    with np.errstate(divide="ignore", invalid="ignore"):
        variation = squares - labels**2 / rows
        return np.asarray(np.where(variation > 1e-9 * squares, 1 - errors / variation, np.nan))
