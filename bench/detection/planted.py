"""Errors that only the rest of a row reveals, planted in one column of a real table."""

from __future__ import annotations

from decimal import Decimal
from random import Random
from typing import Final, NamedTuple

import numpy as np

from synod.datasets.detection import Detector, Table
from synod.datasets.detection.error_injection import inject_errors
from synod.datasets.detection.evaluation import accuracy, ground_truth, labels_of

AMOUNT_KINDS: Final = ("thousands", "tenfold", "other row")
CATEGORY_KINDS: Final = ("other category",)
PLANTED_SHARE: Final = 0.02
TYPO_SHARE: Final = 0.01
"""The share of the other columns' cells that get a typo, so that the labels show another kind of error."""


class PlantedAccuracy(NamedTuple):
    """Means over the draws, within the column and on the unlabelled rows."""

    precision_without_labels: float
    recall_without_labels: float
    precision: float
    recall: float


def plant_errors(clean: Table, place: int, kind: str, seed: int) -> Table:
    """Return a copy with errors of one kind in the column at ``place``, and typos in the other columns."""
    rng, column = Random(seed), clean.columns[place]
    cells = [column.values[code] for code in column.codes]
    present = [row for row, code in enumerate(column.codes) if column.is_present[code]]
    categories = [value for value, is_present in zip(column.values, column.is_present, strict=True) if is_present]
    for row in rng.sample(present, round(PLANTED_SHARE * len(present))):
        if kind == "other category":
            cells[row] = rng.choice([each for each in categories if each != cells[row]])
        elif kind == "other row":
            cells[row] = clean.value(rng.choice(present), place)
        elif (number := column.notation.exact(cells[row])) is not None:
            scaled = number * (10 if kind == "tenfold" else Decimal("0.001"))
            cells[row] = format(scaled if kind == "tenfold" else scaled.normalize(), "f")
    others = Table(clean.columns[:place] + clean.columns[place + 1 :], clean.rows)
    columns = list(inject_errors(others, ["typos"], TYPO_SHARE, seed).columns)
    columns.insert(place, Table.from_cells([column.name], [cells]).columns[0])
    return Table(tuple(columns), clean.rows)


def measure_planted(clean: Table, place: int, kind: str, draws: int) -> PlantedAccuracy:
    """Each draw plants other errors, and labels another 5 % of the rows."""
    results = []
    for draw in range(draws):
        dirty = plant_errors(clean, place, kind, seed=draw)
        right, wrong = ground_truth(dirty, clean)
        labelled, scored = np.split(np.random.default_rng(draw).permutation(dirty.rows), [max(dirty.rows // 20, 1)])
        detector = Detector(dirty)
        found = detector.detect(), detector.detect(labels_of(dirty, right, labelled))
        results.append([accuracy(each.wrong[scored, place], wrong[scored, place])[1:] for each in found])
    return PlantedAccuracy._make(np.mean(results, axis=0).ravel().tolist())
