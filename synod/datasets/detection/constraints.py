"""Integrity constraints: parsing of functional dependencies and denial constraints, and violation features.

A constraint is a functional dependency, ``ZipCode -> City, State``, or a denial constraint: predicates joined by ``&``
that must not all hold of two rows (``t1&t2&EQ(t1.City,t2.City)&IQ(t1.State,t2.State)``) or of one
(``t1&GT(t1.start,t1.end)``). The predicates are EQ, IQ (not equal), LT, GT, LTE and GTE; an operand is a column of a
row or a constant in quotes. Numbers and dates are compared by value, however the table spells them (`notation`).
"""

from __future__ import annotations

import functools
import logging
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from synod.datasets.detection.context import Cells
from synod.datasets.detection.notation import Notation, find_unordered, number_of_key, parse_time
from synod.datasets.detection.table import Bits, Floats, Table, TableError, position
from synod.datasets.missing_values import is_missing

Objects = NDArray[np.object_]

PARTNERS_MAX: Final = 40
"""Maximum number of rows that a row is compared with, sampled evenly from its join partners."""

NAMES: Final = ("breaks", "breaks_all")

_PREDICATE: Final = re.compile(r"(EQ|IQ|LTE|GTE|LT|GT)\((.*)\)", re.DOTALL)
_OPERAND: Final = re.compile(r"(?:t([12])\.(.+))|(?:\"(.*)\")|(?:'(.*)')", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Operand:
    """A column of the first (0) or second (1) row, or a constant."""

    side: int
    column: int
    constant: str = ""

    def mirrored(self) -> Operand:
        """Return the same operand for the other row."""
        return Operand(1 - self.side, self.column, self.constant) if self.column >= 0 else self


@dataclass(frozen=True, slots=True)
class Predicate:
    """A comparison of two operands."""

    name: str
    left: Operand
    right: Operand

    @property
    def joins(self) -> bool:
        """True if this is an equi-join of the two rows on one column."""
        return (
            self.name == "EQ" and {self.left.side, self.right.side} == {0, 1} and self.left.column == self.right.column
        )


@dataclass(frozen=True, slots=True)
class Constraint:
    """Predicates that must not all hold."""

    text: str
    predicates: tuple[Predicate, ...]

    @property
    def columns(self) -> frozenset[int]:
        """The columns that the predicates refer to."""
        return frozenset(each.column for p in self.predicates for each in (p.left, p.right) if each.column >= 0)

    @property
    def symmetric(self) -> bool:
        """True if the order of the two rows does not matter."""
        return all(
            each.name in {"EQ", "IQ"} and each.left.column == each.right.column and each.left.side != each.right.side
            for each in self.predicates
        )

    def mirrored(self) -> Constraint:
        """Return the constraint with the two rows swapped."""
        return Constraint(
            self.text,
            tuple(Predicate(each.name, each.left.mirrored(), each.right.mirrored()) for each in self.predicates),
        )

    @property
    def pairs(self) -> bool:
        """True if the constraint refers to two rows."""
        return any(each.side == 1 for p in self.predicates for each in (p.left, p.right))


def parse(lines: Iterable[str], names: Sequence[str]) -> tuple[Constraint, ...]:
    """Parse one constraint per line, skipping empty lines and lines that start with ``#``.

    Raises:
        TableError: A line is neither a dependency nor a denial constraint, or names an unknown column.
    """
    found: list[Constraint] = []
    for line in lines.splitlines() if isinstance(lines, str) else lines:
        text = line.strip()
        if not text or text.startswith("#"):
            continue
        if "->" in text and not text.startswith("t1&"):
            left, _, right = text.partition("->")
            keys = [_column(each.strip(), names, text) for each in left.split(",")]
            for each in right.split(","):
                value = _column(each.strip(), names, text)
                same = [Predicate("EQ", Operand(0, key), Operand(1, key)) for key in keys]
                found.append(Constraint(text, (*same, Predicate("IQ", Operand(0, value), Operand(1, value)))))
            continue
        parts = re.split(r"&(?=t[12]&|(?:EQ|IQ|LTE|GTE|LT|GT)\()", text)
        predicates = tuple(_predicate(part, names, text) for part in parts if part not in {"t1", "t2"})
        if not predicates:
            raise TableError(f"the constraint has no predicate: {text}")
        found.append(Constraint(text, predicates))
    return tuple(found)


def normalizers(table: Table, predicate: Predicate) -> list[Callable[[str], str]]:
    """Return for each operand the function that makes it comparable, or no functions to compare them as they are.

    Equality is that of the text within one column, and if a column has two spellings of a value, such as the versions
    3.1 and 3.10.
    """
    is_equality = predicate.name in {"EQ", "IQ"}
    if is_equality and predicate.left.column == predicate.right.column:
        return []
    operands = operand_values(table, predicate)
    notations = _infer_notations(table, predicate)
    if not is_equality:
        return [each.sort_key for each in notations]
    for notation, values in zip(notations, operands, strict=True):
        if len(set(map(notation.normalize, values))) < len(values):
            return []
    return [each.normalize for each in notations]


def warn_of_guesses(table: Table, constraint: Constraint) -> None:
    """Log a warning if a constraint orders values that are ambiguous, or that are compared as text despite digits."""
    log = logging.getLogger("synod.datasets")
    for predicate in (each for each in constraint.predicates if each.name not in {"EQ", "IQ"}):
        values: list[str] = []
        keys: list[str] = []
        guesses: list[int] = []
        operands, notations = (predicate.left, predicate.right), _infer_notations(table, predicate)
        for operand, texts, notation in zip(operands, operand_values(table, predicate), notations, strict=True):
            # A constant is written for its column. That two columns share a notation is only a guess.
            known = notation if operand.column < 0 else _own_notation(table, operand)
            for value in texts:
                key = notation.sort_key(value)
                is_guess = known.is_ambiguous(value)
                if operand.column < 0 and re.fullmatch(r"[+-]?\d+\.\d+", value):  # typed with a decimal point?
                    is_guess = float(key) != float(value)
                if is_guess:
                    guesses.append(len(keys))
                values.append(value)
                keys.append(key)
        if guesses:
            log.warning(
                "in the constraint %s, %r is ambiguous, and is read as %s. If that is wrong, publish the table "
                "with the option decimal (--decimal), write a constant with its column's decimal mark, or write dates "
                "as YYYY-MM-DD",
                constraint.text,
                values[guesses[0]],
                keys[guesses[0]],
            )
        if (unordered := find_unordered(keys)) is not None:
            log.warning(
                "in the constraint %s, %r is compared as text, because it is not a plain number or date. The rows "
                "that are reported may be wrong",
                constraint.text,
                values[unordered],
            )


def operand_values(table: Table, predicate: Predicate) -> list[tuple[str, ...]]:
    """Return the distinct values of each of a predicate's operands."""
    operands = predicate.left, predicate.right
    return [table.columns[each.column].values if each.column >= 0 else (each.constant,) for each in operands]


def _infer_notations(table: Table, predicate: Predicate) -> list[Notation]:
    """Return each operand's notation. A constant, or a column that does not show its own, has that of the other."""
    left, right = (_own_notation(table, each) for each in (predicate.left, predicate.right))
    in_utc = all(map(_has_zones, operand_values(table, predicate)))
    return [
        Notation(
            own.decimal or other.decimal or table.decimal,
            other.day_first if own.day_first is None else own.day_first,
            in_utc,
            own.floats,
        )
        for own, other in ((left, right), (right, left))
    ]


def _own_notation(table: Table, operand: Operand) -> Notation:
    return Notation() if operand.column < 0 else table.columns[operand.column].notation


def _has_zones(values: Sequence[str]) -> bool:
    first = next(filter(None, map(parse_time, values)), None)
    return first is not None and first.tzinfo is not None


def measure(table: Table, constraints: Sequence[Constraint], cells: Cells) -> Floats:
    """Return each cell's maximum and mean violation rate over the constraints on its column."""
    shares = []
    for each in constraints:
        if cells.column in each.columns:
            share = _violation_rates(table, each, cells)
            if each.pairs and not each.symmetric:  # the row may be the second one of a pair
                share = np.minimum(share + _violation_rates(table, each.mirrored(), cells), 1)
            shares.append(share)
    if not shares:
        return np.zeros((len(cells.rows), len(NAMES)))
    return np.column_stack([np.max(shares, axis=0), np.mean(shares, axis=0)])


def _violation_rates(table: Table, constraint: Constraint, cells: Cells) -> Floats:
    count = len(cells.rows)
    values = np.array([*table.columns[cells.column].values, *cells.extra], dtype=object)

    def cell_values(column: int) -> Objects:
        if column == cells.column:
            return values[cells.codes]
        source = table.columns[column]
        return np.array(source.values, dtype=object)[source.codes[cells.rows]]

    if not constraint.pairs:
        violated = np.ones(count, bool)
        for predicate in constraint.predicates:
            sides = [
                cell_values(each.column) if each.column >= 0 else np.full(count, each.constant, dtype=object)
                for each in (predicate.left, predicate.right)
            ]
            violated &= _compare(table, predicate, *sides)
        return violated.astype(float)
    joins = [each.left.column for each in constraint.predicates if each.joins]
    keys, cell_keys = np.zeros(table.rows, np.int64), np.zeros(count, np.int64)
    for column in joins:
        source = table.columns[column]
        codes = cells.codes if column == cells.column else source.codes[cells.rows]
        size = len(source.values) + len(cells.extra) + 1
        both = np.concatenate([keys * size + source.codes, cell_keys * size + codes])
        _, both = np.unique(both, return_inverse=True)
        keys, cell_keys = both[: table.rows], both[table.rows :]
    order = np.argsort(keys, kind="stable")
    start, end = np.searchsorted(keys[order], cell_keys), np.searchsorted(keys[order], cell_keys, side="right")
    found = end - start
    partner_count = min(PARTNERS_MAX, int(found.max(initial=0)))
    if not partner_count:
        return np.zeros(count)
    steps = np.arange(partner_count)[None, :]
    offsets = np.where(found[:, None] > partner_count, steps * found[:, None] // partner_count, steps)
    valid = offsets < found[:, None]
    partners = order[np.minimum(start[:, None] + offsets, table.rows - 1)]
    valid &= partners != cells.rows[:, None]
    violated = valid.copy()
    for predicate in constraint.predicates:
        if predicate.joins:
            continue
        both_sides: list[Objects] = []
        for each in (predicate.left, predicate.right):
            if each.column < 0:
                both_sides.append(np.full(violated.shape, each.constant, dtype=object))
            elif each.side == 0:
                both_sides.append(np.broadcast_to(cell_values(each.column)[:, None], violated.shape))
            else:
                source = table.columns[each.column]
                both_sides.append(np.array(source.values, dtype=object)[source.codes[partners]])
        violated[violated] = _compare(table, predicate, both_sides[0][violated], both_sides[1][violated])
    share: Floats = violated.sum(axis=1) / np.maximum(valid.sum(axis=1), 1)
    return share


def _compare(table: Table, predicate: Predicate, left: Objects, right: Objects) -> Bits:
    name = predicate.name
    if functions := [np.frompyfunc(functools.cache(each), 1, 1) for each in normalizers(table, predicate)]:
        left, right = np.asarray(functions[0](left), dtype=object), np.asarray(functions[1](right), dtype=object)
    if name == "EQ":
        return np.asarray(left == right, dtype=bool)
    if name == "IQ":
        return np.asarray(left != right, dtype=bool)
    return np.array([_ordered(name, a, b) for a, b in zip(left, right, strict=True)], dtype=bool)


def _ordered(name: str, left: str, right: str) -> bool:
    a: Any = number_of_key(left)
    b: Any = number_of_key(right)
    if a is None or b is None:
        if is_missing(left) or is_missing(right):
            return False
        a, b = left, right
    return bool({"LT": a < b, "GT": a > b, "LTE": a <= b, "GTE": a >= b}[name])


def _predicate(part: str, names: Sequence[str], text: str) -> Predicate:
    found = _PREDICATE.fullmatch(part)
    if found is None:
        raise TableError(f"{part!r} is not a predicate such as EQ(t1.City,t2.City), in the constraint: {text}")
    # a column's name may hold a comma: try each
    inner = found[2]
    for comma in (i for i, character in enumerate(inner) if character == ","):
        left, right = _OPERAND.fullmatch(inner[:comma].strip()), _OPERAND.fullmatch(inner[comma + 1 :].strip())
        if left and right:
            return Predicate(found[1], _operand(left, names, text), _operand(right, names, text))
    raise TableError(
        f'{part!r} does not compare two operands such as t1.City, t2.City or "0" (a constant, in quotes), '
        f"in the constraint: {text}"
    )


def _operand(found: re.Match[str], names: Sequence[str], text: str) -> Operand:
    if found[1]:
        return Operand(int(found[1]) - 1, _column(found[2], names, text))
    return Operand(0, -1, found[3] if found[3] is not None else found[4])


def _column(name: str, names: Sequence[str], text: str) -> int:
    try:
        return position(name, names)
    except TableError as error:
        raise TableError(f"{error}; in the constraint: {text}") from None
