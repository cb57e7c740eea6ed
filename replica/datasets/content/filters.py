"""Which rows are wanted: a condition of Arrow, or a list such as ``[("city", "==", "Oslo"), ("size", ">", 3)]``."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
import pyarrow.parquet as pq

from replica.datasets.content.errors import ContentError


@dataclass(frozen=True, slots=True, eq=False)
class Condition:
    """An Arrow expression and the columns that it refers to."""

    expression: Any
    columns: set[str]


def conditions_of(filters: Any, schema: Any) -> list[Condition]:
    """The conditions of a filter, checked against a schema. Raises `ContentError`."""
    return [Condition(each, columns_in(each, schema)) for each in _expressions(filters)]


def _expressions(filters: Any) -> list[Any]:
    """Conditions that must all hold; terms of one list stay apart, so that each is applied as early as it can be."""
    if filters is None:
        return []
    if isinstance(filters, pc.Expression):
        return [filters]
    terms = [filters] if isinstance(filters, tuple) else list(filters)
    try:
        if all(isinstance(term, tuple) for term in terms):
            return [pq.filters_to_expression([term]) for term in terms]
        return [pq.filters_to_expression(terms)]
    except (ValueError, TypeError, pa.ArrowInvalid) as error:
        raise ContentError(
            f'filters are an expression of Arrow or a list such as [("city", "==", "Oslo")]: {error}'
        ) from None


def columns_in(condition: Any, schema: Any) -> set[str]:
    """The columns that a condition speaks of. Raises `ContentError` for one that is not there, or does not compare."""
    _holds(condition, schema)
    found = set()
    for name in schema.names:
        rest = pa.schema([field for field in schema if field.name != name])
        try:
            _holds(condition, rest)
        except ContentError:
            found.add(name)
    return found


def _holds(condition: Any, schema: Any) -> None:
    try:
        ds.dataset(schema.empty_table()).to_table(filter=condition, columns=[])
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowKeyError, pa.ArrowTypeError) as error:
        raise ContentError(f"{condition} makes no sense here: {error}. There are {', '.join(schema.names)}") from None


def kept(batch: Any, condition: Any) -> Any:
    """The rows of a batch of which a condition holds; None holds of all."""
    if condition is None:
        return batch
    found = pa.Table.from_batches([batch]).filter(condition).combine_chunks().to_batches()
    return found[0] if found else batch.slice(0, 0)
