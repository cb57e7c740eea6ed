"""The entities of MLflow's model registry, and logged models. They encode to the JSON of its REST API."""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

from synod.metadata.mlflow.api.entities import Metric, Pair

ModelStatus: TypeAlias = Literal[
    "LOGGED_MODEL_STATUS_UNSPECIFIED", "LOGGED_MODEL_PENDING", "LOGGED_MODEL_READY", "LOGGED_MODEL_UPLOAD_FAILED"
]


class ModelVersion(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A numbered version of a registered model."""

    name: str
    version: str
    creation_timestamp: int
    last_updated_timestamp: int
    current_stage: str
    source: str
    status: str
    status_message: str | None = None
    user_id: str | None = None
    description: str | None = None
    run_id: str | None = None
    run_link: str | None = None
    tags: list[Pair] = []
    aliases: list[str] = []
    model_metrics: list[Metric] = []
    """Only the route that gets one version reads them."""


class Alias(msgspec.Struct, frozen=True):
    """A movable name of one version."""

    alias: str
    version: str


class RegisteredModel(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A named series of model versions."""

    name: str
    creation_timestamp: int
    last_updated_timestamp: int
    description: str | None = None
    latest_versions: list[ModelVersion] = []
    """The newest version in each stage."""
    tags: list[Pair] = []
    aliases: list[Alias] = []


class LoggedModelInfo(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The attributes of a logged model."""

    model_id: str
    experiment_id: str
    name: str
    creation_timestamp_ms: int
    last_updated_timestamp_ms: int
    artifact_uri: str
    status: ModelStatus
    model_type: str | None = None
    source_run_id: str | None = None
    status_message: str | None = None
    tags: list[Pair] = []


class LoggedModelData(msgspec.Struct, frozen=True, omit_defaults=True):
    """The parameters of a logged model, and all points of its metrics."""

    params: list[Pair] = []
    metrics: list[Metric] = []


class LoggedModel(msgspec.Struct, frozen=True):
    """A model that belongs to an experiment, whether or not it is registered."""

    info: LoggedModelInfo
    data: LoggedModelData


class DatasetFilter(msgspec.Struct, frozen=True):
    """Selects the points that were measured on a data set."""

    dataset_name: str = ""
    dataset_digest: str = ""


class ModelOrder(msgspec.Struct, frozen=True):
    """A sort field of logged models: an attribute, or ``metrics.NAME``, optionally on one data set."""

    field_name: str
    ascending: bool = True
    dataset_name: str = ""
    dataset_digest: str = ""
