"""Measurement of learning curves, and leave-one-table-out selection among settings and thresholds."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np

from synod.datasets.detection import Detector, Table
from synod.datasets.detection.evaluation import accuracy, ground_truth, labels_of
from synod.datasets.detection.model import Settings
from synod.datasets.detection.table import Floats

THRESHOLDS: Final = (0.3, 0.4, 0.5, 0.6, 0.7)
FALL_MAX: Final = 0.01
"""How far more labels may lower a table's mean F1."""


def label_counts(rows: int) -> list[int]:
    """Return the numbers of labelled rows on a curve, from none to 5 %."""
    most = max(rows // 20, 1)
    return [*(count for count in (0, 5, 10, 20, 50, 200, 500, 2000) if count < most), most]


def measure(dirty: Table, clean: Table, candidates: Sequence[Settings], draws: int) -> Floats:
    """Return mean F1, precision and recall on the unlabelled rows, as (candidates, thresholds, label counts, 3).

    Within a draw, each set of labelled rows contains the one before.
    """
    right, wrong = ground_truth(dirty, clean)
    detector, counts = Detector(dirty), label_counts(dirty.rows)
    scores = np.zeros((draws, len(candidates), len(THRESHOLDS), len(counts), 3))
    for draw, candidate, step in np.ndindex(draws, len(candidates), len(counts)):
        labelled, scored = np.split(np.random.default_rng(draw).permutation(dirty.rows), [counts[step]])
        found = detector.score(labels_of(dirty, right, labelled), candidates[candidate]).probabilities[scored]
        scores[draw, candidate, :, step] = [accuracy(found >= each, wrong[scored]) for each in THRESHOLDS]
    return np.asarray(scores.mean(axis=0))


def largest_fall(curve: Floats) -> float:
    """Return how far a curve falls below any earlier point."""
    return float((np.maximum.accumulate(curve) - curve).max())


def leave_one_out(results: Sequence[Floats]) -> Iterator[tuple[int, int]]:
    """Yield for each result of `measure` the candidate and threshold with the best mean F1 on the other tables."""
    f1 = np.array([each[:, :, 1:, 0].mean(axis=2) for each in results])
    for own in f1:
        yield divmod(int((f1.sum(axis=0) - own).argmax()), len(THRESHOLDS))
