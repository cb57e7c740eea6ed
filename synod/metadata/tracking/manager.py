"""The methods of `AsyncMetadata` that take the arguments of a training, and validate them as a live run does."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from synod.metadata.backend import Backend
from synod.metadata.metrics.points import validate_step
from synod.metadata.model import Artifact, Context, Execution, Ref
from synod.metadata.model.arguments import as_dict, as_text, as_tuple, id_of, run_id_of
from synod.metadata.model.errors import InvalidValue
from synod.metadata.model.redaction import redact
from synod.metadata.objects.params import put_params, read_params, trace_replaced
from synod.metadata.objects.properties import validate_custom, validate_name
from synod.metadata.objects.tags import GivenTags, convert_tags, split_tags
from synod.metadata.runs.lifecycle.records import Begin
from synod.metadata.tracking.capture.system_metrics import SystemMonitor
from synod.metadata.tracking.recorder import validate_params, validate_run_tags
from synod.metadata.tracking.run import Run, run_config
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.starter import RunSpec

TTL_S: Final = 10.0
"""The default time to live of a run's lease."""


def _context_ref(context: Ref | str) -> int | str:
    return validate_name("the name of an experiment", context) if isinstance(context, str) else id_of(context)


class RunManager:
    """Starts and resumes runs."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db = backend, backend.db

    def execution(
        self,
        type: str,
        *,
        inputs: Iterable[Ref] | Mapping[str, Ref] = (),
        context: Ref | str | Iterable[Ref | str] = (),
        name: str | None = None,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        parent: Ref | str | None = None,
        tags: GivenTags | None = None,
        machine: bool = False,
        ttl_s: float = TTL_S,
        params: object = None,
        reclaim: bool = False,
        exit_timeout_s: float | None = None,
        mask_secrets: bool = True,
        capture_output: bool = False,
    ) -> Run:
        """Return a run as a context manager. It is ``RUNNING`` in the block, and publishes its outputs at the end.

            async with md.execution("Train", inputs=[data], context="exp7") as run:
                run.output("Model", uri="s3://…", properties={"acc": 0.93})

        An exception ends it as ``FAILED``, with its traceback. Cancellation, SIGTERM and Optuna's ``TrialPruned`` end
        it as ``CANCELED``. Neither publishes outputs. ``sys.exit(0)`` completes it. An outage of the store does not
        end it.

        Args:
            inputs: artifacts; a mapping gives their roles.
            context: the contexts of the run and its outputs. A string names a ``synod.experiment``, which is created
                if necessary.
            parent: the parent run, such as the hyperparameter search that this is a trial of.
            machine: log CPU, memory and GPU usage as metrics ``machine/…``; needs the extra ``machine``.
            ttl_s: the run counts as failed after this long without a heartbeat.
            params: up to 10,000 parameters: a mapping, dataclass or argparse namespace, flattened to dotted names.
            reclaim: take the run back after the process was paused for longer than ``ttl_s``, unless it was resumed,
                cancelled or permanently deleted meanwhile.
            exit_timeout_s: how long the end of the block waits for an unreachable store (30 s) before it leaves the
                result in the spool for ``synod md sync``.
            mask_secrets: store parameters such as ``hf_token`` as ``REDACTED``, with a warning; also secrets in
                tags, the output and the traceback.
            capture_output: keep what the process prints during the run. `synod.logs` reads it, and has the limits.

        Raises:
            RunLost: at the end of the block, if this process no longer owns the run. Nothing was published.
            MetadataError: at the end of the block, if an output is rejected, for example with `AlreadyExists`.
                Nothing was published, and the execution failed.
        """
        given: list[tuple[str, Any]] = (
            list(inputs.items()) if isinstance(inputs, Mapping) else [("", each) for each in as_tuple(inputs, "inputs")]
        )
        roles: dict[int, str] = {}
        for role, each in given:
            identity = id_of(each)
            if roles.setdefault(identity, as_text("a role", role)) != role:
                raise InvalidValue(f"input {identity} has two roles, {roles[identity]!r} and {role!r}")
        one = isinstance(context, str | Artifact | Execution | Context) or hasattr(context, "__index__")
        contexts: list[Any] = [context] if one else [*as_tuple(context, "contexts")]  # type: ignore[arg-type]
        begin = Begin(
            type=type,
            inputs=[(role, identity) for identity, role in roles.items()],
            contexts=list(dict.fromkeys(map(_context_ref, contexts))),
            name=None if name is None else validate_name("a name", name),
            properties=dict(as_dict(properties, "properties")),
            custom=validate_custom(custom),
            parent=None if parent is None else run_id_of(parent),
            tags=validate_run_tags(tags, mask_secrets=mask_secrets),
            creation_times=[
                (each.id, each.create_time_ms)
                for each in (*(each for _, each in given), *contexts, parent)
                if isinstance(each, Artifact | Execution | Context)
            ],
        )
        spec = RunSpec(
            begin=begin,
            machine=SystemMonitor() if machine else None,
            ttl_s=ttl_s,
            params=validate_params(params, mask_secrets=mask_secrets),
            reclaim=reclaim,
            config=run_config(
                self._db.store.options, exit_timeout_s, mask_secrets=mask_secrets, capture_output=capture_output
            ),
        )
        return Run(self._backend, spec)

    def resume(
        self,
        ref: Ref | str,
        *,
        step: int | None = None,
        machine: bool = False,
        ttl_s: float = TTL_S,
        reclaim: bool = False,
        exit_timeout_s: float | None = None,
        reopen: bool = False,
        capture_output: bool = False,
    ) -> Run:
        """Continue an unfinished, failed or cancelled run: ``async with md.resume(run, step=1200) as run``.

        The previous process is fenced off, and the outputs that it declared are lost. What it left in this host's spool
        is uploaded first. With ``step``, the points from that step on are hidden; without, default steps
        continue after the last one. Entering the block raises `WrongState` if the run is complete, unless ``reopen``.
        """
        spec = RunSpec(
            begin=Begin(type=""),
            resumed=run_id_of(ref),
            reopen=reopen,
            step=None if step is None else validate_step(step),
            machine=SystemMonitor() if machine else None,
            ttl_s=ttl_s,
            reclaim=reclaim,
            config=run_config(self._db.store.options, exit_timeout_s, capture_output=capture_output),
        )
        return Run(self._backend, spec)

    async def log_params(self, ref: Ref, params: object, *, mask_secrets: bool = True) -> None:
        """Add or replace parameters of an execution in any state, 200 to a transaction. Raises `NotFound`.

        The tag ``synod.replaced.NAME`` keeps the last ten values that were replaced, without secrets.
        """
        identity, tags = id_of(ref), self._backend.tags
        await self._backend.types.expect_kind(identity, "execution")
        given, revision = validate_params(params, mask_secrets=mask_secrets), await self._db.revision()
        before = (await read_params(self._db, [identity], revision))[identity]
        if trace_replaced(before, given, {}, redact):
            traces = trace_replaced(before, given, await tags.tags(identity, at=revision), redact)
            for batch in split_tags(convert_tags(traces, logger.warning)):
                await tags.tag(identity, batch)
        await put_params(self._db, "log parameters", identity, given)
