"""The face of the package: `detect` judges every cell of a table from a few rows that somebody has looked at."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from typing import Any

import numpy as np
from threadpoolctl import threadpool_limits

from replica.datasets.detection.constraints import parse
from replica.datasets.detection.dependencies import discover
from replica.datasets.detection.findings import Findings
from replica.datasets.detection.labels import Labels
from replica.datasets.detection.model import Model
from replica.datasets.detection.predictions import Predictions
from replica.datasets.detection.profile import Profile
from replica.datasets.detection.progress import Progress, silent
from replica.datasets.detection.propagation import propagate
from replica.datasets.detection.table import Table
from replica.datasets.detection.voting import GroupVote

THRESHOLD = 0.5
"""From this probability on a cell counts as wrong: probabilities are calibrated."""


class Detector:
    """A table measured once, to be judged from one set of labels after another."""

    def __init__(
        self, table: Any, constraints: Iterable[str] | None = None, *, progress: Progress | None = None
    ) -> None:
        """Measure a table; see `detect` for the arguments and errors."""
        self._progress = report = progress or silent
        report("reading the table", 0, 1)
        self.table = Table.of(table)
        rules = parse(constraints or (), self.table.names)
        with threadpool_limits(limits=1, user_api="blas"):  # the matrices are small: more threads wait for each other
            profile = Profile(self.table, rules, report)
            report("training", 0, 1)
            self._model = Model(profile)
        self._dependencies = discover(self.table, rules, functools.partial(report, "finding dependencies"))

    def detect(self, examples: Any = None) -> Findings:
        """Judge every cell from these examples; without any, from dependencies and what errors look like anywhere."""
        table, labels = self.table, Labels.of(self.table, examples)
        shape = len(table.columns), table.rows
        self._progress("scoring cells", 0, 1)
        with threadpool_limits(limits=1, user_api="blas"):
            predictions = Predictions(table, self._model.judge(labels).reshape(shape))
            dependencies = []
            for done, each in enumerate(self._dependencies):
                self._progress("checking dependencies", done, len(self._dependencies))
                dependencies.append(GroupVote(table, each).apply(labels, predictions))
        self._progress("applying labels", 0, 1)
        propagate(table, labels, predictions)
        predictions.overrule(labels)
        labelled = np.zeros(shape, dtype=bool)
        labelled[labels.columns, labels.rows] = True
        return Findings(
            table,
            predictions.probabilities.T.copy(),
            THRESHOLD,
            labelled.T.copy(),
            dependencies=tuple(each for each in dependencies if each.confidence > THRESHOLD),
            suggested={column: (predictions.values(column), codes) for column, codes in predictions.suggested.items()},
        )


def detect(
    table: Any, examples: Any = None, constraints: Iterable[str] | None = None, *, progress: Progress | None = None
) -> Findings:
    """For each cell of a table the probability that it is wrong.

    Args:
        table: a frame of pandas or Polars, a table of Arrow, or a mapping of column names to values.
        examples: rows as they should be, by their position from 0: a mapping, or a pandas frame with that index. Ten
            to a hundred rows are enough, right ones and wrong ones as they come. Without any, the judgement rests on
            the dependencies that the table shows, and on errors that were made up.
        constraints: rules that the table should keep, each a line such as ``ZipCode -> City``, or a denial constraint.
        progress: called with the name of the current stage, its steps done, and its steps in all.

    Raises:
        TableError: the table, the examples or a constraint cannot be used.
    """
    return Detector(table, constraints, progress=progress).detect(examples)
