"""The evaluation of a checkpoint by another job, which logs to the checkpoint's run as a `Guest`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from replica.client import Store
from synod.metadata import Metadata
from synod.metadata.api.connection import own_options, with_connection
from synod.metadata.api.fluent import _artifact_location, _is_disabled, _is_offline
from synod.metadata.api.guest import Guest, join_as_guest
from synod.metadata.model import Execution, is_deleted
from synod.metadata.runs.attempts.key_lookup import find_run
from synod.metadata.storage.database import PREFIX
from synod.metadata.tracking.recorder import validate_params
from synod.metadata.tracking.run import run_config
from synod.metadata.tracking.upload.flusher import OUTAGE

PARAMETER_PREFIX: Final = "evaluation."


class Evaluation:
    """A guest of the run that wrote a checkpoint."""

    def __init__(self, guest: Guest, training_params: Mapping[str, Any]) -> None:
        self.run, self._guest, self._training_params = guest.run, guest, training_params

    def log_params(self, params: object) -> None:
        """Log the parameters that differ from the training's, under names that leave those intact."""
        given = validate_params(params, mask_secrets=self._guest.role.handle.config.mask_secrets)
        stored = self._training_params
        changed = [name for name, value in given.items() if name not in stored or stored[name] != value]
        self.run.log_params({PARAMETER_PREFIX + name: given[name] for name in changed})

    def finish(self) -> None:
        """Upload what was logged. `run` stays usable."""
        self._guest.leave()


def join_evaluation(external_id: str, step: int, options: Mapping[str, Any]) -> Evaluation | None:
    """Join the run that a checkpoint names, with the options of `start_run`, at the checkpoint's step.

    Returns None if the store is unreachable or lacks that run, or if the options give the run another name.
    """
    if _is_offline(options.get("offline")) or _is_disabled(options.get("disabled", False)):
        return None
    try:
        return with_connection(options.get("endpoints"), lambda store: _join(store, external_id, step, options))
    except OUTAGE:
        return None


def _join(store: Store, external_id: str, step: int, options: Mapping[str, Any]) -> Evaluation | None:
    metadata = Metadata(store, prefix=options.get("prefix", PREFIX))
    settings = {
        name: options[name] for name in ("exit_timeout_s", "mask_secrets", "storage_options") if name in options
    }
    config = run_config(own_options(store.url), location=_artifact_location(options.get("artifacts")), **settings)

    found, _ = store.call(lambda inner: find_run(metadata._inner(inner).backend, external_id))
    if not isinstance(found, Execution) or is_deleted(found):
        return None
    if options.get("name") not in {None, found.name}:
        return None
    guest = join_as_guest(metadata, found, config, step)
    evaluation = Evaluation(guest, metadata.params(found))
    if options.get("capture_output"):
        guest.run._started._capture = guest.role.capture_output()
    evaluation.run.set_tags(options.get("tags") or {})
    evaluation.log_params(options.get("params"))
    return evaluation
