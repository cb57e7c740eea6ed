"""How MLflow's entities are stored as native objects. No I/O.

There is one copy of everything, in the existing key layout, so both APIs, the console and exports see the same data.

- An **experiment** is a context of type ``synod.experiment``. Its id is the native id in decimal, unless the external
  id is ``mlflow:experiment:ID``, as for imported experiments and for the default experiment, ``0``.
- A **run** is an execution of any type; MLflow's API creates ``synod.run``. Its id is the external id if that has 32
  hexadecimal digits, and otherwise the native id padded to 32. It belongs to the first experiment that it is a member
  of, or else to the default experiment. Its start time is the creation time, and its user the property ``user``.
- A running MLflow run has a liveness key without a lease, so it never expires and is never reaped.
- What has no native field is a custom property that starts with ``mlflow.``. A run or experiment is soft-deleted if it
  has `DELETED_PROPERTY`; `ACTIVE_FILTER` excludes those.
- **Tags** are native tags. ``mlflow.runName`` is the name, and ``mlflow.parentRunId`` is also a ``part`` edge.
- **Parameters** are native parameters, stored as numbers or booleans if they spell one. If ``str`` of the number is
  not the original text, as for ``1e-5``, the text is kept in the tag `SPELLING` + name, which MLflow's API hides.
- A **data set** is an artifact of type ``synod.dataset_reference``, and a **logged model** one of type
  ``synod.logged_model`` with the external id ``mlflow:MODEL_ID``. Inputs and outputs are lineage edges, whose roles
  hold the input tags and the step.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from synod.metadata.mlflow.api.entities import ACTIVE, DELETED, Dataset, Experiment, Pair, RunInfo, Status, to_pairs
from synod.metadata.model import (
    ARTIFACT_URI,
    CANCELED,
    COMPLETE,
    DATASET_REFERENCE_TYPE,
    DELETED_PROPERTY,
    END_TIME,
    FAILED,
    RUNNING,
    SCHEDULED,
    SPELLING_TAG_PREFIX,
    Artifact,
    Context,
    Execution,
    end_time_of,
    is_deleted,
)
from synod.metadata.model.identifiers import (
    EXPERIMENT_PREFIX,
    PROXY,
    artifact_uri_of,
    default_artifact_uri,
    mlflow_experiment_id,
    mlflow_home_id,
)
from synod.metadata.model.redaction import redact_urls

DEFAULT_EXPERIMENT_NAME: Final = "Default"

RUN_NAME: Final = "mlflow.run_name"
"""The name of a run that an earlier release imported without one, because its type has unique names."""
RUN_NAME_TAG: Final = "mlflow.runName"
USER_TAG: Final = "mlflow.user"
CONTEXT_TAG: Final = "mlflow.data.context"
SPELLING: Final = SPELLING_TAG_PREFIX

STATES: Final[Mapping[Status, str]] = {
    "RUNNING": RUNNING,
    "SCHEDULED": RUNNING,
    "FINISHED": COMPLETE,
    "FAILED": FAILED,
    "KILLED": CANCELED,
}
_STATUSES: Final[Mapping[str, Status]] = {COMPLETE: "FINISHED", FAILED: "FAILED", CANCELED: "KILLED"}


def artifact_location_of(experiment: Context, directory: str = "") -> str:
    """Return the location under which the new runs of an experiment keep their files; by default in ``directory``."""
    return _text(experiment.custom.get(ARTIFACT_URI)) or PROXY + directory + mlflow_experiment_id(experiment)


def artifact_uri_in(experiment: Context, path: str, directory: str = "") -> str:
    """Return the URI of a path under an experiment's artifact location, which may have a query."""
    location, mark, query = artifact_location_of(experiment, directory).partition("?")
    return f"{location.removesuffix('/')}/{path}{mark}{query}"


def to_experiment(experiment: Context, tags: dict[str, str]) -> Experiment:
    """Return MLflow's view of an experiment."""
    return Experiment(
        experiment_id=mlflow_experiment_id(experiment),
        name=experiment.name or "",
        artifact_location=artifact_location_of(experiment),
        lifecycle_stage=DELETED if is_deleted(experiment) else ACTIVE,
        last_update_time=experiment.update_time_ms,
        creation_time=experiment.create_time_ms,
        tags=to_pairs(tags),
    )


def experiment_fields(experiment: Experiment) -> dict[str, Any]:
    """Return the fields of the context that stores an experiment. An empty id leaves the choice to the store."""
    given = experiment.experiment_id
    custom: dict[str, Any] = {}
    if experiment.artifact_location not in {"", PROXY + given}:
        custom[ARTIFACT_URI] = experiment.artifact_location
    if experiment.lifecycle_stage == DELETED:
        custom[DELETED_PROPERTY] = experiment.last_update_time
    return {
        "name": experiment.name,
        "external_id": EXPERIMENT_PREFIX + given if given else None,
        "custom": custom,
        "create_time_ms": experiment.creation_time,
        "update_time_ms": experiment.last_update_time,
    }


def status_of(run: Execution) -> Status:
    """Return MLflow's status of a run."""
    return _STATUSES.get(run.state) or ("SCHEDULED" if SCHEDULED in run.custom else "RUNNING")


def to_run_info(run: Execution, experiments: Sequence[Context] = ()) -> RunInfo:
    """Return MLflow's attributes of a run. Only its experiment's id and its artifact URI need ``experiments``."""
    run_id = run.mlflow_id
    return RunInfo(
        run_id=run_id,
        run_uuid=run_id,
        run_name=run.name or _text(run.custom.get(RUN_NAME)),
        experiment_id=mlflow_home_id(experiments),
        user_id=_text(run.properties.get("user")),
        status=status_of(run),
        start_time=run.create_time_ms,
        end_time=end_time_of(run),
        artifact_uri=artifact_uri_of(run, experiments),
        lifecycle_stage=DELETED if is_deleted(run) else ACTIVE,
    )


def native_user(run: Execution) -> str | None:
    """Return the `USER_TAG` of a run from `start_run`, the only kind that records a command."""
    return (_text(run.properties.get("user")) or None) if "command" in run.properties else None


def run_fields(info: RunInfo, deleted_time: int = 0) -> dict[str, Any]:
    """Return the fields of the ``synod.run`` that stores a run: the inverse of `to_run_info`."""
    state = STATES[info.status]
    end_time = info.end_time or 0
    properties: dict[str, Any] = {"user": info.user_id} if info.user_id else {}
    custom: dict[str, Any] = {}
    if state != RUNNING and end_time >= info.start_time > 0:
        properties["duration_s"] = (end_time - info.start_time) / 1000
    if (state == RUNNING) == bool(end_time):
        custom[END_TIME] = end_time
    if info.status == "SCHEDULED":
        custom[SCHEDULED] = True
    if info.artifact_uri != default_artifact_uri(info.experiment_id, info.run_id):
        custom[ARTIFACT_URI] = info.artifact_uri
    if info.lifecycle_stage == DELETED:
        custom[DELETED_PROPERTY] = deleted_time
    return {
        "name": info.run_name or None,
        "external_id": info.run_id,
        "properties": properties,
        "custom": custom,
        "state": state,
        "create_time_ms": info.start_time,
        "update_time_ms": end_time or info.start_time,
    }


def dataset_fields(experiment_id: str, dataset: Dataset) -> dict[str, Any]:
    """Return the fields of the artifact that stores a data set, which its experiment, name and digest identify."""
    identity = hashlib.sha256(json.dumps([dataset.name, dataset.digest]).encode()).hexdigest()[:32]
    details = {name: getattr(dataset, name) for name in ("source_type", "source", "schema", "profile")}
    details["source"] = dataset.source and redact_urls(dataset.source)
    return {
        "name": dataset.name or None,
        "external_id": f"mlflow:dataset:{experiment_id}:{identity}",
        "digest": dataset.digest,
        "custom": {name: value for name, value in details.items() if value is not None},
    }


def to_dataset(artifact: Artifact) -> Dataset:
    """Return MLflow's view of an input. A native artifact has the source type ``synod``."""
    if artifact.type != DATASET_REFERENCE_TYPE:
        source = json.dumps({"id": artifact.id, "uri": artifact.uri})
        return Dataset(artifact.name or artifact.label, artifact.digest, "synod", source)
    source_type, source, schema, profile = (
        _text(artifact.custom.get(name)) for name in ("source_type", "source", "schema", "profile")
    )
    return Dataset(artifact.name or "", artifact.digest, source_type, source, schema or None, profile or None)


def input_role(tags: Sequence[Pair]) -> str:
    """Return the role of an input edge: the context if that is the only tag, and otherwise the tags as JSON."""
    values = {each.key: redact_urls(each.value or "") for each in tags}
    context = values.get(CONTEXT_TAG, "")
    if not values or (len(values) == 1 and context and not context.startswith("{")):
        return context
    return json.dumps(values, ensure_ascii=False)


def input_tags(role: str) -> list[Pair]:
    """Return the tags of an input edge: the inverse of `input_role`."""
    try:
        return to_pairs(msgspec.json.decode(role, type=dict[str, str]))
    except msgspec.MsgspecError:
        return [Pair(CONTEXT_TAG, role)] if role else []


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""
