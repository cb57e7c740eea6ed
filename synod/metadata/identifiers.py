"""The ids by which MLflow's API knows runs and experiments, and the artifact URIs that derive from them."""

from __future__ import annotations

import re
from typing import Final

from synod.metadata.model import ARTIFACT_URI, EXTERNAL_RUN_ID, Context, Execution

DEFAULT_EXPERIMENT_ID: Final = "0"
EXPERIMENT_PREFIX: Final = "mlflow:experiment:"
"""The prefix of the external id of an experiment with a given MLflow id."""

MODEL_PREFIX: Final = "mlflow:"
"""The prefix of the external id of a logged model."""

PARENT_TAG: Final = "mlflow.parentRunId"
"""The tag with MLflow's id of a run's parent."""

PROXY: Final = "mlflow-artifacts:/"

_PADDED_ID: Final = re.compile(r"0{16}[0-7][0-9a-f]{15}")


def is_external_run_id(run_id: str) -> bool:
    """Return True if a run id is stored as an external id."""
    return EXTERNAL_RUN_ID.fullmatch(run_id) is not None


def padded_native_id(run_id: str) -> int | None:
    """Return the native id that a run id spells, or None."""
    return int(run_id, 16) if _PADDED_ID.fullmatch(run_id) else None


def external_id_of(mlflow_id: str) -> str:
    """Return the external id of the run or logged model that MLflow's API knows by an id."""
    return MODEL_PREFIX + mlflow_id if mlflow_id.startswith("m-") else mlflow_id


def mlflow_experiment_id(*experiments: Context) -> str:
    """Return MLflow's id of the first of an object's experiments; without any, that of the default experiment."""
    if not experiments:
        return DEFAULT_EXPERIMENT_ID
    external = experiments[0].external_id or ""
    given = external.removeprefix(EXPERIMENT_PREFIX)
    return given if given != external and given.isascii() and given.isdecimal() else str(experiments[0].id)


def default_artifact_uri(experiment_id: str, run_id: str) -> str:
    """Return the artifact URI of a run that does not store one."""
    return f"{PROXY}{experiment_id}/{run_id}/artifacts"


def artifact_uri_of(run: Execution, experiment_id: str) -> str:
    """Return the URI of the directory to which MLflow's clients upload a run's files."""
    stored = run.custom.get(ARTIFACT_URI)
    return stored if stored and isinstance(stored, str) else default_artifact_uri(experiment_id, run.mlflow_id)
