"""`AsyncMetadata.gc`: finds the garbage of a whole store."""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from replica.client.errors import StorageFull
from synod.metadata.assets.renaming import RETIRED
from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.checkpoints import Retention, select_pruned
from synod.metadata.maintenance.space.collector import GROUPS_IN_FLIGHT, FileCollector, Policy, Survey
from synod.metadata.maintenance.space.deleter import default_policy, validate_retention
from synod.metadata.maintenance.space.executor import PlanExecutor, Selector
from synod.metadata.maintenance.space.garbage import Garbage
from synod.metadata.maintenance.space.planner import Scope
from synod.metadata.maintenance.space.reports import Deletion, Progress, ignore_progress
from synod.metadata.maintenance.space.web_locations import find_run_directories, find_url_references
from synod.metadata.model import (
    ARCHIVED,
    DELETED_PROPERTY,
    EXPERIMENT,
    LOGGED_MODEL_TYPE,
    MODEL_TYPE,
    RUNNING,
    AnyObject,
    Artifact,
    Execution,
    TypeDef,
    asset_name_of,
    now_ms,
)
from synod.metadata.model.arguments import as_text, as_tuple
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.adoptions import Adoptions
from synod.metadata.objects.file_registry import path_of, reference_of
from synod.metadata.runs.lifecycle.moves import finish_moves
from synod.metadata.runs.lifecycle.trash import find_taken_by_default
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import reclaiming
from synod.metadata.storage.file_access import StoreAccess
from synod.metadata.storage.file_paths import PARENTS, STORE_ID, STORES, confined_directory, parse_path

GRACE_S: Final = 7 * 86_400.0

ABANDONED_MS: Final = 86_400_000
"""A temporary file that was not written for this long belongs to no upload, whatever the grace period."""

_SWEEP: Final = Scope(cascade=True, keep="models", sweep=True)


class _Upload(NamedTuple):
    """The directory of a file group, and the time of its newest file."""

    time_ms: int
    location: str


class GarbageCollector:
    """Scans a store and its roots for what can be removed."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys

    async def gc(
        self,
        *,
        dry_run: bool = False,
        grace_s: float = GRACE_S,
        keep_checkpoints: int | None = None,
        pattern: str | None = None,
        purge_cut_off: bool = False,
        keep_traces_s: float | None = None,
        unregistered: bool = False,
        legacy: bool = False,
        adopt: str | Iterable[str] = (),
        withdraw: str | Iterable[str] = (),
        drop_claim: str | Iterable[str] = (),
        artifacts: str | os.PathLike[str] | None = None,
        storage_options: Mapping[str, Any] | None = None,
        progress: Progress | None = None,
    ) -> Deletion:
        """Delete what MLflow's API or the console has marked as deleted, and remove the files that nothing needs.

        Registered model versions stay, with their files. It may run beside any other call, and be interrupted.

        Args:
            dry_run: change nothing, and return what would happen.
            grace_s: leave what was deleted less than this long ago; by default a week.
            keep_checkpoints, pattern, purge_cut_off: also `prune` every run.
            keep_traces_s: also delete the traces that began longer ago than this, with their assessments.
            unregistered: also remove uploads that no artifact ever had, except those of live runs. A spool that still
                holds the record of one loses that file.
            legacy: also remove the files of deleted artifacts that an earlier release or an import put in the root.
                Other stores with the same root may need them.
            adopt: ids of stores that no longer exist, such as the one that this store was restored from. Their files
                count as this store's. If a maintainer asks, that holds from now on.
            withdraw: ids of adopted stores, whose files are to be left alone again.
            drop_claim: ids of copies of this store that no longer exist. The files that they have claimed are removed.
                Only a maintainer may ask. ``adopt`` drops a store's claim too.
            artifacts: the artifact root; by default ``SYNOD_ARTIFACTS``, the store's, or the local one.
            storage_options: passed to fsspec.
            progress: called on the event loop with the stage, its steps done, and its steps in all.
        """
        if progress and not callable(progress):
            raise InvalidValue(f"progress must be a function, not {type(progress).__name__}")
        if pattern is not None and keep_checkpoints is None:
            raise InvalidValue("a pattern selects checkpoints, so it needs the number of them to keep")
        if purge_cut_off and keep_checkpoints is None:
            raise InvalidValue("purging what resumes have cut off is part of pruning, so it needs the number to keep")
        checkpoints = None
        if keep_checkpoints is not None:
            keep = validate_retention(keep_checkpoints, pattern)
            checkpoints = partial(self._superseded, Retention(keep, pattern, purge_cut_off=purge_cut_off))
        policy = msgspec.structs.replace(
            await default_policy(self._db, storage_options, artifacts),
            before_ms=None if grace_s == 0 else _period_start_ms("the grace period", grace_s),
            unregistered=unregistered,
            legacy=legacy,
        )
        expired_ms = None if keep_traces_s is None else _period_start_ms("the retention of traces", keep_traces_s)
        report, progress = Deletion(dry_run=dry_run), progress or ignore_progress
        adopting, dropping = _store_ids(adopt, "adopt"), _store_ids(drop_claim, "drop_claim")
        if dropping:
            await self._db.pins.require_maintainer("drop a claim")
        adopted = await self._adopt(adopting, _store_ids(withdraw, "withdraw"), report)
        policy = msgspec.structs.replace(policy, adopt=adopted, gone=(*adopting, *dropping))
        if not dry_run:
            report.errors += await self._backend.claimant.renew(policy.roots, policy.storage_options)
        with reclaiming(is_permanent=True):
            await self._collect(policy, checkpoints, report, progress)
        await self._collect_traces(policy, expired_ms, report, progress)
        store = self._backend.files.identity.id  # read for the survey
        await asyncio.to_thread(self._remove_abandoned, store, policy, report)
        if not dry_run:
            progress("merging points", 0, 1)
            with suppress(StorageFull):  # merging writes, and can wait for the compaction that frees the space
                await self._backend.merger.merge_all()
        return report

    async def _adopt(self, adopt: tuple[str, ...], withdraw: tuple[str, ...], report: Deletion) -> tuple[str, ...]:
        """Change the store's adoptions, and return the stores whose files this collection treats as its own."""
        if both := set(adopt) & set(withdraw):
            raise InvalidValue(f"{min(both)} cannot be both adopted and withdrawn")
        adoptions = Adoptions(self._backend.db, self._backend.files.identity)
        report.adopted_once = await adoptions.change(adopt, withdraw, dry_run=report.dry_run)
        report.adopted, report.withdrawn = sorted(await adoptions.read()), sorted(set(withdraw))
        return (*report.adopted, *report.adopted_once)

    async def _collect(
        self, policy: Policy, checkpoints: Selector | None, report: Deletion, progress: Progress
    ) -> None:
        backend = self._backend
        if not report.dry_run:
            await backend.deleter.finish_deletions()
            await backend.renamer.finish()
            await finish_moves(backend, self._db.newest_revision)
        executor = PlanExecutor(backend, report, progress)
        progress("finding deleted objects", 0, 1)
        await executor.delete(partial(self._soft_deleted, policy, report), _SWEEP)
        if checkpoints is not None:
            progress("finding checkpoints", 0, 1)
            await executor.delete(checkpoints, _SWEEP)
        progress("finding files", 0, 1)
        survey, groups = await self._survey(policy, report, executor.artifacts)
        collector = FileCollector(backend, policy, report, executor.artifacts, survey)
        await collector.collect(groups, progress)
        if policy.gone:
            from synod.metadata.maintenance.space.dropped_claims import drop_claims

            await drop_claims(backend, policy, {*policy.roots, *collector.claims.claimed_roots}, report)
        await self._collect_pinned(policy, report)

    async def _collect_pinned(self, policy: Policy, report: Deletion) -> None:
        from synod.metadata.maintenance.space.pinned_copies import PinnedCopyCollector

        pins = self._db.pins
        if await pins.policy(self._db.newest_revision) is not None and await pins.is_maintainer():
            artifacts = self._objects(lambda typedef: typedef.kind == "artifact", await self._db.revision())
            await PinnedCopyCollector(self._backend, policy, report).collect(artifacts)

    async def _collect_traces(
        self, policy: Policy, expired_ms: int | None, report: Deletion, progress: Progress
    ) -> None:
        """Delete the traces that have expired or lost their experiment, and remove the files that no trace names."""
        from synod.metadata.maintenance.space.traces import TraceDeleter
        from synod.metadata.traces.store import open_traces

        traces = await open_traces(self._backend, policy.roots[0], policy.storage_options)
        deleter = TraceDeleter(traces, report, adopt=policy.adopt, gone=policy.gone)
        await deleter.collect(policy.before_ms)
        await deleter.collect_links()
        experiments = await deleter.experiments()
        stored = await self._backend.reader.read_stored(experiments, self._db.newest_revision)
        for done, (identity, experiment) in enumerate(zip(experiments, stored, strict=True)):
            progress("deleting traces", done, len(experiments))
            if experiment is None or identity in report.deleted:
                await deleter.delete_until(identity)
            elif expired_ms is not None:
                await deleter.delete_until(identity, expired_ms)

    def _remove_abandoned(self, store: str, policy: Policy, report: Deletion) -> None:
        """Remove the temporary files that killed processes have left where this store's files go. Blocks."""
        from synod.metadata.storage.file_storage import StoredDirectory

        prefix, before_ms = self._keys.prefix.decode(), now_ms() - ABANDONED_MS
        own, access = [confined_directory(prefix).removesuffix("/")], StoreAccess(prefix)
        if access.owns_store(store):
            own.append(f"{STORES}/{store}")
        for root in policy.roots:
            # Unless a store is confined, MLflow's clients upload to a directory named after the experiment's id.
            top = [] if access.is_team else StoredDirectory(root, "", policy.storage_options).subdirectories()
            for name in (*own, *filter(str.isdigit, top)):
                directory = StoredDirectory(root, name, policy.storage_options)
                try:
                    files = directory.temporary_files()
                    sizes = {path: file.size for path, file in files.items() if file.time_ms < before_ms}
                    if not report.dry_run:
                        directory.remove(sizes)
                except OSError as error:
                    report.errors.append(f"{directory.location}: {error}")
                else:
                    report.files.add(sizes.values())

    async def _objects(self, wanted: Callable[[TypeDef], bool], revision: int) -> AsyncIterator[AnyObject]:
        for typedef in filter(wanted, await self._backend.types.types(at=revision)):
            async for page in self._db.scan(*self._keys.objects_of(typedef.number), revision):
                for item in page:
                    yield decode_object(item)

    async def _soft_deleted(self, policy: Policy, report: Deletion, revision: int) -> list[int]:
        names, due = {EXPERIMENT, LOGGED_MODEL_TYPE, MODEL_TYPE}, []
        async for obj in self._objects(lambda typedef: typedef.kind == "execution" or typedef.name in names, revision):
            if (deleted_ms := _deleted_ms(obj)) is None:
                continue
            if policy.before_ms is not None and deleted_ms > policy.before_ms:
                report.kept[obj.id] = f"{obj.label} was marked as deleted within the grace period"
            else:
                due.append(obj)
        runs = {obj.id: obj for obj in due if isinstance(obj, Execution)}
        spared = await find_taken_by_default(self._backend, list(runs.values()), revision)
        for identity, home in spared.items():
            report.kept[identity] = (
                f"{runs[identity].label} belongs to {home.label}, and may be marked as deleted only because the "
                "experiment 'default' was: restore it, or delete it permanently"
            )
        return [obj.id for obj in due if obj.id not in spared]

    async def _superseded(self, retention: Retention, revision: int) -> list[int]:
        runs = [run.id async for run in self._objects(lambda typedef: typedef.kind == "execution", revision)]

        async def select(run: int) -> list[int]:
            return await select_pruned(self._backend, run, retention, revision)

        return [identity for ids in await map_concurrently(select, runs, GROUPS_IN_FLIGHT) for identity in ids]

    async def _survey(self, policy: Policy, report: Deletion, deleted: Iterable[Artifact]) -> tuple[Survey, set[bytes]]:
        """Return the groups that may hold garbage, after a survey of those and of the groups of deleted artifacts."""
        db, keys = self._db, self._keys
        if not report.dry_run:  # under an old layout, a reference that is added after the survey would have no key
            await db.migrate()
        # Listed first, so that the run of every upload in the list is known at the revision.
        uploads = await self._list_uploads(policy, report)
        revision = await db.revision()
        survey, needed, references = Survey(), set(), []
        async for artifact in self._objects(lambda typedef: typedef.kind == "artifact", revision):
            urls = () if artifact.id in report.deleted else find_url_references(artifact)
            for reference in filter(None, (reference_of(artifact), *urls)):
                references.append((artifact.id, reference.group, reference.path))
                uploads.pop(reference.group, None)
            if path := path_of(artifact):
                needed.add(keys.registration(path))
        for run in await self._backend.reader.objects_at(await db.read_ids(keys.running, revision), revision):
            if isinstance(run, Execution) and run.state == RUNNING:
                survey.live_runs |= {str(run.id), run.external_id or f"{run.id:032x}"}
        for group, (time_ms, location) in uploads.items():
            if path := parse_path(location):
                survey.unregistered[group] = Garbage(path, time_ms, unregistered=True)
        groups = set(survey.unregistered)
        for prefix in (keys.registrations, keys.releases):
            async for page in db.scan_prefix(prefix, revision, keys_only=True):
                groups.update(keys.file_group(item.key) for item in page if item.key not in needed)
        if groups:
            survey.live_runs |= await self._find_url_runs(report, revision)
        surveyed = {PARENTS, *groups, *(each.group for each in map(reference_of, deleted) if each)}
        for identity, group, inner in references:
            if group in surveyed:
                survey.references.setdefault(group, {})[identity] = inner
        return survey, groups

    async def _find_url_runs(self, report: Deletion, revision: int) -> set[str]:
        """Return the names of the directories of the runs whose artifact URI is a URL."""
        names: set[str] = set()
        async for run in self._objects(lambda typedef: typedef.kind == "execution", revision):
            if isinstance(run, Execution) and run.id not in report.deleted:  # a dry run has left those
                names.update(find_run_directories(run))
        return names

    async def _list_uploads(self, policy: Policy, report: Deletion) -> dict[bytes, _Upload]:
        """Return every upload in this store's directories of the roots, by its group."""
        uploads: dict[bytes, _Upload] = {}
        for store in filter(None, (await self._backend.files.identity.read(), *(policy.adopt or ()))):
            for root in policy.roots:
                try:
                    uploads |= await asyncio.to_thread(_uploads_in, root, store, policy)
                except Exception as error:  # noqa: BLE001 - a file system's driver may raise anything
                    report.errors.append(f"{root}{STORES}/{store}: {error}")
        return uploads


def _uploads_in(root: str, store: str, policy: Policy) -> dict[bytes, _Upload]:
    """List a store's directory of a root. Blocks."""
    from synod.metadata.storage.file_storage import StoredDirectory

    directory = StoredDirectory(root, f"{STORES}/{store}", policy.storage_options)
    uploads: dict[bytes, _Upload] = {}
    for name, file in directory.iter_files():
        if (path := parse_path(f"{directory.location}/{name}")) and path.store == store:
            group, upload = path.group, _Upload(file.time_ms, path.root + path.directory)
            uploads[group] = max(upload, uploads.get(group, upload))
    return uploads


def _deleted_ms(obj: AnyObject) -> int | None:
    """Return when an object was marked as deleted, if it was."""
    if isinstance(obj, Artifact) and obj.asset:
        # The versions of a deleted model that were in use at the time are only archived.
        retired = obj.state == ARCHIVED and RETIRED.search(asset_name_of(obj))
        return obj.update_time_ms if retired else None
    time_ms = obj.custom.get(DELETED_PROPERTY)
    return time_ms if isinstance(time_ms, int) else None


def _period_start_ms(what: str, period_s: object) -> int:
    if not isinstance(period_s, int | float) or not 0 <= period_s < math.inf:
        raise InvalidValue(f"{what} must be 0 or more seconds, not {period_s!r}")
    return now_ms() - int(1000 * min(period_s, now_ms()))


def _store_ids(given: str | Iterable[str], argument: str) -> tuple[str, ...]:
    ids = (given,) if isinstance(given, str) else as_tuple(given, f"the ids in {argument}=")
    for store in ids:
        if not STORE_ID.fullmatch(as_text("a store id", store)):
            raise InvalidValue(f"{store!r} is not a store id; those name the directories in {STORES}/ of the root")
    return ids
