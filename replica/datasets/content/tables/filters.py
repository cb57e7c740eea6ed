"""Row filters: Arrow expressions, or lists such as ``[("city", "==", "Oslo"), ("size", ">", 3)]``."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
import pyarrow.parquet as pq

from replica.datasets.content.errors import ContentError, warn_about


@dataclass(frozen=True, slots=True, eq=False)
class Condition:
    """An Arrow expression and the columns that it refers to."""

    expression: Any
    columns: set[str]


def parse_filters(filters: Any, schema: Any) -> list[Condition]:
    """Return the conditions of a filter, validated against a schema. Raises `ContentError`."""
    return [Condition(each, referenced_columns(each, schema)) for each in _expressions(filters)]


def _expressions(filters: Any) -> list[Any]:
    """Split a filter into conjuncts, so that each can be pushed down separately."""
    if filters is None:
        return []
    if isinstance(filters, pc.Expression):
        return [filters]
    terms = [filters] if isinstance(filters, tuple) else list(filters)
    _warn_of_string_sets(terms)
    try:
        if all(isinstance(term, tuple) for term in terms):
            return [pq.filters_to_expression([term]) for term in terms]
        return [pq.filters_to_expression(terms)]
    except (ValueError, TypeError, pa.ArrowInvalid) as error:
        raise ContentError(
            f'filters must be an Arrow expression or a list such as [("city", "==", "Oslo")]: {error}'
        ) from None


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
