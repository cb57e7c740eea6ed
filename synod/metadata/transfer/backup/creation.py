"""Writing a snapshot. The metadata is read first, because a full disk or an operator may compact its held revision."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator, Container, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from typing import IO, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from replica.client.errors import PermissionDenied, StorageFull
from replica.files.scratch_files import remove_abandoned
from synod.filestore.digests import Progress, ProgressMeter
from synod.filestore.errors import Changed, ContentError, NoData, WriteFailed
from synod.metadata.assets.stored_files import (
    StorageOptions,
    StoredFile,
    hash_file,
    is_finished_model,
    list_stored_files,
    listing_location,
    map_in_threads,
    stat,
)
from synod.metadata.maintenance.space.released import read_deleted
from synod.metadata.model import LOGGED_MODEL_TYPE, RUN_TYPE, Artifact
from synod.metadata.model.errors import logger
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.file_access import ForeignFileFinder, NamedFiles, StoreAccess, path_in, require_inside
from synod.metadata.storage.file_paths import hash_path, is_pinned, parse_path
from synod.metadata.store import AsyncMetadata
from synod.metadata.traces.store import open_traces
from synod.metadata.transfer.backup.owners import (
    Gap,
    Listing,
    Owner,
    OwnerBatch,
    read_owners,
    read_pinned_owners,
)
from synod.metadata.transfer.backup.repository import CatalogEntry, Repository, SavedFile, Snapshot
from synod.metadata.transfer.backup.root_health import RootHealth
from synod.metadata.transfer.backup.saved_views import read_views
from synod.metadata.transfer.backup.scrubbing import SCRUB_BYTES, Scrub, ScrubReport
from synod.metadata.transfer.backup.trace_files import TraceFileSaver
from synod.metadata.transfer.exporter import export_revision
from synod.metadata.transfer.files import write_lines
from synod.metadata.webhooks.definitions import WebhookStore

ENTRY_FILES_MAX: Final = 1000
"""A directory with more files takes several lines of the catalog."""

ABANDONED_MS: Final = 86_400_000
"""These backups take no lock, so only its age shows that an unfinished copy belongs to none that is running."""

_CHANGE_FIELDS: Final = ("ETag", "etag", "mtime", "LastModified", "last_modified")


class BackupReport(msgspec.Struct, kw_only=True):
    """The result of `Metadata.backup`."""

    snapshot: str = ""
    revision: int = 0
    records: int = 0
    files: int = 0
    """The distinct files in the snapshot."""
    copied_files: int = 0
    """Those that no earlier backup had stored."""
    copied_bytes: int = 0
    """What the backup has grown by, including metadata."""
    external: list[str] = []
    """The URIs outside the artifact root that artifacts only name. Their files are not in the backup."""
    problems: list[str] = []
    """Files that are missing, unreadable, damaged or another store's, and so not in the backup."""
    scrub: ScrubReport = msgspec.field(default_factory=ScrubReport)
    """What it has verified of the copies that it reuses."""


class SavedFiles(NamedTuple):
    """The result of `SnapshotWriter.save_all_files`. ``problems`` and ``external`` are as in `BackupReport`."""

    catalog: list[str]
    """The digests of its parts."""
    digests: set[str]
    """Those of the files."""
    problems: list[str]
    external: list[str]
    mismatched: dict[str, Artifact]
    """The problems that are about a file's digest, with their artifacts."""
    gaps: Sequence[Gap] = ()
    empty_models: Sequence[str] = ()


def describe_foreign(count: int, uri: str) -> str:
    """Return the problem of an artifact that names another store's files."""
    return f"{count} files at {uri} belong to a store with another key prefix, and are omitted"


class SnapshotWriter:
    """One backup of a store. The first of the ``roots`` is its artifact root."""

    def __init__(
        self,
        metadata: AsyncMetadata,
        repository: Repository,
        roots: Sequence[str],
        options: StorageOptions,
        *,
        verify: bool,
    ) -> None:
        self._metadata, self._repository = metadata, repository
        self._roots, self._options, self._verify = roots, options, verify
        self._report = BackupReport()
        self._digests: dict[str, str] = {}
        """By `SavedFile.stamp`."""
        self._had_files: Container[str] = ()
        self._root = RootHealth(roots[0], options)
        self._saves_foreign = False
        self._pinned: dict[str, Artifact] = {}
        """The copies of pinned versions, by URI."""
        self._foreign = ForeignFileFinder(
            metadata.backend.db, StoreAccess(metadata.keys.prefix.decode(), roots[1:]), scan=True
        )
        self._mismatched: dict[str, Artifact] = {}
        self._gaps: list[Gap] = []
        self._empty_models: list[str] = []

    async def run(self, progress: Progress | None, scrub_bytes: int = SCRUB_BYTES) -> BackupReport:
        """Write the snapshot."""
        metadata, report, repository = self._metadata, self._report, self._repository
        await asyncio.to_thread(remove_abandoned)
        await asyncio.to_thread(repository.remove_unfinished_files, ABANDONED_MS)
        scrub = Scrub(repository, scrub_bytes)
        await asyncio.to_thread(scrub.begin, await asyncio.to_thread(self._read_last_snapshot))
        async with AsyncExitStack() as stack:
            try:
                revision = await stack.enter_async_context(metadata.backend.files.pin(hold=True))
            except (PermissionDenied, StorageFull):  # a file that is collected meanwhile is then reported as missing
                revision = await metadata.revision()
            exported = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
            report.revision = revision
            traces = await open_traces(metadata.backend, self._roots[0], self._options)
            stream = export_revision(metadata, revision, traces=traces, on_problem=report.problems.append)
            report.records = await write_lines(stream, exported)
            owners: list[Owner] = []
            async for batch in read_owners(metadata, self._roots, revision):
                owners += batch.owners
                report.external += batch.external
            protection = await metadata.backend.protection.is_enabled(revision)
            rules = (await metadata.protection(at=revision)).rules
            views, has_webhooks = await asyncio.gather(
                read_views(metadata.backend.db, revision), WebhookStore(metadata.backend).exist(revision)
            )
            if has_webhooks:
                logger.warning("this backup leaves out the store's webhooks; `synod backup` saves them")
            exported.seek(0)
            origin = msgspec.json.decode(exported.readline())["origin"]  # in the export's header
            exported.seek(0)
            records = await self._save_lines(exported)
            entries = await self._save_files(owners, progress)
        catalog = await self._save_catalog(entries)
        report.problems.sort()
        report.scrub = await asyncio.to_thread(scrub.finish)
        snapshot = Snapshot(
            origin=origin,
            revision=revision,
            root=self._roots[0],
            records=records,
            catalog=catalog,
            problems=report.problems,
            protects_versions=protection or msgspec.UNSET,
            protected=rules or msgspec.UNSET,
            views=views,
        )
        report.snapshot = await asyncio.to_thread(repository.add_snapshot, snapshot)
        digests = {file.digest for entry in entries for file in entry.files}
        report.files, report.copied_files = len(digests), len(digests & repository.written.keys())
        report.copied_bytes = sum(repository.written.values())
        return report

    async def save_all_files(
        self, revision: int, digests: Mapping[str, str], had_files: Container[str], progress: Progress | None
    ) -> SavedFiles:
        """Save only files, for a backup that has the keys: also those of traces, and foreign ones, which are marked.

        ``digests`` are those of an earlier backup, by `SavedFile.stamp`, and ``had_files`` are the ids of the objects
        that had files then. If the directory of one is empty now, although no deletion is on record, that is a gap.
        """
        self._digests, self._had_files, self._saves_foreign = dict(digests), had_files, True
        traces = await open_traces(self._metadata.backend, self._roots[0], self._options)
        saver = TraceFileSaver(traces, self._repository, self._options, digests, verify=self._verify)
        entries = await saver.save(revision)
        if pinned := await read_pinned_owners(self._metadata, revision):
            self._pinned = {artifact.uri: artifact for artifact, _ in pinned}
            entries += await self._save_files(pinned, progress)
        catalog, saved, external = list[str](), set[str](), list[str]()
        async for batch in read_owners(self._metadata, self._roots, revision):
            others = read_owners(self._metadata, self._roots, revision)  # seldom needed
            entries += await self._save_files(batch.owners, progress, others)
            catalog += await self._save_catalog(entries)
            saved.update(file.digest for entry in entries for file in entry.files)
            external += batch.external
            entries = []
        problems = sorted(self._report.problems + saver.problems)
        return SavedFiles(
            catalog, saved, problems, external, self._mismatched, self._gaps + saver.gaps, self._empty_models
        )

    async def _save_catalog(self, entries: list[CatalogEntry]) -> list[str]:
        return await self._save_lines(msgspec.json.encode(entry) + b"\n" for entry in entries)

    async def _save_lines(self, lines: IO[bytes] | Iterator[bytes]) -> list[str]:
        parts, digests = self._repository.save_lines(lines, verify=self._verify), []
        while digest := await asyncio.to_thread(next, parts, ""):
            digests.append(digest)
        return digests

    def _read_last_snapshot(self) -> set[str]:
        """Learn the digests that it has for files whose store lacks them, and return all its blobs."""
        repository = self._repository
        if (names := repository.snapshots()) and not self._verify:
            with suppress(ContentError):
                snapshot = repository.read_snapshot(names[-1])
                blobs = {*snapshot.records, *snapshot.catalog}
                for entry in repository.read_lines(snapshot.catalog, msgspec.json.Decoder(CatalogEntry)):
                    blobs.update(file.digest for file in entry.files)
                    self._digests |= {file.stamp: file.digest for file in entry.files if file.stamp}
                return blobs
            self._verify = True  # the last snapshot is damaged, and this one must not share its blobs unread
        return set()

    async def _save_files(
        self, owners: list[Owner], progress: Progress | None, others: AsyncIterator[OwnerBatch] | None = None
    ) -> list[CatalogEntry]:
        listings, foreign = await self._list_files(owners, others)
        tasks = [(*owner, file) for owner, files in listings for file in files]
        meter = ProgressMeter(progress, sum(file.size or 0 for _, _, file in tasks))

        def save(task: tuple[Artifact, str, StoredFile]) -> SavedFile | None:
            artifact, root, file = task
            if is_pinned(file.source.uri) and artifact is not self._pinned.get(artifact.uri):
                file = file._replace(size=None, digest="")  # no writer's manifest decides what is restored there
            try:
                with self._root.access(root):
                    saved = self._save(root, file)
                if self._saves_foreign:
                    uri = file.source.uri if file.is_manifest else ""
                    saved = replace(saved, uri=uri, is_foreign=file.source.uri in foreign)
            except WriteFailed:
                raise
            except (ContentError, OSError) as error:
                self._report.problems.append(problem := f"{artifact.label}: {error}")
                self._gaps.append(Gap(artifact.id, file.source.uri, problem))
                if isinstance(error, Changed):
                    self._mismatched[problem] = artifact
                saved = None
            meter.add(file.size or 0)
            return saved

        results, entries = iter(await map_in_threads(save, tasks)), []
        for (artifact, root), files in listings:
            saved = [file for _ in files if (file := next(results))]
            if not files and (artifact.type == LOGGED_MODEL_TYPE or root not in self._roots):
                self._gaps.append(Gap(artifact.id, artifact.uri, ""))
            if not files and is_finished_model(artifact):
                self._empty_models.append(artifact.label)
            # An empty directory is listed if the object stores its address, which a restore has to change.
            if saved or (not files and artifact.custom):
                path = path_in(root, artifact.uri) or ""
                entries += [
                    CatalogEntry(str(artifact.id), root, path, saved[start : start + ENTRY_FILES_MAX])
                    for start in range(0, len(saved) or 1, ENTRY_FILES_MAX)
                ]
        if any(entry.files and entry.root == self._roots[0] for entry in entries):
            await self._require_root()
        return entries

    async def _require_root(self) -> None:
        """Report an artifact root that is missing or empty, although it must have files."""
        if problem := await asyncio.to_thread(self._root.check_once):
            self._report.problems.append(problem)

    async def _list_files(
        self, owners: list[Owner], others: AsyncIterator[OwnerBatch] | None
    ) -> tuple[list[Listing], set[str]]:
        """Return the files to save, without the owners that have only problems, and the URIs of foreign files."""
        found = await map_in_threads(self._list, owners)
        listings = [(owner, files) for owner, files in zip(owners, found, strict=True) if files is not None]
        for (artifact, root), files in listings:
            if not files and artifact.type == RUN_TYPE and str(artifact.id) in self._had_files:
                self._gaps.append(Gap(artifact.id, artifact.uri, ""))
                if root == self._roots[0]:
                    await self._require_root()
        await self._drop_deleted([(run, files) for (run, _), files in listings if files and run.type == RUN_TYPE])
        foreign = await self._foreign.find(
            [NamedFiles(artifact.uri, root, [file.source for file in files]) for (artifact, root), files in listings],
            None if others is None else ([owner.artifact.uri for owner in batch.owners] async for batch in others),
        )
        if self._saves_foreign or not foreign:
            return listings, foreign
        kept = []
        for owner, files in listings:
            own = [file for file in files if file.source.uri not in foreign]
            if omitted := len(files) - len(own):
                self._report.problems.append(f"{owner.artifact.label}: {describe_foreign(omitted, owner.artifact.uri)}")
            if own or not omitted:
                kept.append((owner, own))
        return kept, foreign

    def _list(self, owner: Owner) -> list[StoredFile] | None:
        artifact = owner.artifact
        try:
            with self._root.access(owner.root):
                return list_stored_files(artifact, self._options)
        except (ContentError, OSError) as error:
            self._report.problems.append(problem := f"{artifact.label}: {error}")
            self._gaps.append(Gap(artifact.id, listing_location(artifact), problem))
            return None

    async def _drop_deleted(self, runs: Sequence[tuple[Artifact, list[StoredFile]]]) -> None:
        """Remove deleted files from the listings of runs. Such a file stays in its directory until it is collected."""
        if not runs:
            return
        db, revision = self._metadata.backend.db, await self._metadata.revision()
        releases = await db.read_prefix(db.keys.releases, revision, keys_only=True)
        groups = {db.keys.file_group(item.key) for item in releases}
        runs = [(run, files) for run, files in runs if (path := parse_path(run.uri)) and path.group in groups]
        tests = await map_concurrently(lambda each: read_deleted(self._metadata, each[0].uri, revision), runs)
        for (_, files), is_deleted in zip(runs, tests, strict=True):
            files[:] = [file for file in files if not is_deleted(file.name)]

    def _save(self, root: str, file: StoredFile) -> SavedFile:
        size, digest, stamp = file.size, file.digest, ""
        if not (file.is_manifest and digest):  # which may be in the data directory
            require_inside(root, file.source)
        if size is None or not digest:
            status = stat(file.source)
            if status["type"] != "file":
                raise NoData(f"{file.source.uri} is not a file")
            size = int(status["size"])
            if not digest and any(changes := [status.get(field) for field in _CHANGE_FIELDS]):
                stamp = hash_path(f"{file.source.uri} {size} {changes}").decode()
            digest = digest or self._digests.get(stamp) or hash_file(file.source)
        self._repository.save(file.source, size, digest, verify=self._verify)
        return SavedFile(file.name, size, digest, file.is_manifest, stamp)
