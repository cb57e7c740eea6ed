"""Columns of the console's tables: which are available, which are shown by default, and their cell values."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from replica.metadata import FilterError
from replica.metadata.model import RUN_TYPE, AnyObject, TypeDef
from replica.metadata.query.filters import NAMESPACES, Field
from replica.metadata.query.plan import NO_RELATED_DATA, RelatedData, field_getter, parse_order

SELECTED_MAX: Final = 30

DEFAULT_COLUMNS_MAX: Final = 8

AVAILABLE_MAX: Final = 300

ATTRIBUTES: Final = {"execution": ("error",), "artifact": ("version", "uri", "digest"), "context": ()}

PROVENANCE_FIELDS: Final = tuple(
    f"properties.{name}" for name in ("command", "git_commit", "git_dirty", "host", "user")
)
"""Recorded by `start_run` for every run, and hidden by default."""

MANIFEST: Final = "synod.content"
"""The property that holds an artifact's file list. It is never displayed."""


class Column(msgspec.Struct, frozen=True, kw_only=True):
    """A table column: one field, named as in the filter language of `find`."""

    field: str
    name: str
    numeric: bool = False
    used: int = 0
    """How many of the listed objects have a value in this column."""

    @classmethod
    def of(cls, field: str, *, numeric: bool = False) -> Column:
        """Create a column whose heading is the field's name without its namespace."""
        of, _, rest = field.partition(".")
        return cls(field=field, name=rest if of in NAMESPACES and rest else field, numeric=numeric)


def available_columns(
    types: Sequence[TypeDef], items: Sequence[AnyObject], related: Mapping[int, RelatedData]
) -> list[Column]:
    """Return every column that applies to these objects."""
    declared = {
        f"properties.{name}": kind in {"int", "float"} for each in types for name, kind in each.properties.items()
    }
    logged = Counter(chain.from_iterable(related[each.id].metrics for each in items))
    metrics = {f"metrics.{quote_metric(name)}": True for name in logged}
    free = {f"custom.{name}": isinstance(value, int | float) for each in items for name, value in each.custom.items()}
    tags = {f"tags.{name}": False for each in items for name in related[each.id].tags}
    params = {
        f"params.{name}": isinstance(value, int | float)
        for each in items
        for name, value in related[each.id].params.items()
    }
    kinds = {each.kind for each in types}
    attributes = {name: False for kind in sorted(kinds) for name in ATTRIBUTES[kind]}
    used = Counter(f"{of}.{name}" for each in items for of in ("properties", "custom") for name in getattr(each, of))
    used.update({f"metrics.{quote_metric(name)}": count for name, count in logged.items()})
    used.update(f"tags.{name}" for each in items for name in related[each.id].tags)
    used.update(f"params.{name}" for each in items for name in related[each.id].params)
    for name in PROVENANCE_FIELDS:
        used[name] -= sum(name.partition(".")[2] in each.properties for each in items if each.type == RUN_TYPE)
    used[f"custom.{MANIFEST}"] = used[f"properties.{MANIFEST}"] = 0
    found = [
        msgspec.structs.replace(Column.of(field, numeric=numeric), used=used[field])
        for field, numeric in (metrics | params | declared | free | tags | attributes).items()
    ]
    return found[:AVAILABLE_MAX]


def default_columns(available: Sequence[Column]) -> list[Column]:
    """Return the columns that most objects have a value in."""
    by_use = sorted((each for each in available if each.used > 0), key=lambda each: -each.used)
    chosen = {each.field for each in by_use[:DEFAULT_COLUMNS_MAX]}
    return [each for each in available if each.field in chosen]


def cells(items: Sequence[AnyObject], columns: Sequence[Column], related: Mapping[int, RelatedData]) -> list[list[Any]]:
    """Return the cell values of each row."""
    fields = [field_of(each.field) for each in columns]
    found = []
    for item in items:
        value = field_getter(item, related.get(item.id, NO_RELATED_DATA))
        found.append([None if field is None else value(field) for field in fields])
    return found


def field_of(name: str) -> Field | None:
    """Parse a column's field name; None if it is invalid."""
    try:
        return parse_order(name)[0]
    except FilterError:
        return None


def quote_metric(name: str) -> str:
    """Quote a metric name that contains a dot, so that `loss.min` is not parsed as a statistic of `loss`."""
    return f'"{name}"' if "." in name else name
