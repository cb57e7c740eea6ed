"""The record format of exports and imports. Objects are identified by strings that are unique in their source.

Users keep exported files, so fields may only be appended, with defaults. JSON has no non-finite numbers; they are
escaped as in ``{"$number": "NaN"}``.
"""

from __future__ import annotations

import math
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from synod.metadata.model import AssetKind, Best, EdgeKind, Kind, ValueType
from synod.metadata.model.clocks import ClockReading
from synod.metadata.runs.attempts.records import Outcome

FORMAT: Final = "synod-metadata"
VERSION: Final = 3
"""2 added the parameters of runs, models, and the types of `start_run`; 3 added traces."""

NUMBER: Final = "$number"
NON_FINITE: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}


class Header(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="header"):
    """The first record: the file's format and source store."""

    origin: str
    """Identifies the source, so that an import recognizes what it imported from there before."""
    revision: int = 0
    format: str = FORMAT
    version: int = VERSION


class FormerOrigins(msgspec.Struct, frozen=True, kw_only=True):
    """Origins under which earlier releases may have imported the source. Other sources may share them. Not in files."""

    origins: tuple[str, ...]


class TypeRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="record", tag="type"):
    """An object type."""

    kind: Kind
    name: str
    properties: dict[str, ValueType] = {}
    index: tuple[str, ...] = ()
    description: str = ""
    metrics: dict[str, Best] = {}


class AssetRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="record", tag="asset"):
    """A versioned asset."""

    kind: AssetKind
    name: str


class AttemptNote(NamedTuple):
    """One start of a run, in the short form that an import keeps with its copy. An export of 0.5.0 has no other."""

    key: str
    step: int | None
    """The step from which it replaced the run's points; None for the attempt that created the run."""
    time_ms: int


class HiddenFile(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A file that a resume has hidden. Only a restore brings it back, since only a backup has its bytes."""

    id: str
    """Names it in the backup's catalog."""
    name: str
    uri: str
    digest: str = ""
    custom: dict[str, Any] = {}


class AttemptRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One attempt of a run. `StoredAttempt` describes most fields."""

    key: str
    time_ms: int
    is_creator: bool = False
    step: int | None = None
    first_step: int | None = None
    hides: bool = False
    diverged_from: list[str] = []
    outcome: Outcome | None = None
    params: dict[str, Any] = {}
    hidden_media: list[str] = []
    """Their names, also of those that `gc` has freed."""
    hidden_files: list[HiddenFile] = []
    gap: int | None = None
    clock: ClockReading | None = None
    predecessors: dict[str, bool] = {}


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
    uid: str = ""
    """The same in every copy of the object; see `provenance`. Exports of earlier releases have none."""
    attempts: list[AttemptNote] = []
    is_updated: bool = False
    """It has been changed since its creation. Renaming a run, for one, does not show in its update time."""
    former_names: list[str] = []
    """Those of an experiment, newest first. The keys of its runs may have been hashed with them."""
    history: list[AttemptRecord] = []
    """The attempts of a run that was resumed, oldest first."""


class EdgeRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="record", tag="edge"):
    """An edge between two objects."""

    kind: EdgeKind
    source: str
    target: str
    role: str = ""


class PointsRecord(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="points"):
    """Points of a metric in commit order, as (step, value, time in ms)."""

    object: str
    metric: str
    points: list[tuple[int, Any, int]]


class AliasRecord(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="alias"):
    """An alias and its target."""

    alias: str
    target: str
    """Empty if the alias was withdrawn, and only its stamp is left."""
    time_ms: int = 0
    spool: str = ""
    """The stamp of its last change. Earlier releases wrote none."""
    clock: ClockReading | None = None


class TraceRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="record", tag="trace"):
    """A trace. A large one takes consecutive records, and only the last has ``info``."""

    id: str
    experiment: str
    info: dict[str, Any] = {}
    """The summary, with tags, assessments and links."""
    data: str = ""
    """The JSON text of ``spans`` and ``files``, or a part of it."""


class LeftOut(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="left out"):
    """A count of source items that have no counterpart in this store."""

    what: str
    count: int = 1


class End(msgspec.Struct, frozen=True, kw_only=True, tag_field="record", tag="end"):
    """The last record; a file without it is truncated."""

    records: int


Record: TypeAlias = (
    Header
    | TypeRecord
    | AssetRecord
    | ObjectRecord
    | EdgeRecord
    | PointsRecord
    | AliasRecord
    | TraceRecord
    | LeftOut
    | End
)

SourceRecord: TypeAlias = Record | FormerOrigins


def escape_floats(value: Any) -> Any:
    """Escape the non-finite floats in a value for JSON."""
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
    """Reverse `escape_floats`."""
    match value:
        case {"$number": str() as name} if len(value) == 1 and name in NON_FINITE:
            return NON_FINITE[name]
        case dict():
            return {name: unescape_floats(each) for name, each in value.items()}
        case list():
            return [unescape_floats(each) for each in value]
        case _:
            return value
