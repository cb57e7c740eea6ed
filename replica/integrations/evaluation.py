"""The evaluation of a checkpoint by another job, which logs to the checkpoint's run as a guest.

A guest is a worker outside any attempt. It never changes the run's state or fences its owner, so the training may still
be running, and a failed evaluation does not fail it.
"""

from __future__ import annotations

import socket
import uuid
from collections.abc import Mapping
from typing import Any, Final

from replica.client import AsyncStore, Store
from replica.metadata import Metadata, SyncRun
from replica.metadata.attempts.key_lookup import find_run
from replica.metadata.attempts.resume import read_fence
from replica.metadata.attempts.starter import bind_run, describe_run
from replica.metadata.fluent import _artifact_location, _is_offline, _own_options, _with_connection
from replica.metadata.lifecycle.records import Header
from replica.metadata.model import Execution, is_deleted
from replica.metadata.storage.database import PREFIX
from replica.metadata.tracking.links import find_console
from replica.metadata.tracking.processes.worker import Participant, RunHandle
from replica.metadata.tracking.recorder import validate_params
from replica.metadata.tracking.run import Run, run_config
from replica.metadata.tracking.starter import RunSpec
from replica.metadata.tracking.upload.flusher import OUTAGE

PARAMETER_PREFIX: Final = "evaluation."


class Evaluation:
    """A guest of the run that wrote a checkpoint."""

    def __init__(self, run: SyncRun, role: Participant, training_params: Mapping[str, Any]) -> None:
        self.run, self._role, self._training_params = run, role, training_params

    def log_params(self, params: object) -> None:
        """Log the parameters that differ from the training's, under names that leave those intact."""
        given = validate_params(params, mask_secrets=self._role.handle.config.mask_secrets)
        stored = self._training_params
        changed = [name for name, value in given.items() if name not in stored or stored[name] != value]
        self.run.log_params({PARAMETER_PREFIX + name: given[name] for name in changed})

    def finish(self) -> None:
        """Upload what was logged. `run` stays usable."""
        self.run.finish()
        self._role.worker().release()


def join_evaluation(external_id: str, step: int, options: Mapping[str, Any]) -> Evaluation | None:
    """Join the run that a checkpoint names, with the options of `start_run`, at the checkpoint's step.

    Returns None if the store is unreachable or lacks that run, or if the options give the run another name.
    """
    if _is_offline(options.get("offline")):
        return None
    try:
        return _with_connection(options.get("endpoints"), lambda store: _join(store, external_id, step, options))
    except OUTAGE:
        return None


def _join(store: Store, external_id: str, step: int, options: Mapping[str, Any]) -> Evaluation | None:
    metadata = Metadata(store, prefix=options.get("prefix", PREFIX))
    settings = {
        name: options[name] for name in ("exit_timeout_s", "mask_secrets", "storage_options") if name in options
    }
    config = run_config(_own_options(), location=_artifact_location(options.get("artifacts")), **settings)

    async def find(inner: AsyncStore) -> tuple[Run, Participant] | None:
        backend = metadata._inner(inner).backend
        header = Header(
            key=uuid.uuid4().hex, url=store.url, prefix=backend.keys.prefix.decode(), actor=backend.db.actor
        )
        found, _ = await find_run(backend, external_id)
        if not isinstance(found, Execution) or is_deleted(found) or options.get("name") not in {None, found.name}:
            return None
        await backend.files.identity.ensure()
        header = bind_run(backend, header, found, turn=await read_fence(backend, found.id))
        role = Participant(RunHandle(header, config, socket.gethostname(), ""), found, is_guest=True)
        run = Run(backend, RunSpec(begin=describe_run(found), config=config, ttl_s=0))
        run._last_role, run._next_step, run._console = role, step, await find_console(backend, header)
        return run, role

    joined = store.call(find)
    if joined is None:
        return None
    run, role = joined
    evaluation = Evaluation(
        SyncRun(metadata, lambda _: run, on_end=lambda: None, run=run), role, metadata.params(run.id)
    )
    if options.get("capture_output"):
        run._capture = role.capture_output()
    evaluation.run.set_tags(options.get("tags") or {})
    evaluation.log_params(options.get("params"))
    return evaluation
