"""The tables that a query names, and how it uses their columns, from DuckDB's syntax tree.

Columns are matched by name, also through aliases, and without regard to scope. That may find a use too many, which
makes a check undecided, and never makes it pass.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator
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
_EQUALITY_OPERATORS: Final = frozenset(
    f"COMPARE_{name}" for name in ("EQUAL", "NOTEQUAL", "IN", "NOT_IN", "DISTINCT_FROM", "NOT_DISTINCT_FROM")
)
_ORDER_FUNCTIONS: Final = frozenset(
    {"min", "max", "least", "greatest", "median", "quantile", "quantile_disc", "list_min", "list_max"}
    | {f"{kind}_{verb}" for kind in ("list", "array") for verb in ("sort", "reverse_sort", "grade_up")}
)
_ORDER_BY_SECOND: Final = frozenset({"arg_min", "arg_max", "argmin", "argmax", "min_by", "max_by"})
_NULL_OPERATORS: Final = ("OPERATOR_IS_NULL", "OPERATOR_IS_NOT_NULL", "OPERATOR_COALESCE")
_PASSING_FUNCTIONS: Final = _ORDER_FUNCTIONS | {
    *("trim", "ltrim", "rtrim", "lower", "upper", "nullif", "row", "mode", "any_value"),
    *("first", "last", "lag", "lead", "first_value", "last_value", "nth_value"),
}
"""These return the text that they are given, or much the same."""
_TEXT_OPERATORS: Final = frozenset(
    {"ARRAY_EXTRACT", "ARRAY_SLICE", "ARRAY_CONSTRUCTOR", "STRUCT_EXTRACT", "COLLATE", "OPERATOR_TRY"}
)
_TEXT_TYPES: Final = frozenset({"varchar", "nvarchar", "text", "string", "char", "bpchar"})
_VALUE_TYPES: Final = "U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|FLOAT|DOUBLE|DECIMAL|BIGNUM|BOOLEAN|DATE|TIME.*|INTERVAL"
_QUOTING_FUNCTIONS: Final = frozenset({"query", "query_table", "json_execute_serialized_sql"})
"""These run a query that is not in the syntax tree."""
_STAR: Final[_Node] = {"class": "STAR"}


class TableName(NamedTuple):
    """`CHECKED` or ``NAME@VERSION``, and perhaps one of its splits."""

    version: str
    split: str


class ColumnUse(NamedTuple):
    """A column in lower case, or `EVERY_COLUMN`. Its table is None if the query does not say which it is."""

    table: TableName | None
    name: str
    is_edited: bool
    """True if the query uses text that it has made of the column's, such as a substring."""


Uses: TypeAlias = dict[ColumnUse, set[str]]
"""Columns, each with the string constants that stand beside it."""


class Syntax:
    """One parsed SELECT statement. ``value_functions`` are those of `list_value_functions`."""

    def __init__(self, tree: _Node, value_functions: Collection[str]) -> None:
        self._nodes, self._value_functions = list(_walk(tree)), value_functions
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
            for name, expression in (*_renamed_by_position(node), *_renamed_otherwise(node)):
                self._expressions_by_alias.setdefault(name.lower(), []).append(expression)

    @classmethod
    def parse(cls, connection: Any, sql: str, value_functions: Collection[str]) -> Syntax:
        """Raise `ValueError` unless the text is one SELECT statement, and DuckDB's error if it is no SQL."""
        if (count := len(connection.extract_statements(sql))) != 1:
            raise ValueError(f"it has {count} statements. Give each query a line `-- name: NAME` of its own")
        ((text,),) = connection.execute(f"SELECT json_serialize_sql({quote_text(sql)})").fetchall()
        if (tree := json.loads(text))["error"]:
            raise ValueError("it is not a SELECT statement")
        if quoting := _QUOTING_FUNCTIONS.intersection(map(_function, _walk(tree))):
            raise ValueError(f"a check cannot call {min(quoting)}(): name the table or write the subquery itself")
        return cls(tree, value_functions)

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
        return set(_texts(self._nodes))

    @property
    def ordered(self) -> Uses:
        """The columns whose order decides which rows it selects, each with the texts that bound it."""
        return self._uses(map(_ordered_operands, self._nodes))

    @property
    def equated(self) -> Uses:
        """The columns that it tests for equality, each with the texts that they may equal."""
        return self._uses(_operands(node) for node in self._nodes if str(node.get("type")) in _EQUALITY_OPERATORS)

    @property
    def tested_for_null(self) -> Uses:
        """The columns whose missing values it looks for or counts."""
        return self._uses(map(_null_operands, self._nodes))

    @property
    def read_as_dates(self) -> Uses:
        """The columns that it casts to dates or timestamps, or compares with such a cast."""
        casts = (node for node in self._nodes if _is_date_cast(node) or _is_compared_with_date(node))
        return self._uses(map(_operands, casts))

    @property
    def beside_texts(self) -> Uses:
        """The columns that share an operator or a function with string constants, each with those."""
        lists = (_operands(node) for node in self._nodes if "class" in node)
        return self._uses(operands for operands in lists if list(_texts(operands)))

    def _uses(self, operand_lists: Iterable[list[_Node]]) -> Uses:
        uses: Uses = {}
        for operands in operand_lists:
            texts = set(_texts(operands))
            for use in self._sources(operands):
                uses.setdefault(use, set()).update(texts)
        return uses

    def _sources(self, expressions: Iterable[_Node]) -> set[ColumnUse]:
        """Return the columns whose text some expressions pass on. A computed number or time is a new value."""
        found: set[ColumnUse] = set()
        pending = [(each, False) for each in expressions]
        while pending:
            node, is_edited = pending.pop()
            if node["class"] == "COLUMN_REF":
                if (use := self._column(node["column_names"], is_edited=is_edited)) not in found:
                    found.add(use)
                    meanings = [] if use.table else self._expressions_by_alias.get(use.name, [])
                    pending += [(each, is_edited) for each in meanings]
            elif node["class"] in {"STAR", "POSITIONAL_REFERENCE"}:
                found.add(ColumnUse(None, EVERY_COLUMN, is_edited))
            elif passed := _passed_on(node):
                pending += [(each, is_edited) for each in passed]
            elif self._may_return_text(node):
                pending += [(each, True) for each in _operands(node)]
        return found

    def _may_return_text(self, node: _Node) -> bool:
        if node["class"] == "CAST":
            return bool(_cast_types(node) & _TEXT_TYPES)
        if name := _function(node):
            return name not in self._value_functions
        return node["class"] == "LAMBDA" or node["type"] in _TEXT_OPERATORS

    def _column(self, path: list[str], *, is_edited: bool) -> ColumnUse:
        tables = self._tables_by_alias.get(path[-2].lower(), set()) if len(path) > 1 else set()
        return ColumnUse(next(iter(tables)) if len(tables) == 1 else None, path[-1].lower(), is_edited)


def list_value_functions(connection: Any) -> frozenset[str]:
    """Return the names of DuckDB's functions that return only numbers, times or booleans."""
    is_value = f"regexp_full_match(coalesce(return_type, ''), {quote_text(_VALUE_TYPES)})"
    names = connection.execute(f"SELECT function_name FROM duckdb_functions() GROUP BY 1 HAVING bool_and({is_value})")
    return frozenset(name for (name,) in names.fetchall())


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
    version, split = (schema, table) if schema and schema.lower() != "main" else (table, "")
    if version.lower() == CHECKED:
        return TableName(CHECKED, split)
    return TableName(version, split) if "@" in version else None


def _function(node: _Node) -> str:
    return str(node.get("function_name", "")).lower()


def _operands(node: _Node) -> list[_Node]:
    """DuckDB 1 calls the arguments of a function its children."""
    named = [node[key] for key in ("left", "right", "input", "lower", "upper", "child", "expr") if node.get(key)]
    return [*named, *node.get("children", ()), *(each["expression"] for each in node.get("arguments", ()))]


def _texts(nodes: Iterable[_Node]) -> Iterator[str]:
    for node in nodes:
        constant = (node.get("literal") or node.get("value")) if node.get("class") == "CONSTANT" else None
        if constant and isinstance(text := constant.get("text", constant.get("value")), str):
            yield text


def _cast_types(node: _Node) -> set[str]:
    """Return the names in the type of a cast. DuckDB 1 has resolved them, and DuckDB 2 has not."""
    parts = _walk([node.get("cast_type"), node.get("type_expr")])
    return {str(each[key]).lower() for each in parts for key in ("id", "type_name") if key in each}


def _is_date_cast(node: _Node) -> bool:
    return node.get("class") == "CAST" and any(each.startswith(("date", "timestamp")) for each in _cast_types(node))


def _is_compared_with_date(node: _Node) -> bool:
    return "class" in node and node["type"].startswith("COMPARE_") and any(map(_is_date_cast, _operands(node)))


def _selected(query: _Node) -> list[_Node]:
    return [each for node in _walk(query) for each in node.get("select_list", ())]


def _renamed_by_position(node: _Node) -> Iterator[tuple[str, _Node]]:
    """Yield the names that a UNION or a list such as ``t(a, b)`` gives, each with what it may stand for."""
    for name in (*node.get("column_name_alias", ()), *node.get("aliases", ())):
        yield from ((name, each) for each in _selected(node) or _operands(node.get("function") or {}) or [_STAR])
    if node.get("type") == "SET_OPERATION_NODE":
        branches = (each["select_list"] for each in _walk(node) if "select_list" in each)
        for column in zip(*branches, strict=False):
            names = (each.get("alias") or each.get("column_names", [""])[-1] for each in column)
            yield from product(filter(None, names), column)


def _renamed_otherwise(node: _Node) -> Iterator[tuple[str, _Node]]:
    """Yield the names that REPLACE, RENAME, UNPIVOT or a lambda's parameters give, as `_renamed_by_position` does."""
    yield from ((each["key"], each["value"]) for each in node.get("replace_list", ()))
    yield from ((each["value"], _reference(each["key"]["column"])) for each in node.get("rename_list", ()))
    if node.get("type") == "PIVOT":
        columns = [each for each in _walk(node["pivots"]) if "class" in each]  # none in DuckDB 1.2
        yield from product(node.get("unpivot_names", ()), columns or [_STAR])
    arguments = _operands(node) if _function(node) else []
    for function in (each for each in arguments if each["class"] == "LAMBDA"):
        names = (each["column_names"][-1] for each in _walk(function["lhs"]) if "column_names" in each)
        yield from product(names, arguments[:1])


def _reference(name: str) -> _Node:
    return {"class": "COLUMN_REF", "column_names": [name]}


def _null_operands(node: _Node) -> list[_Node]:
    if node.get("show_type") == "SUMMARY":
        return [_STAR]
    is_test = node.get("type") in _NULL_OPERATORS or (_function(node) == "count" and not node.get("distinct"))
    if str(node.get("type")).endswith("DISTINCT_FROM"):
        constants = (each.get("literal") or each["value"] for each in _operands(node) if each["class"] == "CONSTANT")
        is_test = any(each.get("is_null") or each.get("kind") == "NULL_LITERAL" for each in constants)
    return _operands(node) if is_test else []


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
    if node.get("ref_type") == "ASOF":
        return list(map(_reference, node.get("using_columns", ())[-1:]))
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
