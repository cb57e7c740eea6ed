"""A question understood: what an order means, where an object stands in it, what part of an index is concerned.

Nothing in here reads the store.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, TypeAlias

import msgspec

from replica.kv.operations import prefix_end
from replica.metadata.arguments import as_text, as_tuple
from replica.metadata.errors import FilterError, InvalidValue
from replica.metadata.model import (
    AnyObject,
    Context,
    MetricSummary,
    TypeDef,
)
from replica.metadata.properties import INDEXABLE_ATTRIBUTES, is_nan
from replica.metadata.query.filters import (
    ATTRIBUTES,
    NAMESPACES,
    STATISTICS,
    TIMES,
    And,
    Comparison,
    Field,
    IsNull,
    Node,
    literal_prefix,
    map_predicates,
    predicates,
    unquote,
)
from replica.metadata.storage.keys import encode_value

ORDERS_MAX: Final = 8
"""Fields of one order."""

NULL_RANK: Final = 2
"""The place in an order of what has no value."""


class PageToken(msgspec.Struct, frozen=True, array_like=True):
    """Where a page ends: the revision, the question, and the place of the last object in the order."""

    revision: int
    query: str
    place: list[Any]


class RelatedData(msgspec.Struct, frozen=True):
    """What is known of an object and does not stand in it."""

    contexts: Sequence[Context] = ()
    metrics: Mapping[str, MetricSummary] = {}
    tags: Mapping[str, str] = {}
    every_metric: bool = False
    """All metrics are here, and not only those that were asked for."""
    params: Mapping[str, Any] = {}


NO_RELATED_DATA: Final = RelatedData()

Order: TypeAlias = tuple[Field, bool]
"""A field, and whether the greatest comes first."""


class QueryPlan(msgspec.Struct):
    """A find, understood."""

    types: list[TypeDef]
    node: Node | None
    revision: int
    orders: tuple[Order, ...]
    """The first decides; where it does not, the next."""
    lookup: Comparison | None
    """What names the only objects that can be meant."""
    residual: Node | None
    """What is to be asked of those."""
    possible: set[int] | None = None
    """The ids of all objects that can be meant, and of few others, where that is known."""
    every_metric: bool = False
    """Those of what is found are wanted, whatever filter and order ask for."""
    related: dict[int, RelatedData] = {}
    """Of the objects that were found so far, where filter or order need it."""

    @property
    def order(self) -> Field:
        """What decides first."""
        return self.orders[0][0]

    @property
    def descending(self) -> bool:
        """Does the greatest come first?"""
        return self.orders[0][1]

    @property
    def by_id(self) -> bool:
        """Is the order that of ids?"""
        return self.order.name == "id" and not self.order.of

    @property
    def needs_contexts(self) -> bool:
        """Does the filter ask for them?"""
        return any(each.field.multiple for each in predicates(self.residual))

    def names(self, of: str) -> list[str]:
        """The metrics, tags or parameters that filter and order ask for."""
        fields = [*(each.field for each in predicates(self.residual)), *(field for field, _ in self.orders)]
        return list(dict.fromkeys(field.name for field in fields if field.of == of))

    def value(self, obj: AnyObject, field: Field) -> Any:
        """The value of a field."""
        return field_getter(obj, self.related.get(obj.id, NO_RELATED_DATA))(field)

    def retain(self, found: Iterable[AnyObject]) -> None:
        """Forget what stands beside all others."""
        if self.related:
            self.related = {each.id: self.related[each.id] for each in found if each.id in self.related}

    def sort_key(self, obj: AnyObject) -> tuple[Any, ...]:
        """Where an object stands in the order; ends with its id, so that no two stand in one place."""
        place: list[Any] = []
        for field, descending in self.orders:
            if field.name == "id" and not field.of:
                place.append(-obj.id if descending else obj.id)
                break  # nothing is left to decide
            place += _rank(self.value(obj, field), descending)
        return (*place, obj.id)

    def value_at(self, place: tuple[Any, ...], boolean: bool) -> Any:
        """The value of the first field that stands at a place, which is not `NULL_RANK`."""
        value = place[1]
        if place[0] == 1:
            return "".join(chr(-each) for each in value[:-1]) if self.descending else value
        if boolean:
            return bool(value)
        return -value if self.descending else value


def _rank(value: Any, descending: bool) -> tuple[int, Any]:
    """Numbers, then text, then what has no value."""
    if value is None or is_nan(value) or not isinstance(value, bool | int | float | str):
        return NULL_RANK, 0
    if isinstance(value, str):
        return 1, _descending_key(value) if descending else value
    return 0, -value if descending else value


def is_direct_lookup(each: Comparison) -> bool:
    """It names the only objects that can be meant."""
    named = {"id", "name", "external_id", "context", "context_id"}
    return not each.field.of and each.field.name in named and each.relation in {"=", "IN"}


def remove_conjunct(node: Node | None, known: Comparison) -> Node | None:
    """A filter without one of its conjuncts."""
    if node is known:
        return None
    if not isinstance(node, And):
        return node
    left, right = remove_conjunct(node.left, known), remove_conjunct(node.right, known)
    return And(left, right) if left is not None and right is not None else left if right is None else right


def index_covers(typedef: TypeDef, field: Field) -> bool:
    """An index of the field's name is one of this field: a property may bear the name of an attribute, and has it."""
    if field.of == "properties":
        return field.name in typedef.properties
    return (
        not field.of
        and typedef.kind == "artifact"
        and field.name in INDEXABLE_ATTRIBUTES
        and field.name not in typedef.properties
    )


def has_ambiguous_order(key: bytes) -> bool:
    """Text with a zero byte within: there the order of keys is not that of values."""
    return b"\x00" in key[:-1]


def _descending_key(text: str) -> tuple[int, ...]:
    """Sorts the other way round: the greatest text first, a longer one before what it begins with."""
    return (*(-ord(character) for character in text), 1)


def field_getter(obj: AnyObject, related: RelatedData) -> Callable[[Field], Any]:
    """The fields of an object."""

    def value(field: Field) -> Any:
        match field.of:
            case "properties":
                return get_nested(obj.properties, field.name)
            case "custom":
                return get_nested(obj.custom, field.name)
            case "params":
                return related.params.get(field.name)
            case "tags":
                return related.tags.get(field.name)
            case "metrics":
                summary = related.metrics.get(field.name)
                if summary is None or (field.part.startswith(("min", "max")) and summary.min is None):
                    return None
                return getattr(summary, field.part)
        if field.name == "context":
            return [each.name for each in related.contexts]
        if field.name == "context_id":
            return [each.id for each in related.contexts]
        found = getattr(obj, field.name, None)
        # Text that was never given is absent.
        return None if found == "" else found

    return value


def get_nested(values: Mapping[str, Any], name: str) -> Any:
    """The value of a dotted name: that of the whole name if there is one, else the value within nested objects."""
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
    """The filter with the best value of a metric by its direction, and with times in milliseconds."""

    def change(each: Comparison | IsNull) -> Comparison | IsNull:
        field = each.field
        if field.of == "metrics":
            return msgspec.structs.replace(each, field=resolve_best(field, types, source))
        if field.of or field.name not in TIMES:
            return each
        place = Field("", TIMES[field.name], field.position)
        if isinstance(each, IsNull):
            return IsNull(place, each.position)
        values = each.value if each.relation == "IN" else (each.value,)
        moments = tuple(_milliseconds(value, source, each.position) for value in values)
        return Comparison(place, each.relation, moments if each.relation == "IN" else moments[0], each.position)

    return map_predicates(node, change)


def resolve_best(field: Field, types: Sequence[TypeDef], source: str) -> Field:
    """The figure that is a metric's best. Raises `FilterError` where nobody said which."""
    if not field.part.startswith("best"):
        return field
    known = {typedef.metrics[field.name] for typedef in types if field.name in typedef.metrics}
    if len(known) != 1:
        raise FilterError(
            f"nobody said whether the smallest or the greatest {field.name!r} is the best: ask for metrics.NAME.min or "
            ".max, or say so in define_type(…, metrics={NAME: 'max'})",
            source,
            field.position,
        )
    return msgspec.structs.replace(field, part=known.pop() + field.part.removeprefix("best"))


def _milliseconds(value: Any, source: str, position: int) -> int:
    """A date, or a date and a time, in ISO 8601; without a zone it is UTC."""
    try:
        moment = datetime.fromisoformat(value)
    except (TypeError, ValueError):
        raise FilterError(
            "a time is compared with text such as '2026-01-31' or '2026-01-31T12:00'", source, position
        ) from None
    return round((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp() * 1000)


def parse_orders(order_by: str | Sequence[str], types: Sequence[TypeDef]) -> tuple[Order, ...]:
    """The fields of an order. Raises `FilterError`."""
    given = (order_by,) if isinstance(order_by, str) else as_tuple(order_by, "fields of an order")
    if not 0 < len(given) <= ORDERS_MAX:
        raise InvalidValue(f"an order has 1 to {ORDERS_MAX} fields, not {len(given)}")
    found = []
    for each in given:
        field, descending = parse_order(each)
        if field.part == "best":
            # The best first, whichever that is.
            best = resolve_best(field, types, each)
            field, descending = best, (best.part == "max") != descending
        found.append((resolve_best(field, types, each), descending))
    return tuple(found)


def parse_order(order_by: str) -> tuple[Field, bool]:
    """The field of an order, and whether the greatest comes first. Raises `FilterError`."""
    order = as_text("an order", order_by)
    descending = order.startswith("-")
    name = order[1:] if descending else order
    of, dot, rest = name.partition(".")
    if of == "metrics" and rest:
        metric, dot, part = rest.rpartition(".")
        named = bool(dot) and part in STATISTICS
        metric, part = (metric, part) if named else (rest, "last")
        return Field(of, unquote(metric), int(descending), part), descending
    if dot and of in NAMESPACES and rest:
        return Field(of, unquote(rest), int(descending)), descending
    name = unquote(name)
    name = TIMES.get(name, name)
    if name not in ATTRIBUTES or Field("", name).multiple:
        known = ", ".join(each for each in ATTRIBUTES if not Field("", each).multiple)
        raise FilterError(
            f"nothing is ordered by {name!r}; there are {', '.join(f'{each}.NAME' for each in NAMESPACES)}, {known}",
            order,
            int(descending),
        )
    return Field("", name), descending


def index_range(begin: bytes, each: Comparison) -> tuple[bytes, bytes] | None:
    """Where in an index everything lies of which a comparison may hold. Wider is allowed, narrower is not."""
    if each.relation == "LIKE":
        prefix = begin + encode_value(literal_prefix(each.value))[:-1]
        return prefix, prefix_end(prefix)
    if each.relation in {"IN", "!="}:
        return None
    part = encode_value(each.value)
    # Long text counts with its beginning alone: what is equal there may lie on either side.
    same = begin + (part[:-1] if part[:1] == b"s" else part)
    kind = begin + part[:1]
    match each.relation:
        case "=":
            return begin + part, prefix_end(begin + part)
        case "<" | "<=":
            return kind, prefix_end(same)
        case _:
            return same, prefix_end(kind)


def encode_token(token: PageToken) -> str:
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(token)).decode().rstrip("=")


def decode_token(text: str | None, query: str, at: int | None) -> PageToken | None:
    """Raises `InvalidValue`."""
    if text is None:
        return None
    try:
        content = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
        token = msgspec.msgpack.decode(content, type=PageToken)
    except (ValueError, binascii.Error, msgspec.MsgspecError, AttributeError, TypeError):
        raise InvalidValue(f"{text!r} is no page token of this store") from None
    if token.query != query or at not in {None, token.revision}:
        raise InvalidValue("the page token belongs to another question: ask the same with it, or leave it out")
    return msgspec.structs.replace(token, place=[tuple(x) if isinstance(x, list) else x for x in token.place])
