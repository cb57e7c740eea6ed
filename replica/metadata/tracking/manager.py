"""The run methods of `AsyncMetadata`: start, resume and cancel runs, fail dead ones, and read parameters and files.

A run is an execution in state ``RUNNING`` plus a liveness key under a lease. When the process dies, the key expires,
and readers see the execution as failed from that revision on. `RunManager.reap` makes that permanent.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from replica.client.errors import PermissionDenied, StorageFull
from replica.metadata.arguments import as_dict, as_text, as_tuple, id_of, run_id_of, storable_text
from replica.metadata.backend import Backend
from replica.metadata.errors import InvalidValue, WrongState
from replica.metadata.lifecycle.records import Begin
from replica.metadata.lifecycle.states import end_run
from replica.metadata.metrics.points import validate_step
from replica.metadata.model import CANCELED, FAILED, FILE_TYPE, LEASE_ENDED, Artifact, Context, Execution, Ref
from replica.metadata.objects.deletion import ObjectDeleter
from replica.metadata.objects.params import batches, read_params, write_params
from replica.metadata.objects.staging import roll_back_dead
from replica.metadata.objects.tags import validate_tags
from replica.metadata.properties import validate_custom, validate_name
from replica.metadata.storage.keys import EdgeCode, trailing_id
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking.recorder import validate_params
from replica.metadata.tracking.run import Run, run_config
from replica.metadata.tracking.starter import RunSpec
from replica.metadata.tracking.system_metrics import SystemMonitor
from replica.metadata.tracking.uploader import ERROR_CHARACTERS_MAX

TTL_S: Final = 10.0
"""The default time to live of a run's lease."""


def _context_ref(context: Ref | str) -> int | str:
    return validate_name("the name of an experiment", context) if isinstance(context, str) else id_of(context)


class RunManager:
    """Starts, resumes, cancels and reaps runs."""

    def __init__(self, backend: Backend, deleter: ObjectDeleter) -> None:
        self._backend, self._db = backend, backend.db
        self._deleter = deleter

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
        tags: Mapping[str, str | None] | None = None,
        machine: bool = False,
        ttl_s: float = TTL_S,
        params: object = None,
        reclaim: bool = False,
        exit_timeout_s: float | None = None,
        mask_secrets: bool = True,
    ) -> Run:
        """Return a run as a context manager. It is ``RUNNING`` in the block, and publishes its outputs at the end.

            async with md.execution("Train", inputs=[data], context="exp7") as run:
                run.output("Model", uri="s3://…", properties={"acc": 0.93})

        An exception ends it as ``FAILED``, and cancellation or SIGTERM as ``CANCELED``; neither publishes outputs.
        ``sys.exit(0)`` completes it. An outage of the store does not end it.

        Args:
            inputs: artifacts; a mapping gives their roles.
            context: the contexts of the run and its outputs. A string names a ``synod.experiment``, which is created
                if necessary.
            parent: the parent run, such as the hyperparameter search that this is a trial of.
            machine: log CPU, memory and GPU usage as metrics ``machine/…``; needs the extra ``machine``.
            ttl_s: the run counts as failed after this long without a heartbeat.
            params: up to 10,000 parameters: a mapping, dataclass or argparse namespace, flattened to dotted names.
            reclaim: take the run back after the process was paused for longer than ``ttl_s``, unless it was resumed,
                cancelled or deleted meanwhile.
            exit_timeout_s: how long the end of the block waits for an unreachable store (30 s) before it leaves the
                result in the spool for ``synod md sync``.
            mask_secrets: store parameters such as ``hf_token`` as ``REDACTED``, with a warning.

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
            tags=validate_tags(tags),
        )
        spec = RunSpec(
            begin=begin,
            machine=SystemMonitor() if machine else None,
            ttl_s=ttl_s,
            params=validate_params(params, mask_secrets=mask_secrets),
            reclaim=reclaim,
            config=run_config(self._db.store.options, exit_timeout_s, mask_secrets=mask_secrets),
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
    ) -> Run:
        """Continue an unfinished, failed or cancelled run: ``async with md.resume(run, step=1200) as run``.

        The previous process is fenced off, and the outputs that it declared are lost. What it left in this host's spool
        is uploaded first. With ``step``, the points from that step on are removed; without, default steps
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
            config=run_config(self._db.store.options, exit_timeout_s),
        )
        return Run(self._backend, spec)

    async def child_runs(self, ref: Ref, *, at: int | None = None) -> list[Execution]:
        """Return the child runs of an execution, in id order."""
        return await self._backend.reader.neighbours(ref, EdgeCode.CHILD_RUNS, at, Execution)

    async def parent_run(self, ref: Ref, *, at: int | None = None) -> Execution | None:
        """Return the parent run of an execution, or None."""
        return next(iter(await self._backend.reader.neighbours(ref, EdgeCode.PARENT_RUN, at, Execution)), None)

    async def params(self, ref: Ref, *, at: int | None = None) -> dict[str, Any]:
        """Return the parameters of a run, by dotted name."""
        identity = id_of(ref)
        return (await read_params(self._db, [identity], await self._db.at(at)))[identity]

    async def log_params(self, ref: Ref, params: object, *, mask_secrets: bool = True) -> None:
        """Add or replace parameters of an execution in any state, 200 to a transaction. Raises `NotFound`."""
        identity = id_of(ref)
        await self._backend.types.expect_kind(identity, "execution")
        for batch in batches(validate_params(params, mask_secrets=mask_secrets)):

            async def build(txn: TransactionBuilder, batch: dict[str, Any] = batch) -> None:
                await txn.require_object(self._db.keys, identity)
                write_params(self._db, txn, identity, batch)

            await self._db.transact("log parameters", build)

    async def files(self, ref: Ref, *, at: int | None = None) -> dict[str, Artifact]:
        """Return the files and directories that a run has logged, by name; of several with one name, the last."""
        files = [
            each
            for each in await self._backend.reader.neighbours(ref, EdgeCode.OUTPUTS, at, Artifact)
            if each.type == FILE_TYPE
        ]
        files.sort(key=lambda each: (each.name, each.create_time_ms, each.created))
        return {each.name or "": each for each in files}

    async def cancel(self, ref: Ref, reason: str = "cancelled from outside") -> Execution:
        """End a run as ``CANCELED``. Its process keeps running, but can neither reclaim it nor publish outputs.

        Raises `WrongState` unless it is an unfinished run.
        """
        ended = await end_run(self._backend, id_of(ref), CANCELED, storable_text(reason)[:ERROR_CHARACTERS_MAX])
        if ended is None:
            found = await self._backend.reader.get(ref, at=self._db.newest_revision)
            raise WrongState(f"{found.label} is {getattr(found, 'state', 'a context')}, and not an unfinished run")
        return ended

    async def reap(self) -> list[Execution]:
        """Mark the executions whose lease has expired as ``FAILED``, and return them. Any client may call it.

        It also finishes the deletions and renames, and rolls back publications, that dead processes left incomplete,
        and merges the recent metric points of all objects that hold no lease.
        """
        keys, revision = self._db.keys, await self._db.revision()
        if any(await self._db.fetch_prefixes([keys.deletions, keys.renamings, keys.stagings], revision)):
            await self._deleter.finish_deletions()
            await self._backend.renamer.finish()
            await roll_back_dead(self._db)
            revision = await self._db.revision()
        found: list[Execution] = []
        async for page in self._db.scan_prefix(self._db.keys.running, revision, keys_only=True):
            ids = [trailing_id(item.key) for item in page]
            liveness = await self._db.fetch_all([self._db.keys.run_markers(each)[1] for each in ids], revision)
            for identity, item in zip(ids, liveness, strict=True):
                if item is None:
                    ended = await end_run(self._backend, identity, FAILED, LEASE_ENDED, dead=True)
                    found += [ended] if ended is not None else []
        with suppress(PermissionDenied, StorageFull):
            await self._backend.merger.merge_idle(revision)
        return found
