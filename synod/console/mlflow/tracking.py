"""The routes of MLflow's tracking API: experiments, runs, what they log, and search."""

from __future__ import annotations

from typing import Any, Final, Literal, TypeAlias, get_args

from msgspec import Struct

from synod.console.mlflow.endpoint import Endpoint
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import DatasetInput, Metric, ModelInput, ModelOutput, Pair, Status, ViewType
from synod.metadata.mlflow.api.history import BULK_POINTS_MAX, SAMPLE_POINTS_MAX

PAGE_RESULTS: Final = 1000

# Protocol Buffers' JSON gives an enumeration by name, or by its number, which here counts from 1.
_View: TypeAlias = ViewType | Literal[1, 2, 3]
_Status: TypeAlias = Status | Literal[1, 2, 3, 4, 5]


class _CreateExperiment(Struct):
    name: str
    artifact_location: str = ""
    tags: list[Pair] = []


class _ExperimentRef(Struct):
    experiment_id: str


class _ExperimentName(Struct):
    experiment_name: str


class _UpdateExperiment(Struct):
    experiment_id: str
    new_name: str


class _ExperimentTag(Struct):
    experiment_id: str
    key: str
    value: str = ""


class _SearchExperiments(Struct):
    filter: str = ""
    order_by: list[str] = []
    view_type: _View = "ACTIVE_ONLY"
    max_results: int = PAGE_RESULTS
    page_token: str = ""


class _SearchDatasets(Struct):
    experiment_ids: list[str] = []


class _CreateRun(Struct):
    experiment_id: str = ""
    user_id: str = ""
    run_name: str = ""
    start_time: int = 0
    tags: list[Pair] = []


class _RunRef(Struct):
    """``run_uuid`` is the former name of ``run_id``."""

    run_id: str = ""
    run_uuid: str = ""


class _UpdateRun(Struct):
    run_id: str = ""
    run_uuid: str = ""
    status: _Status | None = None
    end_time: int | None = None
    run_name: str = ""


class _RunPair(Struct):
    key: str
    value: str = ""
    run_id: str = ""
    run_uuid: str = ""


class _LogMetric(Struct):
    key: str
    value: float | str
    timestamp: int
    step: int = 0
    run_id: str = ""
    run_uuid: str = ""
    model_id: str | None = None
    dataset_name: str | None = None
    dataset_digest: str | None = None


class _LogBatch(Struct):
    run_id: str
    metrics: list[Metric] = []
    params: list[Pair] = []
    tags: list[Pair] = []


class _LogModel(Struct):
    run_id: str
    model_json: str


class _LogInputs(Struct):
    run_id: str
    datasets: list[DatasetInput] = []
    models: list[ModelInput] = []


class _LogOutputs(Struct):
    run_id: str
    models: list[ModelOutput]


class _SearchRuns(Struct):
    experiment_ids: list[str] = []
    filter: str = ""
    run_view_type: _View = "ACTIVE_ONLY"
    max_results: int = PAGE_RESULTS
    order_by: list[str] = []
    page_token: str = ""


class _History(Struct):
    metric_key: str
    run_id: str = ""
    run_uuid: str = ""
    max_results: int | None = None
    page_token: str = ""


class _BulkHistory(Struct):
    run_id: list[str]
    metric_key: str
    max_results: int = BULK_POINTS_MAX


class _SampledHistory(Struct):
    run_ids: list[str]
    metric_key: str
    start_step: int | None = None
    end_step: int | None = None
    max_results: int = SAMPLE_POINTS_MAX


def _view(given: _View) -> ViewType:
    found: ViewType = get_args(ViewType)[given - 1] if isinstance(given, int) else given
    return found


def _listing(name: str, items: list[Any], token: str | None = None) -> dict[str, object]:
    """Return a response with a list and a page token; either is omitted if it is empty."""
    return {field: value for field, value in ((name, items), ("next_page_token", token)) if value}


async def _create_experiment(store: MlflowStore, request: _CreateExperiment) -> object:
    return {"experiment_id": await store.experiments.create(request.name, request.artifact_location, request.tags)}


async def _get_experiment(store: MlflowStore, request: _ExperimentRef) -> object:
    return {"experiment": await store.experiments.get(request.experiment_id)}


async def _get_experiment_by_name(store: MlflowStore, request: _ExperimentName) -> object:
    return {"experiment": await store.experiments.get_by_name(request.experiment_name)}


async def _search_experiments(store: MlflowStore, request: _SearchExperiments) -> object:
    found = await store.experiments.search(
        request.filter, request.order_by, _view(request.view_type), request.max_results, request.page_token
    )
    return _listing("experiments", *found)


async def _update_experiment(store: MlflowStore, request: _UpdateExperiment) -> None:
    await store.experiments.rename(request.experiment_id, request.new_name)


async def _delete_experiment(store: MlflowStore, request: _ExperimentRef) -> None:
    await store.runs.set_experiment_deleted(request.experiment_id, deleted=True)


async def _restore_experiment(store: MlflowStore, request: _ExperimentRef) -> None:
    await store.runs.set_experiment_deleted(request.experiment_id, deleted=False)


async def _set_experiment_tag(store: MlflowStore, request: _ExperimentTag) -> None:
    await store.experiments.set_tag(request.experiment_id, Pair(request.key, request.value))


async def _delete_experiment_tag(store: MlflowStore, request: _ExperimentTag) -> None:
    await store.experiments.delete_tag(request.experiment_id, request.key)


async def _search_datasets(store: MlflowStore, request: _SearchDatasets) -> object:
    return _listing("dataset_summaries", await store.search.datasets(request.experiment_ids))


async def _create_run(store: MlflowStore, request: _CreateRun) -> object:
    run = await store.runs.create(
        request.experiment_id,
        name=request.run_name,
        user=request.user_id,
        start_time=request.start_time,
        tags=request.tags,
    )
    return {"run": run}


async def _get_run(store: MlflowStore, request: _RunRef) -> object:
    return {"run": await store.reader.get(request.run_id or request.run_uuid)}


async def _update_run(store: MlflowStore, request: _UpdateRun) -> object:
    status = get_args(Status)[request.status - 1] if isinstance(request.status, int) else request.status
    run_id = request.run_id or request.run_uuid
    return {"run_info": await store.runs.update(run_id, status, request.end_time, request.run_name)}


async def _delete_run(store: MlflowStore, request: _RunRef) -> None:
    await store.runs.set_deleted(request.run_id, deleted=True)


async def _restore_run(store: MlflowStore, request: _RunRef) -> None:
    await store.runs.set_deleted(request.run_id, deleted=False)


async def _search_runs(store: MlflowStore, request: _SearchRuns) -> object:
    found = await store.search.search(
        request.experiment_ids,
        request.filter,
        order_by=request.order_by,
        view=_view(request.run_view_type),
        max_results=request.max_results,
        token=request.page_token,
    )
    return _listing("runs", *found)


async def _log_metric(store: MlflowStore, request: _LogMetric) -> None:
    model = (request.model_id, request.dataset_name, request.dataset_digest)
    metric = Metric(request.key, request.value, request.timestamp, request.step, *model)
    await store.logger.log_batch(request.run_id or request.run_uuid, metrics=[metric])


async def _log_param(store: MlflowStore, request: _RunPair) -> None:
    await store.logger.log_batch(request.run_id or request.run_uuid, params=[Pair(request.key, request.value)])


async def _set_tag(store: MlflowStore, request: _RunPair) -> None:
    await store.logger.log_batch(request.run_id or request.run_uuid, tags=[Pair(request.key, request.value)])


async def _delete_tag(store: MlflowStore, request: _RunPair) -> None:
    await store.logger.delete_tag(request.run_id, request.key)


async def _log_batch(store: MlflowStore, request: _LogBatch) -> None:
    await store.logger.log_batch(request.run_id, request.metrics, request.params, request.tags)


async def _log_model(store: MlflowStore, request: _LogModel) -> None:
    await store.logger.log_model(request.run_id, request.model_json)


async def _log_inputs(store: MlflowStore, request: _LogInputs) -> None:
    await store.logger.log_inputs(request.run_id, request.datasets, request.models)


async def _log_outputs(store: MlflowStore, request: _LogOutputs) -> None:
    await store.logger.log_outputs(request.run_id, request.models)


async def _get_history(store: MlflowStore, request: _History) -> object:
    run_id = request.run_id or request.run_uuid
    return _listing(
        "metrics", *await store.history.page(run_id, request.metric_key, request.max_results, request.page_token)
    )


async def _get_bulk_history(store: MlflowStore, request: _BulkHistory) -> object:
    return {"metrics": await store.history.bulk(request.run_id, request.metric_key, request.max_results)}


async def _get_sampled_history(store: MlflowStore, request: _SampledHistory) -> object:
    found = await store.history.sample(
        request.run_ids, request.metric_key, request.max_results, request.start_step, request.end_step
    )
    return _listing("metrics", found)


ENDPOINTS: Final = (
    Endpoint("POST", "experiments/create", _CreateExperiment, _create_experiment),
    Endpoint("GET", "experiments/get", _ExperimentRef, _get_experiment),
    Endpoint("GET", "experiments/get-by-name", _ExperimentName, _get_experiment_by_name),
    Endpoint("GET", "experiments/search", _SearchExperiments, _search_experiments),
    Endpoint("POST", "experiments/search", _SearchExperiments, _search_experiments),
    Endpoint("POST", "experiments/update", _UpdateExperiment, _update_experiment),
    Endpoint("POST", "experiments/delete", _ExperimentRef, _delete_experiment),
    Endpoint("POST", "experiments/restore", _ExperimentRef, _restore_experiment),
    Endpoint("POST", "experiments/set-experiment-tag", _ExperimentTag, _set_experiment_tag),
    Endpoint("POST", "experiments/delete-experiment-tag", _ExperimentTag, _delete_experiment_tag),
    Endpoint("POST", "experiments/search-datasets", _SearchDatasets, _search_datasets),
    Endpoint("POST", "runs/create", _CreateRun, _create_run),
    Endpoint("GET", "runs/get", _RunRef, _get_run),
    Endpoint("POST", "runs/update", _UpdateRun, _update_run),
    Endpoint("POST", "runs/delete", _RunRef, _delete_run),
    Endpoint("POST", "runs/restore", _RunRef, _restore_run),
    Endpoint("POST", "runs/search", _SearchRuns, _search_runs),
    Endpoint("POST", "runs/log-metric", _LogMetric, _log_metric),
    Endpoint("POST", "runs/log-parameter", _RunPair, _log_param),
    Endpoint("POST", "runs/set-tag", _RunPair, _set_tag),
    Endpoint("POST", "runs/delete-tag", _RunPair, _delete_tag),
    Endpoint("POST", "runs/log-batch", _LogBatch, _log_batch),
    Endpoint("POST", "runs/log-model", _LogModel, _log_model),
    Endpoint("POST", "runs/log-inputs", _LogInputs, _log_inputs),
    Endpoint("POST", "runs/outputs", _LogOutputs, _log_outputs),
    Endpoint("GET", "metrics/get-history", _History, _get_history),
    Endpoint("GET", "metrics/get-history-bulk", _BulkHistory, _get_bulk_history),
    Endpoint("GET", "metrics/get-history-bulk-interval", _SampledHistory, _get_sampled_history),
)
