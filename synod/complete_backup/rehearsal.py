"""Rehearsal of a restore: into a temporary store, which is checked. It reads only the backup.

If it may write there, it marks the damaged blobs and notes a failure. The next backup then replaces the blobs, and has
the replicas raise an alert.

The artifacts of a complete backup are verified where they lie, so its rehearsal needs no space for them.
"""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from replica.backup.retention import point_to_newest
from replica.backup.summary import describe_rights, warnings_of
from replica.client import AsyncStore, Store, connect
from replica.storage.snapshots.backup import BackupReader
from replica.text.plurals import counted
from synod.datasets.content.manifest import MANIFEST, Manifest
from synod.filestore.digests import Progress, ProgressMeter
from synod.filestore.errors import ContentError, NoData
from synod.metadata.assets.stored_files import SHA256, map_in_threads
from synod.metadata.maintenance.check import check
from synod.metadata.model import FILE_TYPE, Artifact
from synod.metadata.storage.addresses import process_root, root_uri
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import PREFIX, Database
from synod.metadata.storage.file_access import find_root
from synod.metadata.storage.file_paths import to_location
from synod.metadata.sync import Metadata
from synod.metadata.traces.check import file_faults
from synod.metadata.traces.files import TraceFiles
from synod.metadata.transfer.backup.repository import BackupError, CatalogEntry, Repository
from synod.metadata.transfer.backup.scrubbing import find_damaged, mark_damaged, record_rehearsal, verify_blob
from synod.metadata.transfer.backup.trace_files import TRACES

from .files import Placement, copy_files, place_files
from .scratch import TIMEOUT_S, UNREADABLE, find_stores, scratch_directory, scratch_store
from .snapshots import CompleteBackups, StoreFiles, choose_complete


class RehearsalReport(msgspec.Struct, kw_only=True):
    """The result of a rehearsal."""

    contents: str
    """What was restored, in words."""
    rights: str = ""
    objects: dict[str, int] = {}
    """The number in each metadata store, by prefix."""
    files: int = 0
    """The distinct files that were verified."""
    warnings: list[str] = []
    problems: list[str] = []
    remedy: str = ""
    """What to do about damaged or missing copies."""


def rehearse_file(file: Path) -> RehearsalReport:
    """Rehearse the restore of a backup file. Raises `BackupError` if it cannot be restored."""
    with scratch_store(file) as (store, revision):
        report = _check_keys(file, store, revision)
    if report.objects:
        report.warnings.append("the backup has no files of its metadata stores; `synod backup --all` saves them")
    return report


def rehearse_repository(location: str, name: str | None, progress: Progress | None = None) -> RehearsalReport:
    """Like `rehearse_file`, for a complete backup or that of one metadata store. Also raises `ContentError`."""
    if complete := choose_complete(location, name):
        return _rehearse_and_record(location, complete, progress)
    if not Repository(location).snapshots():
        problem = f"there is no finished backup of `synod backup --all` or `synod md backup` at {location}"
        raise BackupError(problem + point_to_newest(Path(to_location(location))))
    repository, command = Repository(location), ["synod", "md", "backup", location]
    name = repository.choose(name)
    try:
        report = _rehearse_store(location, name, progress)
    except (BackupError, NoData) as error:
        remedy = _mark(repository, _find_damaged_in_store(repository, name), command, "--verify")
        raise type(error)(f"{error}. {remedy}") from None
    if report.problems and (damaged := _find_damaged_in_store(repository, name)):
        report.remedy = _mark(repository, damaged, command, "--verify")
    return report


def _find_damaged_in_store(repository: Repository, name: str) -> set[str]:
    """Return the damaged blobs of a snapshot of `synod md backup`, as far as its catalog can be read."""
    blobs = set[str]()
    with suppress(ContentError):
        snapshot = repository.read_snapshot(name)
        blobs.update(snapshot.records, snapshot.catalog)
        for entry in repository.read_lines(snapshot.catalog, msgspec.json.Decoder(CatalogEntry)):
            blobs.update(file.digest for file in entry.files)
    return find_damaged(repository, blobs)


def _mark(repository: Repository, damaged: Collection[str], command: list[str], option: str) -> str:
    """Mark blobs, and return the remedy. ``option`` makes the backup ``command`` verify all of them."""
    repair = f"`{shlex.join([*command, option])}`"
    if damaged and mark_damaged(repository, damaged):
        remedy = f"The damaged copies are marked: the next backup, or {repair}, replaces them from their originals"
    else:
        remedy = f"Run {repair}, which replaces damaged and missing copies from their originals"
    return f"{remedy}. Then rehearse again"


def _rehearse_and_record(location: str, name: str, progress: Progress | None) -> RehearsalReport:
    backups, command = CompleteBackups(location), ["synod", "backup", location, "--all"]
    repository = backups.repository
    try:
        report, unusable = _rehearse_complete(backups, name, progress)
    except Exception as error:
        record_rehearsal(repository, name, has_failed=True)
        if not isinstance(error, BackupError | NoData):
            raise
        parts = list[str]()
        with suppress(ContentError):
            snapshot = backups.read(name)
            parts += [*snapshot.keys, *(part for store in snapshot.stores for part in store.catalog)]
        remedy = _mark(repository, find_damaged(repository, parts), command, "--repair")
        raise type(error)(f"{error}. {remedy}") from None
    if unusable:
        report.remedy = _mark(repository, unusable, command, "--repair")
    if not record_rehearsal(repository, name, has_failed=bool(report.problems)):
        report.warnings.append(f"the result cannot be noted in {backups.location}, so no alert will follow it")
    return report


def _rehearse_store(location: str, name: str, progress: Progress | None) -> RehearsalReport:
    with (
        scratch_directory() as directory,
        process_root(str(directory / "root")),
        connect(f"file:{directory / 'data'}", timeout_s=TIMEOUT_S, token="") as store,
    ):
        restored = Metadata(store).restore(location, snapshot=name, progress=progress)
        checked = store.call(check)
    return RehearsalReport(
        contents=f"snapshot {restored.snapshot}",
        objects={PREFIX: checked.objects},
        files=restored.files,
        problems=checked.faults + restored.problems,
    )


def _rehearse_complete(
    backups: CompleteBackups, name: str, progress: Progress | None
) -> tuple[RehearsalReport, set[str]]:
    """Return the report, and the digests of the files whose copies are damaged or missing."""
    snapshot = backups.read(name)
    catalogs = {files.prefix: list(backups.catalog(files.catalog)) for files in snapshot.stores}
    with scratch_directory() as directory:
        backups.write_keys(snapshot, directory / "keys")
        with scratch_store(directory / "keys") as (store, revision):
            report = _check_keys(directory / "keys", store, revision)
            report.problems += [f"{prefix} has no catalog of files" for prefix in report.objects.keys() - catalogs]
            for files in snapshot.stores:
                entries, trace_root = catalogs[files.prefix], root_uri(directory / "traces")
                copy_files(
                    backups.repository, place_files((each for each in entries if each.object == TRACES), trace_root)
                )
                with suppress(*UNREADABLE):  # the check of the keys has reported it
                    gaps = store.call(partial(_check_catalog, files, entries, trace_root, revision))
                    report.problems += [f"{files.prefix} {gap}" for gap in gaps]
    placements = [placement for entries in catalogs.values() for placement in place_files(entries, None)]
    report.contents = f"snapshot {name}, {report.contents},"
    report.files = len({placement.file.digest for placement in placements})
    report.warnings += snapshot.warnings
    faults = _verify_blobs(backups.repository, placements, progress)
    report.problems += sorted(
        {
            f"{each.root}{each.path}: its copy in the backup is {faults[each.file.digest]}"
            for each in placements
            if each.file.digest in faults
        }
    )
    report.problems += [f"not backed up: {problem}" for problem in snapshot.problems]
    return report, set(faults)


def _verify_blobs(repository: Repository, placements: Sequence[Placement], progress: Progress | None) -> dict[str, str]:
    """Read each file once, and return which are ``missing`` or ``damaged``, by digest."""
    sizes = {placement.file.digest: placement.file.size for placement in placements}
    meter = ProgressMeter(progress, sum(sizes.values()))

    def verify(digest: str) -> bool | None:
        is_intact = verify_blob(repository, digest, sizes[digest])
        meter.add(sizes[digest])
        return is_intact

    states = zip(sizes, asyncio.run(map_in_threads(verify, list(sizes))), strict=True)
    return {digest: "missing" if is_intact is None else "damaged" for digest, is_intact in states if not is_intact}


def _check_keys(file: Path, store: Store, revision: int) -> RehearsalReport:
    with BackupReader(file) as reader:
        header, footer = reader.header, reader.verify()
    report = RehearsalReport(
        contents=f"{counted(footer.keys, 'key')} at revision {header.revision} of cluster {header.cluster}",
        rights=describe_rights(header),
        warnings=warnings_of(header),
    )
    if (restored := store.count(prefix=b"", revision=revision)) != footer.keys:
        report.problems.append(f"the restored store has {counted(restored, 'key')} instead of {footer.keys}")
    for prefix in find_stores(file):
        try:
            checked = store.call(partial(check, prefix=prefix, at=revision))
        except UNREADABLE as error:
            report.problems.append(f"{prefix} cannot be checked: {error}")
            continue
        report.objects[prefix] = checked.objects
        # The backup has an alias that differs from its pin as the cluster has it, so that is no fault of the backup.
        report.warnings += [f"{prefix} {mismatch}" for mismatch in checked.pin_mismatches]
        report.problems += [f"{prefix} {fault}" for fault in checked.faults if fault not in checked.pin_mismatches]
    return report


async def _check_catalog(
    files: StoreFiles, entries: Sequence[CatalogEntry], trace_root: str, revision: int, store: AsyncStore
) -> list[str]:
    """Return the files that a restored store needs and its catalog lacks, unless the backup has reported them."""
    db, saved = Database(store, prefix=files.prefix), dict[str, set[str]]()
    for entry in entries:
        saved.setdefault(entry.object, set()).update(file.digest for file in entry.files)
    await db.open()
    _, faults = await file_faults(db, TraceFiles([trace_root], files.prefix), revision, quick=False)
    async for page in db.scan_prefix(db.keys.objects, revision):
        for artifact in map(decode_object, page):
            if not (isinstance(artifact, Artifact) and artifact.uri and find_root(artifact, [files.root])):
                continue
            if missing := _recorded_digests(artifact) - saved.get(str(artifact.id), set()):
                faults.append(f"{artifact.label}: the backup lacks {len(missing)} of its files")
    reported = {problem.partition(": ")[0] for problem in files.unsaved}
    return [fault for fault in faults if fault.partition(": ")[0] not in reported]


def _recorded_digests(artifact: Artifact) -> set[str]:
    """Return the digests of the files that an artifact's own record names."""
    if MANIFEST in artifact.custom:
        manifest = Manifest.of_property(artifact.custom[MANIFEST], artifact.label)
        digests = [file.digest for file in (*manifest.files, manifest.external) if file is not None]
    else:
        digests = [artifact.digest] if artifact.type == FILE_TYPE else []
    return set(filter(SHA256.match, digests))
