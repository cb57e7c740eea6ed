"""Runs, models and traces through MLflow's client. It runs in MLflow's environment, without this project."""

from __future__ import annotations

from pathlib import Path
from typing import Any

IMPORTS = ("mlflow", "pandas")


def _mlflow(experiment: str = "") -> Any:
    import mlflow

    if experiment:
        mlflow.set_experiment(experiment)
    return mlflow


def list_runs(experiment_id: str) -> list[str]:
    return list(_mlflow().search_runs([experiment_id])["tags.mlflow.runName"])


def sort_runs(experiment_id: str, page: int) -> list[str]:
    return search_runs(experiment_id, "", page)


def search_runs(experiment_id: str, condition: str, page: int) -> list[str]:
    frame = _mlflow().search_runs([experiment_id], condition, order_by=["metrics.acc DESC"], max_results=page)
    return list(frame["tags.mlflow.runName"])


def start_runs(name: str, params: dict[str, str], values: list[float]) -> None:
    mlflow = _mlflow(name)
    for value in values:
        with mlflow.start_run():
            mlflow.log_params(params)
            mlflow.log_metrics({"loss": value}, step=0)


def log_steps(name: str, metrics: list[str], values: list[float]) -> None:
    mlflow = _mlflow(name)
    with mlflow.start_run():
        for step, value in enumerate(values):
            mlflow.log_metrics(dict.fromkeys(metrics, value), step=step)


def read_curve(run_id: str) -> list[float]:
    points = _mlflow().MlflowClient().get_metric_history(run_id, "loss")
    return [point.value for point in sorted(points, key=lambda point: point.step)]


def upload(name: str, path: str) -> None:
    mlflow = _mlflow(name)
    with mlflow.start_run():
        mlflow.log_artifact(path)


def upload_and_download(name: str, path: str) -> str:
    mlflow = _mlflow(name)
    with mlflow.start_run() as run:
        mlflow.log_artifact(path)
    return str(
        mlflow.artifacts.download_artifacts(run_id=run.info.run_id, artifact_path=Path(path).name, dst_path=name)
    )


def list_versions(model: str) -> list[int]:
    found = _mlflow().search_model_versions(filter_string=f"name = '{model}'", order_by=["version_number DESC"])
    return [int(each.version) for each in found]


def delete_model(model: str) -> None:
    _mlflow().MlflowClient().delete_registered_model(model)


def move_alias(model: str, targets: list[int]) -> int:
    """Return the version that has the alias in the end."""
    client = _mlflow().MlflowClient()
    for version in targets:
        client.set_registered_model_alias(model, "staging", str(version))
    return int(client.get_model_version_by_alias(model, "staging").version)


def log_traces(name: str, questions: list[str]) -> None:
    mlflow = _mlflow(name)
    for question in questions:
        with mlflow.start_span("answer") as root, mlflow.start_span("retrieve"), mlflow.start_span("generate") as leaf:
            for span in (root, leaf):
                span.set_inputs(question)
                span.set_outputs(question.upper())


def read_traces(experiment: str) -> list[str]:
    """Return the sorted inputs of the traces, from their spans."""
    traces = _mlflow(experiment).search_traces(return_type="list")
    return sorted(span.inputs for trace in traces for span in trace.data.spans if span.name == "generate")
