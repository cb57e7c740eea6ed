"""The methods of `AsyncMetadata` that delete objects together with their files."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Protocol, get_args

from replica.client.errors import SynodError
from synod.metadata.assets.erasure import Eraser
from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.checkpoints import Retention, select_pruned, warn_if_unmatched
from synod.metadata.maintenance.space.collector import FileCollector, Policy
from synod.metadata.maintenance.space.executor import PlanExecutor, Selector
from synod.metadata.maintenance.space.planner import Keep, Refuse, Scope
from synod.metadata.maintenance.space.remains import (
    describe_cached_downloads,
    describe_remains,
    erase_from_cache,
    find_unremoved,
)
from synod.metadata.maintenance.space.reports import Deletion, describe_deletion
from synod.metadata.metrics.points import validate_metric_name
from synod.metadata.model import BESTS, MODEL_TYPE, PURGED, AnyObject, Artifact, Best, Kind, Ref
from synod.metadata.model.arguments import as_int, as_text, id_of, one_of, path_to_text
from synod.metadata.model.errors import InvalidValue, logger, missing_object
from synod.metadata.storage.addresses import root_uri
from synod.metadata.storage.database import Database, reclaiming
from synod.metadata.storage.file_paths import to_location


class Search(Protocol):
    """`AsyncMetadata.find_all`."""

    def __call__(self, type: str | None, filter: str, *, kind: Kind | None, at: int) -> AsyncIterator[AnyObject]: ...


class Deleter:
    """Deletes objects, and removes the files that only they needed."""

    def __init__(self, backend: Backend, search: Search) -> None:
        self._backend, self._search = backend, search

    async def delete(
        self,
        ref: Ref,
        *,
        cascade: bool = False,
        keep: Keep = "nothing",
        refuse: Refuse = "nothing",
        dry_run: bool = False,
        remove_files: bool = True,
        storage_options: Mapping[str, Any] | None = None,
    ) -> Deletion:
        """Permanently delete a run, a context, or an artifact that is not a version, with its points and files.

        A run takes the files that it logged with it. Its versions of models stay, unless ``cascade`` is set. Its forks
        stay, and get a copy of the beginning that they share with it. Files that cannot be removed now are reported,
        and left to `gc`. An interrupted call can be repeated.

        Args:
            cascade: also delete a context's runs, traces and child contexts, a run's child runs, and declared outputs,
                and purge a run's versions. A child that was moved out of all its parent's experiments stays, and is
                listed in `Deletion.kept`.
            keep: ``"used"`` spares the outputs that have an alias, a stage, or a consumer or dependant that stays.
                ``"models"`` spares those and all models.
            refuse: ``"models"`` raises `Referenced` instead of purging or deleting a run's models, and ``"outputs"``
                for a run with any output.
            dry_run: change nothing, and return what would happen.
            remove_files: if False, leave the files to `gc`, which waits for its grace period.
            storage_options: passed to fsspec.

        Raises:
            NotFound: there is no such object.
            InvalidValue: several objects have the name.
            WrongState: a run is running, or the object is a version; archive and purge versions instead.
            Referenced: something that stays needs it or one of its outputs, or it has parts and ``cascade`` is False.
            PartlyDeleted: another client caused one of these while a deletion of several transactions was under way.
        """
        identity, db = id_of(ref), self._backend.db

        async def select(revision: int) -> list[int]:
            if await db.get_key(db.keys.object(identity), revision) is None:
                raise missing_object(identity)
            return [identity]

        policy = await default_policy(self._backend.db, storage_options) if remove_files else None
        return await delete_selection(self._backend, select, _scope(cascade, keep, refuse), policy, dry_run=dry_run)

    async def delete_all(
        self,
        type: str | None,
        filter: str,
        *,
        kind: Kind | None = None,
        at: int | None = None,
        cascade: bool = False,
        keep: Keep = "nothing",
        refuse: Refuse = "nothing",
        dry_run: bool = False,
        remove_files: bool = True,
        storage_options: Mapping[str, Any] | None = None,
    ) -> Deletion:
        """Like `delete`, for all objects that `find_all` returns. If one of them is refused, none is deleted.

        With ``at``, only objects that also matched at that revision are deleted, such as those that a user confirmed.
        """
        if not as_text("a filter", filter).strip():
            raise InvalidValue("an empty filter would delete everything; if you mean that, use the filter 'id > 0'")

        async def matches(revision: int) -> set[int]:
            return {obj.id async for obj in self._search(type, filter, kind=kind, at=revision)}

        confirmed = None if at is None else await matches(at)

        async def select(revision: int) -> list[int]:
            return [identity for identity in await matches(revision) if confirmed is None or identity in confirmed]

        policy = await default_policy(self._backend.db, storage_options) if remove_files else None
        return await delete_selection(self._backend, select, _scope(cascade, keep, refuse), policy, dry_run=dry_run)

    async def prune(
        self,
        run: Ref,
        keep: int = 1,
        *,
        pattern: str | None = None,
        keep_best: Mapping[str, str] | None = None,
        purge_cut_off: bool = False,
        dry_run: bool = False,
        storage_options: Mapping[str, Any] | None = None,
    ) -> Deletion:
        """Delete all but the last ``keep`` checkpoints of a run. One with an alias, a stage or a consumer stays too.

        So do the versions that the training's ``keep_best`` spares.
        The checkpoints that a resume has cut off are counted apart: each attempt keeps its last ``keep`` of those.

        Args:
            pattern: by default, each file name keeps its last copies. With a glob such as ``epoch-*.pt``, the last of
                all matching files are kept, and the run's last versions of each matching model.
            keep_best: further metrics, as in `Run.log_model`. Files have no metrics, so only models are pruned then.
            purge_cut_off: keep none of the checkpoints that a resume has cut off.

        Raises:
            NotFound: there is no such run.
        """
        count, backend = validate_retention(keep, pattern), self._backend
        directions = validate_keep_best(keep_best)
        if directions and pattern is None:
            raise InvalidValue(
                "keeping the best version needs the model's name: pass --pattern NAME, or pattern= in Python"
            )
        await backend.types.expect_kind(id_of(run), "execution")

        async def select(revision: int) -> list[int]:
            await backend.reader.get(run, at=revision)
            retention = Retention(count, pattern, directions, purge_cut_off, ranks_all=True)
            return await select_pruned(backend, id_of(run), retention, revision)

        policy = await default_policy(backend.db, storage_options)
        report = await delete_selection(backend, select, Scope(sweep=True), policy, dry_run=dry_run)
        if pattern is not None and not (report.deleted or report.purged):
            await warn_if_unmatched(backend, id_of(run), pattern, models_only=bool(directions))
        return report

    async def purge(
        self, ref: Ref, *, remove_files: bool = True, storage_options: Mapping[str, Any] | None = None
    ) -> Artifact:
        """Erase the URI and properties of an archived artifact or a draft, also from its `history`.

        Its id, name, digest, tags and edges remain. Its files are removed as by `delete`. The saved profiles, diffs and
        findings of a data set are purged with it, and this machine's data cache loses its rows. A warning says what
        remains of the data. The call can be repeated, for example on another machine to clear that one's cache.

        Raises:
            WrongState: it is neither archived nor a draft.
            Referenced: an unpurged version depends on it or on one of its reports, an alias points at one of them, or
                a running execution uses one.
        """
        policy = await default_policy(self._backend.db, storage_options)
        purged, report = await purge_artifact(self._backend, ref, policy, remove_files=remove_files)
        if report.errors or (purged.asset and purged.type != MODEL_TYPE):
            logger.warning("%s", "; ".join([*describe_deletion(report), *report.errors]))
        return purged


async def default_policy(
    db: Database, storage_options: Mapping[str, Any] | None, artifacts: str | os.PathLike[str] | None = None
) -> Policy:
    """Return the policy for an artifact root, by default the store's, and this user's default locations."""
    from synod.filestore.sources import default_location

    if artifacts and "\0" in as_text("an artifact root", path_to_text(artifacts)):
        raise InvalidValue("an artifact root cannot contain a NUL character")
    try:
        dict(storage_options or {})  # only a check: the caller's own mapping is passed on
    except (TypeError, ValueError):
        raise InvalidValue(f"storage_options must be a dict, not {type(storage_options).__name__}") from None
    root, options = await db.artifact_root.locate(artifacts, storage_options, write=True)
    roots = dict.fromkeys(map(to_location, (root, default_location(), root_uri(artifacts))))
    return Policy(roots=tuple(roots), storage_options=options)


def validate_retention(keep: object, pattern: str | None) -> int:
    """Return the number of checkpoints to keep. Raises `InvalidValue`."""
    if pattern is not None and not as_text("a pattern", pattern):
        raise InvalidValue("a pattern of checkpoints must not be empty")
    return as_int(keep, "the number of checkpoints to keep", least=1)


def validate_keep_best(keep_best: object, argument: str = "keep_best") -> dict[str, Best]:
    """Return the direction of each metric whose best version is kept. Raises `InvalidValue`."""
    if keep_best is None:
        return {}
    if not isinstance(keep_best, Mapping) or any(direction not in BESTS for direction in keep_best.values()):
        raise InvalidValue(
            f"{argument}= maps metrics to 'min' or 'max', as {{'val_loss': 'min'}} does; not {keep_best!r}"
        )
    return {validate_metric_name(name): direction for name, direction in keep_best.items()}


async def delete_selection(
    backend: Backend, select: Selector, scope: Scope, policy: Policy | None, *, dry_run: bool = False
) -> Deletion:
    """Delete objects, and with a policy remove their files."""
    report = Deletion(dry_run=dry_run)
    executor = PlanExecutor(backend, report)
    with reclaiming(is_permanent=True):
        await executor.delete(select, scope)
    await _remove_files(backend, policy, report, executor.artifacts)
    if experiments := executor.traced.intersection(report.deleted):
        await _delete_traces(backend, policy, report, experiments)
    return report


async def purge_artifact(
    backend: Backend, ref: Ref, policy: Policy, *, remove_files: bool
) -> tuple[Artifact, Deletion]:
    """Purge an artifact with its reports, and remove what this machine can reach of their content."""
    eraser = Eraser(backend.db, backend.assets)
    with reclaiming(is_permanent=True):
        before, after = await eraser.purge(id_of(ref))
    purged = [*eraser.reports, before]
    report = Deletion(purged={each.id: each.label for each in purged})
    if before.asset and before.type != MODEL_TYPE:  # first, since a large manifest is one of the files
        await asyncio.to_thread(erase_from_cache, purged, policy.storage_options, report)
        report.remains += describe_cached_downloads() if before.state == PURGED else []
    with_files = [*purged, *await find_unremoved(backend.db, eraser.earlier)]
    await _remove_files(backend, policy if remove_files else None, report, with_files)
    report.remains += await describe_remains(backend.db, with_files, are_files_kept=not remove_files)
    return after, report


async def _remove_files(backend: Backend, policy: Policy | None, report: Deletion, deleted: Sequence[Artifact]) -> None:
    try:
        if policy is not None:
            with reclaiming(is_permanent=True):
                await FileCollector(backend, policy, report, deleted).collect()
    except SynodError as error:  # raising it would say that the deletion had no effect
        report.errors.append(f"the files are left to synod md gc: {error.reason}")


async def _delete_traces(backend: Backend, policy: Policy | None, report: Deletion, experiments: set[int]) -> None:
    from synod.metadata.maintenance.space.traces import TraceDeleter
    from synod.metadata.traces.store import open_traces

    try:
        if policy is None:
            deleter = TraceDeleter(await open_traces(backend), report, removable=None)
        else:
            traces = await open_traces(backend, policy.roots[0], policy.storage_options)
            deleter = TraceDeleter(traces, report, removable=policy.allows or bool)
        for experiment in experiments:
            await deleter.delete_until(experiment)
    except SynodError as error:
        report.errors.append(f"the traces are left to synod md gc: {error.reason}")


def _scope(cascade: bool, keep: Keep, refuse: Refuse) -> Scope:
    return Scope(cascade, one_of(keep, "keep", get_args(Keep)), refuse=one_of(refuse, "refuse", get_args(Refuse)))
