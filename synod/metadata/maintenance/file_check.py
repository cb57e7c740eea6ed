"""Verification of the files that a store's artifacts point at."""

from __future__ import annotations

import os
from collections import Counter

import msgspec

from synod.datasets.content.manifest import MANIFEST
from synod.filestore.sources import Source, is_web
from synod.metadata.assets.stored_files import StorageOptions, is_finished_model, map_in_threads, verify_files
from synod.metadata.legacy.mounted_versions import with_optional_directory
from synod.metadata.maintenance.check import FAULTS_MAX
from synod.metadata.model import Artifact
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import Database
from synod.metadata.storage.file_access import find_root
from synod.metadata.traces.check import file_faults
from synod.metadata.traces.files import TraceFiles
from synod.metadata.traces.store import find_roots


class FileReport(msgspec.Struct, kw_only=True):
    """The result of `Metadata.check_files`."""

    artifacts: int = 0
    files: int = 0
    external: int = 0
    """Artifacts that were not checked, because they only name a location outside the store."""
    count: int = 0
    """The number of faults, including those without a description."""
    faults: list[str] = []
    roots: Counter[str] = msgspec.field(default_factory=Counter)
    """The number of faulty artifacts in each artifact root."""
    empty_models: list[str] = []
    """The finished logged models without files, which may never have had any."""


async def check_files(
    db: Database,
    *,
    at: int | None = None,
    artifacts: str | os.PathLike[str] | None = None,
    storage_options: StorageOptions = None,
    quick: bool = False,
) -> FileReport:
    """Verify the files of artifacts and traces. A ``quick`` check compares only sizes, and only on this machine."""
    root, storage_options = await db.artifact_root.locate(artifacts, storage_options)
    report, roots = FileReport(), [root]
    stored: list[Artifact] = []  # all are read first: the revision may be compacted before the last file is hashed
    revision = await db.at(at)
    async for page in db.scan_prefix(db.keys.objects, revision):
        for item in page:
            try:
                artifact = decode_object(item)
            except (msgspec.MsgspecError, ValueError):  # the check of the keys reports it
                continue
            if isinstance(artifact, Artifact) and artifact.uri:
                is_known = find_root(artifact, roots) or (MANIFEST in artifact.custom and not is_web(artifact.uri))
                if is_known and (not quick or Source(artifact.uri, storage_options).path is not None):
                    stored.append(await with_optional_directory(db, artifact, revision))
                else:
                    report.external += 1
    copies = [record.artifact for record in await db.pins.all_records(revision) if record.copy]
    stored += [copy for copy in copies if not quick or Source(copy.uri, storage_options).path is not None]
    trace_files = TraceFiles(await find_roots(db, artifacts), db.keys.prefix.decode(), storage_options)
    report.files, faults = await file_faults(db, trace_files, revision, quick=quick)
    report.count, report.faults = len(faults), faults[:FAULTS_MAX]
    results = await map_in_threads(lambda artifact: verify_files(artifact, storage_options, digests=not quick), stored)
    for artifact, (files, faults) in zip(stored, results, strict=True):
        if faults and at is None and artifact not in copies:
            current = await db.get_key(db.keys.object(artifact.id))
            if current is None or current.mod_revision != artifact.revision:
                continue  # deleted, replaced or relocated during the check
        if not (files or faults) and is_finished_model(artifact):
            report.empty_models.append(artifact.label)
        report.artifacts += 1
        report.files += files
        report.count += len(faults)
        report.faults += faults[: FAULTS_MAX - len(report.faults)]
        if faults and (faulty := find_root(artifact, roots)):
            report.roots[faulty] += 1
    return report
