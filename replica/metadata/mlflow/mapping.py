"""How MLflow's entities are stored as native objects. No I/O.

There is one copy of everything, in the existing key layout, so both APIs, the console and exports see the same data.

- An **experiment** is a context of type ``synod.experiment``. Its id is the native id in decimal, unless the external
  id is ``mlflow:experiment:ID``, as for imported experiments and for the default experiment, ``0``.
- A **run** is an execution of any type; MLflow's API creates ``synod.run``. Its id is the external id if that has 32
  hexadecimal digits, and otherwise the native id padded to 32. It belongs to the first experiment that it is a member
  of, or else to the default experiment. Its start time is the creation time, and its user the property ``user``.
- A running MLflow run has a liveness key without a lease, so it never expires and is never reaped.
- What has no native field is a custom property that starts with ``mlflow.``. A run or experiment is soft-deleted if it
  has `DELETED_TIME`; `ACTIVE_FILTER` excludes those.
- **Tags** are native tags. ``mlflow.runName`` is the name, and ``mlflow.parentRunId`` is also a ``part`` edge.
- **Parameters** are native parameters, stored as numbers or booleans if they spell one. If ``str`` of the number is
  not the original text, as for ``1e-5``, the text is kept in the tag `SPELLING` + name, which MLflow's API hides.
- A **data set** is an artifact of type ``synod.dataset_reference``, and a **logged model** one of type
  ``synod.logged_model`` with the external id ``mlflow:MODEL_ID``. Inputs and outputs are lineage edges, whose roles
  hold the input tags and the step.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from typing import Any, Final

from replica.metadata.mlflow.entities import ACTIVE, DELETED, Experiment, RunInfo, Status, to_pairs
from replica.metadata.model import (
    CANCELED,
    COMPLETE,
    FAILED,
    LEASE_ENDED,
    RUNNING,
    Context,
    Execution,
    Object,
)

DEFAULT_EXPERIMENT_ID: Final = "0"
DEFAULT_EXPERIMENT_NAME: Final = "Default"
EXPERIMENT_PREFIX: Final = "mlflow:experiment:"
"""The prefix of the external id of an experiment with a given MLflow id."""

PROXY: Final = "mlflow-artifacts:/"

DELETED_TIME: Final = "mlflow.deleted_time"
END_TIME: Final = "mlflow.end_time"
"""0 means none. Without it, the end time of a run that has ended is its update time."""
SCHEDULED: Final = "mlflow.scheduled"
ARTIFACT_URI: Final = "mlflow.artifact_uri"
"""The artifact URI of a run or the artifact location of an experiment."""

ACTIVE_FILTER: Final = f"custom.{DELETED_TIME} IS NULL"
DELETED_FILTER: Final = f"custom.{DELETED_TIME} IS NOT NULL"
"""Filters for the native ``find``."""

RUN_NAME_TAG: Final = "mlflow.runName"
PARENT_TAG: Final = "mlflow.parentRunId"
SPELLING: Final = "synod.param."

STATES: Final[Mapping[Status, str]] = {
    "RUNNING": RUNNING,
    "SCHEDULED": RUNNING,
    "FINISHED": COMPLETE,
    "FAILED": FAILED,
    "KILLED": CANCELED,
}
_STATUSES: Final[Mapping[str, Status]] = {COMPLETE: "FINISHED", FAILED: "FAILED", CANCELED: "KILLED"}

_RUN_ID: Final = re.compile(r"(?!0{16})[0-9a-f]{32}")
_PADDED_ID: Final = re.compile(r"0{16}[0-7][0-9a-f]{15}")
# Leading zeros mark an identifier, such as a postal code, and not a number.
_NUMBER: Final = re.compile(r"[+-]?(?:(?:0|[1-9][0-9]*)(\.[0-9]*)?|(\.[0-9]+))([eE][+-]?[0-9]{1,3})?")
NUMBER_CHARACTERS_MAX: Final = 64


def is_deleted(found: Object) -> bool:
    """Return True if a run or an experiment is soft-deleted."""
    return DELETED_TIME in found.custom


def experiment_id_of(experiment: Context) -> str:
    """Return MLflow's id of an experiment."""
    external = experiment.external_id or ""
    given = external.removeprefix(EXPERIMENT_PREFIX)
    return given if given != external and given.isascii() and given.isdecimal() else str(experiment.id)


def artifact_location_of(experiment: Context) -> str:
    """Return the location under which the new runs of an experiment keep their files."""
    return _text(experiment.custom.get(ARTIFACT_URI)) or PROXY + experiment_id_of(experiment)


def to_experiment(experiment: Context, tags: dict[str, str]) -> Experiment:
    """Return MLflow's view of an experiment."""
    return Experiment(
        experiment_id=experiment_id_of(experiment),
        name=experiment.name or "",
        artifact_location=artifact_location_of(experiment),
        lifecycle_stage=DELETED if is_deleted(experiment) else ACTIVE,
        last_update_time=experiment.update_time_ms,
        creation_time=experiment.create_time_ms,
        tags=to_pairs(tags),
    )


def run_id_of(run: Execution) -> str:
    """Return MLflow's id of a run."""
    return run.external_id if run.external_id and is_external_run_id(run.external_id) else f"{run.id:032x}"


def is_external_run_id(run_id: str) -> bool:
    """Return True if a run id is stored as an external id."""
    return _RUN_ID.fullmatch(run_id) is not None


def padded_native_id(run_id: str) -> int | None:
    """Return the native id that a run id spells, or None."""
    return int(run_id, 16) if _PADDED_ID.fullmatch(run_id) else None


def default_artifact_uri(experiment_id: str, run_id: str) -> str:
    """Return the artifact URI of a run that does not store one."""
    return f"{PROXY}{experiment_id}/{run_id}/artifacts"


def status_of(run: Execution) -> Status:
    """Return MLflow's status of a run."""
    return _STATUSES.get(run.state) or ("SCHEDULED" if SCHEDULED in run.custom else "RUNNING")


def end_time_of(run: Execution) -> int | None:
    """Return the end time of a run. It is unknown if the run's process died."""
    stored = run.custom.get(END_TIME)
    if isinstance(stored, int):
        return stored or None
    return None if run.state == RUNNING or run.error == LEASE_ENDED else run.update_time_ms or None


def to_run_info(run: Execution, experiment_id: str) -> RunInfo:
    """Return MLflow's attributes of a run."""
    run_id = run_id_of(run)
    return RunInfo(
        run_id=run_id,
        run_uuid=run_id,
        run_name=run.name or "",
        experiment_id=experiment_id,
        user_id=_text(run.properties.get("user")),
        status=status_of(run),
        start_time=run.create_time_ms,
        end_time=end_time_of(run),
        artifact_uri=_text(run.custom.get(ARTIFACT_URI)) or default_artifact_uri(experiment_id, run_id),
        lifecycle_stage=DELETED if is_deleted(run) else ACTIVE,
    )


def parse_param(text: str) -> bool | int | float | str:
    """Return the native value of a parameter: the number or boolean that it spells, or else the text."""
    if text in {"True", "False"}:
        return text == "True"
    match = _NUMBER.fullmatch(text) if len(text) <= NUMBER_CHARACTERS_MAX else None
    if match is None:
        return text
    if not any(match.groups()):
        return int(text) if abs(int(text)) < 1 << 63 else text
    return float(text) if math.isfinite(float(text)) else text


def spelling_of(text: str) -> str | None:
    """Return the value of a parameter's `SPELLING` tag, or None if it needs none."""
    return None if str(parse_param(text)) == text else text


def format_param(value: Any, spelling: str | None = None) -> str:
    """Return the text of a native parameter. A spelling is ignored once the native API has changed the value."""
    return spelling if spelling is not None and str(parse_param(spelling)) == str(value) else str(value)


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""
