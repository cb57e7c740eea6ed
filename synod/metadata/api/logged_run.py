"""`LoggedRun`, the run that `synod.get_run` returns: to read, and to add an evaluation to."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from replica.client.options import Options
from replica.extras import install_command
from synod.metadata.api.guest import join_as_guest
from synod.metadata.api.run_names import find_files, find_run
from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.metrics.names import flatten_metric, is_system_metric
from synod.metadata.metrics.points import validate_step
from synod.metadata.model import SPELLING_TAG_PREFIX, Artifact, Execution, Ref, is_deleted, now_ms
from synod.metadata.model.arguments import as_dict
from synod.metadata.model.display import object_repr
from synod.metadata.model.errors import MissingLibrary, NotFound, WrongState
from synod.metadata.model.homes import choose_home
from synod.metadata.model.results import Curves
from synod.metadata.objects.tags import GivenTags
from synod.metadata.runs.attempts.media import TABLES_TAG, listed_tables
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.sync import Metadata
from synod.metadata.sync_run import SyncRun
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.capture.logs import LogReader
from synod.metadata.tracking.connections import CONNECTIONS
from synod.metadata.tracking.links import find_console, run_url
from synod.metadata.tracking.run import run_config

if TYPE_CHECKING:
    import pandas as pd

R = TypeVar("R")

NAMES_SHOWN: Final = 20

EXACT_FLOAT_MAX: Final = 2**53
"""A float rounds the integers above this."""


class Connection(NamedTuple):
    """How to reach a metadata store through the process's shared connections."""

    url: str
    options: Options
    prefix: str

    def call(self, work: Callable[[Metadata], R]) -> R:
        return CONNECTIONS.call(self.url, self.options, lambda store: work(Metadata(store, prefix=self.prefix)))


class LoggedRun:
    """What a run has logged, from `synod.get_run`. The attributes are as of that call; the methods read the store.

    An evaluation job adds its results with `log`, `log_metrics`, `log_artifact`, `log_params` and `set_tags`. Unlike
    ``resume=``, they take the run from no process and leave its state alone, so its training may be running, or
    complete.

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
        home = choose_home(contexts)
        self.experiment = None if home is None else home.name

    def __repr__(self) -> str:
        state = f"{self.state} (deleted)" if is_deleted(self.execution) else self.state
        return object_repr("LoggedRun", self.name or self.execution.label, self.id, state, self.metrics)

    @property
    def url(self) -> str:
        """The run's page in the console, as `Run.url` finds it."""
        header = Header(key="", url=self._connection.url, prefix=self._connection.prefix, actor="", id=self.id)
        console = self._connection.call(
            lambda metadata: metadata.store.call(lambda inner: find_console(metadata._inner(inner).backend, header))
        )
        return run_url(console, header)

    def curves(self, *names: str, shared: bool = False) -> Curves:
        """Return all points of the named metrics, or of all: ``run.curves("loss").to_pandas()``. Raises `NotFound`.

        With ``shared``, a fork's curves start with the beginning that it shares with its source.

        Examples:
            >>> synod.get_run("trained").curves("loss").to_pandas()["value"].tolist()
            [1.0, 0.5]
        """
        curves = self._connection.call(lambda metadata: metadata.curves([self.id], names=names or None, shared=shared))
        if len(curves) < len(names):
            missing = next(name for name in names if all(curve.metric != name for curve in curves))
            known = ", ".join(list(self.metrics)[:NAMES_SHOWN]) or "none"
            raise NotFound(f"{self.execution.label} has no metric {missing!r} (available: {known})")
        return curves

    def models(self, name: str | None = None, *, order_by: str | None = None) -> list[Artifact]:
        """Return the versions that the run has logged, each with its step and metrics.

        Args:
            name: only those of this model.
            order_by: such as ``metrics.val_loss``, or ``-metrics.acc`` to descend. By default the oldest first.

        Examples:
            >>> best = synod.get_run("trained").models(order_by="metrics.loss")[0]
            >>> best.step, best.metrics
            (2, {'loss': 0.5})
        """
        return self._connection.call(lambda metadata: metadata.model_versions(name, run=self.id, order_by=order_by))

    def files(self) -> dict[str, Artifact]:
        """Return the files and directories that the run has logged, by name."""
        return self._connection.call(lambda metadata: metadata.files(self.id))

    def download(self, name: str = ".", *, target: str | os.PathLike[str] | None = None) -> Path:
        """Download a file or directory, by default all, and return its local path. See `synod.download`."""
        files, options = self._connection.call(lambda md: find_files(md, self.id, name, self._storage_options))
        return fetch_files(files, target, options)

    def table(self, name: str, *, step: int | None = None) -> pd.DataFrame:
        """Return the table that was logged under a name: at ``step``, or by default the last one.

        The name may also be the file of MLflow's ``log_table``. Raises `NotFound`.
        """
        files = self.files()
        parsed = {path: media for path in files if (media := parse_media_name(path)) and media.kind == "tables"}
        logged = sorted((media.step, media.time_ms, path) for path, media in parsed.items() if media.key == name)
        paths = [path for logged_at, _, path in logged if step in {None, logged_at}]
        if not logged and step is None and name in listed_tables(self._read_tag(TABLES_TAG)):
            paths = [name]
        if not paths and logged:
            steps = ", ".join(str(each[0]) for each in logged[-NAMES_SHOWN:])
            raise NotFound(f"{self.execution.label} has no table {name!r} at step {step} (its last steps: {steps})")
        if not paths:
            known = ", ".join(sorted({media.key for media in parsed.values()})[:NAMES_SHOWN]) or "none"
            raise NotFound(f"{self.execution.label} has no table {name!r} (available: {known})")
        return _read_table(self.download(paths[-1]))

    def _read_tag(self, name: str) -> str | None:
        return self._connection.call(lambda metadata: metadata.tags(self.id).get(name))

    def log_metrics(self, metrics: Mapping[str, Any], step: int | None = None) -> None:
        """Add numbers to the run's curves, and wait until the store has them. Nested mappings get dotted names.

        The default step is the run's last one. To score one version of a model, use `Metadata.log_metrics` on it.

        Raises:
            InvalidValue: a value is no number; nothing was added.
        """
        at, time_ms = self._step(step), now_ms()
        points = {name: [(at, value, time_ms)] for name, value in _flatten(metrics)}
        self._write(lambda metadata: metadata.log_metrics(self.id, points))

    def log(self, values: Mapping[str, Any], /, *, step: int | None = None) -> None:
        """Like `log_metrics`, but also for images, figures, tables and histograms, as `SyncRun.log` takes them."""
        if all(isinstance(value, int | float) for _, value in _flatten(values)):
            self.log_metrics(values, step)
        else:
            self._as_guest(lambda run: run.log(values, step=self._step(step)))

    def log_artifact(self, source: Any, name: str | None = None, *, directory: str | None = None) -> Artifact | None:
        """Add a file, directory, bytes, figure or image to the run's files. See `SyncRun.log_artifact`."""
        return self._as_guest(lambda run: run.log_artifact(source, name, directory=directory))

    def log_params(self, params: object, *, mask_secrets: bool | None = None) -> None:
        """Add or replace parameters. See `SyncRun.log_params`."""
        self._write(lambda metadata: metadata.log_params(self.id, params, mask_secrets=mask_secrets is not False))

    def set_tags(self, tags: GivenTags, *, mask_secrets: bool | None = None) -> None:
        """Set tags of the run; None removes one. See `SyncRun.set_tags`."""
        self._as_guest(lambda run: run.set_tags(tags, mask_secrets=mask_secrets))

    def _step(self, given: int | None) -> int:
        if given is not None:
            return validate_step(given)
        return max((each.step for name, each in self.summaries.items() if not is_system_metric(name)), default=0)

    def _as_guest(self, log: Callable[[SyncRun], R]) -> R:
        """Log as a guest for one call, so that a loop over many runs keeps no thread or spool for each."""
        config = run_config(self._connection.options, storage_options=self._storage_options)

        def visit(metadata: Metadata) -> R:
            guest = join_as_guest(metadata, self.execution, config, 0)
            try:
                return log(guest.run)
            finally:
                guest.leave()

        return self._write(visit)

    def _write(self, work: Callable[[Metadata], R]) -> R:
        """Add to the run. Raises `NotFound` or `WrongState` if it is deleted, since `gc` would drop what is added."""

        def checked(metadata: Metadata) -> R:
            if is_deleted(current := metadata.get(self.id)):
                raise WrongState(f"{current.label} is marked as deleted, so nothing was stored: restore it first")
            return work(metadata)

        return self._connection.call(checked)

    def logs(self) -> str:
        """Return the run's output and tracebacks. See `synod.logs`."""
        return self._connection.call(lambda metadata: read_logs(metadata, self.id, self._storage_options))


def _flatten(values: Mapping[str, Any]) -> list[tuple[Any, Any]]:
    return [pair for name, value in as_dict(values, "values").items() for pair in flatten_metric(name, value)]


def _read_table(path: Path) -> pd.DataFrame:
    try:
        import pandas as pd
    except ImportError:
        raise MissingLibrary(f"a table needs pandas: {install_command('data')}") from None
    if path.suffix == ".parquet":
        return pd.read_parquet(path)
    content = json.loads(path.read_bytes())
    rows = content["data"]
    frame = pd.DataFrame(rows, columns=content["columns"], index=content.get("index"))
    for position, cells in enumerate(zip(*rows, strict=False)):
        # JSON has no infinities, so they are stored as text. Beside floats, that text is a number.
        present = [cell for cell in cells if cell is not None]
        finite = [cell for cell in present if cell not in ("inf", "-inf")]
        types = set(map(type, finite))
        if float in types and len(finite) < len(present) and types <= {int, float}:
            frame.isetitem(position, frame.iloc[:, position].astype("float64"))
        elif types == {int} and len(finite) == len(present) < len(cells) and max(map(abs, finite)) > EXACT_FLOAT_MAX:
            # A missing value has made them floats.
            frame.isetitem(position, pd.array(cells, "Int64" if max(map(abs, finite)) < 2**63 else object))
    return frame


def read_logs(metadata: Metadata, ref: str | Ref, storage_options: Mapping[str, Any] | None) -> str:
    """Return a run's output so far."""
    run = find_run(metadata, ref).id
    return metadata.store.call(lambda inner: LogReader(metadata._inner(inner).backend, run, storage_options).read())[0]
