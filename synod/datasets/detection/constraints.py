"""Integrity constraints: parsing of functional dependencies and denial constraints, and violation features.

A constraint is a functional dependency, ``ZipCode -> City, State``, or a denial constraint: predicates joined by ``&``
that must not all hold of two rows (``t1&t2&EQ(t1.City,t2.City)&IQ(t1.State,t2.State)``) or of one
(``t1&GT(t1.start,t1.end)``). The predicates are EQ, IQ (not equal), LT, GT, LTE and GTE; an operand is a column of a
row or a constant in quotes. The features read cells leniently: as the reader typed them (`typed_values`), or else
by their text (`notation`). Whether a constraint holds is decided by `checker` alone.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import numpy as np
from numpy.typing import NDArray

from synod.datasets.detection.context import Cells
from synod.datasets.detection.notation import (
    Notation,
    normalize_text,
    number_of_key,
    parse_time,
    value_key,
)
from synod.datasets.detection.table import Bits, Floats, Ints, Table, TableError, position
from synod.datasets.missing_values import is_missing

if TYPE_CHECKING:
    from synod.datasets.detection.typed_values import TypedValues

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
    def is_equality(self) -> bool:
        """True for EQ and IQ, which need no order."""
        return self.name in {"EQ", "IQ"}

    @property
    def has_constant(self) -> bool:
        """True if an operand is a constant."""
        return min(self.left.column, self.right.column) < 0

    @property
    def matches_rows(self) -> bool:
        """True if a cell of one row must equal a cell of the other. Two rows never match on a missing value."""
        return self.name == "EQ" and not self.has_constant and self.left.side != self.right.side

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


def constraint_lines(lines: Iterable[str]) -> list[str]:
    """Return the lines that are neither empty nor comments."""
    texts = map(str.strip, lines.splitlines() if isinstance(lines, str) else lines)
    return [text for text in texts if text and not text.startswith("#")]


def parse(lines: Iterable[str], names: Sequence[str]) -> tuple[Constraint, ...]:
    """Parse one constraint per line, skipping empty lines and lines that start with ``#``.

    Raises:
        TableError: A line is neither a dependency nor a denial constraint, or names an unknown column.
    """
    found: list[Constraint] = []
    for text in constraint_lines(lines):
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


def typed_operands(table: Table, predicate: Predicate) -> list[TypedValues]:
    """Return the reader's values of both operands, or nothing if the predicate must look at text."""
    found = []
    for operand, other in ((predicate.left, predicate.right), (predicate.right, predicate.left)):
        typed = _typed(table, operand if operand.column >= 0 else other)
        if typed is not None and operand.column < 0:
            typed = typed.read_constant(operand.constant, table.decimal, is_equality=predicate.is_equality)
        if typed is None or (predicate.is_equality and typed.has_two_spellings):
            return []
        found.append(typed)
    return found if found[0].family == found[1].family else []


def _typed(table: Table, operand: Operand) -> TypedValues | None:
    return None if operand.column < 0 else table.columns[operand.column].typed


def category_ranks(table: Table, predicate: Predicate) -> list[Ints]:
    """Return each operand's positions among ordered categories, with -1 for null; nothing unless all have one."""
    if not (order := shared_order(table, predicate)):
        return []
    ranks = {category: rank for rank, category in enumerate(order)} | {"": -1}
    operands = [list(map(normalize_text, each)) for each in operand_values(table, predicate)]
    if predicate.has_constant and typed_operands(table, predicate):  # the constant "2" names the category 2.0
        by_value = {value_key(category): category for category in order}
        operands = [[by_value.get(value_key(value), value) for value in each] for each in operands]
    if not all(value in ranks for each in operands for value in each):
        return []
    return [np.array([ranks[value] for value in each]) for each in operands]


def shared_order(table: Table, predicate: Predicate) -> tuple[str, ...] | None:
    """Return None unless the predicate orders categories, and no categories if their orders differ."""
    orders = {table.columns[each.column].categories for each in (predicate.left, predicate.right) if each.column >= 0}
    orders.discard(None)
    if predicate.is_equality or not orders:
        return None
    return orders.pop() if len(orders) == 1 else ()


def normalizers(table: Table, predicate: Predicate) -> list[Callable[[str], str]]:
    """Return for each operand the function that makes it comparable, or no functions to compare them as they are.

    Equality is that of the text within one column, and if a column has two spellings of a value, such as the versions
    3.1 and 3.10.
    """
    if predicate.is_equality and predicate.left.column == predicate.right.column:
        return []
    operands = predicate.left, predicate.right
    notations = infer_notations(table, predicate)
    functions = [normalizer(table, predicate, *each) for each in zip(operands, notations, strict=True)]
    if predicate.is_equality:
        for function, values in zip(functions, operand_values(table, predicate), strict=True):
            if len(set(map(function, values))) < len(values):
                return []
    return functions


def normalizer(table: Table, predicate: Predicate, operand: Operand, notation: Notation) -> Callable[[str], str]:
    """Return the function that makes one operand's values comparable."""
    by_text = notation.normalize if predicate.is_equality else notation.sort_key
    if _typed(table, operand) is None and operand.column >= 0:
        return by_text
    typed, plain = typed_operands(table, predicate), Notation(".", in_utc=notation.in_utc)
    if not typed and (operand.column < 0 or (predicate.is_equality and predicate.has_constant)):
        return by_text  # the constant is no value of the column's type, but may be a cell's spelling, such as "$5"
    if operand.column < 0:
        values = {operand.constant: typed[operand is predicate.right].texts[0]}
    else:
        values = table.columns[operand.column].value_texts
    return lambda cell: plain.normalize(values[cell]) if values.get(cell) else by_text(cell)


def operand_values(table: Table, predicate: Predicate) -> list[tuple[str, ...]]:
    """Return the distinct values of each of a predicate's operands."""
    operands = predicate.left, predicate.right
    return [table.columns[each.column].values if each.column >= 0 else (each.constant,) for each in operands]


def infer_notations(table: Table, predicate: Predicate) -> list[Notation]:
    """Return each operand's notation. A constant, or a column that does not show its own, has that of the other."""
    left, right = (_own_notation(table, each) for each in (predicate.left, predicate.right))
    in_utc = all(_has_zones(table, each) for each in (predicate.left, predicate.right))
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
    if operand.column < 0:
        return Notation()
    column = table.columns[operand.column]
    if column.typed is None:
        return column.notation
    notation = column.typed.notation
    return notation if column.typed.is_spelt or not notation.decimal else Notation(".")


def _has_zones(table: Table, operand: Operand) -> bool:
    if (typed := _typed(table, operand)) is not None:
        return typed.has_zone
    values = (operand.constant,) if operand.column < 0 else table.columns[operand.column].values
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
            return np.asarray(values[cells.codes])
        source = table.columns[column]
        return np.asarray(np.array(source.values, dtype=object)[source.codes[cells.rows]])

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
    if category_ranks(table, predicate):
        ranks = {category: str(rank) for rank, category in enumerate(shared_order(table, predicate) or ())}
        pairs = zip(left, right, strict=True)
        return np.array([_ordered(name, ranks.get(a, ""), ranks.get(b, "")) for a, b in pairs], dtype=bool)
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
        raise TableError(
            f"{part!r} is not a predicate such as EQ(t1.City,t2.City), in the constraint: {text}. "
            "The predicates are EQ, IQ (not equal), LT, GT, LTE and GTE"
        )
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
