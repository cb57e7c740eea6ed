"""Restores a snapshot: plans, copies the files, and then imports the records with their new addresses."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from synod.filestore.digests import Progress, ProgressMeter
from synod.filestore.errors import Changed, NoData
from synod.filestore.listing import check_name
from synod.filestore.sources import Source
from synod.metadata.assets.stored_files import StorageOptions, map_in_threads
from synod.metadata.model import AnyObject, now_ms
from synod.metadata.model.identifiers import is_external_run_id
from synod.metadata.objects.file_registry import Release
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.codec import encode
from synod.metadata.storage.file_access import require_inside
from synod.metadata.storage.file_paths import is_pinned, parse_path
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.store import AsyncMetadata
from synod.metadata.traces.store import TraceStore
from synod.metadata.transfer import records
from synod.metadata.transfer.backup.hidden_media import HiddenMediaRestorer
from synod.metadata.transfer.backup.placement import Copy, FilePlacement
from synod.metadata.transfer.backup.repository import (
    BackupError,
    CatalogEntry,
    Repository,
    Snapshot,
    copy_file,
    has_content,
)
from synod.metadata.transfer.backup.revival import Reviver
from synod.metadata.transfer.backup.saved_views import restore_views
from synod.metadata.transfer.importer import Importer, import_target
from synod.metadata.transfer.matching import uid_of
from synod.metadata.transfer.plan import ImportPlan
from synod.metadata.transfer.records import End, Header, ObjectRecord, Record
from synod.metadata.transfer.report import ImportReport
from synod.metadata.transfer.selection import EVERYTHING, Selection
from synod.metadata.transfer.staging import StagedRecords

BATCH_OBJECTS: Final = 256
BATCH_REGISTRATIONS: Final = 16

_NO_STORE: Final = "0" * 16 + "-" + "0" * 16
"""Stands in a dry run for the id of a store that has none yet."""

_records: Final[msgspec.json.Decoder[Record]] = msgspec.json.Decoder(Record)


class RestoreReport(msgspec.Struct, kw_only=True):
    """The result of `Metadata.restore`."""

    snapshot: str = ""
    files: int = 0
    copied_files: int = 0
    """The files that were not in the artifact root yet. A dry run counts those that it would copy."""
    copied_bytes: int = 0
    imported: ImportReport = msgspec.field(default_factory=ImportReport)
    problems: list[str] = []
    """The files that the backup lacks or has damaged. Their objects are restored without them."""


class SnapshotRestorer:
    """One restore into a store and its artifact root."""

    def __init__(self, metadata: AsyncMetadata, repository: Repository, root: str, options: StorageOptions) -> None:
        self._metadata, self._repository = metadata, repository
        self._root, self._options = root, options
        self._report = RestoreReport()
        self._catalog: dict[str, CatalogEntry] = {}

    async def run(
        self,
        name: str | None,
        progress: Progress | None,
        selection: Selection = EVERYTHING,
        *,
        dry_run: bool = False,
        revive_purged: bool = False,
    ) -> RestoreReport:
        """Restore a snapshot, by default the newest."""
        report, self._report.imported.dry_run = self._report, dry_run
        async with AsyncExitStack() as stack:
            snapshot, source = await asyncio.to_thread(self._load, name, stack.enter_context(ExitStack()))
            metadata = await stack.enter_async_context(import_target(self._metadata, dry_run=dry_run))
            importer, files = (
                Importer(metadata, source, selection, report.imported, self._catalog),
                metadata.backend.files,
            )
            store = ""
            if not dry_run:
                await stack.enter_async_context(files.pin())
                if selection.models:  # an interrupted deletion would purge more, and an interrupted revival is pending
                    await metadata.backend.renamer.finish()
            reviver = Reviver(
                metadata.backend,
                source,
                importer.planner,
                report.imported,
                models=selection.models,
                revive_purged=revive_purged,
            )
            await importer.planner.run(report.imported, reviver.plan)
            if self._catalog:
                store = (await files.identity.read() or _NO_STORE) if dry_run else await files.identity.ensure()
            placement = FilePlacement(metadata, snapshot, self._catalog, self._root, store=store, options=self._options)
            await self._place_files(metadata, source, importer, placement, reviver)
            hidden = HiddenMediaRestorer(metadata.backend, importer.planner, placement)
            await hidden.place(self._catalog)
            await self._copy_files(placement, progress)
            for uris in batched(() if dry_run else placement.registrations, BATCH_REGISTRATIONS):
                await metadata.backend.db.transact(None, partial(self._register, placement, uris))
            traces = TraceStore(metadata.backend, [self._root], self._options)
            if not dry_run:
                await reviver.revive_models()
            await importer.apply(traces, relocate=placement.relocate, revive=reviver.revive_versions)
            if not dry_run:
                await hidden.write()
            if snapshot.views and not any(selection):
                await restore_views(metadata.backend.db, snapshot.views, importer.planner.plan, report.imported)
            if snapshot.protects_versions is True and not await metadata.freeze_versions(None):
                placement.conflicts.append("versions are protected in the source, but not here; see `synod md freeze`")
            if snapshot.protected:
                missing = set(snapshot.protected) - set((await metadata.protection()).rules)
                placement.conflicts += [
                    f"{rule.label} is protected in the source, but not here; see `synod md protect`" for rule in missing
                ]
        report.imported.conflicts += sorted([*placement.conflicts, *placement.withheld.values()])
        report.problems = [*(f"not backed up: {problem}" for problem in snapshot.problems), *sorted(report.problems)]
        return report

    def _load(self, name: str | None, stack: ExitStack) -> tuple[Snapshot, StagedRecords]:
        """Verify the catalog and the records before anything is written."""
        repository = self._repository
        name = self._report.snapshot = repository.choose(name)
        snapshot = repository.read_snapshot(name)
        for entry in repository.read_lines(snapshot.catalog, msgspec.json.Decoder(CatalogEntry)):
            for path in (entry.path, *(file.name for file in entry.files if file.name or file.is_manifest)):
                check_name(path)
            self._catalog.setdefault(entry.object, replace(entry, files=[])).files.extend(entry.files)
        source, is_whole = StagedRecords(stack, snapshot.origin), False
        for index, record in enumerate(repository.read_lines(snapshot.records, _records)):
            if not index and not (isinstance(record, Header) and record.origin == snapshot.origin):
                break
            if isinstance(record, Header) and record.version > records.VERSION:
                raise BackupError(f"{name} has records of format {record.version}, which need a later release")
            source.add(record)
            is_whole = isinstance(record, End) and record.records == index
        if not is_whole:
            raise BackupError(f"the snapshot {name} is damaged: its records are incomplete")
        return snapshot, source

    async def _place_files(
        self,
        metadata: AsyncMetadata,
        source: StagedRecords,
        importer: Importer,
        placement: FilePlacement,
        reviver: Reviver,
    ) -> None:
        planner, plan = importer.planner, importer.planner.plan

        async def place(pair: tuple[ObjectRecord, AnyObject | None]) -> None:
            await placement.place(pair[0], uid_of(source, pair[0]), pair[1])

        for run in (record for record in source.read(ObjectRecord) if record.kind == "execution"):
            placement.name_directories(run, uid_of(source, run), keeps_run_id=_keeps_run_id(run, plan))
        for phase in (("execution", False), ("artifact", False), ("artifact", True)):
            selected = (record for record in planner.selected() if (record.kind, bool(record.asset)) == phase)
            owners = (record for record in selected if record.id in self._catalog)
            for batch in batched(owners, BATCH_OBJECTS):
                ids = [0 if reviver.needs_files(record.id) else plan.decisions[record.id].id for record in batch]
                existing = await metadata.backend.reader.objects_at(filter(None, ids), await metadata.revision())
                objects = {obj.id: obj for obj in existing if obj is not None}
                await map_concurrently(place, list(zip(batch, map(objects.get, ids), strict=True)))

    async def _copy_files(self, placement: FilePlacement, progress: Progress | None) -> None:
        report = self._report

        def locate(root: str, by_path: Mapping[str, Copy]) -> list[tuple[Source, Copy]]:
            top = Source(root, self._options)
            return [(require_inside(root, top.child(path)), copy) for path, copy in by_path.items()]

        copies = await asyncio.to_thread(locate, self._root, placement.copies)
        if placement.data_copies:
            copies += await asyncio.to_thread(locate, placement.data_root, placement.data_copies)
        meter = ProgressMeter(progress, sum(copy.file.size for _, copy in copies))

        def restore(task: tuple[Source, Copy]) -> int | None:
            target, (file, label, may_replace) = task
            is_intact = has_content(target, file.size, file.digest)
            copied, blob = None, self._repository.blob(file.digest)
            if not is_intact and is_pinned(target.uri):
                placement.conflicts.append(f"{label}: {target.uri} is pinned; `synod restore --files` restores it")
            elif is_intact is False and not may_replace:
                placement.conflicts.append(f"{label}: {target.uri} has other content here, and keeps it")
            elif not is_intact:
                try:
                    if not report.imported.dry_run:
                        copy_file(blob, target, file.size, file.digest)
                    elif blob.size() != file.size:
                        raise Changed(f"{blob.uri} does not have its size")
                    copied = file.size
                except (Changed, NoData) as error:
                    report.problems.append(f"{label}: the backup is damaged: {error}")
            meter.add(file.size)
            return copied

        sizes = [size for size in await map_in_threads(restore, copies) if size is not None]
        report.files, report.copied_files, report.copied_bytes = len(copies), len(sizes), sum(sizes)

    async def _register(self, placement: FilePlacement, uris: Sequence[str], txn: TransactionBuilder) -> None:
        for uri in uris:
            await self._metadata.backend.files.register(txn, uri, placement.registrations[uri])
            if uri in placement.manifests and (path := parse_path(uri)):
                txn.put(self._metadata.keys.release(path), encode(Release(uri, now_ms())))


def _keeps_run_id(run: ObjectRecord, plan: ImportPlan) -> bool:
    decision = plan.decisions.get(run.id)
    is_dropped = run.external_id in plan.run_ids or (decision is not None and "external_id" in decision.changes)
    return is_external_run_id(run.external_id or "") and not is_dropped
