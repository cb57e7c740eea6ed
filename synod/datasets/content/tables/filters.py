"""Row filters: Arrow expressions, or lists such as ``[("city", "==", "Oslo"), ("size", ">", 3)]``."""

from __future__ import annotations

import datetime as dt
import functools
import operator
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds

from synod.datasets.content.tables.column_types import ColumnType
from synod.datasets.content.tables.declared_types import require_century
from synod.datasets.content.tables.discrete_values import RELATIONS
from synod.datasets.content.tables.filter_values import column_of, compare, read_members
from synod.datasets.content.tables.text_terms import TextColumn
from synod.datasets.content.tables.values import describe_unordered, is_ordered, is_text, value_type
from synod.filestore.errors import ContentError, Undecidable, warn_about

_ORDERINGS: Final = {"<", "<=", ">", ">="}


@dataclass(frozen=True, slots=True, eq=False)
class Condition:
    """An Arrow expression and the columns that it refers to."""

    expression: Any
    columns: set[str]


class FilterColumns:
    """The columns that a filter can name. Where a term's meaning depends on a column's cells, they are read once."""

    def __init__(
        self,
        schema: Any,
        column_type: Callable[[str], ColumnType],
        categories: Callable[[str], tuple[Any, ...]],
        cells: Callable[[str], Iterable[Any]],
    ) -> None:
        self.schema, self.column_type, self.categories, self._cells = schema, column_type, categories, cells
        self._texts: dict[str, TextColumn] = {}

    def text(self, field: Any) -> TextColumn | None:
        """Return a column of text whose type is not declared, or None for any other."""
        if not is_text(value_type(field.type)) or is_ordered(field.type):
            return None
        if (column := self.column_type(field.name)).is_declared:
            return None
        return self._texts.setdefault(field.name, TextColumn(column, functools.partial(self._cells, field.name)))

    def require_century(self, field: Any) -> None:
        """Raise `Undecidable` if ``%y`` has placed a column's dates in a century that may be wrong."""
        if pa.types.is_temporal(field.type):
            require_century(self.column_type(field.name), self._cells(field.name))


def parse_filters(filters: Any, columns: FilterColumns) -> list[Condition]:
    """Return the conjuncts of a filter, so that each can be pushed down separately. Raises `ContentError`."""
    if filters is None:
        return []
    if isinstance(filters, pc.Expression):
        if re.search(r"[=<>] null(\[[^ ]*\])?\)", str(filters)):
            warn_about(f"the filter {filters}", "a comparison with None matches no row: use is_null() or is_valid()")
        return [Condition(filters, referenced_columns(filters, columns.schema))]
    try:
        alternatives = _alternatives(filters)
        conjuncts = [[[term]] for term in alternatives[0]] if len(alternatives) == 1 else [alternatives]
        return [_condition(each, columns) for each in conjuncts]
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


def _condition(alternatives: list[list[Any]], columns: FilterColumns) -> Condition:
    conjunctions = (
        functools.reduce(operator.and_, (_comparison(term, columns) for term in terms)) for terms in alternatives
    )
    expression = functools.reduce(operator.or_, conjunctions)
    return Condition(expression, referenced_columns(expression, columns.schema))


def _comparison(term: Any, columns: FilterColumns) -> Any:
    """Convert one term. In Arrow nothing equals a missing value, so a comparison with one becomes a test for it."""
    name, relation, value = term
    # A nested field is left to Arrow, and an unknown column is reported when the expression is validated.
    field = columns.schema.field(name) if name in columns.schema.names else pa.field(str(name), pa.null())
    text = columns.text(field)
    if relation in {"in", "not in"}:
        columns.require_century(field)
        is_in = _membership(name, value, field, text)
        return is_in if relation == "in" else ~is_in
    if relation not in RELATIONS:
        raise ValueError(f"{relation!r} is none of the operators {', '.join(RELATIONS)}, in and not in")
    if _is_missing(value):
        is_null = column_of(name, field).is_null(nan_is_null=True)
        if relation in _ORDERINGS:
            warn_about(f"the filter on {name!r}", f"no value is less or greater than {value}: use == or !=")
            return is_null & ~is_null
        is_null = is_null if text is None else text.is_null()
        return ~is_null if relation == "!=" else is_null
    columns.require_century(field)
    if relation in _ORDERINGS and is_ordered(field.type) and not isinstance(value, pc.Expression | pa.Scalar):
        order = columns.categories(name)
        if value in order:
            bound = order.index(value)
            chosen = [each for rank, each in enumerate(order) if RELATIONS[relation](rank, bound)]
            return pc.field(name).isin(pa.array(chosen, field.type.value_type))
        if not order or is_text(field.type.value_type) or list(order) != sorted(order):
            raise Undecidable(describe_unordered(columns.column_type(name), value, order))
    if text is not None and isinstance(bound := _as_python(value), str | dt.date | dt.time):
        return text.compare(relation, bound if isinstance(bound, str) else bound.isoformat())
    return compare(name, relation, value, field)


def _as_python(value: Any) -> Any:
    return value.as_py() if isinstance(value, pa.Scalar) else value


def _membership(name: Any, values: Any, field: Any, text: TextColumn | None) -> Any:
    if isinstance(values, str | bytes):
        raise ValueError(f"in and not in need a list, and {values!r} is a single value: write [{values!r}]")
    has_missing = isinstance(values, list | tuple | set) and any(map(_is_missing, values))
    if has_missing:
        values = [each for each in values if not _is_missing(each)]
    elif isinstance(values, Iterator):  # they are read more than once
        values = list(values)
    column = column_of(name, field)
    is_in = None if text is None else text.membership(values)
    if is_in is None and (not has_missing or values):
        is_in = column.isin(read_members(values, field))
    if not has_missing:
        return is_in
    is_null = column.is_null(nan_is_null=True) if text is None else text.is_null(values)
    return is_null if is_in is None else is_null | is_in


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
