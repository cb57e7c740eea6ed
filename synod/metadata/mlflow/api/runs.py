"""Runs: their ids, creation, status, name, experiment, parent and lifecycle stage."""

from __future__ import annotations

import secrets
import uuid
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
from cachetools import LRUCache

from synod.metadata.backend import Backend
from synod.metadata.metrics.appender import RelatedKeys
from synod.metadata.mlflow.api import mapping
from synod.metadata.mlflow.api.entities import ACTIVE, Pair, Run, RunData, RunInfo, RunInputs, Status, to_pairs
from synod.metadata.mlflow.api.errors import MlflowError, already_exists, invalid, not_found
from synod.metadata.mlflow.api.experiments import ExperimentStore, require_active
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG, SPELLING
from synod.metadata.mlflow.api.validation import (
    KEY_CHARACTERS_MAX,
    TAG_CHARACTERS_MAX,
    require,
    validate_length,
    validate_time,
)
from synod.metadata.model import END_TIME, RUN_TYPE, RUNNING, SCHEDULED, Context, Execution, is_deleted, now_ms
from synod.metadata.model.errors import AlreadyExists
from synod.metadata.model.identifiers import (
    PARENT_TAG,
    is_external_run_id,
    mlflow_experiment_id,
    mlflow_home_id,
    padded_native_id,
)
from synod.metadata.objects.properties import merge_properties, validate_name
from synod.metadata.objects.tags import mask_tags
from synod.metadata.runs.attempts.creation import write_reported_run
from synod.metadata.runs.lifecycle import editing, trash
from synod.metadata.runs.lifecycle.experiments import experiments_of, read_experiments
from synod.metadata.runs.lifecycle.states import report_attributes, report_state
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import reclaiming
from synod.metadata.storage.transaction import TransactionBuilder

IDS_CACHED_MAX: Final = 10_000

_ADJECTIVES: Final = ("amber", "brisk", "calm", "deft", "eager", "hardy", "keen", "lucid", "nimble", "quiet", "vivid")
_NOUNS: Final = ("alder", "birch", "cedar", "delta", "fjord", "grove", "heath", "inlet", "larch", "mesa", "reef")


def missing_run(run_id: str) -> MlflowError:
    """Return the error for an id that no run has."""
    return not_found(f"Run with id={run_id[:80]} not found.")


def validate_tag_names(tags: Mapping[str, object]) -> None:
    """Raise `MlflowError` if a tag has a reserved name."""
    if any(name.startswith(SPELLING) for name in tags):
        raise invalid(f"Tag keys that begin with {SPELLING!r} are reserved.")


class RunStore:
    """Creates runs and changes their attributes. ``identity`` is a native id, and ``run_id`` is MLflow's."""

    def __init__(self, backend: Backend, experiments: ExperimentStore) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._experiments = experiments
        self.rename, self.move = partial(editing.rename_run, backend), partial(editing.move_run, backend)
        self.delete = partial(trash.set_run_deleted, backend, deleted=True)
        self.restore = partial(trash.set_run_deleted, backend, deleted=False)
        self._ids = LRUCache[str, int](IDS_CACHED_MAX)
        """Native ids by run id. An entry is a hint: the object says whether it has that run id."""

    async def locate(self, run_id: str, at: int | None = None) -> tuple[int | None, int]:
        """Return the native id that a run id names, which the caller checks, and the revision of that one read."""
        if not is_external_run_id(require("run_id", run_id)):
            return padded_native_id(run_id), await self._db.at(at)
        (external,), revision = await self._db.snapshot([self._keys.external(run_id)], at)
        return None if external is None else int(external.value), revision

    async def identify(self, run_id: str) -> int:
        """Return the native id of a run. Raises `MlflowError`."""
        return (await self.resolve(run_id)).id

    async def resolve(self, run_id: str, at: int | None = None) -> Execution:
        """Return the execution of a run, in any lifecycle stage. Raises `MlflowError`."""
        identity, revision = await self.locate(run_id, at)
        for run in await self._backend.reader.objects_at([identity] if identity else [], revision):
            if isinstance(run, Execution) and run.mlflow_id == run_id:
                return run
        raise missing_run(run_id)

    async def info(self, run_id: str, at: int | None = None) -> RunInfo:
        """Return the attributes of a run. Raises `MlflowError`."""
        revision = await self._db.at(at)
        run = await self.resolve(run_id, revision)
        return mapping.to_run_info(run, await read_experiments(self._backend, run.id, revision))

    async def find_for_update(
        self, txn: TransactionBuilder, run_id: str, related: RelatedKeys | None = None
    ) -> Execution | None:
        """Read a run, or None, and require that it is unchanged at commit. ``related`` keys are prefetched with it."""

        async def read(identity: int | None) -> Execution | None:
            if identity is None:
                return None
            key = self._keys.object(identity)
            await txn.prefetch([key, *(related(identity) if related else ())])
            run = None if (item := await txn.get(key)) is None else decode_object(item)
            return run if isinstance(run, Execution) and run.mlflow_id == run_id else None

        if not is_external_run_id(run_id):
            return await read(padded_native_id(run_id))
        if (run := await read(self._ids.get(run_id))) is not None:
            return run
        external = await txn.get(self._keys.external(run_id))
        return await read(None if external is None else self._remember(run_id, int(external.value)))

    async def read_active(self, txn: TransactionBuilder, run_id: str, related: RelatedKeys | None = None) -> Execution:
        """Like `find_for_update`, for a run that may be written to. Raises `MlflowError`."""
        if (run := await self.find_for_update(txn, require("run_id", run_id), related)) is None:
            raise missing_run(run_id)
        if is_deleted(run):
            raise invalid(
                f"The run {run_id} must be in the 'active' state. Current state is deleted: restore it first."
            )
        return run

    async def read_experiment_id(self, txn: TransactionBuilder, identity: int) -> str:
        """Return MLflow's id of a run's home, and require that the run is not moved before the commit."""
        return mlflow_home_id(await experiments_of(self._backend, txn, identity))

    async def create(
        self, experiment_id: str, *, name: str = "", user: str = "", start_time: int = 0, tags: Sequence[Pair] = ()
    ) -> Run:
        """Create a running run in an active experiment. Raises `MlflowError`."""
        values = {
            validate_length("The key of a tag", require("key", each.key), KEY_CHARACTERS_MAX): validate_length(
                f"The value of the tag {each.key!r}", each.value or "", TAG_CHARACTERS_MAX
            )
            for each in tags
        }
        values = mask_tags(values)
        validate_tag_names(values)
        tagged = values.pop(RUN_NAME_TAG, "")
        name = name or tagged or f"{secrets.choice(_ADJECTIVES)}-{secrets.choice(_NOUNS)}-{secrets.randbelow(1000)}"
        run_id = uuid.uuid4().hex

        experiments: list[Context] = []

        def describe(experiment: Context) -> RunInfo:
            experiments[:] = [require_active(experiment)]
            if tagged and name != tagged:
                raise invalid(f"run_name is {name!r}, but the tag {RUN_NAME_TAG} is {tagged!r}: give only one of them.")
            return RunInfo(
                run_id=run_id,
                run_uuid=run_id,
                run_name=validate_name("the name of a run", name),
                experiment_id=mlflow_experiment_id(experiment),
                user_id=user,
                status="RUNNING",
                start_time=validate_time("start_time", start_time),
                artifact_uri=mapping.artifact_uri_in(experiment, f"{run_id}/artifacts", self._experiments.directory),
                lifecycle_stage=ACTIVE,
            )

        created = await self._create(experiment_id, describe, values)
        info = mapping.to_run_info(created, experiments)
        return Run(info, RunData(tags=to_pairs({**values, RUN_NAME_TAG: name})), RunInputs())

    async def insert(self, info: RunInfo, tags: Mapping[str, str], deleted_time: int = 0) -> Execution:
        """Store a run with the given id, times, status and stage. Raises `MlflowError` if the id is taken."""
        if not is_external_run_id(info.run_id):
            raise invalid(f"Invalid run id {info.run_id[:80]!r}: it must have 32 lowercase hexadecimal digits.")
        values = {name: value for name, value in tags.items() if name != RUN_NAME_TAG}
        try:
            return await self._create(info.experiment_id, lambda _: info, values, deleted_time)
        except AlreadyExists:
            raise already_exists(f"Run with id={info.run_id} already exists.") from None

    async def update(self, run_id: str, status: Status | None, end_time: int | None, name: str | None) -> RunInfo:
        """Change the status, end time or name of an active run. A run that has ended may be reopened."""
        validate_time("end_time", end_time or 0)

        merger, ended = self._backend.merger, set[int]()

        async def build(txn: TransactionBuilder) -> RunInfo:
            before = await self.read_active(txn, run_id, lambda identity: [self._keys.run_markers(identity)[1]])
            after = msgspec.structs.replace(_with_status(before, status, end_time), name=name or before.name)
            report = report_attributes if status is None else report_state
            after = await report(self._backend, txn, before, after)
            if status is not None and after.state != RUNNING:
                self._db.observe(txn.revision)
                merger.finish(before.id)  # its round overlaps with this one
                ended.add(before.id)
            return mapping.to_run_info(after, await experiments_of(self._backend, txn, before.id))

        info = await self._db.transact("update run", build)
        for identity in ended:
            await merger.wait(identity)
        return info

    async def set_deleted(self, run_id: str, *, deleted: bool) -> None:
        """Soft-delete or restore a run. Raises `MlflowError`."""
        require("run_id", run_id)

        async def build(txn: TransactionBuilder) -> None:
            if (run := await self.find_for_update(txn, run_id)) is None:
                raise missing_run(run_id)
            await trash.write_mark(self._backend, txn, run, deleted=deleted)

        with reclaiming(when=deleted):
            await self._db.transact("delete run" if deleted else "restore run", build)

    async def set_experiment_deleted(self, experiment_id: str, *, deleted: bool) -> None:
        """Soft-delete or restore an experiment with all its runs. Raises `MlflowError`."""
        experiment = await self._experiments.ensure(require("experiment_id", experiment_id))
        if is_deleted(experiment) == deleted:
            raise not_found(f"No {'active' if deleted else 'deleted'} Experiment with id={experiment_id} exists.")
        await trash.set_experiment_deleted(self._backend, experiment.id, deleted=deleted)

    async def write_parent(self, txn: TransactionBuilder, identity: int, parent_run_id: str | None) -> bool:
        """Make a run a part of its parent, if that exists. Returns True if the run had a parent."""
        parent = await self.find_for_update(txn, parent_run_id or "")
        return await editing.write_parent(self._backend, txn, identity, None if parent is None else parent.id)

    def _remember(self, run_id: str, identity: int) -> int:
        self._ids[run_id] = identity
        return identity

    async def _create(
        self, experiment_id: str, describe: Callable[[Context], RunInfo], tags: Mapping[str, str], deleted_time: int = 0
    ) -> Execution:
        await self._backend.types.define_built_in(RUN_TYPE)
        await self._backend.files.identity.ensure()  # by which a copy of the store knows that it shares the directory
        serial = await self._db.serial()

        async def write(txn: TransactionBuilder, experiment: Context) -> Execution:
            fields = mapping.run_fields(describe(experiment), deleted_time)
            created = await write_reported_run(self._backend, txn, serial, experiment.id, **fields)
            await self._backend.tags.write_first(txn, created.id, tags)
            if PARENT_TAG in tags:
                await self.write_parent(txn, created.id, tags[PARENT_TAG])
            return created

        created = await self._experiments.transact("create run", experiment_id, write)
        self._remember(created.mlflow_id, created.id)
        await self._backend.tags.write_others(created.id, tags)
        return created


def _with_status(before: Execution, status: Status | None, end_time: int | None) -> Execution:
    """Return a run with a new status or end time. The update time of a run that has ended is its end time."""
    if status is None and end_time is None:
        return before
    info = mapping.to_run_info(before)
    info = msgspec.structs.replace(
        info, status=status or info.status, end_time=info.end_time if end_time is None else end_time
    )
    fields = mapping.run_fields(info)
    duration = {"duration_s": fields["properties"].get("duration_s")} if before.type == RUN_TYPE else {}
    return msgspec.structs.replace(
        before,
        state=fields["state"],
        error=before.error if status is None else "",
        update_time_ms=info.end_time or now_ms(),
        properties=merge_properties(before.properties, duration),
        custom=merge_properties(before.custom, {name: fields["custom"].get(name) for name in (END_TIME, SCHEDULED)}),
    )
