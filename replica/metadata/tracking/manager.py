"""Runs as the store offers them: starting, resuming, cancelling and reaping them, and reading what they logged.

A run is an execution in state ``RUNNING`` and a key that lives with a lease. When the key goes, because the process
died, readers see the execution as failed from that revision on, and `reap` writes that down.
`replica.metadata.tracking` has the live run itself._metadata.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any, Final

from replica.metadata.arguments import as_dict, as_text, as_tuple, id_of, storable_text
from replica.metadata.backend import Backend
from replica.metadata.errors import InvalidValue, WrongState
from replica.metadata.metrics.points import validate_step
from replica.metadata.model import (
    CANCELED,
    FAILED,
    LEASE_ENDED,
    NAME_BYTES_MAX,
    Artifact,
    Context,
    Execution,
    Ref,
)
from replica.metadata.objects.deletion import ObjectDeleter
from replica.metadata.objects.params import batches, read_params, write_params
from replica.metadata.objects.staging import roll_back_dead
from replica.metadata.objects.tags import validate_tags
from replica.metadata.properties import validate_custom, validate_name
from replica.metadata.storage.keys import trailing_id, validate_text
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking import run as live
from replica.metadata.tracking.lifecycle import end_run
from replica.metadata.tracking.recorder import RunConfig, validate_params
from replica.metadata.tracking.registry import files_of
from replica.metadata.tracking.run import Run
from replica.metadata.tracking.system_metrics import SystemMonitor
from replica.metadata.tracking.uploader import ERROR_CHARACTERS_MAX

TTL_S: Final = 10.0
"""A process that died is known to be dead after so long."""


def run_config(
    backend: Backend,
    exit_timeout_s: float | None,
    *,
    offline: bool = False,
    location: str = "",
    options: Mapping[str, Any] | None = None,
) -> RunConfig:
    """The checked settings of a run. Raises `InvalidValue`."""
    timeout_s: object = live.EXIT_TIMEOUT_S if exit_timeout_s is None else exit_timeout_s
    if not isinstance(timeout_s, int | float) or not 0 < timeout_s < math.inf:
        raise InvalidValue(f"exit_timeout_s is a positive number of seconds, not {timeout_s!r}")
    return RunConfig(
        options=backend.db.store.options,
        exit_timeout_s=timeout_s,
        offline=offline,
        location=location,
        storage_options=options,
    )


class RunManager:
    """Starts, resumes, cancels and reaps runs."""

    def __init__(self, backend: Backend, deleter: ObjectDeleter) -> None:
        self._backend = backend
        self._deleter = deleter

    def execution(
        self,
        type: str,  # noqa: A002 - the word for it
        *,
        inputs: Iterable[Ref] | Mapping[str, Ref] = (),
        context: Ref | str | Iterable[Ref | str] = (),
        name: str | None = None,
        properties: Mapping[str, Any] | None = None,
        custom: Mapping[str, Any] | None = None,
        parent: Ref | None = None,
        tags: Mapping[str, str | None] | None = None,
        machine: bool = False,
        ttl_s: float = TTL_S,
        params: object = None,
        reclaim: bool = False,
        exit_timeout_s: float | None = None,
    ) -> Run:
        """A run, to be entered: it is ``RUNNING`` within the block, and its outputs are published at the end.

        ::

            async with md.execution("Train", inputs=[data], context="exp7") as run:
                run.output("Model", uri="s3://…", properties={"acc": 0.93})

        An exception ends it as ``FAILED``, a cancellation as ``CANCELED``; neither publishes anything.
        ``sys.exit(0)`` completes it. After SIGTERM it ends as ``CANCELED``. An outage of the store does not end it.

        Args:
            inputs: artifacts; a mapping gives their roles.
            context: contexts that the run and its outputs belong to; text names one of type ``synod.experiment``, which
                comes to be if it is not there.
            parent: an execution that this one is a part of: the search that it is a trial of, for example.
            machine: log what the program and its machine are doing meanwhile, as metrics ``machine/…``; that needs
                ``synod[machine]``.
            ttl_s: after so long without a sign of life the run has failed.
            params: up to 10,000 parameters: a mapping, dataclass or argparse namespace, flattened to dotted names.
            reclaim: take the run back after the process was paused for longer than ``ttl_s``, unless it was resumed,
                cancelled or deleted meanwhile.
            exit_timeout_s: how long the end of the block waits for an unreachable store (30 s) before it leaves the
                result in the spool for ``synod md sync``.

        Raises, at the end of the block:
            RunLost: the run is no longer this process's, and nothing was published.
            AlreadyExists and others: an output cannot be; nothing was published, and the execution failed.
        """
        given: list[tuple[str, Any]] = (
            list(inputs.items()) if isinstance(inputs, Mapping) else [("", each) for each in as_tuple(inputs, "inputs")]
        )
        roles: dict[int, str] = {}
        for role, each in given:
            identity = id_of(each)
            if roles.setdefault(identity, as_text("a role", role)) != role:
                raise InvalidValue(
                    f"artifact {identity} is given as {roles[identity]!r} and as {role!r}: an execution takes it as one"
                )
        one = isinstance(context, str | Artifact | Execution | Context) or hasattr(context, "__index__")
        contexts: list[Any] = [context] if one else [*as_tuple(context, "contexts")]  # type: ignore[arg-type]
        return Run(
            self._backend,
            type=type,
            inputs=[(role, identity) for identity, role in roles.items()],
            contexts=list(
                dict.fromkeys(
                    validate_text("the name of an experiment", each, NAME_BYTES_MAX)
                    if isinstance(each, str)
                    else id_of(each)
                    for each in contexts
                )
            ),
            name=None if name is None else validate_name("a name", name),
            properties=as_dict(properties, "properties"),
            custom=validate_custom(custom),
            parent=None if parent is None else id_of(parent),
            tags=validate_tags(tags),
            machine=SystemMonitor() if machine else None,
            ttl_s=ttl_s,
            params=validate_params(params),
            reclaim=reclaim,
            config=run_config(self._backend, exit_timeout_s),
        )

    def resume(
        self,
        ref: Ref,
        *,
        step: int | None = None,
        machine: bool = False,
        ttl_s: float = TTL_S,
        reclaim: bool = False,
        exit_timeout_s: float | None = None,
    ) -> Run:
        """Go on with a run that did not end well, under its own id: ``async with md.resume(run, step=1200) as run``.

        Whoever ran it before can write no more, should it still be there. What it had said of outputs is forgotten, for
        outputs come to be at the end. What it left in this host's spool is uploaded first.

        Args:
            step: where it goes on: its points from there on are taken away, and come anew.

        Raises, at the beginning of the block:
            WrongState: it is complete.
        """
        return Run(
            self._backend,
            type="",
            inputs=[],
            contexts=[],
            name=None,
            properties=None,
            custom=None,
            resumed=id_of(ref),
            step=None if step is None else validate_step(step),
            machine=SystemMonitor() if machine else None,
            ttl_s=ttl_s,
            reclaim=reclaim,
            config=run_config(self._backend, exit_timeout_s),
        )

    async def child_runs(self, ref: Ref, *, at: int | None = None) -> list[Execution]:
        """The executions that are parts of one, by id."""
        return await self._backend.reader.neighbours(ref, b"rp", at, Execution)

    async def parent_run(self, ref: Ref, *, at: int | None = None) -> Execution | None:
        """The execution that one is a part of."""
        return next(iter(await self._backend.reader.neighbours(ref, b"rw", at, Execution)), None)

    async def params(self, ref: Ref, *, at: int | None = None) -> dict[str, Any]:
        """The parameters of a run, by their dotted names."""
        identity = id_of(ref)
        return (await read_params(self._backend.db, [identity], await self._backend.db.at(at)))[identity]

    async def log_params(self, ref: Ref, params: object) -> None:
        """Add or replace parameters of an execution in any state, 200 to a transaction. Raises `NotFound`."""
        identity = id_of(ref)
        await self._backend.types.expect_kind(identity, "execution")
        for batch in batches(validate_params(params)):

            async def build(txn: TransactionBuilder, batch: dict[str, Any] = batch) -> None:
                await txn.require_object(self._backend.keys, identity)
                write_params(self._backend.db, txn, identity, batch)

            await self._backend.db.transact("log parameters", build)

    async def files(self, ref: Ref, *, at: int | None = None) -> dict[str, Artifact]:
        """The files and directories that a run has logged, by name; of those with one name, the last."""
        return await files_of(self._backend, id_of(ref), at)

    async def cancel(self, ref: Ref, reason: str = "cancelled from outside") -> Execution:
        """End a run as ``CANCELED``. Its process is not stopped, but can neither reclaim the run nor publish outputs.

        Raises:
            WrongState: it is no run that is unfinished.
        """
        ended = await end_run(self._backend, id_of(ref), CANCELED, storable_text(reason)[:ERROR_CHARACTERS_MAX])
        if ended is None:
            found = await self._backend.reader.get(ref)
            raise WrongState(f"{found.label} is {getattr(found, 'state', 'a context')}, and not an unfinished run")
        return ended

    async def reap(self) -> list[Execution]:
        """Write down that executions have failed whose lease has ended. Any client may, at any time.

        Also finishes the deletions, and rolls back the publications, that dead processes have begun.
        """
        await self._deleter.finish_deletions()
        await roll_back_dead(self._backend.db)
        revision = await self._backend.db.revision()
        found: list[Execution] = []
        async for page in self._backend.db.scan_prefix(self._backend.keys.running, revision, keys_only=True):
            ids = [trailing_id(item.key) for item in page]
            living = await self._backend.db.fetch_all(
                [self._backend.keys.run_markers(each)[1] for each in ids], revision
            )
            for identity, item in zip(ids, living, strict=True):
                if item is None:
                    ended = await end_run(self._backend, identity, FAILED, LEASE_ENDED, dead=True)
                    found += [ended] if ended is not None else []
        return found
