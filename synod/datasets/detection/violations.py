"""The rows that violate declared constraints. Unlike the features in `constraints`, this needs no model.

Of two rows that violate a constraint together, the one with more such conflicts is blamed, and both on a tie. For a
functional dependency, those are the rows that differ from the majority of their group. As in SQL, a missing value
joins no other row, and has no order.
"""

from __future__ import annotations

import operator
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from synod.datasets.detection.cells import are_present
from synod.datasets.detection.constraints import Constraint, Operand, Predicate, normalizers, operand_values
from synod.datasets.detection.notation import number_of_key
from synod.datasets.detection.table import Bits, Floats, Ints, Table

PAIRS_MAX: Final = 100_000_000
"""If a constraint other than a dependency has more pairs of distinct rows, they are sampled."""

PAIRS_PER_CHUNK: Final = 1_000_000
ROWS_SHOWN: Final = 5

_OPERATORS: Final = {
    "EQ": operator.eq,
    "IQ": operator.ne,
    "LT": operator.lt,
    "GT": operator.gt,
    "LTE": operator.le,
    "GTE": operator.ge,
}


@dataclass(frozen=True, slots=True)
class Violation:
    """A declared constraint, and the zero-based rows that violate it."""

    constraint: str
    rows: tuple[int, ...]
    complete: bool = True
    """False if there were too many pairs of rows to compare them all."""

    def summary(self) -> str:
        """Return the number of rows and the first of them, counted from 1."""
        first = ", ".join(str(row + 1) for row in self.rows[:ROWS_SHOWN]) + ", …" * (len(self.rows) > ROWS_SHOWN)
        count = f"{len(self.rows)} row{'s' * (len(self.rows) != 1)}" + (f" ({first})" if first else "")
        return count if self.complete else f"{count} in a sample of the pairs"


def find_violations(table: Table, constraints: Sequence[Constraint]) -> dict[Constraint, Violation]:
    """Return the constraints that are violated, or that could only be checked on a sample."""
    found = {}
    for constraint in constraints:
        rows, complete = _blamed_rows(table, constraint, np.arange(table.rows))
        if len(rows) or not complete:
            found[constraint] = Violation(_describe(constraint, table.names), tuple(rows.tolist()), complete)
    return found


def enforce(table: Table, constraint: Constraint, probabilities: Floats, labelled: Bits, threshold: float) -> None:
    """Raise the most suspect cell to the threshold in each violation that no wrong cell explains.

    Arrays are (columns, rows). Nothing changes if a violating row is labelled right, which refutes the constraint.
    """
    joins = {each.left.column for each in constraint.predicates if each.joins}
    columns = np.array(sorted(constraint.columns))
    if not len(columns):
        return
    rows, _ = _blamed_rows(table, constraint, np.flatnonzero((probabilities[columns] < threshold).all(axis=0)))
    known = labelled[np.ix_(columns, rows)]
    if not known.all(axis=0).any():
        suspicion = probabilities[np.ix_(columns, rows)] - np.isin(columns, list(joins))[:, None] - 2 * known
        probabilities[columns[suspicion.argmax(axis=0)], rows] = threshold


def _describe(constraint: Constraint, names: Sequence[str]) -> str:
    """Return the text of a constraint. A dependency with several columns on its right is one constraint for each."""
    if "->" in constraint.text and not constraint.text.startswith("t1&"):
        return f"{constraint.text.partition('->')[0].strip()} -> {names[constraint.predicates[-1].left.column]}"
    return constraint.text


def _blamed_rows(table: Table, constraint: Constraint, among: Ints) -> tuple[Ints, bool]:
    """Return the violating rows of a part of the table, and whether all pairs were compared."""
    joins = [each.left.column for each in constraint.predicates if each.joins]
    comparisons = [_Comparison(table, each) for each in constraint.predicates if not each.joins]
    if not constraint.pairs:
        return among[_hold(comparisons, among, among)], True
    for column in (table.columns[each] for each in joins):
        among = among[are_present(column.values)[column.codes[among]]]
    if not len(among):
        return among, True
    # Equal rows are compared once. They are sorted by their join columns, so each group is contiguous.
    codes = np.column_stack([table.columns[each].codes[among] for each in (*joins, *sorted(constraint.columns))])
    distinct, first, inverse, counts = np.unique(
        codes, axis=0, return_index=True, return_inverse=True, return_counts=True
    )
    begins = np.append(True, (np.diff(distinct[:, : len(joins)], axis=0) != 0).any(axis=1))
    others = [each for each in constraint.predicates if not each.joins]
    if constraint.symmetric and [each.name for each in others] == ["IQ"]:
        blamed, complete = _minorities(begins, counts), True
    else:
        blamed, complete = _most_conflicting(comparisons, among[first], begins, counts)
    return among[blamed[inverse.ravel()]], complete


def _minorities(begins: Bits, counts: Ints) -> Bits:
    """Return which distinct rows are not the one most frequent of their group."""
    groups, starts = np.cumsum(begins) - 1, np.flatnonzero(begins)
    is_top = counts == np.maximum.reduceat(counts, starts)[groups]
    return np.asarray(~is_top | (np.bincount(groups, is_top)[groups] > 1))


def _most_conflicting(comparisons: list[_Comparison], rows: Ints, begins: Bits, counts: Ints) -> tuple[Bits, bool]:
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
            right = starts[left] + (
                number if complete else (left + number * sizes[left] // partners[left]) % sizes[left]
            )
            violated = _hold(comparisons, rows[left], rows[right]) & ((left != right) | (counts[left] > 1))
            yield from ((left[violated], right[violated]), (right[violated], left[violated]))

    degrees, blamed = np.zeros(len(rows)), np.zeros(len(rows), bool)
    for one, other in conflicts():
        degrees += np.bincount(one, counts[other], len(rows))
    for one, other in conflicts() if degrees.any() else ():
        blamed[one[degrees[one] >= degrees[other]]] = True
    return blamed, complete


def _hold(comparisons: list[_Comparison], first: Ints, second: Ints) -> Bits:
    found = np.ones(len(first), bool)
    for comparison in comparisons:
        found[found] = comparison.holds(first[found], second[found])
    return found


class _Comparison:
    """A predicate, evaluated for many rows or pairs at once. Numbers are ordered as numbers, and all else as text."""

    def __init__(self, table: Table, predicate: Predicate) -> None:
        self._table, self._predicate = table, predicate
        texts = operand_values(table, predicate)
        for side, normalize in enumerate(normalizers(table, predicate)):
            texts[side] = tuple(map(normalize, texts[side]))
        ranks = {text: rank for rank, text in enumerate(sorted({*texts[0], *texts[1]}))}
        self._ranks = [np.array([ranks[text] for text in each]) for each in texts]
        self._is_present = [are_present(each) for each in texts]
        numbers = [list(map(number_of_key, each)) for each in texts]
        self._is_number = [np.array([number is not None for number in each]) for each in numbers]
        self._numbers = [np.array(each, float) for each in numbers]

    def holds(self, first: Ints, second: Ints) -> Bits:
        left, right = (self._codes(each, first, second) for each in (self._predicate.left, self._predicate.right))
        compare, ranks = _OPERATORS[self._predicate.name], (self._ranks[0][left], self._ranks[1][right])
        if self._predicate.name in {"EQ", "IQ"}:
            return np.asarray(compare(*ranks))
        as_text = compare(*ranks) & self._is_present[0][left] & self._is_present[1][right]
        numeric = self._is_number[0][left] & self._is_number[1][right]
        return np.asarray(np.where(numeric, compare(self._numbers[0][left], self._numbers[1][right]), as_text))

    def _codes(self, operand: Operand, first: Ints, second: Ints) -> Ints:
        if operand.column < 0:
            return np.zeros(len(first), np.int64)
        return self._table.columns[operand.column].codes[second if operand.side else first]
