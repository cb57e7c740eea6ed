"""The error probability and suggested correction of each table cell, which later stages of detection revise."""

from __future__ import annotations

import numpy as np

from synod.datasets.detection.labels import Labels
from synod.datasets.detection.table import Floats, Ints, Table


class Predictions:
    """The predictions for all cells. Arrays are (columns, rows)."""

    def __init__(self, table: Table, prior: Floats) -> None:
        self._table = table
        self.prior = prior
        """The probabilities that the model gave."""
        self.probabilities = prior.copy()
        self.supported = np.zeros(prior.shape, dtype=bool)
        """Cells that agree with their group in a dependency."""
        self.contextual = np.zeros(prior.shape, dtype=bool)
        """Cells that a dependency covers: if one is wrong, the same value may be right in another row."""
        self.suggested: dict[int, Ints] = {}
        """For each column with suggestions, the `code` of each row's, or -1."""
        self._codes: dict[int, dict[str, int]] = {}

    def code(self, column: int, value: str) -> int:
        """Return the code of a value in a column; a value that the column lacks gets a new one."""
        if column not in self._codes:
            self._codes[column] = {each: i for i, each in enumerate(self._table.columns[column].values)}
        return self._codes[column].setdefault(value, len(self._codes[column]))

    def values(self, column: int) -> tuple[str, ...]:
        """Return the values of a column by their codes."""
        return tuple(self._codes.get(column, self._table.columns[column].values))

    def suggest(self, column: int, codes: Ints) -> None:
        """Record suggestions for the cells that have none yet."""
        codes = np.where(codes == self._table.columns[column].codes, -1, codes)
        earlier = self.suggested.get(column, codes)
        self.suggested[column] = np.where(earlier >= 0, earlier, codes)

    def apply_labels(self, labels: Labels) -> None:
        """Override the predictions of labelled cells with their labels."""
        self.probabilities[labels.columns, labels.rows] = labels.wrong
        for row, column, wrong, right in zip(
            labels.rows, labels.columns.tolist(), labels.wrong, labels.right, strict=True
        ):
            if wrong and right is not None:
                if column not in self.suggested:
                    self.suggested[column] = np.full(self._table.rows, -1)
                self.suggested[column][row] = self.code(column, right)
