"""Lets a live run read like a fetched one."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, NamedTuple

from replica.client.port import scheme_of
from synod.metadata.api.connection import Connection
from synod.metadata.api.logged_run import LoggedRun
from synod.metadata.api.logged_version import LoggedVersion
from synod.metadata.model import Artifact
from synod.metadata.model.errors import WrongState
from synod.metadata.sync_run import SyncRun
from synod.metadata.tracking.processes.owner import Owner
from synod.metadata.tracking.upload.flusher import OUTAGE


class OwnValues(NamedTuple):
    """What this process has logged to a run."""

    state: str
    params: dict[str, Any]
    tags: dict[str, str]
    metrics: dict[str, float]


class LiveReader:
    """Reads a run that this process logs to. What it has logged is uploaded first, so that a read includes it."""

    def __init__(self, run: SyncRun) -> None:
        self._run, self._role = run, run._started._role
        header, self._config = self._role.header, self._role.handle.config
        store = run._metadata.store if scheme_of(header.url) == "memory" else None
        self._connection = Connection(header.url, self._config.options, header.prefix, store)

    def stored(self) -> LoggedRun:
        """Return the run as its store has it. Raises `WrongState` if that is not all of it."""
        run = self._run
        if run.id and not run.pending:
            run.flush()
            return LoggedRun(self._connection, run.id, None, self._config.storage_options)
        raise WrongState(
            f"run {run.ref} is offline, disabled or waiting for its store, so it has only params, config, metrics, "
            "tags and state. Read the rest with synod.get_run once it is uploaded"
        )

    def values(self) -> LoggedRun | OwnValues:
        """Like `stored`. Without the store, return what this process has logged: a read must not end a training."""
        role = self._role
        if self._run.id and not self._run.pending and not (isinstance(role, Owner) and role.flusher.unreachable):
            with suppress(*OUTAGE):
                return self.stored()
        recorder = role.recorder if isinstance(role, Owner) else role.worker().recorder
        spec = self._run._started._spec
        tags = {name: text for name, text in (spec.begin.tags | recorder.logged_tags).items() if text is not None}
        calls = recorder.saved.last.copy()
        metrics = {name: call.values[name] for name, call in calls.items()}
        return OwnValues(self._run._started._known_state, {**spec.params, **recorder.logged_params}, tags, metrics)

    def version(self, artifact: Artifact) -> LoggedVersion:
        """Return a version that the run has logged."""
        return LoggedVersion._of(artifact, self._connection, self._config.storage_options)
