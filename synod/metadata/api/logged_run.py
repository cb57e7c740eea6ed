"""`LoggedRun` and `LoggedVersion`: a stored run and a stored version, each of which leads to the other."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self, TypeVar

import msgspec

from replica.extras import install_command
from synod.datasets.checks.results import Check, Report, Verdict, verdict_of
from synod.metadata.api.checks import record_if_allowed, run_sql
from synod.metadata.api.connection import Connection, on_backend
from synod.metadata.api.guest import join_as_guest
from synod.metadata.api.run_names import find_run, plan_download
from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.backend import Backend
from synod.metadata.metrics.names import flatten_metric, is_system_metric
from synod.metadata.metrics.points import validate_step
from synod.metadata.model import (
    DESCRIPTION_TAG,
    FILE_TYPE,
    SPELLING_TAG_PREFIX,
    Artifact,
    Execution,
    MetricSummary,
    Ref,
    asset_name_of,
    is_deleted,
    is_model_version,
    now_ms,
)
from synod.metadata.model.arguments import as_dict
from synod.metadata.model.display import object_repr
from synod.metadata.model.errors import InvalidValue, MissingLibrary, NotFound, WrongState, logger
from synod.metadata.model.homes import choose_home
from synod.metadata.model.results import Curves
from synod.metadata.objects.params import nest
from synod.metadata.objects.tags import GivenTags
from synod.metadata.runs.attempts.media import TABLES_TAG, listed_tables
from synod.metadata.runs.lifecycle.editing import rename_run
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.runs.lifecycle.trash import set_run_deleted
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.sync import Metadata
from synod.metadata.sync_run import SyncRun
from synod.metadata.tracking.artifacts.files import fetch_files
from synod.metadata.tracking.capture.logs import LogReader
from synod.metadata.tracking.links import find_console, run_url
from synod.metadata.tracking.run import run_config

if TYPE_CHECKING:
    import pandas as pd

    from synod.datasets.content import Data

R = TypeVar("R")

NAMES_SHOWN: Final = 20

EXACT_FLOAT_MAX: Final = 2**53
"""A float rounds the integers above this."""


class _Snapshot(NamedTuple):
    execution: Execution
    experiment: str | None
    params: dict[str, Any]
    tags: dict[str, str]
    summaries: dict[str, MetricSummary]


class LoggedRun:
    """A run from `synod.get_run`. Its name, state, parameters, tags and metrics are as of that call, or of the first
    read after its own last change. The other members read the store.

    An evaluation job adds its results with `log`, `log_metrics`, `log_artifact`, `log_model`, `log_params` and
    `set_tags`. Unlike ``resume=``, they take the run from no process and leave its state alone, so its training may be
    running, or complete. They raise `WrongState` or `NotFound` if the run is deleted.

    Attributes:
        id: the run's id.
        mlflow_id: its id in MLflow's API.
    """

    _known: _Snapshot | None = None  # a pickle of the last release lacks it

    def __init__(
        self, connection: Connection, ref: str | Ref, experiment: str | None, storage_options: Mapping[str, Any] | None
    ) -> None:
        self._connection, self._storage_options = connection, storage_options
        self._known = connection.call(lambda md: _read_snapshot(md, find_run(md, ref, experiment)))
        self.id, self.mlflow_id = self.execution.id, self.execution.mlflow_id

    @property
    def _snapshot(self) -> _Snapshot:
        if self._known is None:
            self._known = self._connection.call(lambda metadata: _read_snapshot(metadata, find_run(metadata, self.id)))
        return self._known

    @property
    def execution(self) -> Execution:
        """Its record, with its times, error and properties."""
        return self._snapshot.execution

    @property
    def name(self) -> str | None:
        """Its name, if it has one."""
        return self.execution.name

    @property
    def state(self) -> str:
        """``RUNNING``, ``COMPLETE``, ``FAILED`` or ``CANCELED``."""
        return self.execution.state

    @property
    def is_deleted(self) -> bool:
        """True if it is marked as deleted, and can be restored."""
        return is_deleted(self.execution)

    @property
    def experiment(self) -> str | None:
        """The name of its experiment, if it has one."""
        return self._snapshot.experiment

    @property
    def params(self) -> dict[str, Any]:
        """Its parameters, by dotted name."""
        return self._snapshot.params

    @property
    def config(self) -> dict[str, Any]:
        """Its parameters, nested again at the dots of their names."""
        return nest(self.params)

    @property
    def tags(self) -> dict[str, str]:
        """Its tags."""
        return self._snapshot.tags

    @property
    def metrics(self) -> dict[str, float]:
        """The last value of each metric."""
        return {name: summary.last for name, summary in self.summaries.items()}

    @property
    def summaries(self) -> dict[str, MetricSummary]:
        """The summary of each metric, with its extremes and their steps."""
        return self._snapshot.summaries

    @property
    def inputs(self) -> list[Artifact]:
        """What it has used. A version is a `LoggedVersion`; a file has its ``digest``, and ``custom["path"]``."""
        return self._neighbours(EdgeCode.INPUTS)

    @property
    def outputs(self) -> list[Artifact]:
        """What it has published or declared, and its models. `files` has the rest."""
        return [each for each in self._neighbours(EdgeCode.OUTPUTS) if each.type != FILE_TYPE]

    def _neighbours(self, code: bytes) -> list[Artifact]:
        async def read(backend: Backend) -> list[Artifact]:
            revision = await backend.db.revision()
            found = await backend.reader.neighbours(self.id, code, revision, Artifact)
            return await VersionMetrics(backend).with_metrics(found, revision)

        found = self._connection.call(lambda metadata: on_backend(metadata, read))
        return [self._version(each) if each.asset else each for each in found]

    @property
    def parent(self) -> LoggedRun | None:
        """Its parent run, if it has one."""
        parent = self._connection.call(lambda metadata: metadata.parent_run(self.id))
        return None if parent is None else LoggedRun(self._connection, parent, None, self._storage_options)

    @property
    def children(self) -> list[LoggedRun]:
        """Its child runs, without those that are marked as deleted."""
        children = self._connection.call(lambda metadata: metadata.child_runs(self.id))
        active = [each for each in children if not is_deleted(each)]
        return [LoggedRun(self._connection, each, None, self._storage_options) for each in active]

    def _version(self, artifact: Artifact) -> LoggedVersion:
        return LoggedVersion._of(artifact, self._connection, self._storage_options)

    def __repr__(self) -> str:
        state = f"{self.state} (deleted)" if self.is_deleted else self.state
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

    def models(self, name: str | None = None, *, order_by: str | None = None) -> list[LoggedVersion]:
        """Return the versions that the run has logged, each with its step and metrics.

        Args:
            name: only those of this model.
            order_by: such as ``metrics.val_loss``, or ``-metrics.acc`` to descend. By default the oldest first.

        Examples:
            >>> best = synod.get_run("trained").models(order_by="metrics.loss")[0]
            >>> best.step, best.metrics
            (2, {'loss': 0.5})
        """
        found = self._connection.call(lambda metadata: metadata.model_versions(name, run=self.id, order_by=order_by))
        return list(map(self._version, found))

    def files(self) -> dict[str, Artifact]:
        """Return the files and directories that the run has logged, by name."""
        return self._connection.call(lambda metadata: metadata.files(self.id))

    def download(self, name: str = ".", *, target: str | os.PathLike[str] | None = None) -> Path:
        """Download a file or directory, by default all, and return its local path. See `synod.download`."""
        planned = self._connection.call(lambda md: plan_download(md, self.id, name, target, self._storage_options))
        return fetch_files(*planned)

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

        The default step is the run's last one. To score one version of a model, use `LoggedVersion.log_metrics`.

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

    def log_model(
        self,
        path: str | os.PathLike[str],
        name: str,
        *,
        aliases: str | Iterable[str] = (),
        properties: Mapping[str, Any] | None = None,
        step: int | None = None,
        metrics: Mapping[str, Any] | None = None,
    ) -> LoggedVersion | None:
        """Add the next version of a model to the run. It has only the ``metrics`` given. See `SyncRun.log_model`."""
        artifact = self._as_guest(
            lambda run: run.log_model(path, name, aliases=aliases, properties=properties, step=step, metrics=metrics)
        )
        return None if artifact is None else self._version(artifact)

    def log_params(self, params: object, *, mask_secrets: bool | None = None) -> None:
        """Add or replace parameters. See `SyncRun.log_params`."""
        self._write(lambda metadata: metadata.log_params(self.id, params, mask_secrets=mask_secrets is not False))

    def set_tags(self, tags: GivenTags, *, mask_secrets: bool | None = None) -> None:
        """Set tags of the run; None removes one. See `SyncRun.set_tags`."""
        self._as_guest(lambda run: run.set_tags(tags, mask_secrets=mask_secrets))

    def rename(self, name: str) -> None:
        """Give the run another name."""
        self._change(lambda metadata: on_backend(metadata, lambda backend: rename_run(backend, self.id, name)))

    def move(self, experiment: str, *, children: bool = True) -> None:
        """Move the run to an experiment, which is created if need be, with its models and by default its children."""
        self._change(lambda metadata: metadata.move_run(self.id, experiment, children=children))

    def delete(self) -> None:
        """Mark the run as deleted, as the console does. Its children and its models' versions stay.

        `restore` undoes that until ``synod md gc`` removes the run, after its grace period.
        """
        self._set_deleted(deleted=True)

    def restore(self) -> None:
        """Undo `delete`."""
        self._set_deleted(deleted=False)

    def _set_deleted(self, *, deleted: bool) -> None:
        self._change(lambda md: on_backend(md, lambda backend: set_run_deleted(backend, self.id, deleted=deleted)))

    def _change(self, work: Callable[[Metadata], R]) -> R:
        result = self._connection.call(work)
        self._known = None
        return result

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

        return self._change(checked)

    def logs(self) -> str:
        """Return the run's output and tracebacks. See `synod.logs`."""
        return self._connection.call(lambda metadata: read_logs(metadata, self.id, self._storage_options))


class LoggedVersion(Artifact, frozen=True, kw_only=True, dict=True, eq=False):
    """A version of a model or a data set, from `get_version`, `versions`, `publish`, or a run.

    It is an `Artifact`, whose fields, such as ``name``, ``version``, ``step``, ``metrics`` and ``digest``, are as of
    the call that returned it. The members below read the store.
    """

    @classmethod
    def _of(cls, artifact: Artifact, connection: Connection, storage_options: Mapping[str, Any] | None = None) -> Self:
        version = cls(**msgspec.structs.asdict(artifact))
        vars(version).update(connection=connection, storage_options=storage_options)
        return version

    @property
    def _connection(self) -> Connection:
        connection: Connection = vars(self)["connection"]
        return connection

    @property
    def _storage_options(self) -> Mapping[str, Any] | None:
        return vars(self).get("storage_options")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Artifact) and msgspec.structs.astuple(self) == msgspec.structs.astuple(other)

    def __hash__(self) -> int:
        return hash(self.id)

    def __reduce__(self) -> tuple[Any, ...]:
        """A pickle holds no credentials. The process that loads it uses its own."""
        return _rebuild, (Artifact(**msgspec.structs.asdict(self)), self._connection.url, self._connection.prefix)

    def __copy__(self) -> Self:
        return self._of(self, self._connection, self._storage_options)

    @property
    def run(self) -> LoggedRun | None:
        """The run that has logged or published it; None if there was none, or that is permanently deleted."""

        def read(metadata: Metadata) -> list[Execution]:
            return on_backend(metadata, lambda each: each.reader.neighbours(self, EdgeCode.PRODUCERS, None, Execution))

        producers = self._connection.call(read)
        return LoggedRun(self._connection, producers[0], None, self._storage_options) if producers else None

    @property
    def aliases(self) -> list[str]:
        """The aliases that point at it, such as ``["production"]``."""

        def read(metadata: Metadata) -> dict[str, int]:
            revision = metadata.revision()
            return on_backend(metadata, lambda each: each.aliases.words_at(asset_name_of(self), [self.id], revision))

        return list(self._connection.call(read))

    @property
    def tags(self) -> dict[str, str]:
        """Its tags."""
        return self._connection.call(lambda metadata: metadata.tags(self.id))

    @property
    def description(self) -> str:
        """Its description, as in the console and in MLflow's API; empty if it has none."""
        return self.tags.get(DESCRIPTION_TAG, "")

    def set_tags(self, tags: Mapping[str, str | None]) -> None:
        """Set tags of the version; None removes one."""
        self._connection.call(lambda metadata: metadata.tag(self.id, tags))

    def set_description(self, text: str) -> None:
        """Replace the description."""
        self.set_tags({DESCRIPTION_TAG: text or None})

    def log_metrics(self, metrics: Mapping[str, Any]) -> None:
        """Score a model's version. A value replaces that of the same name, also in this object's ``metrics``.

        Raises:
            InvalidValue: a value is no number, or this is no version of a model; nothing was added.

        Examples:
            >>> synod.get_version("classifier@1").log_metrics({"test_acc": 0.9})
            >>> synod.get_version("classifier@1").metrics
            {'loss': 1.0, 'test_acc': 0.9}
        """
        values = _flatten(metrics)

        def score(metadata: Metadata) -> Artifact:
            if not is_model_version(metadata.get(self.id)):
                raise InvalidValue(f"{self.label} is purged, or no version of a model, so it takes no scores")
            # The last commit at the highest step counts. A higher step would hide later scores at this one.
            steps = {name: each.step for name, each in metadata.summaries([self.id])[self.id].items()}
            metadata.log_metrics(self.id, {name: [(steps.get(name, 0), value, now_ms())] for name, value in values})
            return metadata.resolve(str(self.id))

        current = self._connection.call(score)
        for field in ("metrics", "metric_origins", "metric_datasets"):
            msgspec.structs.force_setattr(self, field, getattr(current, field))

    @property
    def checks(self) -> list[Check]:
        """The latest result of each of its checks, the failed ones first."""
        return self._connection.call(lambda metadata: metadata.checks(self.id))

    @property
    def verdict(self) -> Verdict | None:
        """The worst result of its checks: ``"failed"``, ``"undecided"`` or ``"passed"``. None if it has none."""
        return verdict_of(self.checks)

    def check(
        self,
        sql: str | os.PathLike[str],
        *,
        split: str | None = None,
        options: Mapping[str, Any] | None = None,
        examples: int | None = 5,
        record: bool | None = None,
    ) -> Report:
        """Run SQL checks on a data set's version, and record their results. It needs the extra ``data``.

        Args:
            sql: queries that select offending rows of the table ``data``, each below a line ``-- name: NAME``; or the
                `pathlib.Path` of a file of them.
            split: check only this split.
            options: ``types``, ``missing`` and ``century``, as for `Data.with_options`.
            examples: how many offending rows of each check to return; None for all.
            record: by default, a caller who may only read gets a warning. With True it gets `PermissionDenied`.

        Raises:
            synod.ContentError: the queries lack names, or the version cannot be read. Nothing was recorded.
        """

        def open_version(name: str) -> Data:
            return self._connection.call(lambda md: md.open(name, storage_options=self._storage_options))

        data = self.open() if split is None else self.open().split(split)
        report = run_sql(data, sql, open_version, examples, options)
        if record is not False:
            save = partial(record_if_allowed, version=self.id, checks=report.checks, is_required=bool(record))
            if refusal := self._connection.call(save):
                logger.warning("%s: %s; pass record=False", self.name, refusal)
        return report

    def record_check(
        self, name: str, *, passed: bool | None, violations: int | None = None, rows: int | None = None
    ) -> None:
        """Record the result of a check that another tool has run. See `Metadata.record_check`."""
        self._connection.call(
            lambda metadata: metadata.record_check(self.id, name, passed=passed, violations=violations, rows=rows)
        )

    def download(self, *, target: str | os.PathLike[str] | None = None) -> Path:
        """Download its files, and return their local path. See `synod.download`."""
        planned = self._connection.call(lambda md: plan_download(md, self.id, None, target, self._storage_options))
        return fetch_files(*planned)

    def open(self) -> Data:
        """Open a data set's files and the table in them: ``version.open().to_pandas()``. Nothing is read yet."""
        return self._connection.call(lambda metadata: metadata.open(self.id, storage_options=self._storage_options))


def _rebuild(artifact: Artifact, url: str, prefix: str) -> LoggedVersion:
    return LoggedVersion._of(artifact, Connection.to(url, prefix))


def _read_snapshot(metadata: Metadata, run: Execution) -> _Snapshot:
    summaries, revision = metadata.summaries([run])[run.id], metadata.revision()
    tags, home = metadata.tags(run, at=revision), choose_home(metadata.contexts_of(run, at=revision))
    shown = {name: text for name, text in tags.items() if not name.startswith(SPELLING_TAG_PREFIX)}
    return _Snapshot(run, home.name if home else None, metadata.params(run, at=revision), shown, dict(summaries))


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
