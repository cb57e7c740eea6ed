"""Compiles filters to tests, in SQL's three-valued logic. A missing value or one of another type gives None."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import compress
from operator import eq, ge, gt, le, lt, ne
from typing import Any, Final, TypeAlias, TypeVar

from synod.metadata.query.like import compile_like
from synod.metadata.query.syntax import LISTS, NULLS, Condition, Field, Junction, Node, Not

T = TypeVar("T")

Values: TypeAlias = Callable[[Field], Any]
"""Returns a field's value for one object: a list if it is multi-valued, None for NULL."""

_COMPARISONS: Final = {"=": eq, "!=": ne, "<": lt, "<=": le, ">": gt, ">=": ge}
_COMPARABLE: Final[dict[type, set[type]]] = {bool: {bool}, int: {int, float}, float: {int, float}, str: {str}}
_NEGATED: Final = {"!=": "=", "NOT IN": "IN", "NOT LIKE": "LIKE", "IS NOT NULL": "IS NULL"}


def compile_condition(condition: Condition) -> Callable[[Any], bool | None]:
    """Return the test of a single value."""
    operator, constant, positive = condition.operator, condition.value, condition.operator not in _NEGATED
    if operator in NULLS:
        return lambda value: (value is None) is positive
    if operator in LISTS:
        members = {kind: {each for each in constant if kind in _COMPARABLE[type(each)]} for kind in _COMPARABLE}
        # What is not a member is known to differ only if every constant has its type.
        others = dict.fromkeys(set.intersection(*(_COMPARABLE[type(each)] for each in constant)), not positive)
        return lambda value: positive if value in members.get(type(value), ()) else others.get(type(value))
    if operator.endswith("LIKE"):
        match = compile_like(constant, ignore_case=operator == "ILIKE").fullmatch
        return lambda value: (match(value) is not None) is positive if type(value) is str else None
    compare, types = _COMPARISONS[operator], _COMPARABLE[type(constant)]
    return lambda value: compare(value, constant) if type(value) in types else None


def select(items: Iterable[T], values: Iterable[Any], condition: Condition) -> list[T]:
    """Return the items whose values satisfy a condition."""
    return list(compress(items, map(compile_condition(condition), values)))


def compile_filter(node: Node | None) -> Callable[[Values], bool | None]:
    """Return the test of one object."""
    if node is None:
        return lambda _: True
    if isinstance(node, Not):
        inner = compile_filter(node.operand)
        return lambda values: None if (truth := inner(values)) is None else not truth
    if isinstance(node, Junction):
        tests, decisive = list(map(compile_filter, node.operands)), node.operator == "OR"

        def test_operands(values: Values) -> bool | None:
            result: bool | None = not decisive
            for test in tests:
                if (truth := test(values)) is decisive:
                    return decisive
                result = None if truth is None else result
            return result

        return test_operands
    if node.operator in _NEGATED:  # must hold for all elements of a list
        return compile_filter(Not(node._replace(operator=_NEGATED[node.operator])))
    field, test = node.field, compile_condition(node)
    if node.operator == "IS NULL":
        return lambda values: not values(field) if field.multiple else test(values(field))
    return lambda values: any(map(test, value)) if isinstance(value := values(field), list) else test(value)
