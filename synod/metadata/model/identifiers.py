"""The ids by which MLflow's API knows runs and experiments, and the artifact URIs that derive from them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from synod.metadata.model import ARTIFACT_URI, EXTERNAL_RUN_ID, Context, Execution
from synod.metadata.model.homes import choose_home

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


def mlflow_experiment_id(experiment: Context | None) -> str:
    """Return MLflow's id of an experiment; for None, that of its default experiment."""
    if experiment is None:
        return DEFAULT_EXPERIMENT_ID
    external = experiment.external_id or ""
    given = external.removeprefix(EXPERIMENT_PREFIX)
    return given if given != external and given.isascii() and given.isdecimal() else str(experiment.id)


def mlflow_home_id(experiments: Iterable[Context]) -> str:
    """Return MLflow's id of the home of an object with these experiments."""
    return mlflow_experiment_id(choose_home(experiments))


def default_artifact_uri(experiment_id: str, run_id: str) -> str:
    """Return the artifact URI of a run that does not store one."""
    return f"{PROXY}{experiment_id}/{run_id}/artifacts"


def artifact_uri_of(run: Execution, experiments: Iterable[Context]) -> str:
    """Return the URI of the directory to which MLflow's clients upload a run's files.

    Unless it is stored, it names the run's oldest experiment, which need not be its home. Every release has put the
    files there, and nothing else records where they are.
    """
    stored = run.custom.get(ARTIFACT_URI)
    if stored and isinstance(stored, str):
        return stored
    oldest = min(experiments, key=lambda each: each.id, default=None)
    return default_artifact_uri(mlflow_experiment_id(oldest), run.mlflow_id)
