"""Evaluates one predicate of a constraint for many rows or pairs of rows at once, or refuses it."""

from __future__ import annotations

import operator
import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from synod.datasets.content.tables.declared_types import require_century
from synod.datasets.content.tables.text_values import (
    PLACEHOLDERS,
    WORDS,
    compares_in_utc,
    complete_prefix,
    no_order,
    open_placeholders,
    require_one_spelling,
    require_text_order,
    survey_constant,
)
from synod.datasets.content.tables.values import describe_unordered, is_narrow_float, round_to_type, shown_numbers
from synod.datasets.detection.constraints import Operand, Predicate
from synod.datasets.detection.notation import normalize_text
from synod.datasets.detection.operands import NUMBERS, TEXT, ValueColumn, read_number, read_time
from synod.datasets.detection.table import Bits, Ints
from synod.filestore.errors import Undecidable

Columns = Mapping[int, ValueColumn]
"""By their position among the names that the constraint was parsed with."""

_RELATIONS: Final = {"EQ": "==", "IQ": "!=", "LT": "<", "GT": ">", "LTE": "<=", "GTE": ">="}
_MIRRORED: Final = str.maketrans("<>", "><")
_OPERATORS: Final = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    ">": operator.gt,
    "<=": operator.le,
    ">=": operator.ge,
}
_NANOSECONDS: Final = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_DAY_NS: Final = 86_400 * 10**9
_EXACT_INTEGER_MAX: Final = 1 << 53

Keys = Sequence[NDArray[Any]]
"""For each operand, an array that compares as its distinct values do."""


class _Side(NamedTuple):
    """An operand's distinct values."""

    keys: NDArray[Any]
    is_null: Bits
    is_present: Bits


class Comparison:
    """A predicate on a table. Its constructor raises `Undecidable` if the operands cannot be compared."""

    def __init__(self, columns: Columns, predicate: Predicate) -> None:
        left, right, relation = predicate.left, predicate.right, _RELATIONS[predicate.name]
        if left.column < 0:
            left, right, relation = right, left, relation.translate(_MIRRORED)
        if left.column < 0:
            raise Undecidable("it compares two constants: name a column, as in t1.price")
        self._columns, self._predicate, self._operands = columns, predicate, (left, right)
        own = columns[left.column]
        if right.column >= 0:
            sides = own, columns[right.column]
            keys = _column_keys(*sides, is_equality=predicate.is_equality)
            self._sides = [_Side(k, side.is_null, side.is_present) for k, side in zip(keys, sides, strict=True)]
        elif _means_missing(right.constant, own) and (predicate.is_equality or own.family != TEXT):
            if own.placeholders:
                raise open_placeholders(own.type, own.placeholders)
            self._sides = [_Side(each, each, ~each) for each in (~own.is_present, np.ones(1, bool))]
        else:
            relation, keys = _constant_keys(own, relation, normalize_text(right.constant))
            self._sides = [_Side(keys[0], own.is_null, own.is_present), _Side(keys[1], *np.array([[False], [True]]))]
        self._compare = _OPERATORS[relation]

    def holds(self, first: Ints, second: Ints) -> Bits:
        """Return for which pairs of a first and a second row the predicate holds."""
        left, right = self._sides
        one, other = (self._codes(each, first, second) for each in self._operands)
        are_both_present = left.is_present[one] & right.is_present[other]
        found = self._compare(left.keys[one], right.keys[other])
        if not self._predicate.is_equality:
            return np.asarray(found & are_both_present)
        nulls = left.is_null[one], right.is_null[other]
        found = np.where(nulls[0] | nulls[1], self._compare(*nulls), found)
        return np.asarray(found & are_both_present if self._predicate.matches_rows else found)

    def _codes(self, operand: Operand, first: Ints, second: Ints) -> Ints:
        if operand.column < 0:
            return np.zeros(len(first), np.int64)
        return self._columns[operand.column].codes[second if operand.side else first]


def _means_missing(constant: str, column: ValueColumn) -> bool:
    """Return True for the empty constant, and for a word that the column's cells have become null for."""
    if not constant or (constant in column.type.missing and not re.search(r"\d", constant)):
        return True
    return constant in PLACEHOLDERS and (column.family != TEXT or (column.is_open_text and column.survey.is_time))


def _column_keys(left: ValueColumn, right: ValueColumn, *, is_equality: bool) -> Keys:
    if is_equality and left is right:
        return [left.equality_codes] * 2
    if not is_equality and (left.categories is not None or right.categories is not None):
        orders = {each.categories for each in (left, right)} - {None}
        return _category_keys(
            left, orders.pop() if len(orders) == 1 else (), [e.values.to_pylist() for e in (left, right)]
        )
    kinds = {left.survey.kind, right.survey.kind}
    if not all(each.is_present.any() for each in (left, right)) or (is_equality and kinds == {NUMBERS, WORDS}):
        return _unequal(left, len(right.values))
    if kinds == {NUMBERS}:
        return _number_keys(left.values, right.values)
    if len(kinds) == 1 and (left.survey.is_time or left.family != TEXT):
        return _time_keys(left, right)
    if left.family == right.family == TEXT:
        for own, other in ((left, right), (right, left)):
            if own.is_open_text and not is_equality:
                require_text_order(own.type, own.survey, other.survey if other.is_open_text else survey_constant("a"))
            elif own.is_open_text and other.is_open_text and other.survey.is_time:
                require_one_spelling(own.type, [own.values], [other.survey.example])
        return _text_keys(left.values, right.values)
    for own, other in ((left, right), (right, left)):
        if own.is_open_text:
            example = other.values.filter(other.is_present)[0]
            survey = own.survey._replace(example=own.survey.example or own.placeholders[0])
            raise no_order(own.type, survey, str(example))
    raise Undecidable(
        f"the column {left.type.name!r} holds {left.family} and {right.type.name!r} holds {right.family}, which cannot "
        "be compared. Give them the same type with the option types (--type)"
    )


def _constant_keys(column: ValueColumn, relation: str, constant: str) -> tuple[str, Keys]:
    """Return the keys of a column and a constant, and the relation between them that decides the predicate."""
    is_equality, survey = relation in {"==", "!="}, column.survey
    if not column.is_present.any():
        return relation, _unequal(column, 1)
    if column.family == NUMBERS:
        is_code = is_equality and re.match(r"0\d", constant)
        if not is_code and (number := read_number(constant, column)) is not None:
            if not is_equality and column.categories and list(column.categories) != sorted(column.categories):
                bound = next((each for each in column.categories if Decimal(str(each)) == number), constant)
                return relation, _category_keys(column, column.categories, [column.values.to_pylist(), [bound]])
            return relation, _number_keys(column.values, _as_number_of(column, number))
    elif column.categories is not None and not is_equality and column.family == TEXT:
        order = tuple(map(normalize_text, column.categories))
        return relation, _category_keys(column, order, [column.values.to_pylist(), [constant]])
    elif column.family != TEXT or survey.is_time:
        text, time_relation = complete_prefix(constant, relation)
        if (time := read_time(text, column)) is not None and time.survey.kind == survey.kind:
            return time_relation, _time_keys(column, time)
    if column.family == TEXT:
        if column.is_open_text and is_equality:
            require_one_spelling(column.type, [column.values], [constant])
        elif column.is_open_text:
            require_text_order(column.type, survey, survey_constant(constant))
        return relation, _text_keys(column.values, pa.array([constant], column.values.type))
    if is_equality and (column.family == NUMBERS or not re.search(r"\d", constant)):
        return relation, _unequal(column, 1)
    raise Undecidable(
        f"the column {column.type.name!r} holds {column.family}, and the constant {constant!r} is not certainly one "
        "of them. Write numbers as in 1200.5, and times as in 2024-12-31 or 2024-12-31 08:30"
    )


def _unequal(column: ValueColumn, others: int) -> Keys:
    return [np.zeros(len(column.values)), np.ones(others)]


def _category_keys(column: ValueColumn, order: Any, operands: Sequence[Sequence[Any]]) -> Keys:
    ranks = {None: -1, "": -1} | {category: rank for rank, category in enumerate(order)}
    if others := [value for each in operands for value in each if value not in ranks]:
        raise Undecidable(describe_unordered(column.type, others[0], order))
    return [np.array([ranks[value] for value in each]) for each in operands]


def _text_keys(left: Any, right: Any) -> Keys:
    ranks = np.asarray(pc.rank(pa.concat_arrays([left, right]), tiebreaker="dense"))
    return [ranks[: len(left)], ranks[len(left) :]]


def _as_number_of(column: ValueColumn, number: Decimal) -> Any:
    """Round a constant as the column's cells were. Beside integers and decimals, it stays exact."""
    kind = column.values.type
    if is_narrow_float(kind):
        rounded = pa.array([round_to_type(float(number), kind)])
        return narrow if (narrow := rounded.cast(kind, safe=False)).cast(pa.float64()).equals(rounded) else rounded
    if pa.types.is_floating(kind) or not number.is_finite() or Decimal(repr(float(number))) == number:
        return pa.array([float(number)])
    return pa.array([str(number)])


def _number_keys(*operands: Any) -> Keys:
    """Return doubles if they tell all the values apart, and otherwise exact decimals."""
    if all(map(_fits_doubles, operands)):
        shown = (shown_numbers(each) if is_narrow_float(each.type) else each.cast(pa.float64()) for each in operands)
        return [np.asarray(each.fill_null(0)) for each in shown]
    if all(each.type == pa.int64() for each in operands):
        return [np.asarray(each.fill_null(0)) for each in operands]
    exact = (shown_numbers(each) if is_narrow_float(each.type) else each for each in operands)
    return _ranks([[Decimal(int(n) if isinstance(n, bool) else str(n or 0)) for n in e.to_pylist()] for e in exact])


def _fits_doubles(numbers: Any) -> bool:
    if not pa.types.is_integer(numbers.type):
        return bool(pa.types.is_floating(numbers.type) or pa.types.is_boolean(numbers.type))
    return all(abs(each or 0) <= _EXACT_INTEGER_MAX for each in pc.min_max(numbers).as_py().values())


def _time_keys(left: ValueColumn, right: ValueColumn) -> Keys:
    """Return counts of the finer unit of the two. Times are in UTC if both operands have zones, and otherwise local."""
    for each in (left, right):
        require_century(each.type, [each.values])
    mixed = right if right.survey.has_zones and right.survey.has_local_times else left
    in_utc = compares_in_utc(mixed.type, left.survey, right.survey)
    times = [each.times(in_utc=in_utc) for each in (left, right)]
    steps = [_step_ns(each.type) for each in times]
    counts = [np.asarray(each.view(f"int{each.type.bit_width}").fill_null(0), np.int64) for each in times]
    scaled = [(each, step // min(steps)) for each, step in zip(counts, steps, strict=True)]
    if all(int(np.abs(each).max(initial=0)) * factor <= np.iinfo(np.int64).max for each, factor in scaled):
        return [each * factor for each, factor in scaled]
    return _ranks([[count * factor for count in each.tolist()] for each, factor in scaled])


def _step_ns(kind: Any) -> int:
    if pa.types.is_date(kind):
        return _DAY_NS if pa.types.is_date32(kind) else _NANOSECONDS["ms"]
    return _NANOSECONDS[kind.unit]


def _ranks(operands: Sequence[Sequence[Any]]) -> Keys:
    ranks = {value: rank for rank, value in enumerate(sorted({value for each in operands for value in each}))}
    return [np.array([ranks[value] for value in each], np.int64) for each in operands]
