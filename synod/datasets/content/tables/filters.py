"""Row filters: Arrow expressions, or lists such as ``[("city", "==", "Oslo"), ("size", ">", 3)]``."""

from __future__ import annotations

import functools
import operator
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
import pyarrow.parquet as pq

from synod.datasets.content.errors import ContentError, warn_about
from synod.datasets.content.tables.filter_values import read_members, read_value
from synod.datasets.content.tables.values import describe_unordered, is_ordered

Categories = Callable[[str], tuple[Any, ...]]
"""Returns the `category_order` of a column."""

_ORDERINGS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


@dataclass(frozen=True, slots=True, eq=False)
class Condition:
    """An Arrow expression and the columns that it refers to."""

    expression: Any
    columns: set[str]


def parse_filters(filters: Any, schema: Any, categories: Categories) -> list[Condition]:
    """Return the conditions of a filter, validated against a schema. Raises `ContentError`."""
    expressions = _expressions(filters, functools.partial(_comparison, schema=schema, categories=categories))
    return [Condition(each, referenced_columns(each, schema)) for each in expressions]


def _expressions(filters: Any, convert: Callable[[Any], Any]) -> list[Any]:
    """Split a filter into conjuncts, so that each can be pushed down separately."""
    if filters is None:
        return []
    if isinstance(filters, pc.Expression):
        if re.search(r"[=<>] null(\[[^ ]*\])?\)", str(filters)):
            warn_about(f"the filter {filters}", "a comparison with None matches no row: use is_null() or is_valid()")
        return [filters]
    terms = [filters] if isinstance(filters, tuple) else list(filters)
    _warn_of_string_sets(terms)
    try:
        if all(isinstance(term, tuple) for term in terms):
            return [convert(term) for term in terms]
        if not all(map(len, terms)):
            raise ValueError("an alternative is empty")
        alternatives = [terms] if isinstance(terms[0][0], str) else terms
        conjunctions = (functools.reduce(operator.and_, map(convert, each)) for each in alternatives)
        return [functools.reduce(operator.or_, conjunctions)]
    except ContentError:
        raise
    except (ValueError, TypeError, pa.ArrowInvalid) as error:
        raise ContentError(
            f'filters must be an Arrow expression or a list such as [("city", "==", "Oslo")]: {error}'
        ) from None


def _comparison(term: Any, schema: Any, categories: Categories) -> Any:
    """Convert one term. In Arrow nothing equals a missing value, so a comparison with one becomes a test for it."""
    name, relation, value = term
    # A nested field is left to Arrow, and an unknown column is reported when the expression is validated.
    field = schema.field(name) if name in schema.names else pa.field(str(name), pa.null())
    if relation in {"in", "not in"}:
        is_in = _membership(name, value, field)
        return is_in if relation == "in" else ~is_in
    if _is_missing(value):
        if relation in {"=", "==", "!="}:
            is_null = pc.field(name).is_null(nan_is_null=True)
            return ~is_null if relation == "!=" else is_null
        warn_about(f"the filter on {name!r}", f"no value is less or greater than {value}: use == or !=")
        return pq.filters_to_expression([term])
    if relation in _ORDERINGS and is_ordered(field.type) and not isinstance(value, pc.Expression | pa.Scalar):
        order = categories(name)
        if value in order:
            bound = order.index(value)
            chosen = [each for rank, each in enumerate(order) if _ORDERINGS[relation](rank, bound)]
            return pc.field(name).isin(pa.array(chosen, field.type.value_type))
        warn_about(f"the filter on {name!r}", describe_unordered(value, order))
    return pq.filters_to_expression([(name, relation, read_value(value, field))])


def _membership(name: Any, values: Any, field: Any) -> Any:
    if not isinstance(values, list | tuple | set) or not any(map(_is_missing, values)):
        return pc.field(name).isin(read_members(values, field))
    present = [each for each in values if not _is_missing(each)]
    is_null = pc.field(name).is_null(nan_is_null=True)
    return is_null | pc.field(name).isin(read_members(present, field)) if present else is_null


def _is_missing(value: Any) -> bool:
    """Return True for None, NaN, and pandas' NA and NaT."""
    return not isinstance(value, str | pa.StringScalar | pc.Expression) and str(value) in {"None", "nan", "<NA>", "NaT"}


def _warn_of_string_sets(term: Any) -> None:
    match term:
        case (str(name), "in" | "not in", str(text)):
            warn_about(f"the filter on {name!r}", f"{text!r} is taken as a set of characters: write [{text!r}]")
        case [*terms]:
            for each in terms:
                _warn_of_string_sets(each)


def referenced_columns(condition: Any, schema: Any) -> set[str]:
    """Return the columns that a condition uses. Raises `ContentError` for an unknown column or a type mismatch."""
    _validate(condition, schema)
    found = set()
    for name in schema.names:
        rest = pa.schema([field for field in schema if field.name != name])
        try:
            _validate(condition, rest)
        except ContentError:
            found.add(name)
    return found


def _validate(condition: Any, schema: Any) -> None:
    try:
        ds.dataset(schema.empty_table()).to_table(filter=condition, columns=[])
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowKeyError, pa.ArrowTypeError) as error:
        raise ContentError(f"invalid filter {condition}: {error}. Columns: {', '.join(schema.names)}") from None


def filter_batch(batch: Any, condition: Any) -> Any:
    """Return the rows of a batch that satisfy a condition; all rows if it is None."""
    if condition is None:
        return batch
    found = pa.Table.from_batches([batch]).filter(condition).combine_chunks().to_batches()
    return found[0] if found else batch.slice(0, 0)
