"""Writing a snapshot. The metadata is read first, because its revision may be compacted while the files are copied."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, suppress
from typing import IO, Final

import msgspec

from replica.client.errors import PermissionDenied, StorageFull
from replica.datasets.content.digests import Progress, ProgressMeter
from replica.datasets.content.errors import ContentError, NoData, WriteFailed
from replica.metadata.assets.stored_files import (
    StorageOptions,
    StoredFile,
    find_root,
    hash_file,
    list_stored_files,
    map_in_threads,
    path_in,
    require_inside,
    stat,
)
from replica.metadata.backup.repository import CatalogEntry, Repository, SavedFile, Snapshot
from replica.metadata.mlflow.files import read_deleted
from replica.metadata.mlflow.store import MlflowStore
from replica.metadata.model import ARTIFACT_URI, RUN_TYPE, Artifact, Execution
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.file_paths import hash_path
from replica.metadata.store import AsyncMetadata
from replica.metadata.traces.store import open_traces
from replica.metadata.transfer.exporter import export, origin_of
from replica.metadata.transfer.files import write_lines

ENTRY_FILES_MAX: Final = 1000
"""A directory with more files takes several lines of the catalog."""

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
    """Files that are missing, unreadable or damaged, and so not in the backup."""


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

    async def run(self, progress: Progress | None) -> BackupReport:
        """Write the snapshot."""
        metadata, report, repository = self._metadata, self._report, self._repository
        await asyncio.to_thread(self._read_stamps)
        async with AsyncExitStack() as stack:
            try:
                revision = await stack.enter_async_context(metadata.backend.files.pin())
            except (PermissionDenied, StorageFull):  # a file that is collected meanwhile is then reported as missing
                revision = await metadata.revision()
            exported = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
            report.revision, origin = revision, await origin_of(metadata, revision)
            traces = await open_traces(metadata.backend, self._roots[0], self._options)
            stream = export(metadata, at=revision, traces=traces, on_problem=report.problems.append)
            report.records = await write_lines(stream, exported)
            owners = await self._read_owners(revision)
            exported.seek(0)
            records = await self._save_lines(exported)
            entries = await self._save_files(owners, progress)
        catalog = await self._save_lines(msgspec.json.encode(entry) + b"\n" for entry in entries)
        report.problems.sort()
        snapshot = Snapshot(
            origin=origin,
            revision=revision,
            root=self._roots[0],
            records=records,
            catalog=catalog,
            problems=report.problems,
        )
        report.snapshot = await asyncio.to_thread(repository.add_snapshot, snapshot)
        digests = {file.digest for entry in entries for file in entry.files}
        report.files, report.copied_files = len(digests), len(digests & repository.written.keys())
        report.copied_bytes = sum(repository.written.values())
        return report

    async def _save_lines(self, lines: IO[bytes] | Iterator[bytes]) -> list[str]:
        parts, digests = self._repository.save_lines(lines, verify=self._verify), []
        while digest := await asyncio.to_thread(next, parts, ""):
            digests.append(digest)
        return digests

    def _read_stamps(self) -> None:
        repository = self._repository
        if (names := repository.snapshots()) and not self._verify:
            with suppress(ContentError):
                parts = repository.read_snapshot(names[-1]).catalog
                for entry in repository.read_lines(parts, msgspec.json.Decoder(CatalogEntry)):
                    self._digests |= {file.stamp: file.digest for file in entry.files if file.stamp}
                return
            self._verify = True  # the last snapshot is damaged, and this one must not share its blobs unread

    async def _read_owners(self, revision: int) -> list[tuple[Artifact, str]]:
        """Return the artifacts whose files are to be saved, with their roots. A run's directory counts as one."""
        db, mlflow = self._metadata.backend.db, MlflowStore(self._metadata, self._roots[0])
        owners = []
        async for page in db.scan_prefix(db.keys.objects, revision):
            objects = [decode_object(item) for item in page]
            artifacts = [obj for obj in objects if isinstance(obj, Artifact) and obj.uri]
            runs = [obj for obj in objects if isinstance(obj, Execution)]
            infos = await asyncio.gather(*(mlflow.runs.describe(run, revision) for run in runs))
            for run, info in zip(runs, infos, strict=True):
                uri = mlflow.locations.to_native(info.artifact_uri) or info.artifact_uri
                custom = {ARTIFACT_URI: uri} if ARTIFACT_URI in run.custom else {}
                artifacts.append(Artifact(id=run.id, type=RUN_TYPE, name=run.name, uri=uri, custom=custom))
            for artifact in artifacts:
                if (root := find_root(artifact, self._roots)) and path_in(root, artifact.uri):
                    owners.append((artifact, root))
                else:
                    self._report.external.append(artifact.uri)
        return owners

    async def _save_files(self, owners: list[tuple[Artifact, str]], progress: Progress | None) -> list[CatalogEntry]:
        listings = await map_in_threads(self._list, [artifact for artifact, _ in owners])
        for (artifact, _), files in zip(owners, listings, strict=True):
            if files and artifact.type == RUN_TYPE:  # a deleted file stays in its directory until it is collected
                is_deleted = await read_deleted(self._metadata, artifact.uri, await self._metadata.revision())
                files[:] = [file for file in files if not is_deleted(file.name)]
        tasks = [(*owner, file) for owner, files in zip(owners, listings, strict=True) for file in files or ()]
        meter = ProgressMeter(progress, sum(file.size or 0 for _, _, file in tasks))

        def save(task: tuple[Artifact, str, StoredFile]) -> SavedFile | None:
            artifact, root, file = task
            try:
                saved = self._save(root, file)
            except WriteFailed:
                raise
            except (ContentError, OSError) as error:
                self._report.problems.append(f"{artifact.label}: {error}")
                saved = None
            meter.add(file.size or 0)
            return saved

        results, entries = iter(await map_in_threads(save, tasks)), []
        for (artifact, root), files in zip(owners, listings, strict=True):
            saved = [file for _ in files or () if (file := next(results))]
            # An empty directory is listed if the object stores its address, which a restore has to change.
            if saved or (files == [] and artifact.custom):
                path = path_in(root, artifact.uri) or ""
                entries += [
                    CatalogEntry(str(artifact.id), root, path, saved[start : start + ENTRY_FILES_MAX])
                    for start in range(0, len(saved) or 1, ENTRY_FILES_MAX)
                ]
        return entries

    def _list(self, artifact: Artifact) -> list[StoredFile] | None:
        try:
            return list_stored_files(artifact, self._options)
        except (ContentError, OSError) as error:
            self._report.problems.append(f"{artifact.label}: {error}")
            return None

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
