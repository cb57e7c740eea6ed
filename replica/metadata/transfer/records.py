"""What metadata consist of on their way. Objects are named by text that is unique in their source.

Fields are only appended, with defaults: files of this format are kept. JSON has no word for numbers that are not
finite. Where a value may hold one, ``{"$number": "NaN"}`` stands for it."""

from __future__ import annotations

import math
from typing import Any, Final, TypeAlias

import msgspec

from replica.metadata.model import AssetKind, Best, EdgeKind, Kind, ValueType

FORMAT: Final = "synod-metadata"
VERSION: Final = 2
"""2 added the parameters of runs, models, and the types of `start_run`."""

NUMBER: Final = "$number"
NON_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}


class Header(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="header"):
    """What a file is, and which store it came from."""

    origin: str
    """Names the source; what was brought from it before is known by it."""
    revision: int = 0
    format: str = FORMAT
    version: int = VERSION


class TypeRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="record", tag="type"):
    """A type of objects."""

    kind: Kind
    name: str
    properties: dict[str, ValueType] = {}
    index: tuple[str, ...] = ()
    description: str = ""
    metrics: dict[str, Best] = {}


class AssetRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="record", tag="asset"):
    """Something that has versions."""

    kind: AssetKind
    name: str


class ObjectRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="record", tag="object"):
    """An artifact, an execution or a context."""

    id: str
    kind: Kind
    type: str
    name: str | None = None
    external_id: str | None = None
    properties: dict[str, Any] = {}
    custom: dict[str, Any] = {}
    create_time_ms: int = 0
    update_time_ms: int = 0
    state: str = ""
    error: str = ""
    uri: str = ""
    digest: str = ""
    asset: str = ""
    """The name of the asset that this is a version of."""
    version: str = ""
    tags: dict[str, str] = {}
    params: dict[str, Any] = {}


class EdgeRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="record", tag="edge"):
    """An edge between two objects."""

    kind: EdgeKind
    source: str
    target: str
    role: str = ""


class PointsRecord(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="points"):
    """Points of a metric, as they took effect: (step, value, time in ms)."""

    object: str
    metric: str
    points: list[tuple[int, Any, int]]


class AliasRecord(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="alias"):
    """An alias and what it points at."""

    alias: str
    target: str


class LeftOut(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="left out"):
    """Something that has no counterpart here."""

    what: str
    count: int = 1


class End(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="end"):
    """The last record: a file without it was cut off."""

    records: int


Record: TypeAlias = (
    Header | TypeRecord | AssetRecord | ObjectRecord | EdgeRecord | PointsRecord | AliasRecord | LeftOut | End
)


def escape_floats(value: Any) -> Any:
    """A value as JSON can carry it."""
    match value:
        case float() if not math.isfinite(value):
            return {NUMBER: "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"}
        case dict():
            return {name: escape_floats(each) for name, each in value.items()}
        case list() | tuple():
            return [escape_floats(each) for each in value]
        case _:
            return value


def unescape_floats(value: Any) -> Any:
    """The value that `escape_floats` was given."""
    match value:
        case {"$number": str() as name} if len(value) == 1 and name in NON_FINITE:
            return NON_FINITE[name]
        case dict():
            return {name: unescape_floats(each) for name, each in value.items()}
        case list():
            return [unescape_floats(each) for each in value]
        case _:
            return value
