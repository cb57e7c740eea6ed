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

from synod.datasets.content.tables.date_order import DateTerm, date_terms
from synod.datasets.content.tables.discrete_values import RELATIONS
from synod.datasets.content.tables.filter_values import column_of, compare, read_members
from synod.datasets.content.tables.values import describe_unordered, is_ordered, is_text, value_type
from synod.filestore.errors import ContentError, warn_about

Categories = Callable[[str], tuple[Any, ...]]
"""Returns the `category_order` of a column."""

_ORDERINGS: Final = {"<", "<=", ">", ">="}


@dataclass(frozen=True, slots=True, eq=False)
class Condition:
    """An Arrow expression and the columns that it refers to."""

    expression: Any
    columns: set[str]
    date_terms: tuple[DateTerm, ...] = ()
    """Where it compares text with text that spells a date."""


def parse_filters(filters: Any, schema: Any, categories: Categories) -> list[Condition]:
    """Return the conjuncts of a filter, so that each can be pushed down separately. Raises `ContentError`."""
    if filters is None:
        return []
    if isinstance(filters, pc.Expression):
        if re.search(r"[=<>] null(\[[^ ]*\])?\)", str(filters)):
            warn_about(f"the filter {filters}", "a comparison with None matches no row: use is_null() or is_valid()")
        return [Condition(filters, referenced_columns(filters, schema))]
    try:
        alternatives = _alternatives(filters)
        conjuncts = [[[term]] for term in alternatives[0]] if len(alternatives) == 1 else [alternatives]
        return [_condition(each, schema, categories) for each in conjuncts]
    except ContentError:
        raise
    except (ValueError, TypeError, OverflowError, pa.ArrowException) as error:
        raise ContentError(
            f'filters must be an Arrow expression or a list such as [("city", "==", "Oslo")]: {error}'
        ) from None


def _is_term(part: Any) -> bool:
    """Return True for a column, a relation and a value. The column of a nested field is a tuple of names."""
    return isinstance(part, list | tuple) and len(part) == 3 and isinstance(part[1], str)


def _alternatives(filters: Any) -> list[list[Any]]:
    """Return a filter in disjunctive normal form: groups of terms, one of which must hold as a whole."""
    parts = [filters] if _is_term(filters) else list(filters)
    if all(_is_term(each) or isinstance(each, tuple) for each in parts):
        if len(parts) > 1 and not any(map(_is_term, parts)):
            raise ValueError(
                "pandas takes tuples of terms for alternatives, but they also look like one list of terms. "
                "Write [[a, b], [c, d]] for rows that match either group, or [a, b, c, d] for rows that match all terms"
            )
        return [[term for each in parts for term in _terms(each)]]
    if any(map(_is_term, parts)):
        raise ValueError("terms and lists of terms are mixed. Put each term into a list of terms that must all hold")
    return [_terms(each) for each in parts]


def _terms(group: Any) -> list[Any]:
    """Refuse a deeper nesting, which could mean that all of its terms must hold, or any."""
    if _is_term(group):
        return [group]
    if isinstance(group, str) or not len(group) or not all(map(_is_term, group)):
        raise ValueError(f"{group!r} is neither a term nor a list of terms")
    return list(group)


def _condition(alternatives: list[list[Any]], schema: Any, categories: Categories) -> Condition:
    conjunctions = (
        functools.reduce(operator.and_, (_comparison(term, schema, categories) for term in terms))
        for terms in alternatives
    )
    expression = functools.reduce(operator.or_, conjunctions)
    texts = {field.name for field in schema if is_text(value_type(field.type)) and not is_ordered(field.type)}
    dates = (each for terms in alternatives for term in terms if str(term[0]) in texts for each in date_terms(*term))
    return Condition(expression, referenced_columns(expression, schema), tuple(dates))


def _comparison(term: Any, schema: Any, categories: Categories) -> Any:
    """Convert one term. In Arrow nothing equals a missing value, so a comparison with one becomes a test for it."""
    name, relation, value = term
    # A nested field is left to Arrow, and an unknown column is reported when the expression is validated.
    field = schema.field(name) if name in schema.names else pa.field(str(name), pa.null())
    if relation in {"in", "not in"}:
        is_in = _membership(name, value, field)
        return is_in if relation == "in" else ~is_in
    if relation not in RELATIONS:
        raise ValueError(f"{relation!r} is none of the operators {', '.join(RELATIONS)}, in and not in")
    if _is_missing(value):
        is_null = column_of(name, field).is_null(nan_is_null=True)
        if relation not in _ORDERINGS:
            return ~is_null if relation == "!=" else is_null
        warn_about(f"the filter on {name!r}", f"no value is less or greater than {value}: use == or !=")
        return is_null & ~is_null
    if relation in _ORDERINGS and is_ordered(field.type) and not isinstance(value, pc.Expression | pa.Scalar):
        order = categories(name)
        if value in order:
            bound = order.index(value)
            chosen = [each for rank, each in enumerate(order) if RELATIONS[relation](rank, bound)]
            return pc.field(name).isin(pa.array(chosen, field.type.value_type))
        warn_about(f"the filter on {name!r}", describe_unordered(value, order))
    return compare(name, relation, value, field)


def _membership(name: Any, values: Any, field: Any) -> Any:
    if isinstance(values, str | bytes):
        raise ValueError(f"in and not in need a list, and {values!r} is a single value: write [{values!r}]")
    column = column_of(name, field)
    if not isinstance(values, list | tuple | set) or not any(map(_is_missing, values)):
        return column.isin(read_members(values, field))
    present = [each for each in values if not _is_missing(each)]
    is_null = column.is_null(nan_is_null=True)
    return is_null | column.isin(read_members(present, field)) if present else is_null


def _is_missing(value: Any) -> bool:
    """Return True for None, NaN, and pandas' NA and NaT."""
    return not isinstance(value, str | pa.StringScalar | pc.Expression) and str(value) in {"None", "nan", "<NA>", "NaT"}


def has_position(condition: Any) -> bool:
    """Return True if a condition may refer to a column by its position, as ``pc.field(2)`` does."""
    return "FieldPath(" in str(condition)


def referenced_columns(condition: Any, schema: Any) -> set[str]:
    """Return the columns that a condition uses. Raises `ContentError` for an unknown column or a type mismatch."""
    _validate(condition, schema)
    if has_position(condition):  # which is right only among all columns
        return set(schema.names)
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
        ds.dataset(pa.Table.from_batches([], schema)).to_table(filter=condition, columns=[])
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowKeyError, pa.ArrowTypeError) as error:
        raise ContentError(f"invalid filter {condition}: {error}. Columns: {', '.join(schema.names)}") from None


def filter_batch(batch: Any, condition: Any) -> Any:
    """Return the rows of a batch that satisfy a condition; all rows if it is None."""
    if condition is None:
        return batch
    try:
        found = pa.Table.from_batches([batch]).filter(condition).combine_chunks().to_batches()
    except pa.ArrowException as error:
        raise ContentError(
            f"the filter {condition} cannot be applied to these values: {error}. Cast its column and its value to one "
            'type, or write it as a term such as [("size", ">", 1e7)], whose value is read as the type of its column'
        ) from None
    return found[0] if found else batch.slice(0, 0)
