"""Isolated errors: labelled cells that say nothing about the other cells of their column.

A day's rainfall of 0.0 that was really 1.5 is a wrong measurement, and the other dry days are right. A label spreads
only if more speaks against its value: it is a placeholder, an outlier, a misspelling or in another format, or it was
wrong repeatedly. Users often label only errors, so their number alone is no evidence.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import Final

import numpy as np

from synod.datasets.detection.cells import Column
from synod.datasets.detection.dependencies import GROUP_MIN
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.repairs import abbreviates, fields_of
from synod.datasets.detection.table import Bits, Floats, Table
from synod.datasets.detection.values import are_similar, form, shape
from synod.datasets.missing_values import is_missing

SAMPLE_MIN: Final = 3
"""With this many cells labelled right, labels count as a sample, and not as a list of errors."""
LARGE_SAMPLE: Final = 10
"""So many labels of a column are a sample even if all are errors, provided that those of the table are one."""
USUAL_SHARE: Final = 0.9
"""The share of a column's other cells that must have one format, for a value in another to stand out."""
MODE_SHARE: Final = 0.1
"""A number in this share of a column's cells is too common to be doubted for one label, even in a sample."""

Label = tuple[str, bool, str | None]
"""A labelled value, whether it is wrong, and the right value if it is known."""


class ColumnEvidence:
    """What a column and its labels say against the values that are labelled wrong."""

    def __init__(self, column: Column, labels: Sequence[Label], *, is_table_sampled: bool) -> None:
        self._counts = dict(zip(column.values, column.counts.tolist(), strict=True))
        self._column, self._number = column, column.notation.number
        self._rows = len(column.codes)
        self._right = {value for value, wrong, _ in labels if not wrong}
        self._is_table_sampled = is_table_sampled
        has_right_cells = sum(not wrong for _, wrong, _ in labels) >= SAMPLE_MIN
        self._is_sample = has_right_cells or (is_table_sampled and len(labels) >= LARGE_SAMPLE)
        self._corrections: dict[str, list[str | None]] = {}
        for value, wrong, right in labels:
            if wrong:
                self._corrections.setdefault(value, []).append(right)

    def isolated_values(self) -> set[str]:
        """Return the recurring values whose labels must not be copied to their other cells."""
        found = {value for value in self._corrections if self._counts[value] >= GROUP_MIN and self._looks_right(value)}
        if not self._is_sample:
            return found
        # Cross-validation can weigh the labels of a sample, but not the only label of a value.
        return {each for each in found - self._right if self._counts[each] >= MODE_SHARE * self._rows}

    def misleading_values(self) -> set[str]:
        """Return the values from whose labels a classifier would learn that ordinary cells are wrong."""
        found = self.isolated_values()
        if not self._is_table_sampled:
            found |= {value for value in self._corrections if self._is_quantity(value) and self._looks_right(value)}
        return found

    def _looks_right(self, value: str) -> bool:
        rights = self._corrections[value]
        known = [right for right in rights if right is not None]
        is_repeated = len(known) > len(set(known)) or (self._is_sample and len(rights) > 1)
        if is_repeated or is_missing(value) or self._has_own_format(value):
            return False
        if self._is_quantity(value):
            number = self._number(value)
            is_respelt = any(self._number(each) == number or fields_of(each) == fields_of(value) for each in known)
            return not (self._is_far_out(number) or is_respelt)
        return not self._is_sample and not any(self._is_misspelling(value, each) for each in known)

    def _is_misspelling(self, value: str, right: str) -> bool:
        """``female`` resembles ``male``, but both are common. A misspelling is outnumbered, or has another form."""
        if not (are_similar(value, right) or abbreviates(value, right) or value.lower() == right.lower()):
            return False
        count = self._counts.get(right, 0)
        return not count or count >= GROUP_MIN * self._counts[value] or form(value) != form(right)

    def _is_quantity(self, value: str) -> bool:
        return not np.isnan(self._number(value)) and len(self._numbers) > GROUP_MIN

    def _is_far_out(self, number: float) -> bool:
        """Return True for a placeholder such as 999 or -1 among ages, which a gap separates from the other numbers."""
        others = self._numbers[self._numbers != number]
        low, high = np.quantile(others, [0.25, 0.75])
        return bool(np.abs(others - number).min() > (high - low) / 2 or number < 0 <= others[0])

    def _has_own_format(self, value: str) -> bool:
        """Return True if the column's other values are codes of another shape, or all have another form."""
        others = self._rows - self._counts[value]
        usual, count = self._shapes.most_common(1)[0]
        if "9" in usual and usual != shape(value) and count >= USUAL_SHARE * others and not self._is_quantity(value):
            return True
        # Numbers are exempt: 0 often stands beside 1.5.
        is_alone = self._forms[form(value)] == self._counts[value] and len(self._forms) == 2
        return is_alone and not self._is_quantity(value)

    @cached_property
    def _numbers(self) -> Floats:
        numbers = self._column.numbers
        return np.unique(numbers[~np.isnan(numbers)])

    @cached_property
    def _shapes(self) -> Counter[str]:
        shapes = Counter[str]()
        for value, count in self._counts.items():
            shapes[shape(value)] += count
        return shapes

    @cached_property
    def _forms(self) -> Counter[str]:
        forms = Counter[str]()
        for each, count in self._shapes.items():
            forms[form(each)] += count
        return forms


def is_sample(labels: Labels) -> bool:
    """Return True if several rows have cells that are labelled right."""
    return len(np.unique(labels.rows[labels.wrong == 0])) >= SAMPLE_MIN


def isolated_errors(table: Table, labels: Labels) -> Bits:
    """Return which labels are errors that only their own cell, and its group in a dependency, may learn from."""
    cells = labels.cells()
    by_column: dict[int, list[Label]] = {}
    for row, column, wrong, right in cells:
        by_column.setdefault(column, []).append((table.value(row, column), wrong, right))
    is_sampled = is_sample(labels)
    values = {
        column: ColumnEvidence(table.columns[column], each, is_table_sampled=is_sampled).misleading_values()
        for column, each in by_column.items()
    }
    return np.array([wrong and table.value(row, k) in values[k] for row, k, wrong, _ in cells], dtype=bool)
