"""Provenance that no edge holds: the inputs of a deleted run, and the run inside which a version was published.

Both are tags. Unlike edges, they block no deletion and make nothing an output, and every release keeps, exports and
restores them. They name objects by what an export preserves, and never by id.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Final, NamedTuple

from synod.metadata.model import DATASET_REFERENCE_TYPE, MODEL_TYPE, RESERVED, AnyObject, Artifact, Execution

INPUT_TAG_PREFIX: Final = RESERVED + "input."
"""Such a tag names an input that a deleted run linked its object to."""
OF_CHILD: Final = " (used by a child run)"
"""Ends the tag's value on a parent run, whose other children did not share that input."""

PUBLISHED_IN_TAG: Final = RESERVED + "published_in"
PUBLISHED_TYPES: Final = (RESERVED + "dataset", MODEL_TYPE)
"""The types of the versions that get that tag."""

DIGESTED_PREFIX: Final = "input:"
"""Begins the external id of the artifact that stands for a file or a frame which a run has read."""


class EnclosingRun(NamedTuple):
    """A run inside which something is published."""

    key: str
    """Its `run_key`."""
    id: int
    """0 until it has reached its store."""
    url: str
    """That of its store; empty if the run is disabled."""
    prefix: str


_OPEN_RUNS: Final = ContextVar[tuple[Callable[[], EnclosingRun | None], ...]]("open runs", default=())


def is_data_version(obj: AnyObject) -> bool:
    """Return True for a version of anything but a model."""
    return isinstance(obj, Artifact) and bool(obj.asset) and obj.type != MODEL_TYPE


def is_named_data(obj: AnyObject) -> bool:
    """Return True for a version of data, or for the data set by which MLflow's client stands for one."""
    return is_data_version(obj) or obj.type == DATASET_REFERENCE_TYPE


def input_key(artifact: Artifact) -> str:
    """Return the text by which a record names an input. A model's name is left out, because it can change."""
    if artifact.type == DATASET_REFERENCE_TYPE and (artifact.external_id or "").startswith(DIGESTED_PREFIX):
        return artifact.digest  # a name such as ``train.csv`` identifies nothing
    if is_named_data(artifact) and artifact.name:
        return artifact.name
    return f"{artifact.type}:{artifact.version}:{artifact.create_time_ms}:{artifact.digest[-16:]}"


def input_tag(key: str) -> str:
    """Return the name of the tag that records an input."""
    return INPUT_TAG_PREFIX + hashlib.sha256(key.encode()).hexdigest()[:16]


def recorded_inputs(tags: Mapping[str, str]) -> list[str]:
    """Return the values of an object's records."""
    return [value for name, value in tags.items() if name.startswith(INPUT_TAG_PREFIX)]


def run_key(run: Execution) -> str:
    """Return the value of `PUBLISHED_IN_TAG` for a run."""
    return run.external_id or f"{run.type}:{run.create_time_ms}"


def enter_run(find: Callable[[], EnclosingRun | None]) -> None:
    """Note that the calling thread or task is inside a run. ``find`` returns that, or None after its end."""
    _OPEN_RUNS.set((*(each for each in _OPEN_RUNS.get() if each() is not None), find))


def enclosing_run() -> EnclosingRun | None:
    """Return the innermost open run that the calling thread or task has started."""
    return next(filter(None, (find() for find in reversed(_OPEN_RUNS.get()))), None)
