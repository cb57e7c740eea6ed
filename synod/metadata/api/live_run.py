"""`LiveRun`, the run that `synod.start_run` returns."""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Concatenate, NamedTuple, ParamSpec

from replica.client.port import scheme_of
from synod.metadata.api.connection import Connection
from synod.metadata.api.logged_run import LoggedRun, LoggedVersion
from synod.metadata.model import Artifact
from synod.metadata.model.delegation import facade
from synod.metadata.model.errors import WrongState
from synod.metadata.model.results import Curves
from synod.metadata.objects.params import nest
from synod.metadata.sync_run import SyncRun
from synod.metadata.tracking.processes.owner import Owner
from synod.metadata.tracking.upload.flusher import OUTAGE

P = ParamSpec("P")


class _OwnValues(NamedTuple):
    """What this process has logged to a run."""

    state: str
    params: dict[str, Any]
    tags: dict[str, str]
    metrics: dict[str, float]


def _as_version(
    method: Callable[Concatenate[SyncRun, P], Artifact | None],
) -> Callable[Concatenate[SyncRun, P], LoggedVersion | None]:
    @functools.wraps(method)
    def call(self: SyncRun, /, *args: P.args, **kwargs: P.kwargs) -> LoggedVersion | None:
        artifact = method(self, *args, **kwargs)
        return None if artifact is None else LoggedVersion._of(artifact, *_access(self))

    return call


def _access(run: SyncRun) -> tuple[Connection, Any]:
    """Return a connection to a run's store that outlives the run, and its storage options."""
    header, config = run._started._role.header, run._started._role.handle.config
    store = run._metadata.store if scheme_of(header.url) == "memory" else None
    return Connection(header.url, config.options, header.prefix, store), config.storage_options


@facade
class LiveRun(SyncRun):
    """A run from `start_run`. It logs as a `SyncRun`, and reads like a `LoggedRun`.

    Each read uploads what was logged and asks the store, so keep reads out of inner loops. Without the store, `params`,
    `config`, `metrics`, `tags` and `state` are what this process has logged, and the other reads raise an error.
    """

    log_model = _as_version(SyncRun.log_model)

    @property
    def state(self) -> str:
        """``RUNNING``, ``COMPLETE``, ``FAILED`` or ``CANCELED``."""
        return self._values().state

    @property
    def params(self) -> dict[str, Any]:
        """Its parameters, by dotted name."""
        return self._values().params

    @property
    def config(self) -> dict[str, Any]:
        """Its parameters, nested again at the dots of their names."""
        return nest(self.params)

    @property
    def metrics(self) -> dict[str, float]:
        """The last value of each metric."""
        return self._values().metrics

    @property
    def tags(self) -> dict[str, str]:
        """Its tags."""
        return self._values().tags

    @property
    def inputs(self) -> list[Artifact]:
        """What it has used, as in `LoggedRun.inputs`."""
        return self._stored().inputs

    @property
    def outputs(self) -> list[Artifact]:
        """What it has published, as in `LoggedRun.outputs`."""
        return self._stored().outputs

    @property
    def parent(self) -> LoggedRun | None:
        """Its parent run, if it has one."""
        return self._stored().parent

    @property
    def children(self) -> list[LoggedRun]:
        """Its child runs, without those that are marked as deleted."""
        return self._stored().children

    def curves(self, *names: str, shared: bool = False) -> Curves:
        """Return all points of the named metrics, or of all, as `LoggedRun.curves` does."""
        return self._stored().curves(*names, shared=shared)

    def files(self) -> dict[str, Artifact]:
        """Return the files and directories that the run has logged, by name."""
        return self._stored().files()

    def models(self, name: str | None = None, *, order_by: str | None = None) -> list[LoggedVersion]:
        """Return the versions that the run has logged, as `LoggedRun.models` does."""
        return self._stored().models(name, order_by=order_by)

    def _stored(self) -> LoggedRun:
        """Return the run as its store has it. Raises `WrongState` if that is not all of it."""
        if not self.id or self.pending:
            raise WrongState(
                f"run {self.ref} is offline, disabled or waiting for its store, so it has only params, config, "
                "metrics, tags and state. Read the rest with synod.get_run once it is uploaded"
            )
        self.flush()
        connection, storage_options = _access(self)
        return LoggedRun(connection, self.id, None, storage_options)

    def _values(self) -> LoggedRun | _OwnValues:
        """Like `_stored`. Without the store, return what this process has logged: a read must not end a training."""
        run, role = self._started, self._started._role
        if self.id and not self.pending and not (isinstance(role, Owner) and role.flusher.unreachable):
            with suppress(*OUTAGE):
                return self._stored()
        recorder = role.recorder if isinstance(role, Owner) else role.worker().recorder
        tags = {name: text for name, text in (run._spec.begin.tags | recorder.logged_tags).items() if text is not None}
        metrics = {name: call.values[name] for name, call in recorder.saved.last.copy().items()}
        return _OwnValues(run._known_state, {**run._spec.params, **recorder.logged_params}, tags, metrics)
