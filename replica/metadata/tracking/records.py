"""The records of the spool (a run's on-disk buffer): MessagePack structs that only gain optional fields."""

from __future__ import annotations

from typing import Any, TypeAlias

import msgspec

from replica.metadata.lifecycle.records import Begin, End, Header  # noqa: F401 - pickles of runs name them here


class Points(msgspec.Struct, frozen=True, array_like=True, tag=0, omit_defaults=True):
    """The metric values of one `log` call."""

    step: int
    time_ms: int
    values: dict[str, float]
    relative: bool = False
    """The step counts from `Attempt.first_step`, which was not known yet."""


class Params(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A batch of parameters that fits in one transaction."""

    values: dict[str, Any]


class Tags(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Tags to set, or to remove where the value is None."""

    values: dict[str, str | None]


class Input(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """An artifact that the run used, by id or as `resolve` takes it."""

    ref: int | str
    role: str


class LoggedFile(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A file or directory that the run logged, as an artifact or as the next version of a model."""

    name: str
    external_id: str
    model: bool = False
    aliases: list[str] = []
    properties: dict[str, Any] = {}
    uri: str = ""
    digest: str = ""
    copy: str = ""
    """If not uploaded yet: the path of its copy, relative to the log's directory."""
    location: str = ""
    """Where to upload the copy; empty for the default of the process that uploads it."""
    keep: int = 0
    """If not 0, all but this many of the run's checkpoints that match `pattern` are deleted afterwards."""
    pattern: str = ""


Record: TypeAlias = Points | Params | Tags | Input | LoggedFile | End


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """How much of a log is committed: the sequence number that the store keeps for each writer."""

    segment: int = 0
    offset: int = 0
    end: int = 0
    points: int = 0
    """If not 0, the records from ``offset`` to ``end`` take several transactions, and this many points are
    committed.
    """
    outputs: list[int] = []
    """After `End`: the ids of the published outputs."""
