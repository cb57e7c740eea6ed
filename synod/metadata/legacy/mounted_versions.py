"""Versions that release 0.4.0 registered through MLflow's API from files that a training had logged.

Such a version has no manifest, and its URI names a directory that need not exist: it has whatever its run has there.
"""

from __future__ import annotations

from msgspec.structs import replace

from synod.metadata.assets.file_tree import overlap
from synod.metadata.model import DETAILS_PROPERTY, FILE_TYPE, LOGGED_MODEL_TYPE, AnyObject, Artifact, Execution
from synod.metadata.objects.file_registry import MANIFEST, lists_files, path_of
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import EdgeCode


async def find_mounting_run(db: Database, version: Artifact, revision: int) -> Execution | None:
    """Return the run among whose natively logged files a version's files are found, if there is one."""
    source = path_of(version) if version.asset and DETAILS_PROPERTY in version.custom else None
    if source is None or not source.is_in_run_directory or lists_files(version):
        return None
    for run in await _neighbours(db, version.id, EdgeCode.PRODUCERS, revision):
        if isinstance(run, Execution) and run.mlflow_id == source.name:
            for file in await _neighbours(db, run.id, EdgeCode.OUTPUTS, revision):
                is_elsewhere = file.type == FILE_TYPE and (path := path_of(file)) and path.group != source.group
                if is_elsewhere and overlap(file.name or "", source.inner):
                    return run
    return None


async def with_optional_directory(db: Database, artifact: Artifact, revision: int) -> Artifact:
    """Give such a version, or a model without files, an empty manifest: no backup or check misses its directory."""
    if await _has_no_upload(db, artifact, revision) or await find_mounting_run(db, artifact, revision):
        return replace(artifact, custom={MANIFEST: {}} | artifact.custom)
    return artifact


async def _has_no_upload(db: Database, model: Artifact, revision: int) -> bool:
    """Return True for a logged model in whose directory no upload was registered. MLflow allows one without files."""
    path = path_of(model) if model.type == LOGGED_MODEL_TYPE else None
    if path is None or path.kind != "mlflow" or lists_files(model):
        return False
    return not await db.read_prefix(db.keys.file_records_of(path.group)[0], revision, keys_only=True)


async def _neighbours(db: Database, identity: int, code: bytes, revision: int) -> list[AnyObject]:
    ids = await db.read_ids(db.keys.edges_of(identity, code), revision)
    return [decode_object(item) for item in await db.fetch_all(list(map(db.keys.object, ids)), revision) if item]
