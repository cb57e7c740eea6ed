"""`LoggedRun`, the read-only run that `synod.get_run` returns."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from replica.client.options import Options
from replica.metadata.display import object_repr
from replica.metadata.errors import NotFound
from replica.metadata.model import EXPERIMENT, SPELLING_TAG_PREFIX, Artifact, Execution, Ref, is_deleted
from replica.metadata.results import Curves
from replica.metadata.run_names import find_files, find_run
from replica.metadata.sync import Metadata
from replica.metadata.tracking.artifacts.files import fetch_files
from replica.metadata.tracking.capture.logs import LogReader
from replica.metadata.tracking.connections import CONNECTIONS

R = TypeVar("R")


class Connection(NamedTuple):
    """How to reach a metadata store through the process's shared connections."""

    url: str
    options: Options
    prefix: str

    def call(self, work: Callable[[Metadata], R]) -> R:
        return CONNECTIONS.call(self.url, self.options, lambda store: work(Metadata(store, prefix=self.prefix)))


class LoggedRun:
    """What a run has logged, from `synod.get_run`. The attributes are as of that call; the methods read the store.

    Attributes:
        id: the run's id.
        mlflow_id: its id in MLflow's API.
        name: its name, if it has one.
        state: such as ``COMPLETE``.
        experiment: the name of its experiment, if it has one.
        params: its parameters, by dotted name.
        tags: its tags.
        metrics: the last value of each metric.
        summaries: the `MetricSummary` of each metric, with its extremes and their steps.
        execution: its record, with its times, error and properties.
    """

    def __init__(
        self, connection: Connection, ref: str | Ref, experiment: str | None, storage_options: Mapping[str, Any] | None
    ) -> None:
        self._connection, self._storage_options = connection, storage_options
        connection.call(lambda metadata: self._read(metadata, find_run(metadata, ref, experiment)))

    def _read(self, metadata: Metadata, run: Execution) -> None:
        self.execution, self.id, self.name, self.state = run, run.id, run.name, run.state
        self.mlflow_id = run.mlflow_id
        self.summaries = metadata.summaries([run])[run.id]
        self.metrics = {name: summary.last for name, summary in self.summaries.items()}
        revision = metadata.revision()
        tags, contexts = metadata.tags(run, at=revision), metadata.contexts_of(run, at=revision)
        self.params = metadata.params(run, at=revision)
        self.tags = {name: text for name, text in tags.items() if not name.startswith(SPELLING_TAG_PREFIX)}
        self.experiment = next((context.name for context in contexts if context.type == EXPERIMENT), None)

    def __repr__(self) -> str:
        state = f"{self.state} (deleted)" if is_deleted(self.execution) else self.state
        return object_repr("LoggedRun", self.name or self.execution.label, self.id, state, self.metrics)

    def curves(self, *names: str) -> Curves:
        """Return all points of the named metrics, or of all: ``run.curves("loss").to_pandas()``. Raises `NotFound`."""
        curves = self._connection.call(lambda metadata: metadata.curves([self.id], names=names or None))
        if len(curves) < len(names):
            missing = next(name for name in names if all(curve.metric != name for curve in curves))
            known = ", ".join(list(self.metrics)[:20]) or "none"
            raise NotFound(f"{self.execution.label} has no metric {missing!r} (available: {known})")
        return curves

    def models(self, name: str | None = None, *, order_by: str | None = None) -> list[Artifact]:
        """Return the versions that the run has logged, of one model or of all, each with its step and metrics.

        ``run.models(order_by="metrics.val_loss")[0]`` has the lowest loss. See `AsyncMetadata.model_versions`.
        """
        return self._connection.call(lambda metadata: metadata.model_versions(name, run=self.id, order_by=order_by))

    def files(self) -> dict[str, Artifact]:
        """Return the files and directories that the run has logged, by name."""
        return self._connection.call(lambda metadata: metadata.files(self.id))

    def download(self, name: str = ".", *, target: str | os.PathLike[str] | None = None) -> Path:
        """Download a file or directory, by default all, and return its local path. See `synod.download`."""
        files, options = self._connection.call(lambda md: find_files(md, self.id, name, self._storage_options))
        return fetch_files(files, target, options)

    def logs(self) -> str:
        """Return the run's output and tracebacks. See `synod.logs`."""
        return self._connection.call(lambda metadata: read_logs(metadata, self.id, self._storage_options))


def read_logs(metadata: Metadata, ref: str | Ref, storage_options: Mapping[str, Any] | None) -> str:
    """Return a run's output so far."""
    run = find_run(metadata, ref).id
    return metadata.store.call(lambda inner: LogReader(metadata._inner(inner).backend, run, storage_options).read())[0]
