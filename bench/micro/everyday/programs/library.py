"""Runs, models and data sets through Synod's library."""

from __future__ import annotations

from pathlib import Path

import synod

IMPORTS = ("pandas", "synod.metadata.api.fluent", "synod.datasets.content")


def list_runs(experiment: str) -> list[str]:
    return list(synod.runs(experiment)["name"])


def search_runs(experiment: str, condition: str, page: int) -> list[str]:
    return list(synod.runs(experiment, condition, order_by="-metrics.acc", limit=page)["name"])


def start_runs(name: str, params: dict[str, str], values: list[float]) -> None:
    for value in values:
        with synod.start_run(experiment=name, params=params) as run:
            run.log_metrics({"loss": value}, step=0)


def log_steps(name: str, metrics: list[str], values: list[float]) -> None:
    with synod.start_run(experiment=name) as run:
        for step, value in enumerate(values):
            run.log_metrics(dict.fromkeys(metrics, value), step=step)


def upload_and_download(name: str, path: str) -> str:
    with synod.start_run(experiment=name) as run:
        run.log_artifact(path)
    return str(synod.download(run, Path(path).name, target=name))


def list_versions(model: str) -> list[int]:
    return [int(each.version or 0) for each in reversed(synod.versions(model))]


def select_rows(version: str, amount_min: int) -> int:
    table = synod.get_version(version).open().to_arrow(["id", "city"], filters=[("amount", ">=", amount_min)])
    return len(table)
