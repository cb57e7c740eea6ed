"""The columns of a table: which there could be, which are shown unless somebody chooses, and what stands in them."""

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

CHOSEN_MAX: Final = 30
"""Columns that one table shows."""

USUAL_MAX: Final = 8
"""Columns that are shown unless somebody chooses."""

OFFERED_MAX: Final = 300

ATTRIBUTES: Final = {"execution": ("error",), "artifact": ("version", "uri", "digest"), "context": ()}

BACKGROUND: Final = tuple(f"properties.{name}" for name in ("command", "git_commit", "git_dirty", "host", "user"))
"""What `start_run` records of every run; shown only if chosen."""

MANIFEST: Final = "synod.content"
"""The property that lists an artifact's files for programs."""


class Column(msgspec.Struct, frozen=True, kw_only=True):
    """One field of the objects in a table, by its name in the language of `find`."""

    field: str
    name: str
    numeric: bool = False
    used: int = 0
    """In so many of the objects at hand something stands there."""

    @classmethod
    def of(cls, field: str, *, numeric: bool = False) -> Column:
        """A column for a field; its heading is the last part of the name."""
        of, _, rest = field.partition(".")
        return cls(field=field, name=rest if of in NAMESPACES and rest else field, numeric=numeric)


def choices(types: Sequence[TypeDef], items: Sequence[AnyObject], beside: Mapping[int, RelatedData]) -> list[Column]:
    """All columns that make sense for these objects."""
    declared = {
        f"properties.{name}": kind in {"int", "float"} for each in types for name, kind in each.properties.items()
    }
    logged = Counter(chain.from_iterable(beside[each.id].metrics for each in items))
    metrics = {f"metrics.{quoted(name)}": True for name in logged}
    free = {f"custom.{name}": isinstance(value, int | float) for each in items for name, value in each.custom.items()}
    tags = {f"tags.{name}": False for each in items for name in beside[each.id].tags}
    params = {
        f"params.{name}": isinstance(value, int | float)
        for each in items
        for name, value in beside[each.id].params.items()
    }
    kinds = {each.kind for each in types}
    attributes = {name: False for kind in sorted(kinds) for name in ATTRIBUTES[kind]}
    used = Counter(f"{of}.{name}" for each in items for of in ("properties", "custom") for name in getattr(each, of))
    used.update({f"metrics.{quoted(name)}": count for name, count in logged.items()})
    used.update(f"tags.{name}" for each in items for name in beside[each.id].tags)
    used.update(f"params.{name}" for each in items for name in beside[each.id].params)
    for name in BACKGROUND:
        used[name] -= sum(name.partition(".")[2] in each.properties for each in items if each.type == RUN_TYPE)
    used[f"custom.{MANIFEST}"] = used[f"properties.{MANIFEST}"] = 0
    found = [
        msgspec.structs.replace(Column.of(field, numeric=numeric), used=used[field])
        for field, numeric in (metrics | params | declared | free | tags | attributes).items()
    ]
    return found[:OFFERED_MAX]


def usual(offered: Sequence[Column]) -> list[Column]:
    """The columns in which most of the objects at hand have something."""
    by_use = sorted((each for each in offered if each.used > 0), key=lambda each: -each.used)
    chosen = {each.field for each in by_use[:USUAL_MAX]}
    return [each for each in offered if each.field in chosen]


def cells(items: Sequence[AnyObject], columns: Sequence[Column], beside: Mapping[int, RelatedData]) -> list[list[Any]]:
    """What stands in each row."""
    fields = [field_of(each.field) for each in columns]
    found = []
    for item in items:
        value = field_getter(item, beside.get(item.id, NO_RELATED_DATA))
        found.append([None if field is None else value(field) for field in fields])
    return found


def field_of(name: str) -> Field | None:
    """The field that a column shows; None where the name makes no sense."""
    try:
        return parse_order(name)[0]
    except FilterError:
        return None


def quoted(name: str) -> str:
    """The name of a metric as an order has it: in quotes where a part of it could be taken for a figure."""
    return f'"{name}"' if "." in name else name
