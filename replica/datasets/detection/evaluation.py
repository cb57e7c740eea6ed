"""How many of a table's errors are found, and how many findings are errors, where the clean table is known.

Rows are drawn at random and labelled whole from the clean table; the detector sees the dirty table and those rows. The
labelled rows are not scored. F1 is the harmonic mean of precision and recall over all other cells.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from replica.datasets.detection.detector import Detector
from replica.datasets.detection.labels import Labels
from replica.datasets.detection.table import Ints, Table, TableError

HANDFUL: Final = 5
"""So many rows are asked for at once."""


@dataclass(frozen=True, slots=True)
class Score:
    """The result with so many labelled rows in one draw; `seconds` are of processor time, measuring included."""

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
    """Scores for each number of labelled rows and each draw.

    Columns belong together by their names, or by their order if names differ. With `choose` rows are not drawn: the
    detector asks for them, a few at a time (`Findings.rows`), and there is one score for each number of rows.

    Raises:
        TableError: the tables do not have as many rows and columns.
    """
    if set(dirty.names) == set(clean.names):
        clean = Table(tuple(clean.columns[clean.names.index(name)] for name in dirty.names), clean.rows)
    if len(dirty.columns) != len(clean.columns) or dirty.rows != clean.rows:
        raise TableError(
            f"the tables do not have the same rows and columns: {dirty.rows} rows of {', '.join(dirty.names)}; "
            f"{clean.rows} rows of {', '.join(clean.names)}"
        )
    if max(rows) >= dirty.rows:
        raise TableError(f"{max(rows)} rows cannot be labelled and others scored: the table has {dirty.rows}")
    right = [[column.values[code] for code in column.codes] for column in clean.columns]
    wrong = np.array(
        [
            [column.values[code] != value for code, value in zip(column.codes, cells, strict=True)]
            for column, cells in zip(dirty.columns, right, strict=True)
        ]
    ).T
    began = time.process_time()
    detector = Detector(dirty, constraints)
    measuring = time.process_time() - began
    for count in rows:
        for draw in range(1 if choose else draws):
            began = time.process_time()
            if choose:
                chosen = _asked_for(detector, right, count)
            else:
                chosen = np.random.default_rng(draw).choice(dirty.rows, count, replace=False)
            found = detector.detect(labels_of(dirty, right, chosen)).wrong
            seconds = measuring + time.process_time() - began
            scored = np.ones(dirty.rows, dtype=bool)
            scored[chosen] = False
            hits = int((found & wrong)[scored].sum())
            claims, errors = int(found[scored].sum()), int(wrong[scored].sum())
            yield Score(
                count, draw, 2 * hits / max(claims + errors, 1), hits / max(claims, 1), hits / max(errors, 1), seconds
            )


def _asked_for(detector: Detector, right: Sequence[Sequence[str]], count: int) -> Ints:
    """The rows that the detector asks for, one handful after the other."""
    chosen: list[int] = []
    while len(chosen) < count:
        found = detector.detect(labels_of(detector.table, right, chosen) if chosen else None)
        chosen += found.rows(min(HANDFUL, count - len(chosen)))
    return np.array(chosen, dtype=np.int64)


def labels_of(dirty: Table, right: Sequence[Sequence[str]], rows: Iterable[int]) -> Labels:
    """The labels of whole rows, from the columns as they should be."""
    examples = {int(row): {name: cells[row] for name, cells in zip(dirty.names, right, strict=True)} for row in rows}
    return Labels.of(dirty, examples)
