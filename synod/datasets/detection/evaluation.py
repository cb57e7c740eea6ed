"""Evaluates error detection against a clean table: precision, recall and F1.

Randomly sampled rows are labelled from the clean table. The detector sees the dirty table and those labels, and is
scored on the cells of all other rows.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from synod.datasets.detection.detector import Detector
from synod.datasets.detection.labels import SAMPLE_ROWS, Labels, find_reordering
from synod.datasets.detection.table import Bits, Ints, Table, TableError

ROWS_PER_ROUND: Final = 5
"""Rows labelled in each round of active learning."""


@dataclass(frozen=True, slots=True)
class Score:
    """The result of one sample of labelled rows. `seconds` is CPU time, including profiling."""

    rows: int
    draw: int
    f1: float
    precision: float
    recall: float
    seconds: float


def evaluate(
    dirty: Table,
    clean: Table,
    *,
    rows: Sequence[int] = (100, 20, 10),
    draws: int = 10,
    constraints: Iterable[str] | None = None,
    choose: bool = False,
) -> Iterator[Score]:
    """Yield a score for each number of labelled rows and each random sample.

    Columns are matched by name, or by position if the names differ. With `choose`, rows are selected by active learning
    (`Findings.rows`), and there is one score for each number of rows.

    Raises:
        TableError: The tables differ in shape, or no row would be left to score.
    """
    right, wrong = ground_truth(dirty, clean)
    if max(rows) >= dirty.rows:
        raise TableError(f"{max(rows)} rows cannot be labelled and others scored: the table has {dirty.rows}")
    started = time.process_time()
    detector = Detector(dirty, constraints)
    profiling_s = time.process_time() - started
    for count in rows:
        for draw in range(1 if choose else draws):
            started = time.process_time()
            if choose:
                chosen = _choose_rows(detector, right, count)
            else:
                chosen = np.random.default_rng(draw).choice(dirty.rows, count, replace=False)
            found = detector.detect(labels_of(dirty, right, chosen)).wrong
            seconds = profiling_s + time.process_time() - started
            scored = np.ones(dirty.rows, dtype=bool)
            scored[chosen] = False
            yield Score(count, draw, *accuracy(found[scored], wrong[scored]), seconds)


def ground_truth(dirty: Table, clean: Table) -> tuple[list[list[str]], Bits]:
    """Return the clean columns, and which cells are wrong as (rows, columns). Raises `TableError`."""
    if set(dirty.names) == set(clean.names):
        clean = Table(tuple(clean.columns[clean.names.index(name)] for name in dirty.names), clean.rows)
    if len(dirty.columns) != len(clean.columns) or dirty.rows != clean.rows:
        raise TableError(
            f"the tables do not have the same rows and columns: {dirty.rows} rows of {', '.join(dirty.names)}; "
            f"{clean.rows} rows of {', '.join(clean.names)}"
        )
    right = [[column.values[code] for code in column.codes] for column in clean.columns]
    sample = range(0, dirty.rows, -(-dirty.rows // SAMPLE_ROWS))
    if moved := find_reordering(dirty, {(row, k): cells[row] for row in sample for k, cells in enumerate(right)}):
        raise TableError(f"the tables do not have their rows in the same order ({moved}): sort both alike")
    wrong = np.array(
        [
            [column.values[code] != value for code, value in zip(column.codes, cells, strict=True)]
            for column, cells in zip(dirty.columns, right, strict=True)
        ]
    ).T
    return right, wrong


def accuracy(found: Bits, wrong: Bits) -> tuple[float, float, float]:
    """Return F1, precision and recall."""
    hits, flagged, errors = int((found & wrong).sum()), int(found.sum()), int(wrong.sum())
    return 2 * hits / max(flagged + errors, 1), hits / max(flagged, 1), hits / max(errors, 1)


def _choose_rows(detector: Detector, right: Sequence[Sequence[str]], count: int) -> Ints:
    """Select rows to label by active learning."""
    chosen: list[int] = []
    while len(chosen) < count:
        found = detector.detect(labels_of(detector.table, right, chosen) if chosen else None)
        chosen += found.rows(min(ROWS_PER_ROUND, count - len(chosen)))
    return np.array(chosen, dtype=np.int64)


def labels_of(dirty: Table, right: Sequence[Sequence[str]], rows: Iterable[int]) -> Labels:
    """Return labels for whole rows, given the clean columns."""
    examples = {int(row): {name: cells[row] for name, cells in zip(dirty.names, right, strict=True)} for row in rows}
    return Labels.of(dirty, examples)
