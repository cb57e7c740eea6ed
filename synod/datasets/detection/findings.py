"""Results of error detection: per-cell probabilities, suggested corrections, and active-learning queries."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from replica.extras import extra
from synod.datasets.detection.dependencies import Dependency, groups_of, present_codes
from synod.datasets.detection.table import Floats, Ints, Table, position
from synod.datasets.detection.values import form
from synod.datasets.detection.violations import Violation

CANDIDATES: Final = 30
"""Uncertain cells considered for each question."""
REPEAT_DISCOUNT: Final = 0.8
"""Discount per earlier question on the same column; applied twice more if the value has the same form."""

LABELLED_DISCOUNT: Final = 0.3
"""Discount on a cell's uncertainty per labelled cell of the same column and form."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A cell with its zero-based row, column name, value and error probability, or its score without labels."""

    row: int
    column: str
    value: str
    probability: float
    suggestion: str | None = None
    """The suggested correction, if a label, a repair or a dependency provides one."""


@dataclass(frozen=True, slots=True)
class Findings:
    """The result of error detection on a table.

    Attributes:
        table: The table that was checked.
        probabilities: Error probabilities, (rows, columns). Labelled cells have 0 or 1. Without labels, they are
            only scores that rank the cells.
        threshold: The probability at or above which a cell counts as an error.
        labelled: Boolean mask of the labelled cells.
        dependencies: The declared and discovered dependencies that the labels do not refute.
        suggested: Per column, the values and each row's index into them. Use `suggestion` to read it.
        violations: The declared constraints that do not hold, whatever the labels say.
    """

    table: Table
    probabilities: Floats
    threshold: float
    labelled: NDArray[np.bool_]
    dependencies: tuple[Dependency, ...] = ()
    suggested: Mapping[int, tuple[tuple[str, ...], Ints]] = field(default_factory=dict)
    violations: tuple[Violation, ...] = ()

    @property
    def wrong(self) -> NDArray[np.bool_]:
        """Boolean mask of the cells that count as errors."""
        return self.probabilities >= self.threshold

    def suggestion(self, row: int, column: int | str) -> str | None:
        """Return the suggested correction, or None if the cell is not an error or there is no suggestion."""
        place = position(column, self.table.names) if isinstance(column, str) else column
        if place not in self.suggested or self.probabilities[row, place] < self.threshold:
            return None
        values, codes = self.suggested[place]
        return values[codes[row]] if codes[row] >= 0 else None

    def worst(self, limit: int | None = None) -> list[Finding]:
        """Return the errors, most probable first."""
        return list(self._cells(np.where(self.wrong, self.probabilities, -1.0), limit))

    def questions(self, limit: int = 10) -> list[Finding]:
        """Return the most informative cells to label next: uncertain and diverse.

        A label generalizes to similar cells of its column, so those are ranked lower. No value is repeated.
        """
        uncertainty = 1 - np.abs(self.probabilities - self.threshold) / np.maximum(self.threshold, 1 - self.threshold)
        uncertainty[self.labelled] = -1.0
        distinct: set[tuple[str, str]] = set()
        candidates: list[tuple[float, Finding]] = []
        for each in self._cells(uncertainty, CANDIDATES * limit):
            if (each.column, each.value) not in distinct:
                distinct.add((each.column, each.value))
                candidates.append((float(uncertainty[each.row, self.table.names.index(each.column)]), each))
        chosen: list[Finding] = []
        asked = Counter[tuple[str, ...]]()
        while candidates and len(chosen) < limit:
            best = max(
                candidates,
                key=lambda one: (
                    one[0] * REPEAT_DISCOUNT ** (2 * asked[one[1].column, form(one[1].value)] + asked[(one[1].column,)])
                ),
            )
            candidates.remove(best)
            chosen.append(best[1])
            asked.update([(best[1].column, form(best[1].value)), (best[1].column,)])
        return chosen

    def rows(self, limit: int = 5) -> list[int]:
        """Return the most informative zero-based rows to label next: those with many uncertain cells of unlabelled
        forms.

        Label them completely and call again: several small rounds beat a random sample of the same size.
        """
        forms = np.empty(self.probabilities.shape, dtype=np.int64)
        known: dict[tuple[int, str], int] = {}
        for place, column in enumerate(self.table.columns):
            own = [known.setdefault((place, form(value)), len(known)) for value in column.values]
            forms[:, place] = np.array(own)[column.codes]
        seen = np.bincount(forms[self.labelled], minlength=len(known))
        uncertainty = 1 - np.abs(2 * self.probabilities - 1)
        unlabelled = ~self.labelled.all(axis=1)
        # A label decides its cell's whole group in a dependency, and a second one there adds nothing.
        groups = {
            each.column: groups_of([present_codes(self.table.columns[k]) for k in each.key]) + 1
            for each in self.dependencies
            if each.noisy
        }
        totals = {
            place: np.bincount(each, uncertainty[:, place]) * (np.arange(each.max() + 1) > 0)
            for place, each in groups.items()
        }
        chosen: list[int] = []
        while len(chosen) < min(limit, int(unlabelled.sum())):
            gain = np.where(self.labelled, 0.0, uncertainty * LABELLED_DISCOUNT ** seen[forms]).sum(axis=1)
            for place, each in groups.items():
                gain += totals[place][each]
            gain[~unlabelled | np.isin(np.arange(len(gain)), chosen)] = -1.0
            chosen.append(int(gain.argmax()))
            np.add.at(seen, forms[chosen[-1]], 1)
            for place, each in groups.items():
                totals[place][each[chosen[-1]]] = 0.0
        return chosen

    def to_pandas(self) -> Any:
        """Return the probabilities as a data frame with the table's columns."""
        with extra("data"):
            import pandas as pd

        return pd.DataFrame(self.probabilities, columns=list(self.table.names))

    def _cells(self, scores: Floats, limit: int | None) -> Iterator[Finding]:
        """Yield cells by descending score, skipping negative scores."""
        flat = scores.ravel()
        # Only the cells that can be among the first are sorted.
        lowest = max(np.partition(flat, -limit)[-limit], 0) if limit and 0 < limit < len(flat) else 0
        places = np.flatnonzero(flat >= lowest)
        for place in places[np.argsort(-flat[places], kind="stable")][:limit]:
            row, column = divmod(int(place), len(self.table.columns))
            value = self.table.value(row, column)
            yield Finding(
                row,
                self.table.names[column],
                value,
                float(self.probabilities[row, column]),
                self.suggestion(row, column),
            )
