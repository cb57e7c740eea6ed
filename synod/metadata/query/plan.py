"""The query plan of a `find`: normalized filter, sort order, sort keys, index ranges and page tokens. No I/O."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from synod.metadata.model import RESERVED, RUN_TYPE, AnyObject, Context, MetricSummary, TypeDef
from synod.metadata.model.arguments import as_text, as_tuple
from synod.metadata.model.errors import FilterError, InvalidValue
from synod.metadata.objects.properties import INDEXABLE_ATTRIBUTES, is_nan
from synod.metadata.objects.spellings import may_be_literal, param_part
from synod.metadata.query.filters import ATTRIBUTES, NAMESPACES, STATISTICS, TIMES, quote, unquote
from synod.metadata.query.like import literal_prefix
from synod.metadata.query.syntax import (
    LISTS,
    NULLS,
    NUMERIC,
    Condition,
    Field,
    Node,
    Order,
    conditions_in,
    conjuncts,
    join,
    map_conditions,
    required_conditions,
)
from synod.metadata.storage.index_keys import Index
from synod.metadata.storage.keys import type_number

ORDERS_MAX: Final = 8
"""Maximum number of sort fields."""

NULL_RANK: Final = 2
"""The first element of the sort key of a missing value; it sorts last."""


class PageToken(msgspec.Struct, frozen=True, array_like=True):
    """The position after a page: its revision, the query, and the sort key of its last object."""

    revision: int
    query: str
    sort_key: list[Any]


class RelatedData(msgspec.Struct, frozen=True):
    """The data about an object that is stored under other keys."""

    contexts: Sequence[Context] = ()
    metrics: Mapping[str, MetricSummary] = {}
    tags: Mapping[str, str] = {}
    every_metric: bool = False
    """True if ``metrics`` is complete, rather than limited to those that the query uses."""
    params: Mapping[str, Any] = {}


NO_RELATED_DATA: Final = RelatedData()


class QueryPlan(msgspec.Struct):
    """A validated query, and the state of its execution."""

    types: list[TypeDef]
    node: Node | None
    revision: int
    orders: tuple[Order, ...]
    lookup: Condition | None
    """A comparison that identifies the candidates directly, by id, name or context."""
    residual: Node | None
    """The filter to evaluate on each candidate."""
    possible: set[int] | None = None
    """A close superset of the ids of all matches, if the indexes give one."""
    unmerged: Sequence[int] = ()
    """The objects with unmerged points, which the indexes of metrics may miss."""
    every_metric: bool = False
    """True if the caller wants all metrics of the results, not only those that the query uses."""
    related: dict[int, RelatedData] = {}
    """The related data of the results so far, if the filter or order needs it."""
    sort_keys: dict[int, tuple[Any, ...]] = {}
    previews: dict[int, RelatedData] = {}
    """What the derived index has supplied: sort keys, and all related data that a table shows."""

    @property
    def order(self) -> Field:
        """The primary sort field."""
        return self.orders[0].field

    @property
    def descending(self) -> bool:
        return self.orders[0].descending

    @property
    def by_id(self) -> bool:
        """True if the results are sorted by id."""
        return self.order.key == "id" and not self.order.entity

    @property
    def needs_contexts(self) -> bool:
        """True if the residual filter tests contexts."""
        return any(each.field.multiple for each in conditions_in(self.residual))

    def unindexed(self, typedef: TypeDef) -> set[int]:
        """Return the objects of a type that are candidates whatever an index says."""
        return {identity for identity in self.unmerged if type_number(identity) == typedef.number}

    def names(self, namespace: str) -> list[str]:
        """Return the names in one namespace that the filter and order use."""
        fields = [*(each.field for each in conditions_in(self.residual)), *(field for field, _ in self.orders)]
        return list(dict.fromkeys(field.key for field in fields if field.entity == namespace))

    def needing_spellings(self, params: Mapping[int, Mapping[str, Any]]) -> list[int]:
        """Return the runs whose tags the filter needs, because it compares one of their numbers with text."""
        fields = {each.field for each in conditions_in(self.residual)}
        names = {field.key for field in fields if (field.entity, field.part) == ("params", "text")}
        return [run for run, own in params.items() if any(type(own.get(name)) in {int, float} for name in names)]

    def value(self, obj: AnyObject, field: Field) -> Any:
        """Return the value of an object's field."""
        return field_getter(obj, self.related.get(obj.id, NO_RELATED_DATA))(field)

    def has_value(self, obj: AnyObject, order: int) -> bool:
        """Return True if an object is known to have a value in the sort field with this position."""
        key = self.sort_keys.get(obj.id, ())
        if len(key) > 2 * order + 2:
            return bool(key[2 * order] != NULL_RANK)
        return self.value(obj, self.orders[order].field) is not None

    def retain(self, found: Iterable[AnyObject]) -> None:
        """Drop the related data of all other objects."""
        if self.related:
            self.related = {each.id: self.related[each.id] for each in found if each.id in self.related}

    def sort_key(self, obj: AnyObject) -> tuple[Any, ...]:
        """Return an object's sort key. It ends with the id, so it is unique."""
        if obj.id in self.sort_keys:
            return self.sort_keys[obj.id]
        return self.sort_key_of(obj.id, field_getter(obj, self.related.get(obj.id, NO_RELATED_DATA)))

    def sort_key_of(self, identity: int, value: Callable[[Field], Any]) -> tuple[Any, ...]:
        """Like `sort_key`, given the values of the sort fields."""
        key: list[Any] = []
        for field, descending in self.orders:
            if field.key == "id" and not field.entity:
                key.append(-identity if descending else identity)
                break  # ids are unique
            key += _rank(value(field), descending)
        return (*key, identity)

    def value_at(self, key: tuple[Any, ...], boolean: bool) -> Any:
        """Return the primary field's value in a sort key whose rank is not `NULL_RANK`."""
        value = key[1]
        if key[0] == 1:
            return "".join(chr(-each) for each in value[:-1]) if self.descending else value
        if boolean:
            return bool(value)
        return -value if self.descending else value


def plan_query(types: Sequence[TypeDef], node: Node | None, revision: int, orders: tuple[Order, ...]) -> QueryPlan:
    """Return the plan of a validated filter."""
    lookup = next((each for each in required_conditions(node) if is_direct_lookup(each)), None)
    # Members are listed from the context, so their membership needs no recheck.
    unchecked = [each for each in conjuncts(node) if each is not lookup or not lookup.field.multiple]
    residual = join("AND", unchecked) if unchecked else None
    return QueryPlan(sorted(types, key=lambda each: each.number), node, revision, orders, lookup, residual)


def _rank(value: Any, descending: bool) -> tuple[int, Any]:
    """Sort numbers first, then strings, then missing values."""
    if value is None or is_nan(value) or not isinstance(value, bool | int | float | str):
        return NULL_RANK, 0
    if isinstance(value, str):
        return 1, _descending_key(value) if descending else value
    return 0, -value if descending else value


def is_direct_lookup(each: Condition) -> bool:
    """Return True if a comparison identifies its matches by id, name or context."""
    named = {"id", "name", "external_id", "context", "context_id"}
    return not each.field.entity and each.field.key in named and each.operator in {"=", "IN"}


def index_covers(typedef: TypeDef, field: Field) -> bool:
    """Return True if an index of this name covers the field. A property shadows an attribute of the same name."""
    if field.entity == "properties":
        return field.key in typedef.properties
    return (
        not field.entity
        and typedef.kind == "artifact"
        and field.key in INDEXABLE_ATTRIBUTES
        and field.key not in typedef.properties
    )


def _descending_key(text: str) -> tuple[int, ...]:
    """Return a key that sorts strings in reverse, each before its own prefixes."""
    return (*(-ord(character) for character in text), 1)


def field_getter(obj: AnyObject, related: RelatedData) -> Callable[[Field], Any]:
    """Return a function that gives the values of an object's fields."""

    def value(field: Field) -> Any:
        match field.entity:
            case "properties":
                return get_nested(obj.properties, field.key)
            case "custom":
                return get_nested(obj.custom, field.key)
            case "params":
                return param_part(field.key, field.part, related.params, related.tags)
            case "tags":
                return related.tags.get(field.key)
            case "metrics":
                summary = related.metrics.get(field.key)
                if summary is None or (field.part.startswith(("min", "max")) and summary.min is None):
                    return None
                return getattr(summary, field.part)
        if field.key == "context":
            return [each.name for each in related.contexts]
        if field.key == "context_id":
            return [each.id for each in related.contexts]
        found = getattr(obj, field.key, None)
        # An empty attribute counts as NULL.
        return None if found == "" else found

    return value


def get_nested(values: Mapping[str, Any], name: str) -> Any:
    """Look up a dotted name: first as a whole, then as a path through nested objects."""
    if name in values:
        return values[name]
    dot = name.find(".")
    while dot >= 0:
        inner = values.get(name[:dot])
        if isinstance(inner, dict) and (found := get_nested(inner, name[dot + 1 :])) is not None:
            return found
        dot = name.find(".", dot + 1)
    return None


def normalize_filter(node: Node | None, source: str, types: Sequence[TypeDef]) -> Node | None:
    """Replace ``best`` with ``min`` or ``max``, dates with milliseconds, and parameters with their text if needed."""

    def change(each: Condition) -> Node:
        field = each.field
        if field.entity == "metrics":
            return each._replace(field=resolve_best(field, types, source))
        if field.entity == "params":
            return _by_kind_of_constant(each)
        if field.entity or field.key not in TIMES:
            return each
        stored = each._replace(field=field._replace(key=TIMES[field.key]))
        return stored.map_constants(lambda value: _milliseconds(value, source, each.position))

    return None if node is None else map_conditions(node, change)


def _by_kind_of_constant(condition: Condition) -> Node:
    """Direct each constant of a condition at the matching `param_part`. Numbers are never ordered as text."""
    field, operator = condition.field, condition.operator
    if operator in NULLS:
        return condition
    if operator in {"<", "<=", ">", ">="}:
        return condition._replace(field=field._replace(part="stored" if isinstance(condition.value, str) else ""))
    by_part: dict[str, list[Any]] = {}
    for each in condition.constants:
        kind = "text" if isinstance(each, str) else "flag" if isinstance(each, bool) else "number"
        by_part.setdefault(kind, []).append(each)
    if not operator.endswith("LIKE") and any(map(may_be_literal, by_part.get("text", ()))):
        by_part["literal"] = by_part["text"]
    operands: list[Node] = [
        condition._replace(field=field._replace(part=part), value=tuple(values) if operator in LISTS else values[0])
        for part, values in by_part.items()
    ]
    return join("OR" if operator in {"=", "IN"} else "AND", operands)


def resolve_best(field: Field, types: Sequence[TypeDef], source: str, signs: tuple[str, str] = ("", "")) -> Field:
    """Replace ``best`` by the metric's declared direction. Raises `FilterError` if there is no single one.

    ``signs`` precede the fields that the error advises, for the minimum and for the maximum.
    """
    if not field.part.startswith("best"):
        return field
    known = {typedef.metrics[field.key] for typedef in types if field.key in typedef.metrics}
    suffix = field.part.removeprefix("best")
    if len(known) == 1:
        return field._replace(part=known.pop() + suffix)
    metric = f"metrics.{quote(field.key)}"
    advice = f"use {signs[0]}{metric}.min{suffix} if lower is better, or {signs[1]}{metric}.max{suffix} if higher is"
    if len(types) == 1 and ((typedef := types[0]).name == RUN_TYPE or not typedef.name.startswith(RESERVED)):
        call = f"define_type({typedef.name!r}, kind={typedef.kind!r}, metrics={{{field.key!r}: 'min'}})"
        advice += f"; or declare 'min' or 'max', as in {call}"
    problem = "differs between the types" if known else "is not declared"
    raise FilterError(f"the best direction of {field.key!r} {problem} ({advice})", source, field.position)


def _milliseconds(value: Any, source: str, position: int) -> int:
    """Parse an ISO 8601 date or time; without a zone it is UTC."""
    try:
        moment = datetime.fromisoformat(value)
    except (TypeError, ValueError):
        raise FilterError(
            "a time must be compared with a string such as '2026-01-31' or '2026-01-31T12:00'", source, position
        ) from None
    return round((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp() * 1000)


def parse_orders(order_by: str | Sequence[str], types: Sequence[TypeDef]) -> tuple[Order, ...]:
    """Parse the sort fields. Raises `FilterError`."""
    given = (order_by,) if isinstance(order_by, str) else as_tuple(order_by, "fields of an order")
    if not 0 < len(given) <= ORDERS_MAX:
        raise InvalidValue(f"an order must have 1 to {ORDERS_MAX} fields, not {len(given)}")
    found = []
    for each in given:
        field, descending = parse_order(each)
        if field.part == "best":
            # The best value comes first, in either direction.
            best = resolve_best(field, types, each, signs=("-", "") if descending else ("", "-"))
            field, descending = best, (best.part == "max") != descending
        found.append(Order(resolve_best(field, types, each), descending))
    return tuple(found)


def parse_order(order_by: str) -> Order:
    """Parse one sort field. Raises `FilterError`."""
    order = as_text("an order", order_by)
    descending = order.startswith("-")
    name = order[1:] if descending else order
    namespace, dot, rest = name.partition(".")
    if namespace == "metrics" and rest:
        metric, dot, part = rest.rpartition(".")
        named = bool(dot) and part in STATISTICS
        metric, part = (metric, part) if named else (rest, "last")
        return Order(Field(namespace, unquote(metric), part, int(descending)), descending)
    if dot and namespace in NAMESPACES and rest:
        return Order(Field(namespace, unquote(rest), "", int(descending)), descending)
    name = unquote(name)
    name = TIMES.get(name, name)
    if name not in ATTRIBUTES or Field("", name).multiple:
        known = ", ".join(each for each in ATTRIBUTES if not Field("", each).multiple)
        raise FilterError(
            f"cannot order by {name!r}; available: {', '.join(f'{each}.NAME' for each in NAMESPACES)}, {known}",
            order,
            int(descending),
        )
    return Order(Field("", name), descending)


def index_range(index: Index, each: Condition) -> tuple[bytes, bytes] | None:
    """Return a key range that holds all matches of a comparison. It may be too wide, never too narrow."""
    if each.operator == "LIKE":
        return index.prefix_range(literal_prefix(each.value))
    return index.comparison_range(each.operator, each.value) if each.operator in NUMERIC - {"!="} else None


def encode_token(token: PageToken) -> str:
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(token)).decode().rstrip("=")


def decode_token(text: str | None, query: str, at: int | None) -> PageToken | None:
    """Decode a page token and check that it belongs to the query. Raises `InvalidValue`."""
    if text is None:
        return None
    try:
        content = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
        token = msgspec.msgpack.decode(content, type=PageToken)
    except (ValueError, msgspec.MsgspecError, AttributeError, TypeError):
        raise InvalidValue(f"{text!r} is not a valid page token") from None
    if token.query != query or at not in {None, token.revision}:
        raise InvalidValue("the page token belongs to another query: repeat that query, or leave the token out")
    key = [tuple(each) if isinstance(each, list) else each for each in token.sort_key]
    return msgspec.structs.replace(token, sort_key=key)
