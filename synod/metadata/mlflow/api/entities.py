"""The entities of MLflow's tracking API. They encode to the JSON of its REST API, which omits unset fields."""

from __future__ import annotations

import math
from typing import Final, Literal, TypeAlias

import msgspec

ACTIVE: Final = "active"
DELETED: Final = "deleted"
"""Lifecycle stages."""

Status: TypeAlias = Literal["RUNNING", "SCHEDULED", "FINISHED", "FAILED", "KILLED"]
ViewType: TypeAlias = Literal["ACTIVE_ONLY", "DELETED_ONLY", "ALL"]


class Pair(msgspec.Struct, frozen=True, gc=False):
    """A parameter or a tag."""

    key: str
    value: str | None = None
    """Only a request may omit it; it then counts as empty."""


class Metric(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """One point of a metric."""

    key: str
    value: float | str
    """JSON has no NaN or infinity, so these are strings (`json_number`). ``float(value)`` accepts both forms."""
    timestamp: int
    step: int | None = None
    model_id: str | None = None
    dataset_name: str | None = None
    dataset_digest: str | None = None
    run_id: str | None = None


class Experiment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A named group of runs."""

    experiment_id: str
    name: str
    artifact_location: str
    lifecycle_stage: str
    last_update_time: int = 0
    creation_time: int = 0
    tags: list[Pair] = []


class RunInfo(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The attributes of a run."""

    run_id: str
    run_uuid: str = ""
    """The former name of ``run_id``."""
    run_name: str
    experiment_id: str
    user_id: str
    status: Status
    start_time: int
    end_time: int | None = None
    artifact_uri: str
    lifecycle_stage: str


class RunData(msgspec.Struct, frozen=True, omit_defaults=True):
    """The latest point of each metric of a run, its parameters and its tags."""

    metrics: list[Metric] = []
    params: list[Pair] = []
    tags: list[Pair] = []


class Dataset(msgspec.Struct, frozen=True, omit_defaults=True):
    """A reference to data that a run used."""

    name: str
    digest: str
    source_type: str
    source: str
    schema: str | None = None
    profile: str | None = None


class DatasetInput(msgspec.Struct, frozen=True, omit_defaults=True):
    """A data set, and tags that describe how one run used it."""

    dataset: Dataset
    tags: list[Pair] = []


class ModelInput(msgspec.Struct, frozen=True):
    """A logged model that a run used."""

    model_id: str


class ModelOutput(msgspec.Struct, frozen=True):
    """A logged model that a run produced at a step."""

    model_id: str
    step: int = 0


class RunInputs(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a run used."""

    dataset_inputs: list[DatasetInput] = []
    model_inputs: list[ModelInput] = []


class RunOutputs(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a run produced."""

    model_outputs: list[ModelOutput] = []


class Run(msgspec.Struct, frozen=True, omit_defaults=True):
    """A run with everything but its metric history."""

    info: RunInfo
    data: RunData
    inputs: RunInputs
    outputs: RunOutputs | None = None


class DatasetSummary(msgspec.Struct, frozen=True, omit_defaults=True):
    """A data set that the runs of an experiment used in one context."""

    experiment_id: str
    name: str
    digest: str
    context: str | None = None


def json_number(value: float) -> float | str:
    """Return a float in the form that protobuf's JSON gives it."""
    if math.isfinite(value):
        return value
    return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"


def to_pairs(values: dict[str, str]) -> list[Pair]:
    """Convert a dict to a list of parameters or tags."""
    return [Pair(key, value) for key, value in values.items()]


def in_view(view: ViewType, *, deleted: bool) -> bool:
    """Return True if a search with this view type includes an entity."""
    return view == "ALL" or deleted == (view == "DELETED_ONLY")
