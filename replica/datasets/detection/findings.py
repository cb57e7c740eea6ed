"""What was found: for each cell the probability that it is wrong, and what follows from it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from replica.datasets.detection.dependencies import Dependency, groups_of, present_codes
from replica.datasets.detection.table import Floats, Ints, Table, position
from replica.datasets.detection.values import form

CANDIDATES: Final = 30
"""For each question so many doubtful cells are considered."""
LATER: Final = 0.8
"""So much less a cell is worth asking about for each question about its column; for each about its form, twice over."""

KNOWN: Final = 0.3
"""So much is left of what a doubtful cell could teach for each labelled one of its column and form."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A cell: its row from 0, its column, what it holds, and the probability that this is wrong."""

    row: int
    column: str
    value: str
    probability: float
    suggestion: str | None = None
    """The value that it should probably hold, if a label, a repair or a dependency gives one."""


@dataclass(frozen=True, slots=True)
class Findings:
    """The result for a table.

    Attributes:
        table: what was judged.
        probabilities: that a cell is wrong; a row for each of the table's, a column for each of its columns. Cells
            that were labelled have 0 or 1.
        threshold: from this probability on a cell counts as wrong.
        labelled: the cells that were labelled.
        dependencies: those that were declared or discovered, unless the labels refute them.
        suggested: by column, values and the index of each row's suggestion among them; read it with `suggestion`.
    """

    table: Table
    probabilities: Floats
    threshold: float
    labelled: NDArray[np.bool_]
    dependencies: tuple[Dependency, ...] = ()
    suggested: Mapping[int, tuple[tuple[str, ...], Ints]] = field(default_factory=dict)

    @property
    def wrong(self) -> NDArray[np.bool_]:
        """The cells that count as wrong."""
        return self.probabilities >= self.threshold

    def suggestion(self, row: int, column: int | str) -> str | None:
        """Return the value that a wrong cell should probably hold; None if it is not wrong, or nothing gives one."""
        place = position(column, self.table.names) if isinstance(column, str) else column
        if place not in self.suggested or self.probabilities[row, place] < self.threshold:
            return None
        values, codes = self.suggested[place]
        return values[codes[row]] if codes[row] >= 0 else None

    def worst(self, limit: int | None = None) -> list[Finding]:
        """The cells that count as wrong, the surest first."""
        return list(self._cells(np.where(self.wrong, self.probabilities, -1.0), limit))

    def questions(self, limit: int = 10) -> list[Finding]:
        """The cells whose labels would tell most: in doubt, and unlike each other.

        What was asked of one cell is soon known of others in its column that look like it; so these come later, and the
        same value never twice.
        """
        doubt = 1 - np.abs(self.probabilities - self.threshold) / np.maximum(self.threshold, 1 - self.threshold)
        doubt[self.labelled] = -1.0
        distinct: set[tuple[str, str]] = set()
        candidates: list[tuple[float, Finding]] = []
        for each in self._cells(doubt, CANDIDATES * limit):
            if (each.column, each.value) not in distinct:
                distinct.add((each.column, each.value))
                candidates.append((float(doubt[each.row, self.table.names.index(each.column)]), each))
        chosen: list[Finding] = []
        asked = Counter[tuple[str, ...]]()
        while candidates and len(chosen) < limit:
            best = max(
                candidates,
                key=lambda one: (
                    one[0] * LATER ** (2 * asked[one[1].column, form(one[1].value)] + asked[(one[1].column,)])
                ),
            )
            candidates.remove(best)
            chosen.append(best[1])
            asked.update([(best[1].column, form(best[1].value)), (best[1].column,)])
        return chosen

    def rows(self, limit: int = 5) -> list[int]:
        """The rows, from 0, whose labels would tell most: with many cells in doubt that look like none labelled yet.

        Label them whole, and ask again: a few at a time teach more than as many drawn at random.
        """
        forms = np.empty(self.probabilities.shape, dtype=np.int64)
        known: dict[tuple[int, str], int] = {}
        for place, column in enumerate(self.table.columns):
            own = [known.setdefault((place, form(value)), len(known)) for value in column.values]
            forms[:, place] = np.array(own)[column.codes]
        seen = np.bincount(forms[self.labelled], minlength=len(known))
        doubt = 1 - np.abs(2 * self.probabilities - 1)
        open_ = ~self.labelled.all(axis=1)
        # A label decides its cell's whole group in a dependency, and a second one there adds nothing.
        groups = {
            each.column: groups_of([present_codes(self.table.columns[k]) for k in each.key]) + 1
            for each in self.dependencies
            if each.noisy
        }
        totals = {
            place: np.bincount(each, doubt[:, place]) * (np.arange(each.max() + 1) > 0)
            for place, each in groups.items()
        }
        chosen: list[int] = []
        while len(chosen) < min(limit, int(open_.sum())):
            worth = np.where(self.labelled, 0.0, doubt * KNOWN ** seen[forms]).sum(axis=1)
            for place, each in groups.items():
                worth += totals[place][each]
            worth[~open_ | np.isin(np.arange(len(worth)), chosen)] = -1.0
            chosen.append(int(worth.argmax()))
            np.add.at(seen, forms[chosen[-1]], 1)
            for place, each in groups.items():
                totals[place][each[chosen[-1]]] = 0.0
        return chosen

    def to_pandas(self) -> Any:
        """The probabilities as a frame with the table's columns."""
        import pandas as pd

        return pd.DataFrame(self.probabilities, columns=list(self.table.names))

    def _cells(self, scores: Floats, limit: int | None) -> Iterator[Finding]:
        """The cells of the highest scores; those below 0 are left out."""
        order = np.argsort(-scores, axis=None, kind="stable")
        for place in order[: min(int((scores >= 0).sum()), limit if limit is not None else scores.size)]:
            row, column = divmod(int(place), len(self.table.columns))
            value = self.table.value(row, column)
            yield Finding(
                row,
                self.table.names[column],
                value,
                float(self.probabilities[row, column]),
                self.suggestion(row, column),
            )
