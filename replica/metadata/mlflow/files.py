"""Native artifacts for the files that MLflow's client uploads, so that `Metadata.files` and downloads see them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import msgspec

from replica.client import Compare, Delete
from replica.client.errors import Overloaded
from replica.metadata.errors import NotFound, WrongState
from replica.metadata.identifiers import MODEL_PREFIX, padded_native_id
from replica.metadata.model import FILE_TYPE, LIVE, Artifact, now_ms
from replica.metadata.objects.file_registry import Registration
from replica.metadata.space.garbage import FileGroup
from replica.metadata.storage.codec import encode
from replica.metadata.storage.file_paths import PARENTS, STORES, enclosing_paths, hash_path, parse_path
from replica.metadata.storage.keys import LAYOUT_3
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.store import AsyncMetadata


async def require_write_access(metadata: AsyncMetadata) -> int:
    """Return the newest revision, or raise `PermissionDenied` unless the connection's token may write metadata."""
    # Replicas authorize both branches of a transaction.
    key = metadata.keys.unwritten
    return (await metadata.store.transaction([Compare(key, "exists", "=", 1)], [Delete(key)])).revision


async def begin_upload(metadata: AsyncMetadata, uri: str) -> tuple[bool, int]:
    """Like `require_write_access`, and register a file that is about to be written for a run or a logged model.

    Returns whether it was registered, and the revision. Raises `Overloaded` while its directory is condemned.
    """
    backend, keys, path = metadata.backend, metadata.keys, parse_path(uri)
    if path is None or path.kind != "mlflow" or not path.inner:
        return False, await require_write_access(metadata)
    native_id, key = padded_native_id(path.name), backend.keys.registration(path)
    external_id = MODEL_PREFIX + path.name if path.name.startswith("m-") else path.name
    owner_key = keys.external(external_id) if native_id is None else keys.object(native_id)

    async def build(txn: TransactionBuilder) -> bool:
        await backend.files.require_available(txn, uri)
        txn.delete(backend.keys.release(path))
        if (owner := await txn.peek(owner_key)) is None:
            return False
        if (earlier := await txn.get(key)) is not None:
            store = msgspec.msgpack.decode(earlier.value, type=Registration).store
        else:  # every store has the same native ids
            store = await backend.files.identity.ensure() if native_id is None else ""
        indexed = backend.db.layout >= LAYOUT_3 and owner.create_revision > backend.db.layout_revision
        txn.put(key, encode(Registration(uri, store, now_ms(), indexed)))
        return True

    return await backend.db.commit(None, build, prefetch=[owner_key, key])


async def read_deleted(metadata: AsyncMetadata, uri: str, revision: int) -> Callable[[str], bool]:
    """Return a test of whether a name below a URI was deleted, although its file may not have been removed yet."""
    db, keys, path = metadata.backend.db, metadata.keys, parse_path(uri)
    if path is None:
        return lambda _: False
    registered, released, referenced = keys.file_records_of(path.group)
    if not (releases := await db.read_prefix(released, revision)):
        return lambda _: False
    prefixes = [registered, referenced, keys.references_of(PARENTS)]
    registrations, references, parents = await db.fetch_prefixes(prefixes, revision)
    group = FileGroup(path.group, registrations, releases)
    group.references.update(item.value.decode() for item in references)
    directories = {item.value.decode() for item in parents}
    garbage = (entry for entry in group.garbage() if not entry.lies_below(directories))
    deleted = {entry.path.inner for entry in garbage if entry.indexed and not entry.unregistered}
    return lambda name: not deleted.isdisjoint(enclosing_paths(f"{path.inner}/{name}".strip("/")))


def upload_id(run: int, name: str, uri: str) -> str:
    """Return the external id of a run's file. In a store's own directory, a restore can derive it without the run."""
    path = parse_path(uri)
    owner = path.directory if path is not None and path.directory.startswith(f"{STORES}/") else run
    return "f-" + hash_path(f"{owner}/{name}").decode()


async def record_upload(
    metadata: AsyncMetadata, run: int, name: str, uri: str, digest: str, *, registered: bool = False
) -> None:
    """Record a file as an output of a run. Uploading the same name again updates the same artifact."""
    backend = metadata.backend
    external_id = upload_id(run, name, uri)

    async def build(txn: TransactionBuilder) -> None:
        await backend.files.require_available(txn, uri)
        if registered and (path := parse_path(uri)):
            removed = Overloaded(f"{name} was deleted while it was uploaded")  # clients repeat the upload on this
            await txn.require_present(backend.keys.registration(path), lambda: removed)
            txn.delete(backend.keys.release(path))
        if (external := await txn.get(backend.keys.external(external_id))) is None:
            await backend.models.write_output(txn, run, name, None, uri=uri, digest=digest, external_id=external_id)
            return
        before = await backend.writer.read_for_update(txn, int(external.value))
        if not isinstance(before, Artifact) or before.state != LIVE:
            raise WrongState(f"{before.label} is archived or purged, and cannot be changed")
        # The new bytes are the run's latest file, which pruning decides by the creation time.
        await backend.assets.rewrite(txn, before, uri=uri, digest=digest, create_time_ms=now_ms())

    await backend.types.define_built_in(FILE_TYPE)
    await backend.db.transact("log artifact", build)


async def forget_files(metadata: AsyncMetadata, run: int, path: str, revision: int) -> None:
    """Delete the artifacts of a run's files at or below a path. Raises `Referenced` if a run has used one."""
    prefix = f"{path}/" if path else ""
    # Repeated, because a file hides earlier ones of the same name.
    while files := [
        file for name, file in (await metadata.files(run, at=revision)).items() if f"{name}/".startswith(prefix)
    ]:
        for file in files:
            with suppress(NotFound):
                await metadata.delete(file, remove_files=False)
        revision = metadata.backend.db.newest_revision
