"""Native artifacts for the files that MLflow's client uploads, so that `Metadata.files` and downloads see them."""

from __future__ import annotations

import hashlib
from contextlib import suppress

from replica.client import Compare, Delete
from replica.metadata.errors import AlreadyExists, NotFound
from replica.metadata.model import FILE_TYPE
from replica.metadata.store import AsyncMetadata
from replica.metadata.tracking.lifecycle import define_built_in
from replica.metadata.tracking.records import LoggedFile
from replica.metadata.tracking.registry import register_file


async def require_write_access(metadata: AsyncMetadata) -> None:
    """Raise `PermissionDenied` unless the connection's token may write to the metadata store. Changes nothing."""
    # Replicas authorize both branches of a transaction. This key is never written.
    key = metadata.keys.layout + b"?"
    await metadata.store.transaction([Compare(key, "exists", "=", 1)], [Delete(key)])


async def record_upload(metadata: AsyncMetadata, run: int, name: str, uri: str, digest: str) -> None:
    """Record a file as an output of a run. Uploading the same name again updates the same artifact."""
    backend = metadata.backend
    external_id = f"f-{hashlib.sha256(f'{run}/{name}'.encode()).hexdigest()[:32]}"
    record = LoggedFile(name, external_id, uri=uri, digest=digest)
    await define_built_in(backend, FILE_TYPE)
    try:
        await backend.db.transact("log artifact", lambda txn: register_file(backend, txn, run, record))
    except AlreadyExists as error:
        await metadata.update(error.id, uri=uri, digest=digest)


async def forget_files(metadata: AsyncMetadata, run: int, path: str) -> None:
    """Delete the artifacts of a run's files at or below a path. Raises `Referenced` if a run has used one."""
    prefix = f"{path}/" if path else ""
    # Repeated, because a file hides earlier ones of the same name.
    while files := [file for name, file in (await metadata.files(run)).items() if f"{name}/".startswith(prefix)]:
        for file in files:
            with suppress(NotFound):
                await metadata.delete(file)
