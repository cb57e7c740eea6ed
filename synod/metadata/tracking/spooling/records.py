"""The records of the spool (a run's on-disk buffer): MessagePack structs that only gain optional fields."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any, TypeAlias

import msgspec

from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.metrics.columns import by_step
from synod.metadata.metrics.rows import Series
from synod.metadata.model import MODEL_TYPE, Artifact, Best, MetricOrigin, Point
from synod.metadata.model.clocks import ClockReading
from synod.metadata.model.errors import RunLost
from synod.metadata.runs.attempts.media import DEFAULT_STEP_PROPERTY
from synod.metadata.runs.lifecycle.records import Begin, End, Header  # noqa: F401 - pickles of runs name them here
from synod.metadata.runs.scores.later_values import LaterValues, with_later_values


class Points(msgspec.Struct, frozen=True, array_like=True, tag=0, omit_defaults=True):
    """The metric values of one `log` call."""

    step: int
    time_ms: int
    values: dict[str, float]
    relative: bool = False
    """The step counts from `Attempt.first_step`, which was not known yet."""
    versions: dict[str, list[str]] | None = None
    """The names of the values that also belong to versions which were saved at this step, by external id."""
    notes: LaterValues | None = None
    """What else the call says about those versions, such as that a value is disputed."""


class Params(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A batch of parameters that fits in one transaction."""

    values: dict[str, Any]


class Tags(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Tags to set, or to remove where the value is None."""

    values: dict[str, str | None]


class DataReference(msgspec.Struct, frozen=True, array_like=True):
    """Data that is not in the store: a frame, or the file or directory at ``path``."""

    name: str
    digest: str
    path: str = ""


class Input(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """An artifact that the run used, by id or as `resolve` takes it."""

    ref: int | str
    role: str
    time_ms: int = 0
    """The artifact was created at this time or earlier. A restored store may have a newer one under ``ref``."""
    exact: bool = False
    """``time_ms`` is the artifact's creation time."""
    data: DataReference | None = None
    """If set, the upload creates the artifact, and ``ref`` is only its name."""


class Checkpoint(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a model says about the training, and which earlier ones it spares. See `Run.log_model`."""

    step: int | None = None
    relative: bool = False
    """As in `Points`."""
    metrics: dict[str, float] = {}
    is_best: bool = False
    keep_best: dict[str, Best] = {}
    notes: LaterValues = {}
    """In format 6: the readings that this save reveals, of its own version and of earlier ones."""
    origins: dict[str, MetricOrigin] = {}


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
    registered: bool = False
    """A note that the file was registered from a files log. Only a restored store needs it."""
    step: int | None = None
    """Only media have one. Their copies are not flushed to disk, so `digest` is set from the start."""
    relative: bool = False
    """As in `Points`."""
    time_ms: int = 0
    """When it was logged. Media have no time, and release 0.5.0 recorded only that of models."""
    revision: int = 0
    """The newest revision of the store that the process had seen by then."""
    checkpoint: Checkpoint = Checkpoint()
    is_connected: bool = False
    """`revision` was read from the store during the call, so it orders the model without a clock."""
    clock: ClockReading | None = None
    """When a model was logged."""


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


def with_absolute_step(record: Points, header: Header) -> Points:
    """Resolve a default step that was logged before the attempt reached the store. Raises `RunLost`."""
    return Points(_first_step(header) + record.step, record.time_ms, record.values) if record.relative else record


def file_with_absolute_step(record: LoggedFile, header: Header) -> LoggedFile:
    """Like `with_absolute_step`, for a file that may have its step in its name."""
    if not record.relative or record.step is None:
        return record
    step, name = _first_step(header) + record.step, parse_media_name(record.name)
    path = record.name if name is None else name._replace(step=step).path
    properties = record.properties | {DEFAULT_STEP_PROPERTY: record.step}
    return msgspec.structs.replace(record, name=path, step=step, relative=False, properties=properties)


def _first_step(header: Header) -> int:
    if header.attempt is None or header.attempt.first_step is None:
        raise RunLost(f"a later attempt of execution {header.id} has taken the default steps of this one")
    return header.attempt.first_step


def to_series(records: Sequence[Points], skip: int) -> Iterator[Series]:
    """Group points by metric, leaving out the first ``skip``.

    The order, by metric as first logged and then by step, is part of the spool format: a cursor counts points in it.
    """
    metrics: dict[str, list[Point]] = {}
    for record in records:
        for name, value in record.values.items():
            metrics.setdefault(name, []).append(Point(record.step, value, record.time_ms))
    is_sorted = all(earlier.step <= later.step for earlier, later in pairwise(records))
    for name, points in metrics.items():
        if not is_sorted:
            points.sort(key=by_step)
        yield name, points[skip:] if skip else points
        skip = skip and max(0, skip - len(points))


def default_steps(records: Sequence[Record]) -> list[Series]:
    """Return the default steps that still count from the attempt's first, as points without a value."""
    series = to_series([record for record in records if isinstance(record, Points) and record.relative], 0)
    return [(name, [Point(point.step, 0.0) for point in points]) for name, points in series]


def later_values(records: Sequence[Record]) -> LaterValues:
    """Return the values that belong to versions which were saved before them."""
    later: LaterValues = {}
    for record in records:
        if isinstance(record, Points) and record.versions:
            for external_id, names in record.versions.items():
                later.setdefault(external_id, {}).update((name, record.values[name]) for name in names)
        if isinstance(record, Points) and record.notes:
            for subject, values in record.notes.items():
                later.setdefault(subject, {}).update(values)
    return later


def as_version(record: LoggedFile) -> Artifact:
    """Return a stand-in, with the id 0, for a model that is not a version yet."""
    return Artifact(
        id=0,
        type=MODEL_TYPE,
        name=f"{record.name}@0",
        asset=-1,  # unknown so far, but not none
        external_id=record.external_id,
        custom=record.properties,
        metrics=record.checkpoint.metrics,
        metric_origins=record.checkpoint.origins,
    )


def model_with_later_values(record: LoggedFile, later: LaterValues) -> LoggedFile:
    """Like `with_later_values`, for a model that is not a version yet."""
    version = with_later_values(as_version(record), later)
    checkpoint = msgspec.structs.replace(record.checkpoint, metrics=version.metrics, origins=version.metric_origins)
    return msgspec.structs.replace(record, properties=version.custom, checkpoint=checkpoint)
