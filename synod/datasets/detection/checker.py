"""Finds the rows that violate declared constraints. Unlike the features in `constraints`, this needs no model.

Of two rows that violate a constraint together, the one with more such conflicts is blamed, and both on a tie. For a
functional dependency, those are the rows that differ from the majority of their group. As in SQL, a missing value
joins no other row, and has no order. A cell that misses its declared type takes part in no constraint.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from synod.datasets.content.tables.checked import CheckedTable
from synod.datasets.content.tables.text_values import UNORDERED, open_placeholders
from synod.datasets.detection.comparisons import Columns, Comparison
from synod.datasets.detection.constraints import Constraint
from synod.datasets.detection.notation import normalize_text
from synod.datasets.detection.operands import ValueColumn
from synod.datasets.detection.table import Bits, Floats, Ints
from synod.datasets.detection.violations import Undecided, Violation
from synod.filestore.errors import Undecidable

PAIRS_MAX: Final = 100_000_000
"""If a constraint other than a dependency has more pairs of distinct rows, they are sampled."""

PAIRS_PER_CHUNK: Final = 1_000_000


class ConstraintChecker:
    """Checks constraints that were parsed with `names` on the decided values of a table."""

    def __init__(self, table: CheckedTable) -> None:
        self._table = table
        self._columns: dict[int, ValueColumn] = {}
        self.names = tuple(map(normalize_text, table.rows.column_names))
        self.type_violations = tuple(Violation(each.rule, each.rows) for each in table.misfits)

    def find_violations(self, constraints: Sequence[Constraint]) -> dict[Constraint, Violation]:
        """Return the constraints that are violated, are `Undecided`, or could only be checked on a sample."""
        found: dict[Constraint, Violation] = {}
        for constraint in constraints:
            text = _describe(constraint, self.names)
            try:
                rows, complete = self._check(constraint, np.arange(len(self._table.rows)))
                self._require_known_nulls(constraint, rows)
            except Undecidable as error:
                found[constraint] = Undecided(text, (), complete=False, reason=str(error))
                continue
            if len(rows) or not complete:
                found[constraint] = Violation(text, tuple(rows.tolist()), complete)
        return found

    def enforce(self, constraint: Constraint, probabilities: Floats, labelled: Bits, threshold: float) -> None:
        """Raise the most suspect cell to the threshold in each violation that no wrong cell explains.

        Arrays are (columns, rows). Nothing changes if a violating row is labelled right, which refutes the constraint.
        """
        joins = {each.left.column for each in constraint.predicates if each.joins}
        columns, rows = np.array(sorted(constraint.columns), np.int64), np.zeros(0, np.int64)
        with suppress(Undecidable):
            rows, _ = self._check(constraint, np.flatnonzero((probabilities[columns] < threshold).all(axis=0)))
        for _, is_placeholder in self._placeholder_rows(constraint):
            rows = rows[~is_placeholder[rows]]
        known = labelled[np.ix_(columns, rows)]
        if len(rows) and not known.all(axis=0).any():
            suspicion = probabilities[np.ix_(columns, rows)] - np.isin(columns, list(joins))[:, None] - 2 * known
            probabilities[columns[suspicion.argmax(axis=0)], rows] = threshold

    def _columns_of(self, constraint: Constraint) -> Columns:
        for position in constraint.columns.difference(self._columns):
            name = self._table.rows.column_names[position]
            self._columns[position] = ValueColumn(self._table.types[name], self._table.rows[name])
        return self._columns

    def _check(self, constraint: Constraint, among: Ints) -> tuple[Ints, bool]:
        """Return the violating rows of a part of the table, and whether all pairs were compared."""
        used = {self._table.rows.column_names[each] for each in constraint.columns}
        for misfits in (each for each in self._table.misfits if each.column in used):
            among = among[~np.isin(among, misfits.rows)]
        return _check(self._columns_of(constraint), constraint, among)

    def _require_known_nulls(self, constraint: Constraint, rows: Ints) -> None:
        """Raise `Undecidable` if rows violate a constraint only as long as a placeholder is a word."""
        for column, is_placeholder in self._placeholder_rows(constraint):
            if is_placeholder[rows].any() or (
                len(rows) and constraint.pairs and is_placeholder.any() and not constraint.symmetric
            ):
                raise open_placeholders(column.type, column.placeholders)

    def _placeholder_rows(self, constraint: Constraint) -> Iterator[tuple[ValueColumn, Bits]]:
        """Yield the columns in which a null would not satisfy a predicate that a placeholder does, with its rows.

        Among the words of a format that has null, a placeholder is one of them.
        """
        predicates = (each for each in constraint.predicates if each.matches_rows or not each.is_equality)
        for position in sorted({each.column for p in predicates for each in (p.left, p.right) if each.column >= 0}):
            column = self._columns_of(constraint)[position]
            if column.placeholders and (column.type.is_spelt or column.survey.kind == UNORDERED):
                listed = pa.array(column.placeholders, column.values.type)
                yield column, np.asarray(pc.is_in(column.values, listed))[column.codes]


def _describe(constraint: Constraint, names: Sequence[str]) -> str:
    """Return the text of a constraint. A dependency with several columns on its right is one constraint for each."""
    if "->" in constraint.text and not constraint.text.startswith("t1&"):
        return f"{constraint.text.partition('->')[0].strip()} -> {names[constraint.predicates[-1].left.column]}"
    return constraint.text


def _check(columns: Columns, constraint: Constraint, among: Ints) -> tuple[Ints, bool]:
    joins = [each.left.column for each in constraint.predicates if each.joins]
    comparisons = [Comparison(columns, each) for each in constraint.predicates if not each.joins]
    if not constraint.pairs:
        return among[_hold(comparisons, among, among)], True
    for column in (columns[each] for each in joins):
        is_present = column.is_present[column.codes[among]]
        among = among[is_present]
    if not len(among):
        return among, True
    # Equal rows are compared once. They are sorted by their join columns, so each group is contiguous.
    groups = _refine(np.zeros(len(among), np.int64), [columns[each] for each in joins], among)
    codes = _refine(groups, [columns[each] for each in sorted(constraint.columns.difference(joins))], among)
    _, first, inverse, counts = np.unique(codes, return_index=True, return_inverse=True, return_counts=True)
    begins = np.append(True, np.diff(groups[first]) != 0)
    others = [each for each in constraint.predicates if not each.joins]
    if not others:  # a rule of uniqueness
        blamed, complete = counts > 1, True
    elif constraint.symmetric and [each.name for each in others] == ["IQ"]:
        blamed, complete = _minorities(begins, counts), True
    else:
        blamed, complete = _most_conflicting(comparisons, among[first], begins, counts)
    return among[blamed[inverse.ravel()]], complete


def _refine(groups: Ints, columns: Sequence[ValueColumn], rows: Ints) -> Ints:
    """Divide groups of rows by their values in more columns. The new numbers keep the order of the old ones."""
    for column in columns:
        if groups.max() >= len(rows):  # renumbered, so that the product cannot overflow
            groups = np.unique(groups, return_inverse=True)[1]
        groups = groups * len(column.values) + column.equality_codes[column.codes[rows]]
    return groups


def _minorities(begins: Bits, counts: Ints) -> Bits:
    """Return which distinct rows are not the one most frequent of their group."""
    groups, starts = np.cumsum(begins) - 1, np.flatnonzero(begins)
    is_top = counts == np.maximum.reduceat(counts, starts)[groups]
    return np.asarray(~is_top | (np.bincount(groups, is_top)[groups] > 1))


def _most_conflicting(comparisons: list[Comparison], rows: Ints, begins: Bits, counts: Ints) -> tuple[Bits, bool]:
    groups = np.cumsum(begins) - 1
    starts, sizes = np.flatnonzero(begins)[groups], np.bincount(groups)[groups]
    complete = bool(sizes.sum() <= PAIRS_MAX)
    partners = sizes if complete else np.minimum(sizes, max(PAIRS_MAX // len(rows), 1))

    def conflicts() -> Iterator[tuple[Ints, Ints]]:
        step = max(PAIRS_PER_CHUNK // int(partners.max()), 1)
        for begin in range(0, len(rows), step):
            each = partners[begin : begin + step]
            left = np.repeat(np.arange(begin, begin + len(each)), each)
            number = np.arange(len(left)) - np.repeat(np.cumsum(each) - each, each)
            if not complete:
                size = sizes[left]
                spread = number * size // partners[left]
                number = (left + spread) % size
            right = starts[left] + number
            violated = _hold(comparisons, rows[left], rows[right]) & ((left != right) | (counts[left] > 1))
            yield from ((left[violated], right[violated]), (right[violated], left[violated]))

    degrees, blamed = np.zeros(len(rows)), np.zeros(len(rows), bool)
    for one, other in conflicts():
        degrees += np.bincount(one, counts[other], len(rows))
    for one, other in conflicts() if degrees.any() else ():
        blamed[one[degrees[one] >= degrees[other]]] = True
    return blamed, complete


def _hold(comparisons: list[Comparison], first: Ints, second: Ints) -> Bits:
    found = np.ones(len(first), bool)
    for comparison in comparisons:
        found[found] = comparison.holds(first[found], second[found])
    return found
