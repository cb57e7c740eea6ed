"""The tables that a query names, and how it uses their columns, from DuckDB's syntax tree.

Columns are matched by name, also through aliases, and without regard to scope. That may find a use too many, which
makes a check undecided, and never makes it pass.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from itertools import product
from typing import Any, Final, NamedTuple, TypeAlias

CHECKED: Final = "data"
"""What a query calls the checked version."""

EVERY_COLUMN: Final = "*"

_Node: TypeAlias = dict[str, Any]

_ORDER_OPERATORS: Final = frozenset(
    f"COMPARE_{name}"
    for name in ("LESSTHAN", "LESSTHANOREQUALTO", "GREATERTHAN", "GREATERTHANOREQUALTO", "BETWEEN", "NOT_BETWEEN")
)
_ORDER_FUNCTIONS: Final = frozenset({"min", "max", "least", "greatest", "median", "quantile", "quantile_disc"})
_ORDER_BY_SECOND: Final = frozenset({"arg_min", "arg_max", "argmin", "argmax", "min_by", "max_by"})
_NULL_OPERATORS: Final = ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL", "OPERATOR_COALESCE")
_PASSING_FUNCTIONS: Final = _ORDER_FUNCTIONS | {
    *("trim", "ltrim", "rtrim", "lower", "upper", "nullif", "row", "mode", "any_value"),
    *("first", "last", "lag", "lead", "first_value", "last_value", "nth_value"),
}
"""These return the text that they are given, or much the same."""


class TableName(NamedTuple):
    """`CHECKED` or ``NAME@VERSION``, and perhaps one of its splits."""

    version: str
    split: str


class ColumnUse(NamedTuple):
    """A column in lower case, or `EVERY_COLUMN`. Its table is None if the query does not say which it is."""

    table: TableName | None
    name: str


class Syntax:
    """One parsed SELECT statement."""

    def __init__(self, tree: _Node) -> None:
        self._nodes = list(_walk(tree))
        self._tables_by_alias: dict[str, set[TableName | None]] = {}
        self._expressions_by_alias: dict[str, list[_Node]] = {}
        self.tables: list[TableName] = []
        """The versions that it reads."""
        for node in self._nodes:
            alias = (node.get("alias") or "").lower()
            if node.get("type") == "BASE_TABLE":
                table = _table_name(node)
                named = None if node.get("column_name_alias") else table
                self._tables_by_alias.setdefault(alias or node["table_name"].lower(), set()).add(named)
                self.tables += [table] if table and table not in self.tables else []
            elif alias and "class" in node:
                self._expressions_by_alias.setdefault(alias, []).append(node)
            elif alias:
                self._tables_by_alias.setdefault(alias, set()).add(None)
            for name, expression in _renamed_by_position(node):
                self._expressions_by_alias.setdefault(name.lower(), []).append(expression)

    @classmethod
    def parse(cls, connection: Any, sql: str) -> Syntax:
        """Raise `ValueError` unless the text is one SELECT statement, and DuckDB's error if it is no SQL."""
        if (count := len(connection.extract_statements(sql))) != 1:
            raise ValueError(f"it has {count} statements. Give each query a line `-- name: NAME` of its own")
        ((text,),) = connection.execute(f"SELECT json_serialize_sql({quote_text(sql)})").fetchall()
        if (tree := json.loads(text))["error"]:
            raise ValueError("it is not a SELECT statement")
        return cls(tree)

    @property
    def names(self) -> set[str]:
        """The names in lower case that may be those of columns, apart from what a star selects."""
        lists = (node.get(key) or () for node in self._nodes for key in ("column_names", "using_columns"))
        return {name.lower() for names in lists for name in names}

    @property
    def has_star(self) -> bool:
        """True if it selects columns without naming them."""
        return any(node.get("class") == "STAR" for node in self._nodes)

    @property
    def texts(self) -> set[str]:
        """Its string constants."""
        constants = (
            node.get("literal") or node.get("value") for node in self._nodes if node.get("class") == "CONSTANT"
        )
        values = (each.get("text", each.get("value", "")) for each in constants if each)
        return {each for each in values if isinstance(each, str)}

    @property
    def ordered(self) -> set[ColumnUse]:
        """The columns whose order decides which rows it selects."""
        return self._sources(operand for node in self._nodes for operand in _ordered_operands(node))

    @property
    def tested_for_null(self) -> set[ColumnUse]:
        """The columns whose missing values it looks for or counts."""
        tests = (
            node
            for node in self._nodes
            if node.get("type") in _NULL_OPERATORS or (_function(node) == "count" and not node.get("distinct"))
        )
        return self._sources(operand for node in tests for operand in _operands(node))

    def _sources(self, expressions: Iterable[_Node]) -> set[ColumnUse]:
        """Return the columns whose values some expressions pass on. A cast or a calculation makes a new value."""
        found: set[ColumnUse] = set()
        pending = list(expressions)
        while pending:
            node = pending.pop()
            if node["class"] == "COLUMN_REF":
                if (use := self._column(node["column_names"])) not in found:
                    found.add(use)
                    pending += [] if use.table else self._expressions_by_alias.get(use.name, [])
            elif node["class"] == "STAR":
                found.add(ColumnUse(None, EVERY_COLUMN))
            else:
                pending += _passed_on(node)
        return found

    def _column(self, path: list[str]) -> ColumnUse:
        tables = self._tables_by_alias.get(path[-2].lower(), set()) if len(path) > 1 else set()
        return ColumnUse(next(iter(tables)) if len(tables) == 1 else None, path[-1].lower())


def quote_text(text: str) -> str:
    """Return a string constant. A parameter would make DuckDB import pandas, which takes longer than most checks."""
    return "'" + text.replace("'", "''") + "'"


def quote_name(name: str) -> str:
    """Return an identifier."""
    return '"' + name.replace('"', '""') + '"'


def _walk(tree: Any) -> Iterator[_Node]:
    pending = [tree]
    while pending:
        value = pending.pop()
        if isinstance(value, dict):
            yield value
            pending += reversed(value.values())
        elif isinstance(value, list):
            pending += reversed(value)


def _table_name(node: _Node) -> TableName | None:
    """Return None for anything but a version, such as a common table expression."""
    schema, table = node.get("schema_name"), node["table_name"]
    version, split = (schema, table) if schema else (table, "")
    if version.lower() == CHECKED:
        return TableName(CHECKED, split)
    return TableName(version, split) if "@" in version else None


def _function(node: _Node) -> str:
    return str(node.get("function_name", "")).lower()


def _operands(node: _Node) -> list[_Node]:
    """DuckDB 1 calls the arguments of a function its children."""
    named = [node[key] for key in ("left", "right", "input", "lower", "upper", "child") if node.get(key)]
    return [*named, *node.get("children", ()), *(each["expression"] for each in node.get("arguments", ()))]


def _selected(query: _Node) -> list[_Node]:
    return [each for node in _walk(query) for each in node.get("select_list", ())]


def _renamed_by_position(node: _Node) -> Iterator[tuple[str, _Node]]:
    """Yield the names that a UNION or a list such as ``t(a, b)`` gives, each with what it may stand for."""
    for name in (*node.get("column_name_alias", ()), *node.get("aliases", ())):
        yield from ((name, each) for each in _selected(node) or [{"class": "STAR"}])
    if node.get("type") == "SET_OPERATION_NODE":
        branches = (each["select_list"] for each in _walk(node) if "select_list" in each)
        for column in zip(*branches, strict=False):
            names = (each.get("alias") or each.get("column_names", [""])[-1] for each in column)
            yield from product(filter(None, names), column)


def _passed_on(node: _Node) -> list[_Node]:
    if node["class"] == "CASE":
        return [*(each["then_expr"] for each in node["case_checks"]), node["else_expr"]]
    if node["class"] == "SUBQUERY" and node["subquery_type"] == "SCALAR":
        return [each for each in _selected(node["subquery"]) if each["class"] != "STAR"]
    if _function(node) in _ORDER_BY_SECOND:
        return _operands(node)[:1]
    return _operands(node) if _function(node) in _PASSING_FUNCTIONS or node["type"] == "OPERATOR_COALESCE" else []


def _ordered_operands(node: _Node) -> list[_Node]:
    """An ORDER BY without a limit only arranges the rows, so it does not count."""
    if "class" not in node:
        modifiers = node.get("modifiers", ())
        if not any(each["type"].startswith(("LIMIT", "DISTINCT")) for each in modifiers):
            return []
        keys = [order["expression"] for each in modifiers for order in each.get("orders", ())]
        is_by_position = any(each["class"] in {"CONSTANT", "STAR"} for each in keys)
        return [*keys, *node.get("select_list", ())] if is_by_position else keys
    orders = [*node.get("orders", ()), *node.get("arg_orders", ()), *(node.get("order_bys") or {}).get("orders", ())]
    keys = [each["expression"] for each in orders]
    if node.get("comparison_type") in _ORDER_OPERATORS:  # x > ALL (SELECT ...)
        return [*_operands(node), *_selected(node["subquery"])]
    if node["type"] in _ORDER_OPERATORS or _function(node) in _ORDER_FUNCTIONS:
        return [*keys, *_operands(node)]
    return [*keys, *_operands(node)[1:]] if _function(node) in _ORDER_BY_SECOND else keys
