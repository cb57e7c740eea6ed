"""The rows that violate declared constraints. Unlike the features in `constraints`, this needs no model.

Of two rows that violate a constraint together, the one with more such conflicts is blamed, and both on a tie. For a
functional dependency, those are the rows that differ from the majority of their group. As in SQL, a missing value
joins no other row, and has no order.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from synod.datasets.detection.comparisons import Comparison
from synod.datasets.detection.constraints import Constraint
from synod.datasets.detection.date_readings import possible_readings, respell
from synod.datasets.detection.guesses import WrittenDate, warn_of_guesses, written_dates
from synod.datasets.detection.table import Bits, Floats, Ints, Table
from synod.datasets.text_dates import Reading

PAIRS_MAX: Final = 100_000_000
"""If a constraint other than a dependency has more pairs of distinct rows, they are sampled."""

PAIRS_PER_CHUNK: Final = 1_000_000
ROWS_SHOWN: Final = 5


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


@dataclass(frozen=True, slots=True)
class Undecided(Violation):
    """A constraint that may or may not hold, because its dates cannot be read with certainty. It has no rows."""

    reason: str = ""

    def summary(self) -> str:
        """Return why it cannot be decided, and what to do."""
        return f"cannot be decided: {self.reason}"


def find_violations(table: Table, constraints: Sequence[Constraint]) -> dict[Constraint, Violation]:
    """Return the constraints that are violated, that are `Undecided`, or that could only be checked on a sample."""
    found: dict[Constraint, Violation] = {}
    for constraint in constraints:
        results = _check_readings(table, constraint, np.arange(table.rows))
        (rows, complete), text = next(iter(results.values())), _describe(constraint, table.names)
        if not len(rows) and (reason := _describe_doubt(table, constraint, results)):
            found[constraint] = Undecided(text, (), complete=False, reason=reason)
        elif len(rows) or not complete:
            found[constraint] = Violation(text, tuple(rows.tolist()), complete)
    return found


def _dates(table: Table, constraint: Constraint) -> list[WrittenDate]:
    return [each for predicate in constraint.predicates for each in written_dates(table, predicate)]


def _readings(table: Table, constraint: Constraint) -> list[Reading]:
    return possible_readings((each.date, each.notation) for each in _dates(table, constraint))


def _check_readings(table: Table, constraint: Constraint, among: Ints) -> dict[Reading, tuple[Ints, bool]]:
    """Return `_check_reading` for each possible reading of the dates, from the fewest violating rows to the most."""
    results = [(each, _check_reading(table, constraint, among, each)) for each in _readings(table, constraint)]
    return dict(sorted(results, key=lambda each: len(each[1][0])))


def _blamed_rows(table: Table, constraint: Constraint, among: Ints) -> Ints:
    """Return the violating rows of a part of the table, under the reading of its dates that gives the fewest."""
    rows, _ = next(iter(_check_readings(table, constraint, among).values()))
    return rows


def _describe_doubt(table: Table, constraint: Constraint, results: dict[Reading, tuple[Ints, bool]]) -> str:
    """Say why the violating rows depend on how dates are read, or leave out a date. Return nothing if they do not."""
    (best, (rows, _)), *others = results.items()
    if rival := next((reading for reading, (found, _) in others if not np.array_equal(found, rows)), None):
        for each in _dates(table, constraint):
            one, other = (respell(each.text, each.notation, reading) for reading in (best, rival))
            if one != other:
                return f"{each.text!r} may mean {one} or {other}. {_advise_format(each)}"
    for predicate in (each for each in constraint.predicates if not each.is_equality):
        for each in written_dates(table, predicate):
            if not respell(each.text, each.notation, best):
                return f"{each.text!r} is no valid date, so it was not compared. Correct it. {_advise_format(each)}"
    return ""


def _advise_format(written: WrittenDate) -> str:
    if not written.column:
        return "Write the constant as YYYY-MM-DD"
    example = "%d/%m/%y" if written.notation.day_first else "%m/%d/%y"
    flag = shlex.quote(f"{written.column}={example}")
    return (
        f"Declare the column's format when you check a file or publish it, as in --type {flag} (%y means 1969 to "
        "2068), or write dates as YYYY-MM-DD"
    )


def warn_of_ambiguities(table: Table, constraint: Constraint) -> None:
    """Log `warn_of_guesses`, and a warning if the violations depend on the reading or the spelling of values."""
    warn_of_guesses(table, constraint)
    if _dates(table, constraint):
        results = _check_readings(table, constraint, np.arange(table.rows))
        if all(len(rows) for rows, _ in results.values()) and (doubt := _describe_doubt(table, constraint, results)):
            logging.getLogger("synod.datasets").warning(
                "the constraint %s is violated, but the rows that are reported may be wrong: %s", constraint.text, doubt
            )
    equalities = (each for each in constraint.predicates if each.is_equality and not each.tests_missing)
    compared = {operand.column for each in equalities for operand in (each.left, each.right)}
    merged = tuple(each.without_spellings() if k in compared else each for k, each in enumerate(table.columns))
    respelt = [old.name for old, new in zip(table.columns, merged, strict=True) if old is not new]
    if not respelt:
        return
    by_text = _blamed_rows(table, constraint, np.arange(table.rows))
    by_value = _blamed_rows(replace(table, columns=merged), constraint, np.arange(table.rows))
    if not np.array_equal(by_text, by_value):
        logging.getLogger("synod.datasets").warning(
            "in the constraint %s, the column %r is compared as text, because it spells one value in two ways. By "
            "value, %s would violate it. To compare the values, check the table's Parquet export",
            constraint.text,
            respelt[0],
            Violation(constraint.text, tuple(by_value.tolist())).summary(),
        )


def enforce(table: Table, constraint: Constraint, probabilities: Floats, labelled: Bits, threshold: float) -> None:
    """Raise the most suspect cell to the threshold in each violation that no wrong cell explains.

    Arrays are (columns, rows). Nothing changes if a violating row is labelled right, which refutes the constraint.
    """
    joins = {each.left.column for each in constraint.predicates if each.joins}
    columns = np.array(sorted(constraint.columns))
    if not len(columns):
        return
    rows = _blamed_rows(table, constraint, np.flatnonzero((probabilities[columns] < threshold).all(axis=0)))
    known = labelled[np.ix_(columns, rows)]
    if not known.all(axis=0).any():
        suspicion = probabilities[np.ix_(columns, rows)] - np.isin(columns, list(joins))[:, None] - 2 * known
        probabilities[columns[suspicion.argmax(axis=0)], rows] = threshold


def _describe(constraint: Constraint, names: Sequence[str]) -> str:
    """Return the text of a constraint. A dependency with several columns on its right is one constraint for each."""
    if "->" in constraint.text and not constraint.text.startswith("t1&"):
        return f"{constraint.text.partition('->')[0].strip()} -> {names[constraint.predicates[-1].left.column]}"
    return constraint.text


def _check_reading(table: Table, constraint: Constraint, among: Ints, reading: Reading) -> tuple[Ints, bool]:
    """Return the violating rows of a part of the table, and whether all pairs were compared."""
    joins = [each.left.column for each in constraint.predicates if each.joins]
    comparisons = [Comparison(table, each, reading) for each in constraint.predicates if not each.joins]
    if not constraint.pairs:
        return among[_hold(comparisons, among, among)], True
    for column in (table.columns[each] for each in joins):
        among = among[column.is_present[column.codes[among]]]
    if not len(among):
        return among, True
    # Equal rows are compared once. They are sorted by their join columns, so each group is contiguous.
    groups = _refine(np.zeros(len(among), np.int64), table, joins, among)
    codes = _refine(groups, table, sorted(constraint.columns.difference(joins)), among)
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


def _refine(groups: Ints, table: Table, columns: Sequence[int], rows: Ints) -> Ints:
    """Divide groups of rows by their values in more columns. The new numbers keep the order of the old ones."""
    for column in (table.columns[each] for each in columns):
        if groups.max() >= table.rows:  # renumbered, so that the product cannot overflow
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


def _hold(comparisons: list[Comparison], first: Ints, second: Ints) -> Bits:
    found = np.ones(len(first), bool)
    for comparison in comparisons:
        found[found] = comparison.holds(first[found], second[found])
    return found
