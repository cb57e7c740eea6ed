"""Label propagation: a table cell's label also holds for identical values, and for those that need the same repair.

The classifier misses frequent errors, which look normal. Propagation has three limits. A label reaches equal values
only if something else speaks against them too. A value that a functional dependency shows to be in the wrong row may be
correct in others. A repair (`repairs`) is used only if the labels support it and its result is plausible.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

import numpy as np

from synod.datasets.detection.cells import Column
from synod.datasets.detection.dependencies import GROUP_MIN
from synod.datasets.detection.isolation import ColumnEvidence, Label, is_sample
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.repairs import Repair, Template, abbreviates, examples_needed, fields_of, repairs
from synod.datasets.detection.table import Bits, Floats, Table
from synod.datasets.detection.values import CHARACTERS_MAX, are_similar, form, shape
from synod.datasets.missing_values import is_missing

MODEL_WEIGHT: Final = 0.25
"""The weight of the classifier's probability, where one label of a similar cell has weight 1."""
RELIABLE: Final = 0.75
"""Minimum precision of a repair on the labelled cells that it changes."""
REPAIRS_MAX: Final = 16
"""Maximum number of repairs applied to one column."""
PAIRS_MAX: Final = 200
"""Maximum number of distinct labelled errors per column from which repairs are learned."""


def propagate(table: Table, labels: Labels, predictions: Predictions) -> None:
    """Revise the predictions of every column that has a labelled error."""
    columns = {}
    misplaced = False
    for place in np.unique(labels.columns[labels.wrong > 0]).tolist():
        indices = np.flatnonzero(labels.columns == place)
        column_labels = [(table.value(labels.rows[i], place), bool(labels.wrong[i]), labels.right[i]) for i in indices]
        labelled = _LabelledColumn(table.columns[place], column_labels, is_table_sampled=is_sample(labels))
        columns[place] = labelled, predictions.contextual[place, labels.rows[indices]].tolist()
        supported = {
            labelled.column.values[code] for code in np.unique(labelled.column.codes[predictions.supported[place]])
        }
        misplaced |= any(
            wrong and labelled.well_formed(value, right) and (value in labelled.right or value in supported)
            for value, wrong, right in column_labels
        )
    for place, (labelled, contextual) in columns.items():
        _by_repair(labelled, place, predictions)
        _by_value(labelled, place, contextual, predictions, misplaced=misplaced)


class _LabelledColumn:
    """A column with its labels, and the formats of its correct values."""

    def __init__(self, column: Column, labels: Sequence[Label], *, is_table_sampled: bool) -> None:
        self.column, self.labels = column, labels
        self.right = {right if wrong else value for value, wrong, right in labels if right is not None or not wrong}
        self.right_shapes = {shape(value) for value in self.right if value is not None}
        self.right_forms = {form(value) for value in self.right if value is not None}
        self.counts = dict(zip(column.values, column.counts.tolist(), strict=True))
        self._ranges: dict[str, dict[int, tuple[int, int]]] = {}
        self.isolated = ColumnEvidence(column, labels, is_table_sampled=is_table_sampled).isolated_values()

    def apply(self, repair: Repair, value: str) -> str | None:
        """Return the repaired value, or None if the repair changes nothing or gives an implausible result."""
        if is_missing(value) or (repaired := repair(value)) == value:
            return None
        if isinstance(repair, Template) and form(repaired) == repair.form:
            # Exchanged numbers, such as day and month, must fit their new places.
            ranges = self._field_ranges(repair.form)
            if not all(ranges[k][0] <= number <= ranges[k][1] for k, number in _numbers(repaired) if k in ranges):
                return None
        return repaired

    def distinctive(self, value: str, repaired: str) -> bool:
        """Return True if one example suffices: correct values resemble ``repaired``, and none resembles ``value``."""
        if form(value) != form(repaired):
            return form(value) not in self.right_forms and form(repaired) in self.right_forms
        if value.isdecimal():
            return self.right_shapes == {shape(repaired)} != {shape(value)}
        return repaired in self.counts and value not in self.right and not self.well_formed(value, repaired)

    def well_formed(self, value: str, right: str | None) -> bool:
        """Return True if a wrong value could be correct in another row, unlike a corruption or a placeholder."""
        if is_missing(value) or form(value) not in self.right_forms:
            return False
        return right is None or _numbers(value) != _numbers(right) or not are_similar(value, right)

    def interchangeable(self, value: str, right: str) -> bool:
        """Return True if a wrong value and its correction look like two categories of the column."""
        if self.right == {right} or abbreviates(value, right) or sorted(value) == sorted(right):
            return False
        return bool(min(self.counts[value], self.counts.get(right, 0)) >= GROUP_MIN)

    def _field_ranges(self, wanted: str) -> dict[int, tuple[int, int]]:
        if wanted not in self._ranges:
            ranges = self._ranges[wanted] = {}
            for value in (*self.column.values, *self.right):
                for k, number in _numbers(value) if value and form(value) == wanted else ():
                    low, high = ranges.get(k, (number, number))
                    ranges[k] = min(low, number), max(high, number)
        return self._ranges[wanted]


def _numbers(value: str) -> list[tuple[int, int]]:
    return [(k, int(field)) for k, field in enumerate(fields_of(value[:CHARACTERS_MAX])) if field.isdecimal()]


def _reliable_repairs(labelled: _LabelledColumn) -> list[tuple[Repair, int, int, int]]:
    """Return (repair, distinct examples, labelled errors fixed, correct cells changed) tuples, best first."""
    pairs = list(
        dict.fromkeys((value, right) for value, wrong, right in labelled.labels if wrong and right is not None)
    )
    learned = Counter(repair for pair in pairs[:PAIRS_MAX] for repair in repairs(*pair))
    found = []
    covered: set[str] = set()
    for repair, examples in learned.most_common():
        changed = [
            (each, result) for each in labelled.labels if (result := labelled.apply(repair, each[0])) is not None
        ]
        fixed = {value for (value, _, right), result in changed if result == right}
        hits = sum(wrong and right in {None, result} for (_, wrong, right), result in changed)
        misses = sum(not wrong for (_, wrong, _), _ in changed)
        # A repair that fixes no new example is redundant, unless it applies more widely.
        if fixed and hits >= RELIABLE * (hits + misses) and (fixed - covered or hits + misses == len(changed)):
            found.append((repair, examples if fixed - covered else 1, hits, misses))
            covered |= fixed
    return found[:REPAIRS_MAX]


def _by_repair(labelled: _LabelledColumn, place: int, predictions: Predictions) -> None:
    column = labelled.column
    # For each distinct value: the wrong and right labels of the values like it, and its repaired value.
    hits, misses = np.zeros((2, len(column.values)))
    repaired = np.full(len(column.values), -1)
    for repair, examples, wrong, right in _reliable_repairs(labelled):
        unfit = []
        established = examples >= examples_needed(repair) + right
        for code in np.flatnonzero(repaired < 0).tolist():
            value = column.values[code]
            if value in labelled.isolated and not established:
                continue
            if (result := labelled.apply(repair, value)) is None:
                if established and not hits[code] and isinstance(repair, Template) and form(value) == repair.form:
                    unfit.append(code)
                continue
            known = labelled.counts.get(result, 0) > labelled.counts[value]
            plausible = known or form(result) in labelled.right_forms or not isinstance(repair, Template)
            if labelled.distinctive(value, result) or (established and plausible):
                if not hits[code]:
                    hits[code], misses[code] = wrong, right
                regular = form(result) in labelled.right_forms or 2 * len(labelled.right_forms) > len(labelled.right)
                if known or (regular and examples_needed(repair) < np.inf):
                    repaired[code] = predictions.code(place, result)
            elif known and _numbers(value) == _numbers(result):
                repaired[code] = predictions.code(place, result)
        # Values of the same form that cannot be repaired are scored by their own labels.
        exempt = {column.values[code] for code in unfit}
        answers = [is_wrong for value, is_wrong, _ in labelled.labels if value in exempt]
        misses[unfit] = 0 if any(answers) else len(answers) + 1
    # One error that contradicts a dependency says nothing about the values that the dependency supports.
    supported = _supported_values(column, place, predictions)
    if not any(wrong and supported[predictions.code(place, value)] for value, wrong, _ in labelled.labels):
        hits[supported & (hits == 1)] = 0
    _blend(predictions, place, hits[column.codes], misses[column.codes])
    predictions.suggest(place, repaired[column.codes])


def _by_value(
    labelled: _LabelledColumn, place: int, contextual: Sequence[bool], predictions: Predictions, *, misplaced: bool
) -> None:
    """Propagate labels to identical values. ``misplaced`` means that some errors are valid values of other rows."""
    column = labelled.column
    hits, misses = np.zeros((2, len(column.values)))
    anywhere, corrupt, swapped = np.zeros((3, len(column.values)), dtype=bool)
    corrections: dict[int, set[str]] = {}
    supported = _supported_values(column, place, predictions)
    for (value, wrong, right), explained in zip(labelled.labels, contextual, strict=True):
        code = predictions.code(place, value)
        (hits if wrong else misses)[code] += 1
        if wrong and right is not None:
            corrections.setdefault(code, set()).add(right)
            swapped[code] |= not explained and labelled.interchangeable(value, right)
        # A misspelling or another format is wrong in any row; a well-formed value may just be misplaced.
        valid_elsewhere = explained and supported[code] and form(value) in labelled.right_forms
        corrupt[code] |= wrong and not valid_elsewhere and not labelled.well_formed(value, right)
        anywhere[code] |= corrupt[code] or (wrong and not explained)
    wrong_codes = set(np.flatnonzero(hits))
    # Do not propagate an error label if the same value is correct in another row.
    hits[[predictions.code(place, value) for value in labelled.right if value in labelled.counts]] = 0
    # One label cannot tell a swapped value from one that is always wrong, and cannot be cross-validated.
    swapped |= misplaced or 2 * len(column.values) > len(column.codes)
    hits[(hits == 1) & swapped & ~corrupt] = 0
    hits[[predictions.code(place, value) for value in labelled.isolated]] = 0
    reach = anywhere[column.codes] | ~predictions.supported[place]
    # If a missing value was only ever labelled correct, the column is probably optional.
    gaps = [code for code in np.flatnonzero(misses) if is_missing(column.values[code]) and code not in wrong_codes]
    exempt = np.isin(column.codes, gaps) & ~predictions.contextual[place]
    _blend(predictions, place, hits[column.codes] * reach, misses[column.codes] * exempt)
    suggested = np.full(len(column.values), -1)
    for code, values in corrections.items():
        value, right = column.values[code], min(values)
        # A placeholder hides a different value in each row, so one example does not determine its correction.
        related = not is_missing(value) and (value[:1].lower() == right[:1].lower() or are_similar(value, right))
        if len(values) == 1 and hits[code] and (related or hits[code] > 1 or labelled.right == {right}):
            suggested[code] = predictions.code(place, right)
    predictions.suggest(place, np.where(reach, suggested[column.codes], -1))


def _supported_values(column: Column, place: int, predictions: Predictions) -> Bits:
    """Return which distinct values agree with a dependency in most of their rows."""
    return np.bincount(column.codes, predictions.supported[place], len(column.values)) > column.counts / 2


def _blend(predictions: Predictions, place: int, hits: Floats, misses: Floats) -> None:
    before = predictions.probabilities[place]
    predictions.probabilities[place] = (hits + MODEL_WEIGHT * before) / (hits + misses + MODEL_WEIGHT)
