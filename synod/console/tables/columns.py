"""Columns of the console's tables: which are available, which are shown by default, and their cell values."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from synod.console.tables.hyperparameters import is_output_name
from synod.metadata import FilterError
from synod.metadata.assets.checks import CHECK_TAG_PREFIX
from synod.metadata.metrics.ranking import rank_metrics, relevance_of
from synod.metadata.model import (
    AUTHOR_PROPERTY,
    DELETION_CAUSE_PROPERTY,
    DESCRIPTION_TAG,
    DETAILS_PROPERTY,
    REPLACED_TAG_PREFIX,
    RESERVED,
    RUN_TYPE,
    RUNNING,
    SPELLING_TAG_PREFIX,
    TRACEBACK_TAGS,
    AnyObject,
    Execution,
    TypeDef,
    end_time_of,
    now_ms,
)
from synod.metadata.objects.tags import NOTE
from synod.metadata.query.filters import NAMESPACES
from synod.metadata.query.plan import NO_RELATED_DATA, RelatedData, field_getter, parse_order
from synod.metadata.query.syntax import Field
from synod.metadata.runs.lifecycle.records import KEY_TAG

SELECTED_MAX: Final = 30

DEFAULT_COLUMNS_MAX: Final = 8

OFFERED_MAX: Final = 1000
"""Columns of one namespace in the menu. Others can be typed."""

ATTRIBUTES: Final = {"execution": ("error",), "artifact": ("version", "uri", "digest"), "context": ()}

PROVENANCE_FIELDS: Final = tuple(
    f"properties.{name}" for name in ("command", "duration_s", "git_commit", "git_dirty", "host", "user")
)
"""Recorded by `start_run` for every run, and hidden by default."""

MANIFEST: Final = "synod.content"
"""The property that holds an artifact's file list. It is never displayed."""

SYSTEM_METRICS: Final = "system/"

SYSTEM_TAGS: Final = "mlflow."

FORK_TAGS: Final = f"{RESERVED}fork."

NOTE_TAGS: Final = (NOTE, "mlflow.note.content", DESCRIPTION_TAG)

INTERNAL_FIELDS: Final = (
    f"custom.{DELETION_CAUSE_PROPERTY}",
    f"custom.{AUTHOR_PROPERTY}",
    f"properties.{AUTHOR_PROPERTY}",
    f"custom.{MANIFEST}",
    f"properties.{MANIFEST}",
    "custom.mlflow.",
    f"tags.{SPELLING_TAG_PREFIX}",
    f"tags.{REPLACED_TAG_PREFIX}",
    f"tags.{CHECK_TAG_PREFIX}",
    f"tags.{TRACEBACK_TAGS[0]}",
)

UNLISTED_FIELDS: Final = (
    f"metrics.{SYSTEM_METRICS}",
    f"tags.{SYSTEM_TAGS}",
    f"tags.{KEY_TAG}",
    f"tags.{FORK_TAGS}",
    f"custom.{RESERVED}",
)
"""Prefixes of columns that are offered, but hidden by default."""

_EMPTY_VALUES: Final[tuple[object, ...]] = (None, "", [], {})


class SpelledNumber(float):
    """A parameter that is computed with as a number, and displayed as it was logged."""

    text: str


class Column(msgspec.Struct, frozen=True, kw_only=True):
    """A table column: one field, named as in the filter language of `find`."""

    field: str
    name: str
    numeric: bool = False
    used: int = 0
    """How many of the listed objects have a value in this column that is not empty."""
    varies: bool = False

    @property
    def namespace(self) -> str:
        """The part of the field before the first dot, such as ``metrics``."""
        return self.field.partition(".")[0]

    @classmethod
    def of(cls, field: str, *, numeric: bool = False) -> Column:
        """Create a column whose heading is the field's name without its namespace."""
        of, _, rest = field.partition(".")
        return cls(field=field, name=rest if of in NAMESPACES and rest else field, numeric=numeric or of == "metrics")


def is_internal(field: str) -> bool:
    """Return True for bookkeeping that pages show in another form, or not at all."""
    return field == f"custom.{DETAILS_PROPERTY}" or field.startswith(INTERNAL_FIELDS)


def note_tag(tags: Mapping[str, str]) -> str:
    """Return the name of the tag that holds an object's note: the console's own, or a description from MLflow."""
    return next((name for name in NOTE_TAGS if name in tags), NOTE)


def duration_ms(run: Execution) -> int | None:
    """Return how long a run took, or has been running; None if its end is unknown."""
    recorded = run.properties.get("duration_s") if run.type == RUN_TYPE and run.state != RUNNING else None
    if isinstance(recorded, float) and math.isfinite(1000 * recorded):
        return round(1000 * recorded)  # excludes the pauses of a resumed run
    end = now_ms() if run.state == RUNNING else end_time_of(run)
    return None if end is None or not run.create_time_ms else max(0, end - run.create_time_ms)


def available_columns(
    types: Sequence[TypeDef], items: Sequence[AnyObject], related: Mapping[int, RelatedData]
) -> list[Column]:
    """Return every column that applies to these objects, metrics first."""
    logged = Counter(chain.from_iterable(related[each.id].metrics for each in items))
    columns = [
        Column(field=f"metrics.{quote_metric(name)}", name=name, numeric=True, used=logged[name], varies=True)
        for name in rank_metrics(logged)
    ]
    declared = {name: kind in {"int", "float"} for each in types for name, kind in each.properties.items()}
    sources: dict[str, list[Any]] = {
        "params": [related[each.id].params for each in items],
        "properties": [each.properties for each in items],
        "custom": [each.custom for each in items],
        "tags": [related[each.id].tags for each in items],
    }
    for namespace, rows in sources.items():
        values: dict[str, list[Any]] = {name: [] for name in declared} if namespace == "properties" else {}
        for row in rows:
            for name, value in row.items():
                values.setdefault(name, []).append(value)
        for name, some in values.items():
            if not is_internal(field := f"{namespace}.{name}"):
                numeric = all(type(each) in {int, float, SpelledNumber} for each in some) if some else declared[name]
                varies = any(each != some[0] for each in some)
                used = sum(each not in _EMPTY_VALUES for each in some)
                columns.append(Column(field=field, name=name, numeric=numeric, used=used, varies=varies))
    provenance = Counter(f"properties.{name}" for each in items if each.type == RUN_TYPE for name in each.properties)
    columns = [
        msgspec.structs.replace(each, used=each.used - provenance[each.field])
        if each.field in PROVENANCE_FIELDS
        else each
        for each in columns
    ]
    return columns + [Column.of(name) for kind in sorted({each.kind for each in types}) for name in ATTRIBUTES[kind]]


def default_columns(available: Sequence[Column]) -> list[Column]:
    """Return the most telling metrics, and as many other columns: those that differ and that most objects have."""
    ranked = sorted(
        (each for each in available if each.used > 0 and not each.field.startswith(UNLISTED_FIELDS)),
        key=lambda each: (_irrelevance(each), not each.varies, -each.used),
    )
    metrics = [each for each in ranked if each.namespace == "metrics"]
    others = [each for each in ranked if each.namespace != "metrics"]
    if len(others) > 2 * DEFAULT_COLUMNS_MAX and others[0].varies:  # any choice among so many constants is arbitrary
        others = [each for each in others if each.varies and not is_output_name(each.name)]
    metrics = metrics[: max(DEFAULT_COLUMNS_MAX // 2, DEFAULT_COLUMNS_MAX - len(others))]
    chosen = {each.field for each in (metrics + others)[:DEFAULT_COLUMNS_MAX]}
    return [each for each in available if each.field in chosen]


def _irrelevance(column: Column) -> int:
    return relevance_of(column.name) if column.namespace == "metrics" else is_output_name(column.name)


def offered_columns(available: Sequence[Column], shown: Sequence[Column]) -> list[Column]:
    """Return the columns of the menu: the shown ones, their extremes, and up to `OFFERED_MAX` of each kind."""
    counts: Counter[str] = Counter()
    fields = set()
    for column in sorted(available, key=lambda each: not each.varies):
        counts[column.namespace] += 1
        if counts[column.namespace] <= OFFERED_MAX:
            fields.add(column.field)
    fields -= {each.field for each in shown}
    metrics = dict.fromkeys(
        field.key for each in shown if (field := field_of(each.field)) and field.entity == "metrics"
    )
    extremes = [Column.of(f"metrics.{quote_metric(name)}.{end}") for name in metrics for end in ("min", "max")]
    return [
        *shown,
        *(each for each in extremes if each not in shown),
        *(each for each in available if each.field in fields),
    ]


def cells(items: Sequence[AnyObject], columns: Sequence[Column], related: Mapping[int, RelatedData]) -> list[list[Any]]:
    """Return the cell values of each row."""
    fields = [field_of(each.field) for each in columns]
    fields = [field._replace(part="stored") if field and field.entity == "params" else field for field in fields]
    found = []
    for item in items:
        value = field_getter(item, related.get(item.id, NO_RELATED_DATA))
        found.append([None if field is None else value(field) for field in fields])
    return found


def field_of(name: str) -> Field | None:
    """Parse a column's field name; None if it is invalid."""
    try:
        field = parse_order(name).field
    except FilterError:
        return None
    return None if field.part.startswith("best") else field  # only a query knows the direction


def quote_metric(name: str) -> str:
    """Quote a metric name that contains a dot, so that `loss.min` is not parsed as a statistic of `loss`."""
    return f'"{name}"' if "." in name else name
