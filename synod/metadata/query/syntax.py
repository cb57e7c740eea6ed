"""The syntax tree of filters and sort orders. The language of `find` and MLflow's both parse into it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

NUMERIC: Final = frozenset({"=", "!=", "<", "<=", ">", ">="})
LISTS: Final = frozenset({"IN", "NOT IN"})
NULLS: Final = frozenset({"IS NULL", "IS NOT NULL"})
"""Sets of operators. The others are ``LIKE``, ``NOT LIKE`` and ``ILIKE``."""


class Field(NamedTuple):
    """What a condition tests. Each language has its own entities, such as ``metrics`` or ``tag``."""

    entity: str
    key: str
    part: str = ""
    """The statistic, for a metric; for a parameter, the form in which `param_part` returns it."""
    position: int = 0

    @property
    def multiple(self) -> bool:
        """True if the field has any number of values."""
        return not self.entity and self.key in {"context", "context_id"}

    def __str__(self) -> str:
        return ".".join(each for each in (self.entity, self.key, self.part) if each)


class Order(NamedTuple):
    """A sort field and its direction."""

    field: Field
    descending: bool = False


class Condition(NamedTuple):
    """``field operator value``. The value is a constant, a tuple of them for `LISTS`, or None for `NULLS`."""

    field: Field
    operator: str
    value: Any = None
    position: int = 0

    @property
    def constants(self) -> tuple[Any, ...]:
        """The constants that the field is compared with."""
        return self.value if self.operator in LISTS else () if self.operator in NULLS else (self.value,)

    def map_constants(self, convert: Callable[[Any], Any]) -> Condition:
        """Return the condition with each constant converted."""
        values = tuple(map(convert, self.constants))
        return self._replace(value=values if self.operator in LISTS else next(iter(values), None))


class Not(msgspec.Struct, frozen=True):
    """A negation."""

    operand: Node


class Junction(msgspec.Struct, frozen=True):
    """Operands joined by ``AND`` or by ``OR``. A chain is one node, so only nesting deepens the tree."""

    operator: str
    operands: tuple[Node, ...]


Node: TypeAlias = Condition | Not | Junction


def join(operator: str, operands: list[Node]) -> Node:
    """Return the junction of one or more operands."""
    return operands[0] if len(operands) == 1 else Junction(operator, tuple(operands))


def map_conditions(node: Node, change: Callable[[Condition], Node]) -> Node:
    """Return the filter with ``change`` applied to each condition."""
    if isinstance(node, Junction):
        return Junction(node.operator, tuple(map_conditions(each, change) for each in node.operands))
    return Not(map_conditions(node.operand, change)) if isinstance(node, Not) else change(node)


def conditions_in(node: Node | None) -> Iterator[Condition]:
    """Yield all conditions of a filter."""
    if isinstance(node, Condition):
        yield node
    elif node is not None:
        for each in (node.operand,) if isinstance(node, Not) else node.operands:
            yield from conditions_in(each)


def conjuncts(node: Node | None) -> list[Node]:
    """Return the parts of a filter that must all hold, each of which an index can use to narrow a query."""
    if isinstance(node, Junction) and node.operator == "AND":
        return [part for each in node.operands for part in conjuncts(each)]
    return [] if node is None else [node]


def required_conditions(node: Node | None) -> list[Condition]:
    """Return the conjuncts that are plain conditions."""
    return [each for each in conjuncts(node) if isinstance(each, Condition)]
