"""The data model: types, artifacts, executions, contexts, edges, assets and versions.

The terms come from ML Metadata (artifact, execution, context, event, attribution, association) and from the Data
Platform for Machine Learning (dataset, annotation, split, package, versions ``schema.revision.patch``). Objects are
immutable snapshots as of their ``revision``; an update returns a new object.

Timestamps are the writer's wall clock in milliseconds since 1970, and are informational. Only revisions define order.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping
from typing import Any, Final, Literal, NamedTuple, TypeAlias, TypeGuard

import msgspec

from replica.text.asset_names import split_name
from synod.metadata.model import display

Kind: TypeAlias = Literal["artifact", "execution", "context"]
KINDS: Final[tuple[Kind, ...]] = ("artifact", "execution", "context")

Scalar: TypeAlias = bool | int | float | str
ValueType: TypeAlias = Literal["int", "float", "str", "bool", "json"]

AssetKind: TypeAlias = Literal["dataset", "annotation", "split", "package", "model"]
ASSET_KINDS: Final[tuple[AssetKind, ...]] = ("dataset", "annotation", "split", "package", "model")

AUTHOR_PROPERTY: Final = "synod.author"
"""On a model version: the authenticated user that created it, as in `AuditRecord.user`."""

RESERVED: Final = "synod."
"""The prefix of the names of built-in types."""

VERSION_TYPES: Final = frozenset(RESERVED + kind for kind in ASSET_KINDS)
"""The types of asset versions."""

EXPERIMENT: Final = RESERVED + "experiment"
"""The type of a context that a run specifies by name."""

DEFAULT_EXPERIMENT: Final = "default"
"""The experiment of a run that names none. A child or a fork is in it beside the experiments that it inherits."""

RUN_TYPE: Final = RESERVED + "run"
"""The type of the executions that `start_run` creates."""

FILE_TYPE: Final = RESERVED + "file"
"""The type of the files and directories that a run logs."""

DATASET_REFERENCE_TYPE: Final = RESERVED + "dataset_reference"
"""The type of the data sets that a run logs as inputs without publishing them, also through MLflow's API."""

MODEL_TYPE: Final = RESERVED + "model"

LOGGED_MODEL_TYPE: Final = RESERVED + "logged_model"
"""The type of MLflow's logged models, which need not be registered."""

REGISTERED_MODEL_TYPE: Final = RESERVED + "registered_model"
"""The type of the context that holds the description and tags of the model with the same name."""

REPEATED_NAMES: Final = frozenset({RUN_TYPE, FILE_TYPE, DATASET_REFERENCE_TYPE, LOGGED_MODEL_TYPE})
"""Types whose objects may share a name."""

SPELLING_TAG_PREFIX: Final = RESERVED + "param."
"""Such a tag keeps the text in which MLflow's API received a numeric parameter."""

REPLACED_TAG_PREFIX: Final = RESERVED + "replaced."
"""Such a tag keeps the former values of a parameter."""

SOURCE_NAME_PROPERTY: Final = RESERVED + "source_name"
"""The custom property of a file that was logged under a name which may have been meant as a directory: its own name."""

DELETED_PROPERTY: Final = "mlflow.deleted_time"
"""The custom property that marks an object as deleted until it is restored or garbage-collected."""

DELETION_CAUSE_PROPERTY: Final = RESERVED + "deletion_cause"
"""The custom property that says why a run has `DELETED_PROPERTY`; see `lifecycle.trash`."""

ACTIVE_FILTER: Final = f"custom.{DELETED_PROPERTY} IS NULL"
DELETED_FILTER: Final = f"custom.{DELETED_PROPERTY} IS NOT NULL"
"""Filters for ``find``."""

END_TIME: Final = "mlflow.end_time"
"""The custom property with a run's end time, if that is not its update time; 0 means none."""

SCHEDULED: Final = "mlflow.scheduled"
"""The custom property of a running run that MLflow's client has reported as scheduled."""

ARTIFACT_URI: Final = "mlflow.artifact_uri"
"""The custom property with a run's artifact URI or an experiment's artifact location, unless that is the default."""

LATE_PROPERTY: Final = RESERVED + "late_attempt"
"""The custom property of an output that arrived after its attempt's successor: the start time of that attempt."""

LOGGED_PROPERTY: Final = RESERVED + "logged_time"
"""The custom property in which release 0.5.0 recorded when a shard was logged, in seconds since the epoch."""

KEEP_BEST_PROPERTY: Final = RESERVED + "keep_best"
"""The custom property of a version with the ``keep_best`` that it was saved with."""

SCORING_PROPERTY: Final = RESERVED + "scoring"
"""The custom property of a version whose scores are stated: ``"passed"`` if it was saved with ``metrics=``, else
``"open"``. Releases up to 0.11.0 did not write it, and inferred scores."""

WRITER_PROPERTY: Final = RESERVED + "writer"
"""The custom property of a directory that a rank has logged: ``ATTEMPT/RANK``."""

ACTIVE_STAGES: Final = ("Staging", "Production")
MODEL_STAGE_TAG: Final = RESERVED + "stage"
"""The tag of a model version that is in staging or production."""

PROMPT_TAG: Final = "mlflow.prompt.is_prompt"
"""The tag of a model, and of its versions, that is one of MLflow's prompts."""

DESCRIPTION_TAG: Final = RESERVED + "description"
"""The tag that describes a model or a version."""

DETAILS_PROPERTY: Final = "mlflow"
"""The custom property with what MLflow records of a version or a logged model beyond the native fields."""

Bump: TypeAlias = Literal["schema", "revision", "patch"]

LIVE: Final = "LIVE"
DRAFT: Final = "DRAFT"
PUBLISHED: Final = "PUBLISHED"
ARCHIVED: Final = "ARCHIVED"
PURGED: Final = "PURGED"
"""Artifact states. ``LIVE`` is for artifacts that are not versions of an asset."""

RUNNING: Final = "RUNNING"
COMPLETE: Final = "COMPLETE"
FAILED: Final = "FAILED"
CANCELED: Final = "CANCELED"
"""States of an execution."""

TRACEBACK_TAGS: Final = ("synod.traceback", *(f"synod.traceback.{number}" for number in range(1, 8)))
"""The traceback of a failed run's owner, and those of its other ranks, which share seven. A resume removes them."""

LATER_FAILURE_TAG: Final = RESERVED + "later_failure"
"""From releases up to 0.11.0, on a run that they completed although its process had failed: that error."""

LEASE_ENDED: Final = "its lease ended while it was running"
"""The stored error of an execution whose process died. It is part of the format: reclaiming compares it."""


NAME_BYTES_MAX: Final = 1024
"""Maximum UTF-8 size of a name, external id or alias."""

OBJECT_BYTES_MAX: Final = 256 << 10
"""Maximum encoded size of an object with its properties."""

TYPES_MAX: Final = (1 << 13) - 1
"""Maximum number of types, which keeps ids below 2**53 and so exact in JSON."""

SERIAL_BITS: Final = 40
"""An id is ``type number << SERIAL_BITS | serial number``, so the objects of a type form one key range."""

EXTERNAL_RUN_ID: Final = re.compile(r"(?!0{16})[0-9a-f]{32}")
"""An external id by which MLflow's API knows a run."""


Best: TypeAlias = Literal["min", "max"]
"""Whether the smallest or the greatest value of a metric is the best."""

BESTS: Final[tuple[Best, ...]] = ("min", "max")

MetricOrigin: TypeAlias = Literal["passed", "logged", "inferred"]
"""How a version got a value: the caller passed it, the run logged it at its step, or an old release inferred it."""


class TypeDef(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An object type. ``properties`` maps names to value types, and ``index`` lists the indexed fields."""

    name: str
    kind: Kind
    number: int
    properties: dict[str, ValueType] = {}
    index: tuple[str, ...] = ()
    building: tuple[str, ...] = ()
    """Indexes that are being backfilled: writers maintain them, and readers do not use them yet."""
    description: str = ""
    metrics: dict[str, Best] = {}
    """The direction of each metric that has declared one."""
    revision: int = 0
    """The revision of the last change; not stored."""


class Object(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The fields common to artifacts, executions and contexts."""

    id: int
    type: str
    name: str | None = None
    external_id: str | None = None
    properties: dict[str, Any] = {}
    custom: dict[str, Any] = {}
    """Custom properties: any JSON values, neither declared nor indexed."""
    create_time_ms: int = 0
    update_time_ms: int = 0
    created: int = 0
    """The revision that created it; not stored in the object."""
    revision: int = 0
    """The revision that last changed it; not stored in the object."""

    @property
    def label(self) -> str:
        """``Type:name`` or ``Type:id``, for display. `AsyncMetadata.lookup` accepts it."""
        return f"{self.type}:{self.name if self.name is not None else self.id}"

    def __repr__(self) -> str:
        state = getattr(self, "state", "")
        return display.object_repr(type(self).__name__, self.label, self.id, state, self.properties)


class OutputPosition(NamedTuple):
    """The place of a logged file or model among the outputs of its run."""

    attempt_ms: int
    """The adjusted start time by which its attempt is ordered; 0 for the only attempt of a run without a key."""
    rank: int
    revision: int
    """The revision at which it reached the store that it was logged to."""
    time_ms: int
    spool: str
    """When it was logged, and the beginning of its spool's key."""
    is_late: bool
    """It was uploaded from a spool that its process had left behind."""


class Artifact(Object, frozen=True, kw_only=True, omit_defaults=True, tag_field="k", tag="a"):
    """An input or output of executions, such as a data set, model or report. Its files are at ``uri``."""

    uri: str = ""
    digest: str = ""
    state: str = LIVE
    asset: int = 0
    """The id of the asset that this is a version of, or 0."""
    version: str = ""
    """``schema.revision.patch`` once published; for a model, 1, 2, 3 and so on."""
    step: int | None = None
    """The step at which a run logged this model."""
    metrics: dict[str, float] = {}
    """The model's own scores. Histories and watches show only those that its record had at the time."""
    is_best: bool = False
    """It was logged as its run's best model so far."""
    position: OutputPosition | None = None
    """Its place among the files and models that its run has logged."""
    is_cut_off: bool = False
    """A resume has taken its run back to before it. It is derived, and not stored."""
    metric_origins: dict[str, MetricOrigin] = {}
    """For each of its metrics, ``"passed"``, ``"logged"`` (at its own step) or ``"inferred"``, where that is known."""
    metric_datasets: dict[str, str] = {}
    """The data set on which each metric was measured, as ``NAME (DIGEST)``, where MLflow's client has named one."""

    @property
    def kind(self) -> Kind:
        """Always ``"artifact"``."""
        return "artifact"


class Execution(Object, frozen=True, kw_only=True, omit_defaults=True, tag_field="k", tag="e"):
    """A run or pipeline step, which consumes and produces artifacts."""

    state: str = COMPLETE
    error: str = ""
    """The reason why it failed."""

    @property
    def kind(self) -> Kind:
        """Always ``"execution"``."""
        return "execution"

    @property
    def mlflow_id(self) -> str:
        """The 32 hexadecimal digits by which MLflow's API knows it: its external id, or else its padded id."""
        return match[0] if (match := EXTERNAL_RUN_ID.fullmatch(self.external_id or "")) else f"{self.id:032x}"


class Context(Object, frozen=True, kw_only=True, omit_defaults=True, tag_field="k", tag="c"):
    """A group of artifacts and executions, such as an experiment or a project. Contexts may have parents."""

    @property
    def kind(self) -> Kind:
        """Always ``"context"``."""
        return "context"


AnyObject: TypeAlias = Artifact | Execution | Context
Ref = Artifact | Execution | Context | int | str
"""An object, its id, or a text that `AsyncMetadata.lookup` accepts."""


class Asset(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A named series of versions. ``last`` is the last number given out, whose version may be archived or purged."""

    id: int
    name: str
    kind: AssetKind
    last: str = ""
    last_id: int = 0
    count: int = 0
    """Versions published so far."""
    revision: int = 0


EdgeKind: TypeAlias = Literal["input", "output", "dependency", "member", "parent", "part"]


class Edge(msgspec.Struct, frozen=True, kw_only=True):
    """A directed edge. The first three kinds point downstream and form the lineage graph.

    - ``input``: from an artifact to the execution that used it.
    - ``output``: from an execution to the artifact that it produced.
    - ``dependency``: from an artifact to a version derived from it. In `AsyncMetadata.lineage`, also from a run to
      its fork.
    - ``member``: from an artifact (attribution) or execution (association) to its context.
    - ``parent``: from a context to its parent.
    - ``part``: from an execution to its parent run.
    """

    source: int
    target: int
    kind: EdgeKind
    role: str = ""
    """The artifact's role in the execution, such as ``train`` or ``weights``. Commas separate several."""


def join_roles(earlier: str, role: str) -> str:
    """Return the roles of an input that is logged again."""
    known = earlier.split(",")
    added = [each for each in role.split(",") if each not in known]
    if earlier.startswith("{"):  # the tags of an input of MLflow's client, which are JSON
        return role or earlier
    return ",".join(filter(None, [earlier, *added])) if earlier else role


class Version(msgspec.Struct, frozen=True, order=True, array_like=True):
    """A version number, ``schema.revision.patch``."""

    schema: int
    revision: int
    patch: int

    @classmethod
    def parse(cls, text: str) -> Version | None:
        """Parse a version, or return None if ``text`` is not one."""
        parts = text.split(".")
        if len(parts) != 3 or not all(part.isascii() and part.isdecimal() and len(part) <= 9 for part in parts):
            return None
        return cls(*map(int, parts))

    @classmethod
    def parse_stored(cls, text: str) -> Version | None:
        """Like `parse`, but also accept a model's version ``N``, which is stored as ``N.0.0``."""
        return cls.parse(text) or cls.parse(f"{text}.0.0")

    def text(self, kind: AssetKind) -> str:
        """Format the version for an asset of the given kind."""
        return str(self.schema) if kind == "model" else str(self)

    def next(self, bump: Bump) -> Version:
        """Return the next version, with the given component incremented."""
        match bump:
            case "schema":
                return Version(self.schema + 1, 0, 0)
            case "revision":
                return Version(self.schema, self.revision + 1, 0)
            case "patch":
                return Version(self.schema, self.revision, self.patch + 1)

    def __str__(self) -> str:
        return f"{self.schema}.{self.revision}.{self.patch}"


FIRST_VERSION: Final = Version(1, 0, 0)


class Point(msgspec.Struct, frozen=True, array_like=True):
    """One value of a metric."""

    step: int
    value: float
    time_ms: int = 0


class MetricSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The last, smallest and greatest value of a metric, each with its step.

    The last value is that of the highest step. ``min`` and ``max`` ignore NaN, and are None if every value is NaN.
    """

    last: float
    step: int
    min: float | None = None
    min_step: int = 0
    max: float | None = None
    max_step: int = 0


class AuditRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An entry of the audit log. Each transaction writes one, atomically with its changes."""

    action: str
    actor: str
    """What the writer calls itself: its ``actor``. For a change through the console, that is the ``user``."""
    objects: tuple[int, ...] = ()
    time_ms: int = 0
    attempt: int = 0
    revision: int = 0
    """The commit revision, which orders the log; not stored."""
    promoted: tuple[str, ...] = ()
    """The aliases that it moved or removed, and as ``MODEL/STAGE`` the stages that a version entered or left."""
    user: str = ""
    """The user that the writer had authenticated as, or ``token:NAME`` for a token without one; else empty."""
    token: str = ""
    """The name of the token with which that user had authenticated; else empty."""


class StageChange(msgspec.Struct, frozen=True):
    """The version of a model with this number went from one stage to another."""

    version: int
    before: str
    after: str


class Promotion(msgspec.Struct, frozen=True, kw_only=True):
    """One move of an alias or a stage. A stage points at its newest version, which MLflow's clients load."""

    name: str
    """The alias, or the name of the stage's model."""
    stage: str | None = None
    before: int | None = None
    after: int | None = None
    """The ids of the targets; None if there was none."""
    before_name: str = ""
    after_name: str = ""
    """What the targets are called now, such as ``classifier@3``."""
    revision: int = 0
    time_ms: int = 0
    actor: str = ""
    user: str = ""
    """As in `AuditRecord`: what the writer calls itself, and the user that it had authenticated as."""
    action: str = ""
    """That of the audit record, such as ``alias``, ``log model`` or ``rollback``."""
    changes: tuple[StageChange, ...] = ()
    """For a stage, all versions that entered or left it."""
    gap: bool = False
    """True in place of one or more moves that an earlier release made, and did not record. Their actor and time are
    unknown, and ``revision`` may be later than the last of them."""
    token: str = ""
    """The name of the token that the writer used, if any."""

    @property
    def label(self) -> str:
        """The alias, or ``MODEL/STAGE``, as in the audit log."""
        return self.name if self.stage is None else f"{self.name}/{self.stage}"

    @property
    def author(self) -> str:
        """The user, with the actor if that differs, for display."""
        return self.actor if self.user in {"", self.actor} else f"{self.user} as {self.actor}"

    @property
    def description(self) -> str:
        """The action and the changes of stages, for display."""
        changes = ", ".join(f"v{change.version} {change.before} → {change.after}" for change in self.changes)
        return "not recorded" if self.gap else f"{self.action}: {changes}" if changes else self.action


class ProtectionRule(msgspec.Struct, frozen=True, kw_only=True):
    """An alias or a stage that only maintainers may move."""

    alias: str | None = None
    stage: str | None = None
    model: str | None = None
    """None stands for every model, and for every data set unless ``models_only`` is set."""
    complete: bool = True
    """False until `AsyncMetadata.protect` has pinned all the versions that it found."""
    models_only: bool = False

    @property
    def label(self) -> str:
        """``MODEL@ALIAS`` or ``MODEL/STAGE``, with ``*`` for every model."""
        model = self.model or "*"
        if self.stage is not None:
            return f"{model}/{self.stage}"
        return f"{model}@{self.alias} (models only)" if self.models_only else f"{model}@{self.alias}"

    @property
    def covers_data_sets(self) -> bool:
        """True if it protects an alias of every asset, whether or not that is a model."""
        return self.stage is None and self.model is None and not self.models_only

    @property
    def description(self) -> str:
        """What it covers, in words."""
        pointer = f"the alias {self.alias}" if self.stage is None else f"the stage {self.stage}"
        if self.covers_data_sets:
            return f"{pointer} of every model and every data set"
        return f"{pointer} of {self.model or 'every model'}"


class Pin(msgspec.Struct, frozen=True):
    """What a protected alias or stage points at. No writer can change this record."""

    move: Promotion
    """The move to the current target."""
    digest: str
    """Of the target's manifest."""


class Protection(msgspec.Struct, frozen=True, kw_only=True):
    """The protected aliases and stages of a store."""

    rules: tuple[ProtectionRule, ...] = ()
    pins: tuple[Pin, ...] = ()


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """An object was created (``before`` is None) or changed, at ``revision``."""

    revision: int
    before: AnyObject | None
    after: AnyObject

    @property
    def created(self) -> bool:
        """True if the object was created rather than updated."""
        return self.before is None


def is_deleted(found: Object) -> bool:
    """Return True if a run, an experiment or a logged model is soft-deleted."""
    return DELETED_PROPERTY in found.custom


def is_model_version(found: Object | None) -> TypeGuard[Artifact]:
    """Return True for a numbered version of a model, unless it is purged."""
    return isinstance(found, Artifact) and found.type == MODEL_TYPE and bool(found.version) and found.state != PURGED


def has_stated_scores(version: Artifact) -> bool:
    """Return False for a version from a release that inferred scores."""
    return SCORING_PROPERTY in version.custom


def detail_of(custom: Mapping[str, Any], field: str) -> str:
    """Return a text field of `DETAILS_PROPERTY`, or an empty string. A user may give that property any value."""
    details = custom.get(DETAILS_PROPERTY)
    value = details.get(field) if isinstance(details, dict) else None
    return value if isinstance(value, str) else ""


def author_of(version: Artifact) -> str:
    """Return who created a model version, if the cluster or MLflow's server has authenticated them."""
    author = version.custom.get(AUTHOR_PROPERTY) or detail_of(version.custom, "user_id")
    return author if isinstance(author, str) else ""


def asset_name_of(version: Artifact) -> str:
    """Return the name of a version's asset; empty for any other artifact."""
    return split_name(version.name or "").asset if version.asset else ""


def late_attempt(output: Artifact) -> int:
    """Return an output's `LATE_PROPERTY`, or 0 if it arrived in order."""
    time_ms = output.custom.get(LATE_PROPERTY)
    return time_ms if isinstance(time_ms, int) else 0


def end_time_of(run: Execution) -> int | None:
    """Return the end time of a run. It is unknown if the run's process died."""
    stored = run.custom.get(END_TIME)
    if isinstance(stored, int):
        return stored or None
    return None if run.state == RUNNING or run.error == LEASE_ENDED else run.update_time_ms or None


def now_ms() -> int:
    """Return the wall-clock time in milliseconds."""
    return time.time_ns() // 1_000_000
