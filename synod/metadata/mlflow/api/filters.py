"""Parser of MLflow's search syntax, for runs, experiments, models and traces.

    metrics.acc > 0.9 AND params.`opt.name` = 'adam' AND attributes.run_id IN ('a', 'b')

A filter is a conjunction of conditions. A `Grammar` lists the fields of one kind of entity and their operators.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from synod.metadata.mlflow.api.errors import MlflowError, invalid
from synod.metadata.query.syntax import LISTS, NULLS, NUMERIC, Condition, Field, Order

FILTER_CHARACTERS_MAX: Final = 1 << 20
CONDITIONS_MAX: Final = 100
ORDERS_MAX: Final = 20
PATTERN_CHARACTERS_MAX: Final = 8000

ATTRIBUTE: Final = "attribute"

TEXT: Final = frozenset({"=", "!=", "LIKE", "ILIKE"})
"""The operators of text. A field that has ``<`` is compared with numbers, and any other with quoted strings."""

_ENTITIES: Final = {
    **dict.fromkeys(("attribute", "attributes", "attr", "run"), ATTRIBUTE),
    **dict.fromkeys(("metric", "metrics"), "metric"),
    **dict.fromkeys(("param", "params", "parameter", "parameters"), "param"),
    **dict.fromkeys(("tag", "tags"), "tag"),
    **dict.fromkeys(("dataset", "datasets"), "dataset"),
}

_STRING = r"""(?:'(?:''|\\'|[^'])*+'|"(?:""|\\"|[^"])*+")"""
_PART = rf"(?:\w++|`[^`]*+`|{_STRING})"
_FIELD: Final = re.compile(rf"\s*+((?!['\d]){_PART}(?:\.{_PART})*+)")
_OPERATOR: Final = re.compile(
    r"\s*+([<>=!]++|(?:[IR]?LIKE|(?:NOT\s++)?IN|IS\s++(?:NOT\s++)?NULL)\b)", re.IGNORECASE | re.ASCII
)
_NUMBER: Final = re.compile(r"\s*+(-?(?:[0-9]{1,400}(?:\.[0-9]*+)?|\.[0-9]++)(?:[eE][+-]?[0-9]++)?)(?![\w.])")
_QUOTED: Final = re.compile(rf"\s*+({_STRING})")
_QUOTED_INTEGER: Final = re.compile(r"""\s*+('[0-9]{1,19}'|"[0-9]{1,19}")""")
_BEFORE_QUOTE: Final = re.compile(r"""\s*+()(?=['"])""")
_OPEN: Final = re.compile(r"\s*+(\()")
_COMMA: Final = re.compile(r"\s*+(,)")
_CLOSE: Final = re.compile(r"\s*+(\))")
_AND: Final = re.compile(r"\s*+(AND)\b", re.IGNORECASE)
_DIRECTION: Final = re.compile(r"\s++(ASC|DESC)\b", re.IGNORECASE | re.ASCII)
_END: Final = re.compile(r"\s*+()\Z")


class Grammar(NamedTuple):
    """The searchable fields of one kind of entity."""

    operators: Mapping[str, frozenset[str]]
    """The operators of each field, by ``ENTITY.KEY``, or by ``ENTITY`` for any key."""
    orders: frozenset[str]
    """The fields to sort by, in the same form."""
    aliases: Mapping[str, str] = {}
    """Other names of attributes."""
    quoted_numbers: bool = False
    """Whether an integer may be in quotes."""
    entities: Mapping[str, str] = _ENTITIES
    """The entity that each prefix of a field stands for."""


def parse_filter(source: str | None, grammar: Grammar) -> list[Condition]:
    """Parse a filter into the conditions that must all hold. Raises `MlflowError`."""
    scanner = _Scanner(source or "", "filter")
    found: list[Condition] = []
    while scanner.take(_END) is None:
        if scanner.take(_AND) is None:
            found.append(_parse_condition(scanner, grammar))
        if len(found) > CONDITIONS_MAX:
            raise invalid(f"A filter has at most {CONDITIONS_MAX} conditions.")
    return found


def parse_order_by(clauses: Sequence[str], grammar: Grammar) -> list[Order]:
    """Parse clauses such as ``metrics.loss DESC``. Raises `MlflowError`."""
    if len(clauses) > ORDERS_MAX:
        raise invalid(f"order_by has at most {ORDERS_MAX} clauses, not {len(clauses)}.")
    found: list[Order] = []
    for clause in clauses:
        scanner = _Scanner(clause, "order_by clause")
        field = _parse_field(scanner, grammar)
        if field.entity not in grammar.orders and str(field) not in grammar.orders:
            raise scanner.error(f"cannot sort by {str(field)[:80]}; available: {_listed(grammar.orders)}")
        found.append(Order(field, (scanner.take(_DIRECTION) or "").upper() == "DESC"))
        scanner.expect(_END, "ASC, DESC or the end")
    return found


class _Scanner:
    """A position in the text."""

    def __init__(self, source: str, what: str) -> None:
        if len(source) > FILTER_CHARACTERS_MAX:
            raise invalid(f"A {what} has at most {FILTER_CHARACTERS_MAX} characters, not {len(source)}.")
        self._source = source
        self._what = what
        self._at = 0

    def take(self, pattern: re.Pattern[str]) -> str | None:
        match = pattern.match(self._source, self._at)
        if match is None:
            return None
        self._at = match.end()
        return match.group(1)

    def expect(self, pattern: re.Pattern[str], what: str) -> str:
        found = self.take(pattern)
        if found is None:
            rest = self._source[self._at :].strip()
            raise self.error(f"expected {what}, but found {repr(rest[:30]) if rest else 'the end'}")
        return found

    def error(self, problem: str) -> MlflowError:
        return invalid(f"Invalid {self._what} {self._source[:200]!r} at position {self._at}: {problem}.")


def _parse_field(scanner: _Scanner, grammar: Grammar) -> Field:
    text = scanner.expect(_FIELD, "a field such as tags.team (conditions are joined only by AND)")
    prefix, dot, key = text.partition(".")
    entity = grammar.entities.get(_unquote(prefix)) if dot else ATTRIBUTE
    if entity is None:
        raise scanner.error(f"unknown prefix {prefix[:80]!r}; available: {_listed(grammar.operators)}")
    key = _unquote(key if dot else text)
    return Field(entity, grammar.aliases.get(key, key) if entity == ATTRIBUTE else key)


def _parse_condition(scanner: _Scanner, grammar: Grammar) -> Condition:
    field = _parse_field(scanner, grammar)
    label = str(field)
    allowed = grammar.operators.get(label) or grammar.operators.get(field.entity)
    if allowed is None:
        raise scanner.error(f"cannot filter by {label[:80]}; available: {_listed(grammar.operators)}")
    name = " ".join(scanner.expect(_OPERATOR, "an operator (put other names in backticks)").upper().split())
    if name not in allowed:
        raise scanner.error(f"{label[:80]} has the operators {', '.join(sorted(allowed))}, not {name[:10]}")
    if name in NULLS:
        return Condition(field, name)
    numeric = "<" in allowed
    if numeric and "LIKE" in allowed:  # a field of either type
        numeric = name not in TEXT | {"RLIKE"} or (name in NUMERIC and scanner.take(_BEFORE_QUOTE) is None)
    if numeric and grammar.quoted_numbers and (quoted := scanner.take(_QUOTED_INTEGER)):
        return Condition(field, name, int(quoted[1:-1]))
    if name not in LISTS:
        value = _parse_value(scanner, numeric=numeric)
        if name.endswith("LIKE") and len(str(value)) > PATTERN_CHARACTERS_MAX:
            raise scanner.error(f"a pattern has at most {PATTERN_CHARACTERS_MAX} characters")
        return Condition(field, name, value)
    scanner.expect(_OPEN, "a list in parentheses")
    values = [_parse_value(scanner, numeric=numeric)]
    while scanner.take(_CLOSE) is None:
        scanner.expect(_COMMA, "a comma or a closing parenthesis")
        if scanner.take(_CLOSE) is not None:
            break
        values.append(_parse_value(scanner, numeric=numeric))
    return Condition(field, name, tuple(values))


def _parse_value(scanner: _Scanner, *, numeric: bool) -> int | float | str:
    if not numeric:
        # As in MLflow, nothing between the quotes is unescaped.
        return scanner.expect(_QUOTED, "a quoted string")[1:-1]
    text = scanner.expect(_NUMBER, "a number")
    return int(text) if text.lstrip("-").isdecimal() else float(text)


def _unquote(text: str) -> str:
    return text[1:-1] if len(text) > 1 and text[0] == text[-1] and text[0] in "`'\"" else text


def _listed(fields: Mapping[str, object] | frozenset[str]) -> str:
    return ", ".join(each if "." in each else f"{each}.KEY" for each in sorted(fields))
