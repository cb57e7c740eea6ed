"""What error detection finds and misses in a table, and its false alarms in the table's clean version."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from synod.datasets.detection import Detector, Table
from synod.datasets.detection.evaluation import accuracy, ground_truth, labels_of
from synod.datasets.detection.model import Settings
from synod.datasets.detection.table import Bits

REPEATS_MIN = 5
"""A right value is repeated if the clean column has it this often."""


class Accuracy(NamedTuple):
    """Means over the draws, with 5 % of the rows labelled. A share of nothing is NaN."""

    f1: float
    precision: float
    recall: float
    recall_repeated: float
    recall_unique: float
    suggested: float
    """The share of the findings that have a suggestion."""
    suggested_right: float
    f1_without_augmentation: float
    false_alarms: float
    """The findings in the clean table."""
    false_alarms_without_labels: float


def measure_accuracy(dirty: Table, clean: Table, draws: int) -> Accuracy:
    """Label the same rows as the learning curve's last point does, and score the others."""
    right, wrong = ground_truth(dirty, clean)
    own_cells, _ = ground_truth(clean, clean)
    repeated = np.array([_are_repeated(cells) for cells in right]).T
    detector, on_clean, results = Detector(dirty), Detector(clean), []
    for draw in range(draws):
        labelled, scored = np.split(np.random.default_rng(draw).permutation(dirty.rows), [max(dirty.rows // 20, 1)])
        labels = labels_of(dirty, right, labelled)
        found = detector.detect(labels)
        flagged, errors = found.wrong[scored], wrong[scored]
        cells = [(int(scored[at]), int(k)) for at, k in np.argwhere(flagged)]
        suggestions = [(found.suggestion(row, k), right[k][row]) for row, k in cells]
        unaugmented = detector.score(labels, Settings(augmented_evidence=0)).wrong[scored]
        results.append(
            (
                *accuracy(flagged, errors),
                _share(flagged[errors & repeated[scored]]),
                _share(flagged[errors & ~repeated[scored]]),
                _share([suggestion is not None for suggestion, _ in suggestions]),
                _share([suggestion == value for suggestion, value in suggestions if suggestion is not None]),
                accuracy(unaugmented, errors)[0],
                float(on_clean.detect(labels_of(clean, own_cells, labelled)).wrong.sum()),
            )
        )
    return Accuracy._make([*np.array(results).mean(axis=0).tolist(), int(on_clean.detect().wrong.sum())])


def _are_repeated(cells: Sequence[str]) -> list[bool]:
    counts = Counter(cells)
    return [counts[cell] >= REPEATS_MIN for cell in cells]


def _share(outcomes: Bits | Sequence[bool]) -> float:
    return float(np.mean(outcomes)) if len(outcomes) else float("nan")
